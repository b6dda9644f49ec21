# One daemon on each node of a Kubernetes cluster. It needs the Secret `scuttled`, and the name of
# your image in two places below: see `scuttled help kubernetes`.

# Its name resolves to the addresses of all pods.
apiVersion: v1
kind: Service
metadata:
  name: scuttled
spec:
  clusterIP: None
  # A pod is ready only once it has found its peers.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: scuttled
  ports:
    - {name: gossip, port: 7960}
    - {name: metrics, port: 7962}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: scuttled
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: scuttled
  template:
    metadata:
      labels:
        app.kubernetes.io/name: scuttled
    spec:
      # Pods on a tainted node need their daemon, too.
      tolerations:
        - operator: Exists
      nodeSelector:
        kubernetes.io/os: linux
      automountServiceAccountToken: false
      # Otherwise a Service named scuttled-web would add variables that look like settings.
      enableServiceLinks: false
      securityContext:
        fsGroup: 7960
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # Kubernetes creates host directories as root, readable by all, and ignores fsGroup there.
        - name: permissions
          image: scuttled
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -ec
            - chown 7960:7960 /var/lib/scuttled /run/scuttled; chmod 750 /var/lib/scuttled
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN, FOWNER]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/scuttled}
            - {name: socket, mountPath: /run/scuttled}
      containers:
        - name: scuttled
          image: scuttled
          imagePullPolicy: IfNotPresent
          env:
            - name: SCUTTLED_NAME
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            - {name: SCUTTLED_PEERS, value: scuttled}
            - {name: SCUTTLED_TLS_CA, value: /etc/scuttled/tls/ca.crt}
            - {name: SCUTTLED_TLS_CERT, value: /etc/scuttled/tls/pods.crt}
            - {name: SCUTTLED_TLS_KEY, value: /etc/scuttled/tls/pods.key}
            - {name: SCUTTLED_HTTP_METRICS, value: "[::]:7962"}
            - {name: SCUTTLED_DNS, value: "[::]:7953"}
          ports:
            - {name: gossip, containerPort: 7960}
            - {name: metrics, containerPort: 7962}
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            timeoutSeconds: 5
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/scuttled}
            - {name: socket, mountPath: /run/scuttled}
            - {name: tls, mountPath: /etc/scuttled/tls, readOnly: true}
      volumes:
        # On the host, so that a new pod is the same member as the one it replaces.
        - name: state
          hostPath: {path: /var/lib/scuttled-kubernetes, type: DirectoryOrCreate}
        - name: socket
          hostPath: {path: /run/scuttled-kubernetes, type: DirectoryOrCreate}
        - name: tls
          secret:
            secretName: scuttled
            defaultMode: 288 # 0440
