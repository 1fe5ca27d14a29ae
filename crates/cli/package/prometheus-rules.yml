# Alerting rules for the metrics of `weft monitor`. Scrape each cluster as a job of its own.
# Every monitor reports the whole cluster, so the rules combine the monitors of a job.
# WeftProblem and WeftWarning forward the monitor's own alarms, which allow for failovers and maintenance.
groups:
  - name: weft
    rules:
      - alert: WeftMonitorDown
        expr: up == 0 and on (job) count by (job) (last_over_time(weft_up[1d])) unless on (job) max by (job) (weft_up)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No monitor of {{ $labels.job }} can be scraped, so the state of the cluster is unknown."
      - alert: WeftClusterUnreachable
        expr: max by (job) (weft_up) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} answers none of its monitors."
      - alert: WeftNoLeader
        expr: max by (job) (weft_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} has no metadata leader: start the voters that are down."
      - alert: WeftNodeDown
        expr: max by (job, node) (weft_node_up) == 0 unless max by (job, node) (weft_node_maintenance) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.node }} is down: start it again, or replace it."
      - alert: WeftProblem
        expr: max by (job, about, node, path) (weft_alarm{severity="problem", about!~"node .*|metadata leader|the cluster does not answer"})
        labels:
          severity: critical
        annotations:
          summary: "Problem: {{ $labels.about }} (node: {{ $labels.node }}, path: {{ $labels.path }}). `weft cluster health` says what to do."
      - alert: WeftWarning
        expr: max by (job, about, node, path) (weft_alarm{severity="warning"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Warning: {{ $labels.about }} (node: {{ $labels.node }}, path: {{ $labels.path }}). `weft cluster health` says what to do."
      - alert: WeftDiskWillFill
        expr: min by (job, node, path) (predict_linear(weft_disk_free_bytes[6h], 86400) < 0 and weft_disk_free_bytes / weft_disk_size_bytes < 0.4)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "At this rate, {{ $labels.path }} on {{ $labels.node }} is full within a day."
      - alert: WeftBlocksLost
        expr: max by (job, node) (increase(weft_node_lost_blocks_total[1h])) > 0
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.node }} found blocks of which no replica has a good copy: see `weft events`."
      - alert: WeftBadBlocks
        expr: max by (job, node) (increase(weft_node_bad_blocks_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Blocks failed their checksum on {{ $labels.node }}: check its disks with `smartctl -a`."
      - alert: WeftSlowWrites
        expr: histogram_quantile(0.99, max by (job, node, le) (rate(weft_node_write_duration_seconds_bucket[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "More than 1 % of the writes on {{ $labels.node }} take over a second."
      - alert: WeftMountHangs
        expr: weft_mount_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The mount at {{ $labels.mount_point }} on {{ $labels.instance }} does not answer."
      - alert: WeftAlarmsNotDelivered
        expr: increase(weft_alarm_delivery_failures_total[15m]) > 2
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.receiver }} of {{ $labels.instance }} does not accept alarms: run `/usr/lib/weft/test-alarm` there."
