# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: SpoolDamaged fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_corrupt_records_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: SpoolDamaged
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "critical"}
            exp_annotations:
              description: >-
                Spool records had a wrong checksum, or a read or a sync failed. Replace the disk.
              runbook_url: "https://docs.example/mxfleet/runbooks/SpoolDamaged.md"
              summary: "The disk of mx1:9090 loses or corrupts data"
  - name: SpoolDamaged fires for damage that is found at the start
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_corrupt_records_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'process_start_time_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x20'}
    promql_expr_test:
      - expr: count(ALERTS{alertname="SpoolDamaged", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: "{}", value: 1}]
  - name: SpoolDamaged is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_corrupt_records_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '3x30'}
      - {series: 'mxfleet_spool_fsync_errors_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: SpoolDamaged, exp_alerts: []}
  - name: DiskWentBack fires
    interval: 1m
    input_series:
      - series: 'mxfleet_disk_rollbacks_total{job="mxfleet", instance="mx2", cluster="relay"}'
        values: "1x10"
      - series: 'process_start_time_seconds{job="mxfleet", instance="mx2", cluster="relay"}'
        values: "0x10"
    alert_rule_test:
      - eval_time: 5m
        alertname: DiskWentBack
        exp_alerts:
          - exp_labels: {severity: warning, cluster: relay, instance: mx2, job: mxfleet}
            exp_annotations:
              summary: "The disk of mx2 has gone back in time or lost data"
              description: "Other hosts know of messages or results that it lacks. They deliver the messages that they have copies of."
              runbook_url: "https://docs.example/mxfleet/runbooks/DiskWentBack.md"
  - name: DiskWentBack is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_disk_rollbacks_total{job="mxfleet", instance="mx2", cluster="relay"}'
        values: "1x80"
      - series: 'process_start_time_seconds{job="mxfleet", instance="mx2", cluster="relay"}'
        values: "0x80"
    alert_rule_test:
      - {eval_time: 70m, alertname: DiskWentBack, exp_alerts: []}
  - name: SpoolDiskLow fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_free_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1e9x20'}
      - {series: 'mxfleet_spool_reserve_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '268435456x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: SpoolDiskLow
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                It has little free space or few free inodes, or will be full within 4 hours at the
                rate of the last hour. Then new mail is answered with 452, and senders retry.
              runbook_url: "https://docs.example/mxfleet/runbooks/SpoolDiskLow.md"
              summary: "The disk of mx1:9090 will soon be full"
  - name: SpoolDiskLow fires (inodes)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_free_inodes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '10x20'}
      - {series: 'mxfleet_spool_inodes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1000x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: SpoolDiskLow
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                It has little free space or few free inodes, or will be full within 4 hours at the
                rate of the last hour. Then new mail is answered with 452, and senders retry.
              runbook_url: "https://docs.example/mxfleet/runbooks/SpoolDiskLow.md"
              summary: "The disk of mx1:9090 will soon be full"
  - name: SpoolDiskLow is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_free_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '5e9x20'}
      - {series: 'mxfleet_spool_reserve_bytes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '268435456x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: SpoolDiskLow, exp_alerts: []}
  - name: SpoolDiskLow is silent (inodes)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_free_inodes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x20'}
      - {series: 'mxfleet_spool_inodes{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: SpoolDiskLow, exp_alerts: []}
  - name: SpoolShareFull fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_shares_full{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 2x15'}
    alert_rule_test:
      - eval_time: 15m
        alertname: SpoolShareFull
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                The queued mail of each of these customers has used up the customer's share of the
                disk. Other customers are not affected.
              runbook_url: "https://docs.example/mxfleet/runbooks/SpoolShareFull.md"
              summary: "mx1:9090 defers mail for 2 customers whose queues are too large"
  - name: SpoolShareFull is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_shares_full{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x2 0x15'}
    alert_rule_test:
      - {eval_time: 15m, alertname: SpoolShareFull, exp_alerts: []}
  - name: MessagesWithoutCopy fires
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_without_copy{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0 7x20"
    alert_rule_test:
      - eval_time: 12m
        alertname: MessagesWithoutCopy
        exp_alerts:
          - exp_labels: {severity: "warning", cluster: "relay"}
            exp_annotations:
              description: >-
                No other host could store a copy before the reply 250, or queued messages have had
                no copy for ten minutes. They would be lost with the disk of their host.
              runbook_url: "https://docs.example/mxfleet/runbooks/MessagesWithoutCopy.md"
              summary: "Fleet relay has accepted mail that is on one disk only"
  - name: MessagesWithoutCopy fires (at the 250)
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_accepted_without_copy_total{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0x5 1x10"
    alert_rule_test:
      - eval_time: 7m
        alertname: MessagesWithoutCopy
        exp_alerts:
          - exp_labels: {severity: "warning", cluster: "relay"}
            exp_annotations:
              description: >-
                No other host could store a copy before the reply 250, or queued messages have had
                no copy for ten minutes. They would be lost with the disk of their host.
              runbook_url: "https://docs.example/mxfleet/runbooks/MessagesWithoutCopy.md"
              summary: "Fleet relay has accepted mail that is on one disk only"
  - name: MessagesWithoutCopy is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_without_copy{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0x5 9x3 0x10"
    alert_rule_test:
      - {eval_time: 12m, alertname: MessagesWithoutCopy, exp_alerts: []}
  - name: MessagesWithoutCopy is silent (at the 250)
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_accepted_without_copy_total{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0x5 1x30"
    alert_rule_test:
      - {eval_time: 20m, alertname: MessagesWithoutCopy, exp_alerts: []}
  - name: CopiesInOneZone fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_messages_in_one_zone{job="mxfleet", instance="mx2", cluster="relay"}', values: '0 50x20'}
    alert_rule_test:
      - eval_time: 17m
        alertname: CopiesInOneZone
        exp_alerts:
          - exp_labels: {severity: "warning", cluster: "relay"}
            exp_annotations:
              description: >-
                No host in another zone can store their copies. They would be lost with that zone.
              runbook_url: "https://docs.example/mxfleet/runbooks/CopiesInOneZone.md"
              summary: "Fleet relay has 50 messages that are in one failure zone only"
  - name: CopiesInOneZone is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_messages_in_one_zone{job="mxfleet", instance="mx2", cluster="relay"}', values: '0x5 50x5 0x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: CopiesInOneZone, exp_alerts: []}
      - {eval_time: 21m, alertname: CopiesInOneZone, exp_alerts: []}
  - name: PoisonMessage fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_poison_message{cluster="main", instance="mx1:9090", id="4Vq8Zk2Lm01xA"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 16m
        alertname: PoisonMessage
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", id: "4Vq8Zk2Lm01xA", severity: "warning"}
            exp_annotations:
              description: >-
                A node has ended three times while it was processing this message. It stays on hold
                until an operator releases or deletes it. Other mail is delivered.
              runbook_url: "https://docs.example/mxfleet/runbooks/PoisonMessage.md"
              summary: "mx1:9090 holds the poison message 4Vq8Zk2Lm01xA"
  - name: PoisonMessage is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_poison_message{cluster="main", instance="mx1:9090", id="4Vq8Zk2Lm01xA"}', values: '1 stale'}
    alert_rule_test:
      - {eval_time: 16m, alertname: PoisonMessage, exp_alerts: []}
