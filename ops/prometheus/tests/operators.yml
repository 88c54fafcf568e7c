# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: TroubleReported fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_operator_mail_received_total{cluster="main", instance="mx1:9090", job="mxfleet", role="trouble"}', values: '0x10 1x30'}
      - {series: 'mxfleet_operator_mail_received_total{cluster="main", instance="mx2:9090", job="mxfleet", role="trouble"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 12m
        alertname: TroubleReported
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                The message was sent to the operators (service.operators).
              runbook_url: "https://docs.example/mxfleet/runbooks/TroubleReported.md"
              summary: "Somebody wrote to the trouble address of fleet main"
      - {eval_time: 35m, alertname: TroubleReported, exp_alerts: []}
  - name: TroubleReported is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_operator_mail_received_total{cluster="main", instance="mx1:9090", job="mxfleet", role="trouble"}', values: '7x40'}
      - {series: 'mxfleet_operator_mail_received_total{cluster="main", instance="mx1:9090", job="mxfleet", role="support"}', values: '0+1x40'}
    alert_rule_test:
      - {eval_time: 30m, alertname: TroubleReported, exp_alerts: []}
  - name: OperatorMailFailing fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_operator_mail_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="failed"}', values: '0x10 1x50'}
    alert_rule_test:
      - eval_time: 30m
        alertname: OperatorMailFailing
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                Somebody wrote to support, trouble or another role address. The operators' mail
                server does not accept the message.
              runbook_url: "https://docs.example/mxfleet/runbooks/OperatorMailFailing.md"
              summary: "Mail to the operators of fleet main is not delivered"
  - name: OperatorMailFailing fires (2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_operator_mail_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="deferred"}', values: '0x10 1+1x50'}
    alert_rule_test:
      - eval_time: 30m
        alertname: OperatorMailFailing
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                Somebody wrote to support, trouble or another role address. The operators' mail
                server does not accept the message.
              runbook_url: "https://docs.example/mxfleet/runbooks/OperatorMailFailing.md"
              summary: "Mail to the operators of fleet main is not delivered"
  - name: OperatorMailFailing is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_operator_mail_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="deferred"}', values: '0x10 1x10 2x40'}
      - {series: 'mxfleet_operator_mail_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered"}', values: '0x15 1x45'}
    alert_rule_test:
      - {eval_time: 40m, alertname: OperatorMailFailing, exp_alerts: []}
  - name: MxfleetWatchdog fires
    interval: 1m
    input_series:
      - {series: 'up{job="mxfleet"}', values: '1x5'}
    alert_rule_test:
      - eval_time: 1m
        alertname: MxfleetWatchdog
        exp_alerts:
          - exp_labels: {severity: "none"}
            exp_annotations:
              description: >-
                This alert always fires. If it stops, Prometheus or Alertmanager is down.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxfleetWatchdog.md"
              summary: "Alerting works"
