# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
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
                A host has problems with most of its servers, or with many that other hosts reach,
                or the fleet has delivered nothing for 45 minutes. Check the network, DNS and
                reputation of the hosts. Customers may not have been notified.
              runbook_url: "https://docs.example/mxfleet/runbooks/ManyServersFailing.md"
              summary: "Fleet main cannot deliver to many customers' servers, and the cause is probably ours"
  - name: ManyServersFailing fires (nothing delivered)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_messages{cluster="main", instance="mx1:9090", job="mxfleet", state="queued"}', values: '0+10x80'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '50x80'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0+10x80'}
    alert_rule_test:
      - eval_time: 1h10m
        alertname: ManyServersFailing
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                A host has problems with most of its servers, or with many that other hosts reach,
                or the fleet has delivered nothing for 45 minutes. Check the network, DNS and
                reputation of the hosts. Customers may not have been notified.
              runbook_url: "https://docs.example/mxfleet/runbooks/ManyServersFailing.md"
              summary: "Fleet main cannot deliver to many customers' servers, and the cause is probably ours"
  - name: ManyServersFailing is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="path", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: ManyServersFailing, exp_alerts: []}
  - name: ManyServersFailing is silent (nothing delivered, 1)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_messages{cluster="main", instance="mx1:9090", job="mxfleet", state="queued"}', values: '10x80'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '0+10x80'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0+10x80'}
    alert_rule_test:
      - {eval_time: 1h10m, alertname: ManyServersFailing, exp_alerts: []}
  - name: ManyServersFailing is silent (nothing delivered, 2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_spool_messages{cluster="main", instance="mx1:9090", job="mxfleet", state="queued"}', values: '10x80'}
      - {series: 'mxfleet_delivery_attempts_total{cluster="main", instance="mx1:9090", job="mxfleet", outcome="delivered", reason="none", provider="other"}', values: '50x80'}
      - {series: 'mxfleet_message_size_bytes_count{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '50x80'}
    alert_rule_test:
      - {eval_time: 1h10m, alertname: ManyServersFailing, exp_alerts: []}
  - name: DestinationsStalled fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_destinations_stalled{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 2x15'}
      - {series: 'mxfleet_destinations_stalled{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: DestinationsStalled
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                Their mail has been due for 15 minutes without an attempt, although no server is
                known to be down. Connections hang, or the cause is in this fleet.
              runbook_url: "https://docs.example/mxfleet/runbooks/DestinationsStalled.md"
              summary: "Accepted mail for 2 destinations of fleet main is not being delivered"
  - name: DestinationsStalled is silent (1)
    interval: 1m
    input_series:
      - {series: 'mxfleet_destinations_stalled{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: DestinationsStalled, exp_alerts: []}
  - name: DestinationsStalled is silent (2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_destinations_stalled{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x3 0x12'}
    alert_rule_test:
      - {eval_time: 15m, alertname: DestinationsStalled, exp_alerts: []}
  - name: CustomerServerFailing fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="server", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerServerFailing
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", cause: "server", severity: "warning", problem: "down"}
            exp_annotations:
              description: >-
                The customer's server is down, rejects this relay or all recipients, or the route
                leads back to the fleet. The customer is notified by mail. With the cause `path`,
                only some hosts are affected.
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerFailing.md"
              summary: "Mail for acme.test of customer acme cannot be delivered (down)"
  - name: CustomerServerFailing fires (loop)
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="loop", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerServerFailing
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", severity: "warning", problem: "loop", cause: "server"}
            exp_annotations:
              description: >-
                The customer's server is down, rejects this relay or all recipients, or the route
                leads back to the fleet. The customer is notified by mail. With the cause `path`,
                only some hosts are affected.
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerFailing.md"
              summary: "Mail for acme.test of customer acme cannot be delivered (loop)"
  - name: CustomerServerFailing fires (rejects recipients)
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_recipients", cause="server", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerServerFailing
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", cause: "server", severity: "warning", problem: "rejects_recipients"}
            exp_annotations:
              description: >-
                The customer's server is down, rejects this relay or all recipients, or the route
                leads back to the fleet. The customer is notified by mail. With the cause `path`,
                only some hosts are affected.
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerFailing.md"
              summary: "Mail for acme.test of customer acme cannot be delivered (rejects_recipients)"
  - name: CustomerServerFailing fires (rejects the relay)
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="rejects_relay", cause="server", instance="mx2:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: CustomerServerFailing
        exp_alerts:
          - exp_labels: {cluster: "main", customer: "acme", domain: "acme.test", cause: "server", severity: "warning", problem: "rejects_relay"}
            exp_annotations:
              description: >-
                The customer's server is down, rejects this relay or all recipients, or the route
                leads back to the fleet. The customer is notified by mail. With the cause `path`,
                only some hosts are affected.
              runbook_url: "https://docs.example/mxfleet/runbooks/CustomerServerFailing.md"
              summary: "Mail for acme.test of customer acme cannot be delivered (rejects_relay)"
  - name: CustomerServerFailing is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="down", cause="host", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
      - {series: 'mxfleet_customer_server_problem_seconds{cluster="main", customer="acme", domain="acme.test", problem="slow", cause="server", instance="mx1:9090", job="mxfleet"}', values: '60+60x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: CustomerServerFailing, exp_alerts: []}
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
  - name: DeliveryPaused fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_paused{cluster="main", instance="mx1:9090"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 16m
        alertname: DeliveryPaused
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "critical"}
            exp_annotations:
              description: >-
                The node was started with the option delivery.paused. It accepts mail, but delivers
                none.
              runbook_url: "https://docs.example/mxfleet/runbooks/DeliveryPaused.md"
              summary: "Delivery is paused on mx1:9090"
  - name: DeliveryPaused is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_delivery_paused{cluster="main", instance="mx1:9090"}', values: '0x14 1x2'}
    alert_rule_test:
      - {eval_time: 16m, alertname: DeliveryPaused, exp_alerts: []}
