# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: DeliveryFailureRatioHigh fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '0+60x40'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="failed", reason="other_permanent", provider="other"}', values: '0+60x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: DeliveryFailureRatioHigh
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                Unknown recipients are not included. Customers' servers reject the content, or mail
                expires.
              runbook_url: "https://docs.example/mxfleet/runbooks/DeliveryFailureRatioHigh.md"
              summary: "Fleet main cannot deliver mail to 50% of the recipients"
  - name: DeliveryFailureRatioHigh is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '0+60x40'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="failed", reason="unknown_user", provider="other"}', values: '0+600x40'}
    alert_rule_test:
      - {eval_time: 30m, alertname: DeliveryFailureRatioHigh, exp_alerts: []}
  - name: CustomerMailLoop fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="loop", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerMailLoop
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", severity: "warning"}
            exp_annotations:
              description: >-
                The route or the best MX record of the domain leads to a host of the fleet. Its mail
                stays in the queue. The customer is notified by mail.
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerMailLoop.md"
              summary: "The mail of customer acme for acme.test is routed back to the fleet"
  - name: CustomerMailLoop is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: CustomerMailLoop, exp_alerts: []}
  - name: CustomerServerDown fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerServerDown
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", cause: "server", severity: "warning"}
            exp_annotations:
              description: >-
                It does not answer, or closes every connection. Its mail stays in the queue and is
                delivered when the server is back. The customer is notified by mail. The cause is
                `server` (`server`: all hosts are affected, `path`: only some are).
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerDown.md"
              summary: "The mail server of customer acme for acme.test is down"
  - name: CustomerServerDown is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="host", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="slow", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: CustomerServerDown, exp_alerts: []}
  - name: CustomerServerRejects fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="server", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerServerRejects
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", cause: "server", severity: "warning"}
            exp_annotations:
              description: >-
                The server blocks our addresses, applies SPF or DMARC to relayed mail, or rejects
                every sender. Its mail stays in the queue. The customer is notified by mail. The cause
                is `server` (`server`: all hosts are affected, `path`: only some are).
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerRejects.md"
              summary: "The mail server of customer acme rejects all mail from fleet main for acme.test"
  - name: CustomerServerRejects is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="host", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="slow", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: CustomerServerRejects, exp_alerts: []}
  - name: CustomerServerRejectsRecipients fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="server", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerServerRejectsRecipients
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", cause: "server", severity: "warning"}
            exp_annotations:
              description: >-
                It also rejects recipients that exist, or defers all mail. Its user directory, disk
                or mail filter is probably broken. The customer is notified by mail.
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerRejectsRecipients.md"
              summary: "The mail server of customer acme rejects all recipients in acme.test"
  - name: CustomerServerRejectsRecipients is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="host", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="slow", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: CustomerServerRejectsRecipients, exp_alerts: []}
  - name: CustomerServerSlow fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="slow", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="slow", cause="server", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 6m
        alertname: CustomerServerSlow
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", cause: "server", severity: "warning"}
            exp_annotations:
              description: >-
                It takes more than 30 seconds to accept a message, so mail is late. The customer is
                notified by mail.
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerSlow.md"
              summary: "The mail server of customer acme for acme.test is very slow"
  - name: CustomerServerSlow is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="slow", cause="host", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: CustomerServerSlow, exp_alerts: []}
  - name: ManyServersFailing fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="host", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="host", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="bolt", domain="bolt.test", problem="down", cause="host", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: ManyServersFailing
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                A host has problems with many servers that other hosts reach, or with most of its
                servers. Check its network, DNS and reputation. Customers are not notified.
              runbook_url: "https://docs.example/mxfleet/runbooks/ManyServersFailing.md"
              summary: "Fleet main cannot deliver to 2 customers' domains, and the cause is probably ours"
  - name: ManyServersFailing is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="path", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: ManyServersFailing, exp_alerts: []}
  - name: DeliveryUnconfirmed fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="failed", reason="unconfirmed", provider="other"}', values: '0x5 1x15'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DeliveryUnconfirmed
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The server received complete messages, but its replies were invalid. After two
                attempts, delivery stopped. Senders that pass SPF or DKIM received a bounce.
              runbook_url: "https://docs.example/mxfleet/runbooks/DeliveryUnconfirmed.md"
              summary: "A customer's server does not confirm the mail that it receives from fleet main"
  - name: DeliveryUnconfirmed is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="deferred", reason="unconfirmed", provider="other"}', values: '0x5 1x15'}
    alert_rule_test:
      - {eval_time: 15m, alertname: DeliveryUnconfirmed, exp_alerts: []}
  - name: DeliveryStalled fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_messages{cluster="main", instance="mx1:9090", job="mxfleet", state="queued"}', values: '0+10x80'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '50x80'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0+10x80'}
    alert_rule_test:
      - eval_time: 1h10m
        alertname: DeliveryStalled
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                700 messages are queued, and none was delivered in the last 30 minutes.
              runbook_url: "https://docs.example/mxfleet/runbooks/DeliveryStalled.md"
              summary: "Fleet main accepts mail but delivers none"
  - name: DeliveryStalled is silent (1)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_messages{cluster="main", instance="mx1:9090", job="mxfleet", state="queued"}', values: '10x80'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '0+10x80'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0+10x80'}
    alert_rule_test:
      - {eval_time: 1h10m, alertname: DeliveryStalled, exp_alerts: []}
  - name: DeliveryStalled is silent (2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_messages{cluster="main", instance="mx1:9090", job="mxfleet", state="queued"}', values: '10x80'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '50x80'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '50x80'}
    alert_rule_test:
      - {eval_time: 1h10m, alertname: DeliveryStalled, exp_alerts: []}
  - name: HostCannotReachServers fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_destinations_throttled{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '9x30'}
      - {series: 'mxfleet_destinations{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '10x30'}
      - {series: 'mxfleet_destinations_throttled{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x30'}
      - {series: 'mxfleet_destinations{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '10x30'}
      - {series: 'mxfleet_destinations_throttled{cluster="main", instance="mx3:9090", job="mxfleet"}', values: '1x30'}
      - {series: 'mxfleet_destinations{cluster="main", instance="mx3:9090", job="mxfleet"}', values: '10x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: HostCannotReachServers
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                So the cause is this host or its network.
              runbook_url: "https://docs.example/mxfleet/runbooks/HostCannotReachServers.md"
              summary: "mx1:9090 cannot reach 90% of the customers' servers, but other hosts can"
  - name: HostCannotReachServers is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_destinations_throttled{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '9x30'}
      - {series: 'mxfleet_destinations{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '10x30'}
      - {series: 'mxfleet_destinations_throttled{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '8x30'}
      - {series: 'mxfleet_destinations{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '10x30'}
      - {series: 'mxfleet_destinations_throttled{cluster="main", instance="mx3:9090", job="mxfleet"}', values: '9x30'}
      - {series: 'mxfleet_destinations{cluster="main", instance="mx3:9090", job="mxfleet"}', values: '10x30'}
    alert_rule_test:
      - {eval_time: 15m, alertname: HostCannotReachServers, exp_alerts: []}
  - name: ProviderDeferring fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="google"}', values: '0+20x40'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="deferred", reason="policy", provider="google"}', values: '0+60x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: ProviderDeferring
        exp_alerts:
          - exp_labels: {cluster: "main", provider: "google", severity: "warning"}
            exp_annotations:
              description: >-
                Many customers host their mail there. Either the provider has an outage, or it
                limits or distrusts our hosts.
              runbook_url: "https://docs.example/mxfleet/runbooks/ProviderDeferring.md"
              summary: "google defers 75% of our mail"
  - name: ProviderDeferring is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="google"}', values: '0+60x40'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="deferred", reason="policy", provider="other"}', values: '0+60x40'}
    alert_rule_test:
      - {eval_time: 30m, alertname: ProviderDeferring, exp_alerts: []}
  - name: DnsFailures fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_dns_lookup_duration_seconds_count{cluster="main", instance="mx1:9090", job="mxfleet", type="mx", result="found"}', values: '0+60x30'}
      - {series: 'mxfleet_dns_lookup_duration_seconds_count{cluster="main", instance="mx1:9090", job="mxfleet", type="mx", result="failed"}', values: '0+60x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: DnsFailures
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning"}
            exp_annotations:
              description: >-
                If the mail server of a domain cannot be looked up, its mail stays in the queue.
              runbook_url: "https://docs.example/mxfleet/runbooks/DnsFailures.md"
              summary: "50% of the DNS lookups of mx1:9090 fail"
  - name: DnsFailures is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_dns_lookup_duration_seconds_count{cluster="main", instance="mx1:9090", job="mxfleet", type="mx", result="found"}', values: '0+60x30'}
      - {series: 'mxfleet_dns_lookup_duration_seconds_count{cluster="main", instance="mx1:9090", job="mxfleet", type="aaaa", result="none"}', values: '0+60x30'}
      - {series: 'mxfleet_dns_lookup_duration_seconds_count{cluster="main", instance="mx1:9090", job="mxfleet", type="mx", result="failed"}', values: '0+1x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: DnsFailures, exp_alerts: []}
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
  - name: BlacklistEventsLost fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_blacklist_events_dropped_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 100x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: BlacklistEventsLost
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                Too many events were pending, or the disk failed. Some unknown recipients will be
                blacklisted later than usual.
              runbook_url: "https://docs.example/mxfleet/runbooks/BlacklistEventsLost.md"
              summary: "mx1:9090 lost blacklist events"
  - name: BlacklistEventsLost is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_blacklist_events_dropped_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '100x90'}
    alert_rule_test:
      - {eval_time: 20m, alertname: BlacklistEventsLost, exp_alerts: []}
