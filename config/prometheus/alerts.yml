# Alerts for scuttled. `scuttled help http` shows the configuration of Prometheus.
#
# Whatever fails `scuttled status --check` fires an alert, whatever its code. A machine has at most
# one of ScuttledDown and ScuttledProblem, however many nodes report it, and a problem of most
# machines is one ScuttledClusterProblem. Keep the rules in one group: each uses those above it.

groups:
  - name: scuttled
    rules:
      # The name of each target. It is remembered while the target does not answer.
      - record: scuttled:machine
        expr: |
          topk by (job, instance) (1, group by (job, instance, cluster, machine) (
            label_replace(scuttled_info, "machine", "$1", "name", "(.*)")
            or on (job, instance) (
              (scuttled:machine or on (job, instance) last_over_time(scuttled:machine[6h]))
              and on (job, instance) up
            )
          ))

      # Who reports which problem of which machine.
      - record: scuttled:report
        expr: |
          max by (cluster, machine, code, reporter) (
            # Two machines that blame each other are named together, as web1+web2.
            label_replace(
              scuttled_machine_problem and on (cluster, code, pair)
              count by (cluster, code, pair) (scuttled_machine_problem{pair!=""}) > 1,
              "machine", "$1", "pair", "(.*)"
            )
            or on (job, instance, code, pair) scuttled_machine_problem
            # A daemon of an earlier release does not say which machine is silent.
            or label_replace(
              (scuttled_problems_by_code > 0 unless on (job, instance) scuttled_machine_problem)
              * on (job, instance) group_left (cluster, machine) scuttled:machine,
              "code", "peer", "code", "silent"
            )
            # A failed scrape. A target that has never answered is called by its short host name.
            or label_replace(
              label_replace(
                (scuttled:machine and on (job, instance) up == 0)
                or on (job, instance) (
                  label_replace(
                    label_replace(up{job="scuttled"} == 0, "machine", "$1", "instance", "(.*)"),
                    "machine", "$1", "instance", "([A-Za-z][^.:]*)[.:].*"
                  )
                  unless on (machine) scuttled_machine_problem{code="silent"}
                ),
                "code", "silent", "", ""
              ),
              "reporter", "Prometheus", "", ""
            )
          )

      # The problems of each machine: 2 if critical, otherwise 1. A silent machine has no others.
      - record: scuttled:problem
        expr: |
          group by (cluster, machine, code) (scuttled:report{code="silent"}) * 2
          or on (cluster, machine) (
            group by (cluster, machine, code) (scuttled:report{code=~"disk|differs|alone|cut-off"}) * 2
            or group by (cluster, machine, code) (scuttled:report)
          )

      # The problems that several machines have, and more than half of their cluster.
      - record: scuttled:cluster_problem
        expr: |
          max by (cluster, code) (scuttled:problem)
          and (
            (count by (cluster, code) (scuttled:problem) > 1)
            > on (cluster) group_left max by (cluster) (
              scuttled_members * on (job, instance) group_left (cluster) scuttled:machine
              or on (cluster) count by (cluster) (group by (cluster, machine) (scuttled:problem))
            ) / 2
          )

      - alert: ScuttledDown
        expr: |
          max by (cluster, machine) (
            scuttled:problem{code="silent"} unless on (cluster, code) scuttled:cluster_problem
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "scuttled on {{ $labels.machine }} is down or unreachable"
          description: >-
            It does not answer
            {{- range $i, $row := printf "group by (reporter) (scuttled:report{cluster=%q,machine=%q,code='silent'})" $labels.cluster $labels.machine | query | sortByLabel "reporter" }}
            {{- if lt $i 3 }}{{ if $i }},{{ end }} {{ $row.Labels.reporter }}{{ else if eq $i 3 }} and others{{ end }}{{ end }}.
            Run there: scuttled doctor. If it is gone for good: scuttled forget {{ $labels.machine }}

      # While most machines are silent, the others are cut off. That is no second fault.
      - alert: ScuttledProblem
        expr: |
          max by (cluster, machine) (
            scuttled:problem{code!="silent"}
            unless on (cluster, code) (
              scuttled:cluster_problem
              or label_replace(scuttled:cluster_problem{code="silent"}, "code", "cut-off", "", "")
            )
          )
        for: 2m
        labels:
          severity: "{{ if gt $value 1.0 }}critical{{ else }}warning{{ end }}"
        annotations:
          summary: >-
            scuttled on {{ $labels.machine }} has a problem:
            {{- range $i, $row := printf "scuttled:problem{cluster=%q,machine=%q}" $labels.cluster $labels.machine | query | sortByLabel "code" }}
            {{- if $i }},{{ end }} {{ $row.Labels.code }}{{ end }}
          description: >-
            For details and a hint, run `scuttled status` on
            {{- range $i, $row := printf "group by (reporter) (scuttled:report{cluster=%q,machine=%q})" $labels.cluster $labels.machine | query | sortByLabel "reporter" }}
            {{- if lt $i 3 }}{{ if $i }} or{{ end }} {{ or $row.Labels.reporter $labels.machine }}{{ end }}{{ end }}.

      - alert: ScuttledClusterProblem
        expr: max by (cluster) (scuttled:cluster_problem)
        for: 1m
        labels:
          severity: "{{ if gt $value 1.0 }}critical{{ else }}warning{{ end }}"
        annotations:
          summary: >-
            scuttled has a problem
            {{- range $i, $row := printf "scuttled:cluster_problem{cluster=%q}" $labels.cluster | query | sortByLabel "code" }}
            {{- if $i }};{{ end }} ({{ $row.Labels.code }}) on
            {{- range $j, $one := printf "scuttled:problem{cluster=%q,code=%q}" $labels.cluster $row.Labels.code | query | sortByLabel "machine" }}
            {{- if lt $j 30 }}{{ if $j }},{{ end }} {{ $one.Labels.machine }}{{ else if eq $j 30 }} and others{{ end }}{{ end }}{{ end }}
          description: >-
            More than half of the cluster has it.
            Run on one of these machines: scuttled doctor

      # One node without an answer is enough: in a partition, others may still have one.
      - alert: ScuttledServiceDown
        expr: |
          min by (cluster, service) (
            scuttled_service_answers * on (job, instance) group_left (cluster) scuttled:machine
          ) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The service {{ $labels.service }} has no usable instance"
          description: "For the reasons: scuttled services {{ $labels.service }}"

      # --- events that are over, and no problem in `status` ---

      - alert: ScuttledStateReplaced
        expr: |
          max by (cluster, machine) (
            scuttled:machine and on (job, instance) increase(scuttled_resets_total[15m]) > 0
          )
        labels: {severity: info}
        annotations:
          summary: "The state of {{ $labels.machine }} was merged with that of a peer after a long separation"
          description: "To see what happened to data that only this node had: scuttled status; scuttled logs"

      # Both ends of a link count a difference, so there is one alert for the cluster.
      - record: scuttled:differed
        expr: |
          max by (cluster, machine) (
            scuttled:machine and on (job, instance) (
              increase(scuttled_differences_total[15m]) > 0
              or scuttled_differences_total > 0 unless scuttled_differences_total offset 15m
            )
          )

      - alert: ScuttledContentDiffered
        expr: max by (cluster) (scuttled:differed) unless on (cluster) scuttled:problem{code="differs"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            Content differed from that of a peer on
            {{- range $i, $row := printf "scuttled:differed{cluster=%q}" $labels.cluster | query | sortByLabel "machine" }}
            {{- if lt $i 30 }}{{ if $i }},{{ end }} {{ $row.Labels.machine }}{{ else if eq $i 30 }} and others{{ end }}{{ end }}
          description: "scuttled repairs that by itself. To see the keys and the result: scuttled status"
