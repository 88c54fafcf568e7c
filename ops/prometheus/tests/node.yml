# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: MxfleetNodeDown fires
    interval: 1m
    input_series:
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x5 0x15'}
    alert_rule_test:
      - eval_time: 17m
        alertname: MxfleetNodeDown
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                Prometheus cannot read the metrics of the node, it has restarted more than three
                times in 30 minutes, or the worker in the label `worker` makes no progress. Its
                queued mail is delivered when the node is back. If the host is declared lost, other
                hosts deliver the messages that they have copies of.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxfleetNodeDown.md"
              summary: "mx1:9090 is down, is stalled or keeps restarting"
  - name: MxfleetNodeDown fires (restarts)
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1 2 3 4 5 6 6x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: MxfleetNodeDown
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                Prometheus cannot read the metrics of the node, it has restarted more than three
                times in 30 minutes, or the worker in the label `worker` makes no progress. Its
                queued mail is delivered when the node is back. If the host is declared lost, other
                hosts deliver the messages that they have copies of.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxfleetNodeDown.md"
              summary: "mx1:9090 is down, is stalled or keeps restarting"
  - name: MxfleetNodeDown fires (stalled worker)
    interval: 1m
    input_series:
      - {series: 'mxfleet_worker_stalled{cluster="main", instance="mx1:9090", job="mxfleet", worker="retention"}', values: '0x5 1x15'}
      - {series: 'mxfleet_worker_stalled{cluster="main", instance="mx1:9090", job="mxfleet", worker="queue"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 17m
        alertname: MxfleetNodeDown
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning", worker: "retention"}
            exp_annotations:
              description: >-
                Prometheus cannot read the metrics of the node, it has restarted more than three
                times in 30 minutes, or the worker in the label `worker` makes no progress. Its
                queued mail is delivered when the node is back. If the host is declared lost, other
                hosts deliver the messages that they have copies of.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxfleetNodeDown.md"
              summary: "mx1:9090 is down, is stalled or keeps restarting"
  - name: MxfleetNodeDown is silent (a worker recovers)
    interval: 1m
    input_series:
      - {series: 'mxfleet_worker_stalled{cluster="main", instance="mx1:9090", job="mxfleet", worker="retention"}', values: '0x5 1x7 0x7'}
    alert_rule_test:
      - {eval_time: 13m, alertname: MxfleetNodeDown, exp_alerts: []}
      - {eval_time: 17m, alertname: MxfleetNodeDown, exp_alerts: []}
  - name: MxfleetNodeDown is silent (1)
    interval: 1m
    input_series:
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: MxfleetNodeDown, exp_alerts: []}
  - name: MxfleetNodeDown is silent (reboot)
    interval: 1m
    input_series:
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x5 0x7 1x7'}
    alert_rule_test:
      - {eval_time: 13m, alertname: MxfleetNodeDown, exp_alerts: []}
  - name: MxfleetNodeDown is silent (restarts)
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x10 2x20'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MxfleetNodeDown, exp_alerts: []}
  - name: MxfleetClockSkew fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_time_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '100+60x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: MxfleetClockSkew
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                The clock was compared with that of Prometheus. Times in logs and bounces are wrong,
                and valid certificates may seem expired.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxfleetClockSkew.md"
              summary: "The clock of mx1:9090 is off by 1m 40s"
  - name: MxfleetClockSkew is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_time_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: MxfleetClockSkew, exp_alerts: []}
  - name: ConfigReloadFailed fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_config_last_reload_successful{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x5 0x15'}
    alert_rule_test:
      - eval_time: 15m
        alertname: ConfigReloadFailed
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                The previous configuration stays in use. The node will not start with the new one. After
                a start, a certificate file is invalid and not in use.
              runbook_url: "https://docs.example/mxfleet/runbooks/ConfigReloadFailed.md"
              summary: "mx1:9090 could not reload its configuration"
  - name: ConfigReloadFailed is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_config_last_reload_successful{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: ConfigReloadFailed, exp_alerts: []}
  - name: LogLinesDropped fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_log_lines_dropped_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 7x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: LogLinesDropped
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                The disk of the log is slow, full or failing. Mail is not affected.
              runbook_url: "https://docs.example/mxfleet/runbooks/LogLinesDropped.md"
              summary: "mx1:9090 lost records of its delivery log or trace"
  - name: LogLinesDropped is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_log_lines_dropped_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '7x30'}
      - {series: 'mxfleet_trace_records_dropped_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 15m, alertname: LogLinesDropped, exp_alerts: []}
