# An application on the cluster of compose.yaml. Two replicas of `web` register with node1, and
# `client` finds them through the DNS of node2. In this directory:
#
#     docker compose -f compose.yaml -f compose.example.yaml up

x-app: &app
  # Your own image needs scuttled only for `register`.
  build:
    context: ..
    dockerfile: config/Containerfile
  healthcheck: {disable: true}
  cap_drop: [ALL]

services:
  web:
    <<: *app
    deploy: {replicas: 2}
    command: [register, web, "8080", --http, /, --, python3, -m, http.server, -d, /srv, "8080"]
    depends_on: [node1]
    volumes:
      - node1-socket:/run/scuttled

  client:
    <<: *app
    init: true
    # The daemon answers only for its zone. For other names, put a forwarder such as dnsmasq here.
    dns: [172.29.79.53]
    entrypoint: [python3, -uc]
    command:
      - |
        import time, urllib.request
        while True:
            try:
                print("web:", urllib.request.urlopen("http://web.scuttled.internal:8080").status)
            except OSError as error:
                print("web:", error)
            time.sleep(2)

  # `dns` takes neither a name nor a port.
  node2:
    environment:
      SCUTTLED_DNS: 0.0.0.0:53
    sysctls:
      net.ipv4.ip_unprivileged_port_start: 53
    networks:
      default: {ipv4_address: 172.29.79.53}

networks:
  default:
    ipam:
      config:
        - {subnet: 172.29.79.0/24, ip_range: 172.29.79.128/25}
