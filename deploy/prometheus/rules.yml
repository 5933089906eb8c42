# Alerts for nodes that are scraped as the job `hearth`. Runbook links begin with the external label `hearth_docs`: see prometheus.yml.
groups:
  - name: hearth
    rules:
      - alert: HearthNodeDown
        expr: up{job="hearth"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} does not answer"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-dependency-is-unavailable"

      - alert: HearthStoreUnreachable
        expr: hearth_store_staleness_seconds > 30
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} cannot reach the config store"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-dependency-is-unavailable"

      - alert: HearthRecordDamaged
        expr: increase(hearth_damaged_records_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} cannot read a stored record: its log names the key"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-record-is-damaged"

      - alert: HearthEngineDown
        expr: hearth_engine_up == 0 and max_over_time(hearth_engine_up[1d]) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The container engine of {{ $labels.instance }} has stopped answering"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-dependency-is-unavailable"

      - alert: HearthFunctionFailing
        expr: |
          sum by (job, space, function) (rate(hearth_function_errors_total[5m]))
            / sum by (job, space, function) (rate(hearth_function_calls_total[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over 5% of the calls of {{ $labels.space }}/{{ $labels.function }} fail"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#errors"

      - alert: HearthInstancesLost
        expr: increase(hearth_instances_lost_total[10m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "Instances on {{ $labels.instance }} keep dying"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#why-a-function-ended"

      - alert: HearthQueueBehind
        expr: |
          max by (job, space, function) (hearth_function_queued_oldest_seconds) > 900
            and (
              sum by (job, space, function) (delta(hearth_function_queued[15m])) > 0
              or sum by (job, space, function) (hearth_function_queued_in_groups) > 0
                and sum by (job, space, function) (delta(hearth_function_queued_in_groups[15m])) >= 0
            )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The queue of {{ $labels.space }}/{{ $labels.function }} is old and not shrinking"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#events-do-not-arrive"

      - alert: HearthQueueStorageFilling
        expr: max by (job) (hearth_queue_etcd_bytes / hearth_queue_etcd_bytes_max) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "etcd is near or above the size at which events and jobs are rejected"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#events-do-not-arrive"

      - alert: HearthEventsRefused
        expr: increase(gateway_events_dropped_total{type="custom"}[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The queue of {{ $labels.instance }} refuses events"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#events-do-not-arrive"

      - alert: HearthNodeCannotDeliver
        expr: hearth_queue_stalled == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.instance }} cannot deliver queued work"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-node-cannot-deliver"

      - alert: HearthSubscriberOverflows
        expr: sum by (job) (increase(hearth_queue_overflow_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A subscriber is failing and full, so its new events become dead letters"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-subscriber-overflows"

      - alert: HearthDeadLetters
        expr: sum by (job) (increase(hearth_queue_deliveries_total{change="dead_lettered"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Deliveries were given up"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#events-do-not-arrive"

      - alert: HearthWorkflowsFailed
        expr: sum by (job) (increase(hearth_workflows_total{status=~"failed|timed_out"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Workflows failed or timed out"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-workflow-fails"

      - alert: HearthQueueDrift
        expr: hearth_queue_drift != 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "The queue of {{ $labels.instance }} differs from its counts"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#queue-drift"

      - alert: HearthQueueNotAudited
        expr: increase(hearth_queue_audits_total{outcome="done"}[10m]) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The queue of {{ $labels.instance }} cannot be checked"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-dependency-is-unavailable"

      - alert: HearthScheduleMissed
        expr: increase(hearth_schedule_slots_total{outcome="missed"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A schedule did not fire"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#a-schedule-does-not-fire"

      - alert: HearthWrongClusterSecret
        expr: increase(hearth_gossip_dropped_total{reason="key"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} gets gossip with another secret"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#other-nodes"

      - alert: HearthActorRestarted
        expr: increase(hearth_actor_restarts_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "An actor of {{ $labels.instance }} was restarted"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#log-messages"

      - alert: HearthCertificateExpires
        expr: hearth_tls_certificate_end_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within 14 days"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#clients"

      - alert: HearthCheckFails
        expr: max by (job, check) (hearth_findings{severity="error"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The check {{ $labels.check }} fails: hearth doctor prints the remedy"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#run-the-checks"

      - alert: HearthVolumeAtRisk
        expr: max by (job, check) (hearth_volume_problems) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A volume fails the check {{ $labels.check }}: hearth doctor prints the remedy"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#run-the-checks"

      - alert: HearthCheckWarns
        expr: max by (job, check) (hearth_findings{severity="warning"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The check {{ $labels.check }} warns: hearth doctor prints the remedy"
          runbook_url: "{{ $externalLabels.hearth_docs }}/operate/troubleshooting.md#run-the-checks"
