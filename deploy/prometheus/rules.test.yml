# promtool test rules rules.test.yml
rule_files: [rules.yml]

tests:
  - interval: 1m
    external_labels: { hearth_docs: docs }
    input_series:
      - { series: 'hearth_function_calls_total{space="shop", function="pay"}', values: 0+100x20 }
      - { series: 'hearth_function_errors_total{space="shop", function="pay"}', values: 0+10x20 }
      - { series: 'hearth_function_calls_total{space="shop", function="list"}', values: 0+100x20 }
      - { series: 'hearth_function_errors_total{space="shop", function="list"}', values: 0+1x20 }
      - { series: 'hearth_engine_up{instance="n1"}', values: 1 1 0+0x18 }
      # A node that never had an engine.
      - { series: 'hearth_engine_up{instance="n2"}', values: 0+0x20 }
      - { series: 'hearth_damaged_records_total{instance="n1"}', values: 0+0x9 1+0x10 }
      - { series: 'hearth_damaged_records_total{instance="n2"}', values: 0+0x20 }
    alert_rule_test:
      - alertname: HearthRecordDamaged
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1 }
            exp_annotations:
              summary: "Node n1 cannot read a stored record: its log names the key"
              runbook_url: docs/operate/troubleshooting.md#a-record-is-damaged
      - alertname: HearthFunctionFailing
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, space: shop, function: pay }
            exp_annotations:
              summary: Over 5% of the calls of shop/pay fail
              runbook_url: docs/operate/troubleshooting.md#errors
      - alertname: HearthEngineDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: critical, instance: n1 }
            exp_annotations:
              summary: The container engine of n1 has stopped answering
              runbook_url: docs/operate/troubleshooting.md#a-dependency-is-unavailable

  - interval: 1m
    external_labels: { hearth_docs: docs }
    input_series:
      - { series: 'hearth_queue_stalled{instance="n1"}', values: 0+0x9 1+0x10 }
      # A node that has lost its session just now.
      - { series: 'hearth_queue_stalled{instance="n2"}', values: 0+0x14 1 0+0x4 }
      - { series: 'hearth_queue_overflow_total{job="hearth", instance="n1"}', values: 0+10x20 }
      - { series: 'hearth_queue_overflow_total{job="hearth", instance="n2"}', values: 0+10x20 }
    alert_rule_test:
      - alertname: HearthNodeCannotDeliver
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: critical, instance: n1 }
            exp_annotations:
              summary: Node n1 cannot deliver queued work
              runbook_url: docs/operate/troubleshooting.md#a-node-cannot-deliver
      - alertname: HearthSubscriberOverflows
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: hearth }
            exp_annotations:
              summary: A subscriber is failing and full, so its new events become dead letters
              runbook_url: docs/operate/troubleshooting.md#a-subscriber-overflows

  - interval: 1m
    external_labels: { hearth_docs: docs }
    input_series:
      - { series: 'hearth_findings{job="hearth", instance="n1", check="nodes", severity="error"}', values: 1+0x40 }
      - { series: 'hearth_findings{job="hearth", instance="n2", check="nodes", severity="error"}', values: 1+0x40 }
      - { series: 'hearth_findings{job="hearth", instance="n1", check="disk", severity="error"}', values: 0+0x40 }
      - { series: 'hearth_findings{job="hearth", instance="n1", check="disk", severity="warning"}', values: 1+0x40 }
      - { series: 'hearth_volume_problems{job="hearth", instance="n1", check="volume_use"}', values: 1+0x40 }
    alert_rule_test:
      - alertname: HearthVolumeAtRisk
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: hearth, check: volume_use }
            exp_annotations:
              summary: "A volume fails the check volume_use: hearth doctor prints the remedy"
              runbook_url: docs/operate/troubleshooting.md#run-the-checks
      - alertname: HearthCheckFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: hearth, check: nodes }
            exp_annotations:
              summary: "The check nodes fails: hearth doctor prints the remedy"
              runbook_url: docs/operate/troubleshooting.md#run-the-checks
      - alertname: HearthCheckWarns
        eval_time: 31m
        exp_alerts:
          - exp_labels: { severity: warning, job: hearth, check: disk }
            exp_annotations:
              summary: "The check disk warns: hearth doctor prints the remedy"
              runbook_url: docs/operate/troubleshooting.md#run-the-checks

  - interval: 1m
    external_labels: { hearth_docs: docs }
    input_series:
      - { series: 'hearth_workflows_total{job="failing", status="failed"}', values: 0+0x9 1+0x10 }
      - { series: 'hearth_workflows_total{job="late", status="timed_out"}', values: 0+0x9 1+0x10 }
      - { series: 'hearth_workflows_total{job="healthy", status="succeeded"}', values: 0+10x20 }
      - { series: 'hearth_workflows_total{job="healthy", status="stopped"}', values: 0+1x20 }
    alert_rule_test:
      - alertname: HearthWorkflowsFailed
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: failing }
            exp_annotations:
              summary: Workflows failed or timed out
              runbook_url: docs/operate/troubleshooting.md#a-workflow-fails
          - exp_labels: { severity: warning, job: late }
            exp_annotations:
              summary: Workflows failed or timed out
              runbook_url: docs/operate/troubleshooting.md#a-workflow-fails

  - interval: 1m
    external_labels: { hearth_docs: docs }
    input_series:
      # One stuck group, to which nothing is added.
      - { series: 'hearth_function_queued{space="shop", function="ledger"}', values: 137+0x40 }
      - { series: 'hearth_function_queued_in_groups{space="shop", function="ledger"}', values: 136+0x40 }
      - { series: 'hearth_function_queued_oldest_seconds{space="shop", function="ledger"}', values: 0+60x40 }
      # A group that drains.
      - { series: 'hearth_function_queued{space="shop", function="mail"}', values: 137-1x40 }
      - { series: 'hearth_function_queued_in_groups{space="shop", function="mail"}', values: 136-1x40 }
      - { series: 'hearth_function_queued_oldest_seconds{space="shop", function="mail"}', values: 0+60x40 }
      # One job with a long backoff.
      - { series: 'hearth_function_queued{space="shop", function="pay"}', values: 1+0x40 }
      - { series: 'hearth_function_queued_in_groups{space="shop", function="pay"}', values: 0+0x40 }
      - { series: 'hearth_function_queued_oldest_seconds{space="shop", function="pay"}', values: 0+60x40 }
      - { series: 'hearth_queue_etcd_bytes{job="hearth", instance="n1"}', values: 700+10x40 }
      - { series: 'hearth_queue_etcd_bytes_max{job="hearth", instance="n1"}', values: 1000+0x40 }
    alert_rule_test:
      - alertname: HearthQueueBehind
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, space: shop, function: ledger }
            exp_annotations:
              summary: The queue of shop/ledger is old and not shrinking
              runbook_url: docs/operate/troubleshooting.md#events-do-not-arrive
      - alertname: HearthQueueStorageFilling
        eval_time: 10m
        exp_alerts: []
      - alertname: HearthQueueStorageFilling
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, job: hearth }
            exp_annotations:
              summary: etcd is near or above the size at which events and jobs are rejected
              runbook_url: docs/operate/troubleshooting.md#events-do-not-arrive
