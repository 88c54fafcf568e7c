# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: NoServerReachable fires
    interval: 1m
    input_series:
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'up{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'mxfleet_ready{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x5 0x15'}
      - {series: 'mxfleet_ready{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x5 0x15'}
    alert_rule_test:
      - eval_time: 15m
        alertname: NoServerReachable
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                No node accepts mail, no mail server answers from outside, or senders have stopped
                connecting. Senders queue their mail and retry, but customers receive nothing.
              runbook_url: "https://docs.example/mxfleet/runbooks/NoServerReachable.md"
              summary: "No mail server of fleet main can be reached"
  - name: NoServerReachable fires (no recipients)
    interval: 1m
    input_series:
      - {series: 'mxfleet_policy_decisions_total{cluster="main", instance="mx1:9090", job="mxfleet", decision="accept"}', values: '0+60x60 3600x70'}
    alert_rule_test:
      - eval_time: 1h45m
        alertname: NoServerReachable
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                No node accepts mail, no mail server answers from outside, or senders have stopped
                connecting. Senders queue their mail and retry, but customers receive nothing.
              runbook_url: "https://docs.example/mxfleet/runbooks/NoServerReachable.md"
              summary: "No mail server of fleet main can be reached"
  - name: NoServerReachable is silent
    interval: 1m
    input_series:
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x20'}
      - {series: 'up{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'mxfleet_ready{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'probe_success{cluster="main", instance="mx1:25", job="mxfleet-smtp"}', values: '0x20'}
      - {series: 'probe_success{cluster="main", instance="mx2:25", job="mxfleet-smtp"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: NoServerReachable, exp_alerts: []}
  - name: NoServerReachable is silent (no recipients, 1)
    interval: 1m
    input_series:
      - {series: 'mxfleet_policy_decisions_total{cluster="main", instance="mx1:9090", job="mxfleet", decision="accept"}', values: '0+60x130'}
    alert_rule_test:
      - {eval_time: 1h45m, alertname: NoServerReachable, exp_alerts: []}
  - name: NoServerReachable is silent (no recipients, 2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_policy_decisions_total{cluster="main", instance="mx1:9090", job="mxfleet", decision="accept"}', values: '0x130'}
    alert_rule_test:
      - {eval_time: 1h45m, alertname: NoServerReachable, exp_alerts: []}
  - name: HostFailing fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_host_problem{cluster="main", instance="mx1:9090", job="mxfleet", check="disk", health="failing"}', values: '_x5 1x15'}
    alert_rule_test:
      - eval_time: 10m
        alertname: HostFailing
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", check: "disk", health: "failing", severity: "warning"}
            exp_annotations:
              description: >-
                Senders try the other hosts, or retry later. `mxfleet doctor` has the cause and a
                remedy.
              runbook_url: "https://docs.example/mxfleet/runbooks/HostFailing.md"
              summary: "mx1:9090 accepts no mail because of its disk"
  - name: HostFailing is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_host_problem{cluster="main", instance="mx1:9090", job="mxfleet", check="filter", health="degraded"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: HostFailing, exp_alerts: []}
  - name: DomainRejectionsAbnormal fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_domains_rejected_abnormally{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x15'}
      - {series: 'mxfleet_domains_rejected_abnormally{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DomainRejectionsAbnormal
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                Recipients of these domains were accepted until a few minutes ago. Now this fleet
                rejects nearly all of them. The logs of the nodes name the domains.
              runbook_url: "https://docs.example/mxfleet/runbooks/DomainRejectionsAbnormal.md"
              summary: "Fleet main suddenly rejects mail for 1 domains"
  - name: DomainRejectionsAbnormal is silent (1)
    interval: 1m
    input_series:
      - {series: 'mxfleet_domains_rejected_abnormally{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x20'}
      - {series: 'mxfleet_domains_rejected_abnormally{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: DomainRejectionsAbnormal, exp_alerts: []}
  - name: DomainRejectionsAbnormal is silent (2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_domains_rejected_abnormally{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x3 0x12'}
    alert_rule_test:
      - {eval_time: 15m, alertname: DomainRejectionsAbnormal, exp_alerts: []}
  - name: HostOverloaded fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_smtp_connections_total{cluster="main", instance="mx1:9090", job="mxfleet", result="busy"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: HostOverloaded
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning", symptom: "too many sessions"}
            exp_annotations:
              description: >-
                The host turns senders away or keeps them waiting, or soon will. They retry later,
                so mail is late.
              runbook_url: "https://docs.example/mxfleet/runbooks/HostOverloaded.md"
              summary: "mx1:9090 is overloaded: too many sessions"
  - name: HostOverloaded fires (processors)
    interval: 1m
    input_series:
      - {series: 'mxfleet_smtp_connections_total{cluster="main", instance="mx1:9090", job="mxfleet", result="shed"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: HostOverloaded
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning", symptom: "load shedding"}
            exp_annotations:
              description: >-
                The host turns senders away or keeps them waiting, or soon will. They retry later,
                so mail is late.
              runbook_url: "https://docs.example/mxfleet/runbooks/HostOverloaded.md"
              summary: "mx1:9090 is overloaded: load shedding"
  - name: HostOverloaded fires (file descriptors)
    interval: 1m
    input_series:
      - {series: 'process_open_fds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '900x20'}
      - {series: 'process_max_fds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1000x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: HostOverloaded
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning", symptom: "few free file descriptors"}
            exp_annotations:
              description: >-
                The host turns senders away or keeps them waiting, or soon will. They retry later,
                so mail is late.
              runbook_url: "https://docs.example/mxfleet/runbooks/HostOverloaded.md"
              summary: "mx1:9090 is overloaded: few free file descriptors"
  - name: HostOverloaded fires (slow replies)
    interval: 1m
    input_series:
      - {series: 'mxfleet_smtp_transaction_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="15"}', values: '0+0x30'}
      - {series: 'mxfleet_smtp_transaction_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="60"}', values: '0+60x30'}
      - {series: 'mxfleet_smtp_transaction_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="+Inf"}', values: '0+60x30'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 28m
        alertname: HostOverloaded
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning", symptom: "slow replies", instance: "mx1:9090"}
            exp_annotations:
              description: >-
                The host turns senders away or keeps them waiting, or soon will. They retry later,
                so mail is late.
              runbook_url: "https://docs.example/mxfleet/runbooks/HostOverloaded.md"
              summary: "mx1:9090 is overloaded: slow replies"
  - name: HostOverloaded is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_smtp_connections_total{cluster="main", instance="mx1:9090", job="mxfleet", result="busy"}', values: '0x30'}
      - {series: 'mxfleet_smtp_connections_total{cluster="main", instance="mx1:9090", job="mxfleet", result="network_busy"}', values: '0+600x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: HostOverloaded, exp_alerts: []}
  - name: HostOverloaded is silent (file descriptors)
    interval: 1m
    input_series:
      - {series: 'process_open_fds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '500x20'}
      - {series: 'process_max_fds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1000x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: HostOverloaded, exp_alerts: []}
  - name: HostOverloaded is silent (slow replies)
    interval: 1m
    input_series:
      - {series: 'mxfleet_smtp_transaction_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="1"}', values: '0+60x30'}
      - {series: 'mxfleet_smtp_transaction_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="+Inf"}', values: '0+60x30'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0+60x30'}
    alert_rule_test:
      - {eval_time: 28m, alertname: HostOverloaded, exp_alerts: []}
  - name: TlsHandshakeFailures fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_tls_handshakes_total{cluster="main", instance="mx1:9090", job="mxfleet", direction="in", version="1.3", result="ok"}', values: '0+30x40'}
      - {series: 'mxfleet_tls_handshakes_total{cluster="main", instance="mx1:9090", job="mxfleet", direction="in", version="none", result="failed"}', values: '0+30x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: TlsHandshakeFailures
        exp_alerts:
          - exp_labels: {cluster: "main", direction: "in", severity: "warning"}
            exp_annotations:
              description: >-
                `in`: senders reject our certificate or TLS versions. `out`: handshakes with
                customers' servers fail.
              runbook_url: "https://docs.example/mxfleet/runbooks/TlsHandshakeFailures.md"
              summary: "50% of the TLS handshakes (in) of fleet main fail"
  - name: TlsHandshakeFailures is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_tls_handshakes_total{cluster="main", instance="mx1:9090", job="mxfleet", direction="in", version="1.3", result="ok"}', values: '0+300x40'}
      - {series: 'mxfleet_tls_handshakes_total{cluster="main", instance="mx1:9090", job="mxfleet", direction="in", version="none", result="failed"}', values: '0+3x40'}
    alert_rule_test:
      - {eval_time: 30m, alertname: TlsHandshakeFailures, exp_alerts: []}
  - name: FilterFailing fires
    interval: 1m
    input_series:
      - series: 'mxfleet_filter_failing{job="mxfleet", instance="mx1", cluster="relay", filter="rspamd"}'
        values: "0 1x20"
    alert_rule_test:
      - eval_time: 8m
        alertname: FilterFailing
        exp_alerts:
          - exp_labels: {severity: "warning", cluster: "relay", instance: "mx1", filter: "rspamd"}
            exp_annotations:
              description: >-
                Without Rspamd or a milter, mail is accepted or deferred, as filter.on_failure and
                the domains require. A DNS list that does not work is ignored.
              runbook_url: "https://docs.example/mxfleet/runbooks/FilterFailing.md"
              summary: "The filter rspamd of fleet relay does not work"
  - name: FilterFailing fires (DNS list)
    interval: 1m
    input_series:
      - series: 'mxfleet_dns_list_failing{job="mxfleet", instance="mx1", cluster="relay", list="zen.example"}'
        values: "0 1x100"
    alert_rule_test:
      - eval_time: 70m
        alertname: FilterFailing
        exp_alerts:
          - exp_labels: {severity: "warning", cluster: "relay", list: "zen.example", filter: "zen.example"}
            exp_annotations:
              description: >-
                Without Rspamd or a milter, mail is accepted or deferred, as filter.on_failure and
                the domains require. A DNS list that does not work is ignored.
              runbook_url: "https://docs.example/mxfleet/runbooks/FilterFailing.md"
              summary: "The filter zen.example of fleet relay does not work"
  - name: FilterFailing is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_filter_failing{job="mxfleet", instance="mx1", cluster="relay", filter="rspamd"}'
        values: "0 1x3 0x20"
    alert_rule_test:
      - {eval_time: 8m, alertname: FilterFailing, exp_alerts: []}
  - name: FilterFailing is silent (DNS list)
    interval: 1m
    input_series:
      - series: 'mxfleet_dns_list_failing{job="mxfleet", instance="mx1", cluster="relay", list="zen.example"}'
        values: "0 1x30 0x60"
    alert_rule_test:
      - {eval_time: 70m, alertname: FilterFailing, exp_alerts: []}
  - name: BlacklistFrozen fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_blacklist_frozen_domains{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x15'}
      - {series: 'mxfleet_blacklist_frozen_domains{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 1x15'}
    alert_rule_test:
      - eval_time: 15m
        alertname: BlacklistFrozen
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The customers' servers reject recipients that they accepted recently, so their
                directories are probably broken. Freezing the domains keeps valid recipients off the
                blacklist.
              runbook_url: "https://docs.example/mxfleet/runbooks/BlacklistFrozen.md"
              summary: "Fleet main has stopped blacklisting recipients in 1 domains"
  - name: BlacklistFrozen is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_blacklist_frozen_domains{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x20'}
      - {series: 'mxfleet_blacklist_frozen_domains{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: BlacklistFrozen, exp_alerts: []}
