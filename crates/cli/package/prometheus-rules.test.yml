# For `promtool test rules`. Each alert has a case in which it fires, and a similar one in which it must not.
rule_files: [prometheus-rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="weft",instance="a"}', values: '1 0x30' }
      - { series: 'weft_up{job="weft",instance="a"}', values: '1 stale' }
      - { series: 'up{job="other",instance="c"}', values: '0x30' }
    alert_rule_test:
      - alertname: WeftMonitorDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, instance: a, severity: critical }
            exp_annotations:
              summary: "No monitor of weft can be scraped, so the state of the cluster is unknown."
  - interval: 1m
    input_series:
      - { series: 'up{job="weft",instance="a"}', values: '1 0x30' }
      - { series: 'up{job="weft",instance="b"}', values: '1x30' }
      - { series: 'weft_up{job="weft",instance="b"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftMonitorDown
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_up{job="weft",instance="a"}', values: '0x30' }
    alert_rule_test:
      - alertname: WeftClusterUnreachable
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, severity: critical }
            exp_annotations:
              summary: "The cluster weft answers none of its monitors."
  - interval: 1m
    input_series:
      - { series: 'weft_up{job="weft",instance="a"}', values: '0x30' }
      - { series: 'weft_up{job="weft",instance="b"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftClusterUnreachable
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_has_leader{job="weft"}', values: '0x30' }
    alert_rule_test:
      - alertname: WeftNoLeader
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, severity: critical }
            exp_annotations:
              summary: "The cluster weft has no metadata leader: start the voters that are down."
  - interval: 1m
    input_series:
      - { series: 'weft_has_leader{job="weft"}', values: '1x19 0 1x10' }
    alert_rule_test:
      - alertname: WeftNoLeader
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_node_up{job="weft",node="n2",instance="a"}', values: '0x30' }
      - { series: 'weft_node_up{job="weft",node="n2",instance="b"}', values: '0x30' }
      - { series: 'weft_node_maintenance{job="weft",node="n2"}', values: '0x30' }
    alert_rule_test:
      - alertname: WeftNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, node: n2, severity: critical }
            exp_annotations:
              summary: "Node n2 is down: start it again, or replace it."
  - interval: 1m
    input_series:
      - { series: 'weft_node_up{job="weft",node="n2"}', values: '0x30' }
      - { series: 'weft_node_maintenance{job="weft",node="n2"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftNodeDown
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_alarm{job="weft",severity="problem",about="disk 1f",node="n2",path="/srv/a"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftProblem
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, about: disk 1f, node: n2, path: /srv/a, severity: critical }
            exp_annotations:
              summary: "Problem: disk 1f (node: n2, path: /srv/a). `weft cluster health` says what to do."
  - interval: 1m
    input_series:
      - { series: 'weft_alarm{job="weft",severity="problem",about="node n2",node="n2"}', values: '1x30' }
      - { series: 'weft_alarm{job="weft",severity="warning",about="clocks"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftProblem
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_alarm{job="weft",severity="warning",about="slow disks n2",node="n2",path="/srv/a"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftWarning
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, about: slow disks n2, node: n2, path: /srv/a, severity: warning }
            exp_annotations:
              summary: "Warning: slow disks n2 (node: n2, path: /srv/a). `weft cluster health` says what to do."
  - interval: 1m
    input_series:
      - { series: 'weft_alarm{job="weft",severity="warning",about="clocks"}', values: '_x18 1x10' }
    alert_rule_test:
      - alertname: WeftWarning
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_disk_free_bytes{job="weft",node="n2",path="/srv/a"}', values: '300-1x30' }
      - { series: 'weft_disk_size_bytes{job="weft",node="n2",path="/srv/a"}', values: '1000x30' }
    alert_rule_test:
      - alertname: WeftDiskWillFill
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, node: n2, path: /srv/a, severity: warning }
            exp_annotations:
              summary: "At this rate, /srv/a on n2 is full within a day."
  - interval: 1m
    input_series:
      - { series: 'weft_disk_free_bytes{job="weft",node="n2",path="/srv/a"}', values: '300x30' }
      - { series: 'weft_disk_size_bytes{job="weft",node="n2",path="/srv/a"}', values: '1000x30' }
    alert_rule_test:
      - alertname: WeftDiskWillFill
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_node_lost_blocks_total{job="weft",node="n2"}', values: '0x10 1x20' }
    alert_rule_test:
      - alertname: WeftBlocksLost
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, node: n2, severity: critical }
            exp_annotations:
              summary: "Node n2 found blocks of which no replica has a good copy: see `weft events`."
  - interval: 1m
    input_series:
      - { series: 'weft_node_lost_blocks_total{job="weft",node="n2"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftBlocksLost
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_node_bad_blocks_total{job="weft",node="n2"}', values: '0x10 1x20' }
    alert_rule_test:
      - alertname: WeftBadBlocks
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, node: n2, severity: warning }
            exp_annotations:
              summary: "Blocks failed their checksum on n2: check its disks with `smartctl -a`."
  - interval: 1m
    input_series:
      - { series: 'weft_node_bad_blocks_total{job="weft",node="n2"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftBadBlocks
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_node_write_duration_seconds_bucket{job="weft",node="n2",le="1.0"}', values: '0+900x30' }
      - { series: 'weft_node_write_duration_seconds_bucket{job="weft",node="n2",le="2.5"}', values: '0+1000x30' }
      - { series: 'weft_node_write_duration_seconds_bucket{job="weft",node="n2",le="+Inf"}', values: '0+1000x30' }
    alert_rule_test:
      - alertname: WeftSlowWrites
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, node: n2, severity: warning }
            exp_annotations:
              summary: "More than 1 % of the writes on n2 take over a second."
  - interval: 1m
    input_series:
      - { series: 'weft_node_write_duration_seconds_bucket{job="weft",node="n2",le="1.0"}', values: '0+999x30' }
      - { series: 'weft_node_write_duration_seconds_bucket{job="weft",node="n2",le="2.5"}', values: '0+1000x30' }
      - { series: 'weft_node_write_duration_seconds_bucket{job="weft",node="n2",le="+Inf"}', values: '0+1000x30' }
    alert_rule_test:
      - alertname: WeftSlowWrites
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_mount_up{job="weft",instance="a",mount_point="/mnt/vms"}', values: '0x30' }
    alert_rule_test:
      - alertname: WeftMountHangs
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, instance: a, mount_point: /mnt/vms, severity: critical }
            exp_annotations:
              summary: "The mount at /mnt/vms on a does not answer."
  - interval: 1m
    input_series:
      - { series: 'weft_mount_up{job="weft",instance="a",mount_point="/mnt/vms"}', values: '1x30' }
    alert_rule_test:
      - alertname: WeftMountHangs
        eval_time: 20m
        exp_alerts: []
  - interval: 1m
    input_series:
      - { series: 'weft_alarm_delivery_failures_total{job="weft",instance="a",receiver="webhook"}', values: '0x10 5x20' }
    alert_rule_test:
      - alertname: WeftAlarmsNotDelivered
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: weft, instance: a, receiver: webhook, severity: warning }
            exp_annotations:
              summary: "The webhook of a does not accept alarms: run `/usr/lib/weft/test-alarm` there."
  - interval: 1m
    input_series:
      - { series: 'weft_alarm_delivery_failures_total{job="weft",instance="a",receiver="webhook"}', values: '0x10 1x20' }
    alert_rule_test:
      - alertname: WeftAlarmsNotDelivered
        eval_time: 20m
        exp_alerts: []
