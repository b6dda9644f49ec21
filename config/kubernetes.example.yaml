# An application on the cluster of daemonset.yaml. Two replicas of `web` register with the daemon of
# their node, and `client` finds them by DNS. Put the name of your image in two places, and apply
# the file. Then add this to the Corefile (`kubectl -n kube-system edit configmap coredns`), with
# the address that `kubectl get service scuttled-dns` shows:
#
#     scuttled.internal:53 {
#         forward . CLUSTER-IP
#     }

apiVersion: v1
kind: Service
metadata:
  name: scuttled-dns
spec:
  selector:
    app.kubernetes.io/name: scuttled
  ports:
    - {name: dns, port: 53, targetPort: 7953, protocol: UDP}
    - {name: dns-tcp, port: 53, targetPort: 7953, protocol: TCP}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: example-web
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: example-web
  template:
    metadata:
      labels:
        app.kubernetes.io/name: example-web
    spec:
      # Otherwise the Service above would add variables that look like settings.
      enableServiceLinks: false
      securityContext:
        supplementalGroups: [7960] # for the control socket
      containers:
        - name: web
          image: scuttled # your own image needs scuttled only for `register`
          imagePullPolicy: IfNotPresent
          command: [scuttled, register, web, "8080", --address, $(POD_IP), --http, /, --]
          args: [python3, -m, http.server, -d, /srv, -b, $(POD_IP), "8080"]
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          # A rolling update stops an old pod only when a new one serves.
          readinessProbe:
            httpGet: {path: /, port: 8080}
          volumeMounts:
            - {name: socket, mountPath: /run/scuttled}
      volumes:
        - name: socket
          hostPath: {path: /run/scuttled-kubernetes, type: DirectoryOrCreate}
---
apiVersion: v1
kind: Pod
metadata:
  name: example-client
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: client
      image: scuttled
      imagePullPolicy: IfNotPresent
      command: [python3, -uc]
      args:
        - |
          import time, urllib.request
          while True:
              try:
                  print("web:", urllib.request.urlopen("http://web.scuttled.internal:8080").status)
              except OSError as error:
                  print("web:", error)
              time.sleep(2)
