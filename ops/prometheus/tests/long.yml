# Each alert that needs hours of history fires when it should, and is silent when it should be.
# Evaluating all rules each minute would take long.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 5m
tests:
  - name: SpoolDiskLow fires (growth)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_free_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '40e9-100e6x200'}
      - {series: 'mxfleet_spool_reserve_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '268435456x200'}
    alert_rule_test:
      - eval_time: 3h10m
        alertname: SpoolDiskLow
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                It has little free space or few free inodes, or will be full within 4 hours at the
                rate of the last hour. Then new mail is answered with 452, and senders retry.
              runbook_url: "https://docs.example/mxfleet/runbooks/SpoolDiskLow.md"
              summary: "The disk of mx1:9090 will soon be full"
  - name: SpoolDiskLow is silent (growth)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_free_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '40e9x200'}
      - {series: 'mxfleet_spool_reserve_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '268435456x200'}
    alert_rule_test:
      - {eval_time: 3h10m, alertname: SpoolDiskLow, exp_alerts: []}
  - name: CertificateExpiring fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_certificate_expiry_timestamp_seconds{cluster="main", instance="mx1:9090", job="mxfleet", kind="smtp"}', values: '777600x200'}
    alert_rule_test:
      - eval_time: 2h
        alertname: CertificateExpiring
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", kind: "smtp", severity: "warning"}
            exp_annotations:
              description: >-
                Kind: smtp. With an expired `smtp` certificate, strict senders do not deliver. With
                an expired `cluster` certificate, the node is cut off from the fleet.
              runbook_url: "https://docs.example/mxfleet/runbooks/CertificateExpiring.md"
              summary: "A certificate of mx1:9090 expires in 8d 22h 0m 0s"
  - name: CertificateExpiring is silent when a certificate for 45 days is renewed
    interval: 1m
    input_series:
      - {series: 'mxfleet_certificate_expiry_timestamp_seconds{cluster="main", instance="mx1:9090", job="mxfleet", kind="smtp"}', values: '1296000x200'}
    alert_rule_test:
      - {eval_time: 2h, alertname: CertificateExpiring, exp_alerts: []}
  - name: CertificateExpiring fires (critical in the last two days)
    interval: 1m
    input_series:
      - {series: 'mxfleet_certificate_expiry_timestamp_seconds{cluster="main", instance="mx1:9090", job="mxfleet", kind="smtp"}', values: '172800x200'}
    alert_rule_test:
      - eval_time: 2h
        alertname: CertificateExpiring
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", kind: "smtp", severity: "critical"}
            exp_annotations:
              description: >-
                Kind: smtp. With an expired `smtp` certificate, strict senders do not deliver. With
                an expired `cluster` certificate, the node is cut off from the fleet.
              runbook_url: "https://docs.example/mxfleet/runbooks/CertificateExpiring.md"
              summary: "A certificate of mx1:9090 expires in 1d 22h 0m 0s"
