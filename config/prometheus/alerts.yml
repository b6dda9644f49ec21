# Alerts for scuttled. In prometheus.yml:
#
#   rule_files: [alerts.yml]
#   scrape_configs:
#     - job_name: scuttled
#       static_configs: [{targets: ["127.0.0.1:7961"]}]   # of each daemon: serve --http
#
# The description of each alert has a command to run on that machine. All metrics: scuttled help http

groups:
  - name: scuttled
    rules:
      - alert: ScuttledDown
        expr: up{job="scuttled"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "scuttled on {{ $labels.instance }} does not answer"
          description: "Programs on that machine can't read or write keys. Run there: scuttled doctor"

      - alert: ScuttledMachineSilent
        expr: scuttled_members_silent > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't reach {{ $value }} of the machines in its cluster"
          description: "They are down, or the network is. To list them: scuttled status. To remove one for good: scuttled forget NAME"

      - alert: ScuttledDiskFails
        expr: scuttled_storage_failing == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} fail"
          description: "scuttled rejects writes there; reads still work. Run there: scuttled status"

      - alert: ScuttledPeerMissing
        expr: scuttled_peers_linked < scuttled_peers_expected
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not linked with all of its peers"
          description: "Updates may still arrive through other nodes. To see which peers are missing, and why: scuttled peers"

      - alert: ScuttledPeerBehind
        expr: scuttled_peer_lag_seconds > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value | humanizeDuration }} behind {{ $labels.instance }}"
          description: "The peer or the network is slow. To see the cause: scuttled status"

      - alert: ScuttledStateReplaced
        expr: increase(scuttled_resets_total[15m]) > 0
        labels: {severity: info}
        annotations:
          summary: "The state of {{ $labels.instance }} was merged with that of a peer after a long separation"
          description: "To see what happened to data that only this node had: scuttled status; scuttled logs"

      - alert: ScuttledContentDiffered
        expr: increase(scuttled_differences_total[15m]) > 0 or scuttled_differences_total > 0 unless scuttled_differences_total offset 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found that its content differed from that of a peer"
          description: "It repairs that by itself. To see the keys and the result: scuttled status"

      - alert: ScuttledContentDiffers
        expr: scuttled_problems_by_code{code="differs"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The content of {{ $labels.instance }} differs from that of a peer, and a repair did not cure it"
          description: "Programs read different values on the two machines. Run there: scuttled status"
