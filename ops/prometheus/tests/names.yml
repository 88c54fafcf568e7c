# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: MxNamesOrphaned fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_orphaned{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 3x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: MxNamesOrphaned
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                The host has left or has no address, for example after a restore. DNS is left
                unchanged, so mail for these names goes to a host that does not accept it.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxNamesOrphaned.md"
              summary: "3 MX names of fleet main point to a host that is not in the fleet"
  - name: MxNamesOrphaned is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_orphaned{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 3x3 0x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MxNamesOrphaned, exp_alerts: []}
  - name: MxNamesOnOneHost fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customers_on_one_host{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 233x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: MxNamesOnOneHost
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                Names have left a lost or drained host, and there was no better place for them. If
                the host that has them now fails, mail to these customers waits at the senders.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxNamesOnOneHost.md"
              summary: "233 customers of fleet main have all their MX names on one host"
  - name: MxNamesOnOneHost is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customers_on_one_host{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 233x5 0x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: MxNamesOnOneHost, exp_alerts: []}
  - name: MxNamesOverdue fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_overdue{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 2x90'}
      - {series: 'mxfleet_mx_names_overdue{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 2x90'}
    alert_rule_test:
      - eval_time: 50m
        alertname: MxNamesOverdue
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The date of a retirement or a migration has passed. The names keep working, because
                these customers would lose mail. They are removed when nobody uses them.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxNamesOverdue.md"
              summary: "Customers still use MX names of fleet main that were due to be removed"
  - name: MxNamesOverdue fires (migration)
    interval: 1m
    input_series:
      - {series: 'mxfleet_migration_overdue_customers{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 3x60'}
      - {series: 'mxfleet_migration_overdue_customers{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 3x60'}
    alert_rule_test:
      - eval_time: 50m
        alertname: MxNamesOverdue
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The date of a retirement or a migration has passed. The names keep working, because
                these customers would lose mail. They are removed when nobody uses them.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxNamesOverdue.md"
              summary: "Customers still use MX names of fleet main that were due to be removed"
  - name: MxNamesOverdue is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_overdue{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 2x20 0x90'}
    alert_rule_test:
      - {eval_time: 50m, alertname: MxNamesOverdue, exp_alerts: []}
  - name: MxNamesOverdue is silent (migration)
    interval: 1m
    input_series:
      - {series: 'mxfleet_migration_overdue_customers{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 3x20 0x60'}
    alert_rule_test:
      - {eval_time: 50m, alertname: MxNamesOverdue, exp_alerts: []}
  - name: DnsOutOfSync fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_dns_out_of_sync{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x25'}
      - {series: 'mxfleet_dns_out_of_sync{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 25m
        alertname: DnsOutOfSync
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The leader cannot publish the records of the MX names, or a name server does not
                return them. Moves of MX names wait until all name servers agree.
              runbook_url: "https://docs.example/mxfleet/runbooks/DnsOutOfSync.md"
              summary: "The DNS records of fleet main are out of sync"
  - name: DnsOutOfSync is silent (1)
    interval: 1m
    input_series:
      - {series: 'mxfleet_dns_out_of_sync{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x30'}
      - {series: 'mxfleet_dns_out_of_sync{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 25m, alertname: DnsOutOfSync, exp_alerts: []}
  - name: DnsOutOfSync is silent (2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_dns_out_of_sync{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x3 0x22'}
    alert_rule_test:
      - {eval_time: 25m, alertname: DnsOutOfSync, exp_alerts: []}
  - name: CertificateStuck fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_certificates_stuck{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x90'}
      - {series: 'mxfleet_certificates_stuck{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 1x90'}
    alert_rule_test:
      - eval_time: 80m
        alertname: CertificateStuck
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The ACME server has not issued them, or their TLSA records are not in DNS yet. The
                old certificates stay in use, even if they expire. A new name is not published in
                DNS.
              runbook_url: "https://docs.example/mxfleet/runbooks/CertificateStuck.md"
              summary: "MX names of fleet main do not get their new certificates"
  - name: CertificateStuck fires (ACME)
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_without_certificate{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 2x90'}
      - {series: 'mxfleet_mx_names_without_certificate{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 2x90'}
    alert_rule_test:
      - eval_time: 80m
        alertname: CertificateStuck
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The ACME server has not issued them, or their TLSA records are not in DNS yet. The
                old certificates stay in use, even if they expire. A new name is not published in
                DNS.
              runbook_url: "https://docs.example/mxfleet/runbooks/CertificateStuck.md"
              summary: "MX names of fleet main do not get their new certificates"
  - name: CertificateStuck is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_certificates_stuck{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x20 0x90'}
    alert_rule_test:
      - {eval_time: 80m, alertname: CertificateStuck, exp_alerts: []}
  - name: CertificateStuck is silent (ACME)
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_without_certificate{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x30 0x60'}
    alert_rule_test:
      - {eval_time: 80m, alertname: CertificateStuck, exp_alerts: []}
