# Alerts of a fleet. Each has a runbook in ops/runbooks and tests in ops/prometheus/tests. Publish the
# runbooks where your colleagues can read them, and adapt the links:
#   sed -i 's|https://docs.example/mxfleet|https://wiki.your.domain/mxfleet|' alerts.yml
# An alert means that a person must act; everything else is a panel of a dashboard in ops/grafana.
# Severity `critical` means that somebody must act now, or mail is lost or stops. It pages the engineer
# on call. A fault of one host that the others make up for is a `warning`, which can wait for working hours.
groups:
  - name: mxfleet_inbound
    rules:
      - alert: NoServerReachable
        expr: |
          (
            count by (cluster) (up{job="mxfleet"})
              unless
            count by (cluster) (mxfleet_ready{job="mxfleet"} == 1 and on (cluster, instance, job) up == 1)
          )
            or
          (max by (cluster) (probe_success{job="mxfleet-smtp"}) == 0)
            or
          (
            sum by (cluster) (rate(mxfleet_policy_decisions_total[30m])) == 0
              and
            sum by (cluster) (rate(mxfleet_policy_decisions_total[30m] offset 1h)) > 0.05
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No mail server of fleet {{ $labels.cluster }} can be reached"
          description: >-
            No node accepts mail, no mail server answers from outside, or senders have stopped
            connecting. Senders queue their mail and retry, but customers receive nothing.
          runbook_url: https://docs.example/mxfleet/runbooks/NoServerReachable.md
      - alert: HostFailing
        expr: |
          mxfleet_host_problem{health="failing"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} accepts no mail because of its {{ $labels.check }}"
          description: >-
            Senders try the other hosts, or retry later. `mxfleet doctor` has the cause and a
            remedy.
          runbook_url: https://docs.example/mxfleet/runbooks/HostFailing.md
      - alert: DomainRejectionsAbnormal
        expr: |
          sum by (cluster) (mxfleet_domains_rejected_abnormally) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Fleet {{ $labels.cluster }} suddenly rejects mail for {{ $value }} domains"
          description: >-
            Recipients of these domains were accepted until a few minutes ago. Now this fleet
            rejects nearly all of them. The logs of the nodes name the domains.
          runbook_url: https://docs.example/mxfleet/runbooks/DomainRejectionsAbnormal.md
      - alert: HostOverloaded
        expr: |
          label_replace(
            sum by (cluster, instance) (rate(mxfleet_smtp_connections_total{result="busy"}[5m])) > 0.1,
            "symptom", "too many sessions", "", "")
            or
          label_replace(
            sum by (cluster, instance) (rate(mxfleet_smtp_connections_total{result="shed"}[5m])) > 0.1,
            "symptom", "load shedding", "", "")
            or
          label_replace(
            max by (cluster, instance) (process_open_fds{job="mxfleet"} / process_max_fds{job="mxfleet"}) > 0.8,
            "symptom", "few free file descriptors", "", "")
            or
          label_replace(
            instance:mxfleet_smtp_transaction_seconds:p99_5m > 30
              and sum by (cluster, instance) (rate(mxfleet_message_size_bytes_count[5m])) > 0.1,
            "symptom", "slow replies", "", "")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded: {{ $labels.symptom }}"
          description: >-
            The host turns senders away or keeps them waiting, or soon will. They retry later, so
            mail is late.
          runbook_url: https://docs.example/mxfleet/runbooks/HostOverloaded.md
      - alert: TlsHandshakeFailures
        expr: |
          sum by (cluster, direction) (rate(mxfleet_tls_handshakes_total{result="failed"}[5m]))
            / sum by (cluster, direction) (rate(mxfleet_tls_handshakes_total[5m])) > 0.2
            and sum by (cluster, direction) (rate(mxfleet_tls_handshakes_total{result="failed"}[5m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the TLS handshakes ({{ $labels.direction }}) of fleet {{ $labels.cluster }} fail"
          description: >-
            `in`: senders reject our certificate or TLS versions. `out`: handshakes with customers'
            servers fail.
          runbook_url: https://docs.example/mxfleet/runbooks/TlsHandshakeFailures.md
      - alert: FilterFailing
        expr: |
          max by (cluster, instance, filter) (mxfleet_filter_failing) == 1
            or
          label_replace(
            max by (cluster, list) (min_over_time(mxfleet_dns_list_failing[1h]) and mxfleet_dns_list_failing offset 1h) == 1,
            "filter", "$1", "list", "(.*)")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The filter {{ $labels.filter }} of fleet {{ $labels.cluster }} does not work"
          description: >-
            Without Rspamd or a milter, mail is accepted or deferred, as filter.on_failure and the
            domains require. A DNS list that does not work is ignored.
          runbook_url: https://docs.example/mxfleet/runbooks/FilterFailing.md
      - alert: BlacklistFrozen
        expr: |
          max by (cluster) (mxfleet_blacklist_frozen_domains) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} has stopped blacklisting recipients in {{ $value }} domains"
          description: >-
            The customers' servers reject recipients that they accepted recently, so their
            directories are probably broken. Freezing the domains keeps valid recipients off the
            blacklist.
          runbook_url: https://docs.example/mxfleet/runbooks/BlacklistFrozen.md
  - name: mxfleet_spool
    rules:
      - alert: SpoolDamaged
        expr: |
          increase(mxfleet_spool_corrupt_records_total[1h]) > 0 or increase(mxfleet_spool_fsync_errors_total[1h]) > 0
          or increase(mxfleet_ended_records_damaged_total[1h]) > 0
          or ((mxfleet_spool_corrupt_records_total > 0 or mxfleet_spool_fsync_errors_total > 0
            or mxfleet_ended_records_damaged_total > 0) and time() - process_start_time_seconds < 3600)
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} loses or corrupts data"
          description: >-
            Spool records had a wrong checksum, or a read or a sync failed. Replace the disk.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolDamaged.md
      - alert: DiskWentBack
        expr: |
          increase(mxfleet_disk_rollbacks_total[1h]) > 0
          or (mxfleet_disk_rollbacks_total > 0 and time() - process_start_time_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has gone back in time or lost data"
          description: >-
            Other hosts know of messages or results that it lacks. They deliver the messages that
            they have copies of.
          runbook_url: https://docs.example/mxfleet/runbooks/DiskWentBack.md
      - alert: SpoolDiskLow
        expr: |
          mxfleet_spool_free_bytes < 4 * mxfleet_spool_reserve_bytes
            or
          (predict_linear(mxfleet_spool_free_bytes[1h], 4 * 3600) < mxfleet_spool_reserve_bytes and mxfleet_spool_free_bytes offset 30m)
            or
          mxfleet_spool_free_inodes / (mxfleet_spool_inodes > 0) < 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will soon be full"
          description: >-
            It has little free space or few free inodes, or will be full within 4 hours at the rate
            of the last hour. Then new mail is answered with 452, and senders retry.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolDiskLow.md
      - alert: SpoolShareFull
        expr: |
          mxfleet_spool_shares_full > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} defers mail for {{ $value }} customers whose queues are too large"
          description: >-
            The queued mail of each of these customers has used up the customer's share of the disk.
            Other customers are not affected.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolShareFull.md
      - alert: MessagesWithoutCopy
        expr: |
          sum by (cluster) (increase(mxfleet_messages_accepted_without_copy_total[10m])) > 0
            or
          sum by (cluster) (min_over_time(mxfleet_messages_without_copy[10m]) and mxfleet_messages_without_copy offset 10m) > 0
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} has accepted mail that is on one disk only"
          description: >-
            No other host could store a copy before the reply 250, or queued messages have had no
            copy for ten minutes. They would be lost with the disk of their host.
          runbook_url: https://docs.example/mxfleet/runbooks/MessagesWithoutCopy.md
      - alert: CopiesInOneZone
        expr: |
          sum by (cluster) (mxfleet_messages_in_one_zone) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} has {{ $value }} messages that are in one failure zone only"
          description: >-
            No host in another zone can store their copies. They would be lost with that zone.
          runbook_url: https://docs.example/mxfleet/runbooks/CopiesInOneZone.md
      - alert: PoisonMessage
        expr: |
          mxfleet_spool_poison_message == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} holds the poison message {{ $labels.id }}"
          description: >-
            A node has ended three times while it was processing this message. It stays on hold
            until an operator releases or deletes it. Other mail is delivered.
          runbook_url: https://docs.example/mxfleet/runbooks/PoisonMessage.md
  - name: mxfleet_delivery
    rules:
      - alert: ManyServersFailing
        expr: |
          count by (cluster) (mxfleet_customer_server_problem_seconds{cause="host"}) > 0
            or
          (
            sum by (cluster) (min_over_time(mxfleet_spool_messages{state="queued"}[15m])) > 0
              and sum by (cluster) (increase(mxfleet_delivery_attempts_total{outcome=~"delivered|failed", reason=~"none|unknown_user|other_permanent"}[45m])) == 0
              and sum by (cluster) (increase(mxfleet_message_size_bytes_count[45m])) > 10
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Fleet {{ $labels.cluster }} cannot deliver to many customers' servers, and the cause is probably ours"
          description: >-
            A host has problems with most of its servers, or with many that other hosts reach, or
            the fleet has delivered nothing for 45 minutes. Check the network, DNS and reputation of
            the hosts. Customers may not have been notified.
          runbook_url: https://docs.example/mxfleet/runbooks/ManyServersFailing.md
      - alert: DestinationsStalled
        expr: |
          sum by (cluster) (mxfleet_destinations_stalled) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Accepted mail for {{ $value }} destinations of fleet {{ $labels.cluster }} is not being delivered"
          description: >-
            Their mail has been due for 15 minutes without an attempt, although no server is known to
            be down. Connections hang, or the cause is in this fleet.
          runbook_url: https://docs.example/mxfleet/runbooks/DestinationsStalled.md
      - alert: CustomerServerFailing
        expr: |
          max by (cluster, customer, domain, problem, cause) (mxfleet_customer_server_problem_seconds{problem!="slow", cause!="host"}) >= 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Mail for {{ $labels.domain }} of customer {{ $labels.customer }} cannot be delivered ({{ $labels.problem }})"
          description: >-
            The customer's server is down, rejects this relay or all recipients, or the route leads
            back to the fleet. The customer is notified by mail. With the cause `path`, only some
            hosts are affected.
          runbook_url: https://docs.example/mxfleet/runbooks/CustomerServerFailing.md
      - alert: DeliveryUnconfirmed
        expr: |
          sum by (cluster) (increase(mxfleet_delivery_attempts_total{outcome="failed", reason="unconfirmed"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A customer's server does not confirm the mail that it receives from fleet {{ $labels.cluster }}"
          description: >-
            The server received complete messages, but its replies were invalid. After two attempts,
            delivery stopped. Senders that pass SPF or DKIM received a bounce.
          runbook_url: https://docs.example/mxfleet/runbooks/DeliveryUnconfirmed.md
      - alert: DnsFailures
        expr: |
          sum by (cluster, instance) (rate(mxfleet_dns_lookup_duration_seconds_count{result="failed"}[5m]))
            / sum by (cluster, instance) (rate(mxfleet_dns_lookup_duration_seconds_count[5m])) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the DNS lookups of {{ $labels.instance }} fail"
          description: >-
            If the mail server of a domain cannot be looked up, its mail stays in the queue.
          runbook_url: https://docs.example/mxfleet/runbooks/DnsFailures.md
      - alert: DeliveryPaused
        expr: |
          mxfleet_delivery_paused == 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Delivery is paused on {{ $labels.instance }}"
          description: >-
            The node was started with the option delivery.paused. It accepts mail, but delivers
            none.
          runbook_url: https://docs.example/mxfleet/runbooks/DeliveryPaused.md
  - name: mxfleet_cluster
    rules:
      - alert: ClusterNoQuorum
        expr: |
          min by (cluster) (mxfleet_cluster_state_age_seconds) > 30
            and count by (cluster) (up{job="mxfleet"}) != 2
            or
          # In a fleet of two hosts, every reboot ends the quorum.
          min by (cluster) (mxfleet_cluster_state_age_seconds) > 600
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Fleet {{ $labels.cluster }} has no quorum"
          description: >-
            Mail is accepted and delivered, but no settings or customers can be changed, and no new
            recipients are added to the blacklist. The last contact with a quorum was
            {{ $value | humanizeDuration }} ago.
          runbook_url: https://docs.example/mxfleet/runbooks/ClusterNoQuorum.md
      - alert: StateStale
        expr: |
          mxfleet_cluster_state_age_seconds > 120
            unless on (cluster, instance) mxfleet_raft_stopped == 1
            unless on (cluster) min by (cluster) (mxfleet_cluster_state_age_seconds) > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has received no changes for {{ $value | humanizeDuration }}"
          description: >-
            The node cannot reach the leader, so it does not receive changes. Mail for domains that
            were added meanwhile is answered with 450, and mail for domains that were removed is
            still accepted.
          runbook_url: https://docs.example/mxfleet/runbooks/StateStale.md
      - alert: StateDiffers
        expr: |
          max by (cluster, peer, status) (max_over_time(mxfleet_cluster_state_differs[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The state of {{ $labels.peer }} was found to differ from that of the fleet"
          description: >-
            Status: {{ $labels.status }}. The host may have accepted or rejected mail by other rules
            than the fleet. If disks were reverted to snapshots, confirmed changes may be lost.
          runbook_url: https://docs.example/mxfleet/runbooks/StateDiffers.md
      - alert: UpgradeUnfinished
        expr: |
          max by (cluster) (mxfleet_cluster_version_supported) > max by (cluster) (mxfleet_cluster_version)
        for: 3d
        labels: {severity: warning}
        annotations:
          summary: "An upgrade of the fleet has been unfinished for three days"
          description: >-
            The features of the new version are off. Finalize the upgrade, or return to the previous
            version.
          runbook_url: https://docs.example/mxfleet/runbooks/UpgradeUnfinished.md
      - alert: HostCloned
        expr: |
          sum by (cluster, instance) (increase(mxfleet_cluster_peers_refused_total{reason="clone"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refused a clone of a host"
          description: >-
            Two processes ran with the identity of one host. The younger one was stopped, but takes
            the place of the original if it starts while that is down.
          runbook_url: https://docs.example/mxfleet/runbooks/HostCloned.md
      - alert: DrainOverdue
        expr: |
          max by (cluster) (mxfleet_drains_overdue) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} hosts of fleet {{ $labels.cluster }} are still draining after their deadline"
          description: >-
            These hosts still have MX names, queued mail, or a vote that the fleet needs. Do not
            switch them off.
          runbook_url: https://docs.example/mxfleet/runbooks/DrainOverdue.md
      - alert: RaftStopped
        expr: |
          mxfleet_raft_stopped == 1
        labels: {severity: warning}
        annotations:
          summary: "Raft has stopped on {{ $labels.instance }}"
          description: >-
            The node relays mail from its last state, but receives no changes and does not vote.
            `mxfleet cluster status` on that host shows the reason.
          runbook_url: https://docs.example/mxfleet/runbooks/RaftStopped.md
      - alert: SnapshotFailing
        expr: |
          mxfleet_raft_snapshot_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot save a snapshot of the replicated state"
          description: >-
            The node keeps trying. Meanwhile its Raft log grows, and a restart takes longer.
          runbook_url: https://docs.example/mxfleet/runbooks/SnapshotFailing.md
  - name: mxfleet_names
    rules:
      - alert: MxNamesOrphaned
        expr: |
          max by (cluster) (mxfleet_mx_names_orphaned) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanize }} MX names of fleet {{ $labels.cluster }} point to a host that is not in the fleet"
          description: >-
            The host has left or has no address, for example after a restore. DNS is left unchanged,
            so mail for these names goes to a host that does not accept it.
          runbook_url: https://docs.example/mxfleet/runbooks/MxNamesOrphaned.md
      - alert: MxNamesOnOneHost
        expr: |
          max by (cluster) (mxfleet_customers_on_one_host) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} customers of fleet {{ $labels.cluster }} have all their MX names on one host"
          description: >-
            Names have left a lost or drained host, and there was no better place for them. If the
            host that has them now fails, mail to these customers waits at the senders.
          runbook_url: https://docs.example/mxfleet/runbooks/MxNamesOnOneHost.md
      - alert: MxNamesOverdue
        expr: |
          max by (cluster) (mxfleet_mx_names_overdue) > 0 or max by (cluster) (mxfleet_migration_overdue_customers) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Customers still use MX names of fleet {{ $labels.cluster }} that were due to be removed"
          description: >-
            The date of a retirement or a migration has passed. The names keep working, because
            these customers would lose mail. They are removed when nobody uses them.
          runbook_url: https://docs.example/mxfleet/runbooks/MxNamesOverdue.md
      - alert: DnsOutOfSync
        expr: |
          max by (cluster) (mxfleet_dns_out_of_sync) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The DNS records of fleet {{ $labels.cluster }} are out of sync"
          description: >-
            The leader cannot publish the records of the MX names, or a name server does not return
            them. Moves of MX names wait until all name servers agree.
          runbook_url: https://docs.example/mxfleet/runbooks/DnsOutOfSync.md
      - alert: CertificateStuck
        expr: |
          max by (cluster) (mxfleet_mx_names_without_certificate) > 0 or max by (cluster) (mxfleet_certificates_stuck) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "MX names of fleet {{ $labels.cluster }} do not get their new certificates"
          description: >-
            The ACME server has not issued them, or their TLSA records are not in DNS yet. The old
            certificates stay in use, even if they expire. A new name is not published in DNS.
          runbook_url: https://docs.example/mxfleet/runbooks/CertificateStuck.md
      - alert: CertificateExpiring
        expr: |
          2 * 86400 <= mxfleet_certificate_expiry_timestamp_seconds - time() < 10 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Kind: {{ $labels.kind }}. With an expired `smtp` certificate, strict senders do not
            deliver. With an expired `cluster` certificate, the node is cut off from the fleet.
          runbook_url: https://docs.example/mxfleet/runbooks/CertificateExpiring.md
      - alert: CertificateExpiring
        expr: |
          mxfleet_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Kind: {{ $labels.kind }}. With an expired `smtp` certificate, strict senders do not
            deliver. With an expired `cluster` certificate, the node is cut off from the fleet.
          runbook_url: https://docs.example/mxfleet/runbooks/CertificateExpiring.md
  - name: mxfleet_node
    rules:
      - alert: MxfleetNodeDown
        expr: |
          up{job="mxfleet"} == 0 or changes(process_start_time_seconds{job="mxfleet"}[30m]) > 3
          or mxfleet_worker_stalled == 1
        # A reboot takes less time.
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down, is stalled or keeps restarting"
          description: >-
            Prometheus cannot read the metrics of the node, it has restarted more than three times
            in 30 minutes, or the worker in the label `worker` makes no progress. Its queued mail is
            delivered when the node is back. If the host is declared lost, other hosts deliver the
            messages that they have copies of.
          runbook_url: https://docs.example/mxfleet/runbooks/MxfleetNodeDown.md
      - alert: MxfleetClockSkew
        expr: |
          abs(mxfleet_time_seconds - timestamp(mxfleet_time_seconds)) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}"
          description: >-
            The clock was compared with that of Prometheus. Times in logs and bounces are wrong, and
            valid certificates may seem expired.
          runbook_url: https://docs.example/mxfleet/runbooks/MxfleetClockSkew.md
      - alert: ConfigReloadFailed
        expr: |
          mxfleet_config_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not reload its configuration"
          description: >-
            The previous configuration stays in use. The node will not start with the new one. After
            a start, a certificate file is invalid and not in use.
          runbook_url: https://docs.example/mxfleet/runbooks/ConfigReloadFailed.md
      - alert: LogLinesDropped
        expr: |
          increase(mxfleet_log_lines_dropped_total[15m]) > 0 or increase(mxfleet_trace_records_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost records of its delivery log or trace"
          description: >-
            The disk of the log is slow, full or failing. Mail is not affected.
          runbook_url: https://docs.example/mxfleet/runbooks/LogLinesDropped.md
  - name: mxfleet_operators
    rules:
      - alert: TroubleReported
        expr: |
          sum by (cluster) (increase(mxfleet_operator_mail_received_total{role="trouble"}[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Somebody wrote to the trouble address of fleet {{ $labels.cluster }}"
          description: >-
            The message was sent to the operators (service.operators).
          runbook_url: https://docs.example/mxfleet/runbooks/TroubleReported.md
      - alert: OperatorMailFailing
        expr: |
          (sum by (cluster) (increase(mxfleet_operator_mail_attempts_total{outcome="failed"}[1h])) > 0)
            or
          (
            (sum by (cluster) (increase(mxfleet_operator_mail_attempts_total{outcome="deferred"}[30m])) > 0)
              unless
            (sum by (cluster) (increase(mxfleet_operator_mail_attempts_total{outcome="delivered"}[30m])) > 0)
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Mail to the operators of fleet {{ $labels.cluster }} is not delivered"
          description: >-
            Somebody wrote to support, trouble or another role address. The operators' mail server
            does not accept the message.
          runbook_url: https://docs.example/mxfleet/runbooks/OperatorMailFailing.md
      - alert: MxfleetWatchdog
        expr: |
          vector(1)
        labels: {severity: none}
        annotations:
          summary: "Alerting works"
          description: >-
            This alert always fires. If it stops, Prometheus or Alertmanager is down.
          runbook_url: https://docs.example/mxfleet/runbooks/MxfleetWatchdog.md
