# Alerts of a fleet. Each has a runbook in ops/runbooks and tests in ops/prometheus/tests. Publish the
# runbooks where your colleagues can read them, and adapt the links:
#   sed -i 's|https://docs.example/mxfleet|https://wiki.your.domain/mxfleet|' alerts.yml
# Severity `critical` pages the engineer on call, `warning` can wait for working hours.
groups:
  - name: mxfleet_urgent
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
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No mail server of fleet {{ $labels.cluster }} can be reached"
          description: >-
            No node accepts mail, or no mail server answers from outside. Senders queue their mail
            and retry, but customers receive nothing.
          runbook_url: https://docs.example/mxfleet/runbooks/NoServerReachable.md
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
      - alert: DestinationsStalled
        expr: |
          sum by (cluster) (mxfleet_destinations_stalled) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Accepted mail for {{ $value }} destinations of fleet {{ $labels.cluster }} is not being delivered"
          description: >-
            The customers' servers answer, but no mail has been delivered to them for 15 minutes. So
            the cause is probably in this fleet.
          runbook_url: https://docs.example/mxfleet/runbooks/DestinationsStalled.md
      - alert: TroubleReported
        expr: |
          sum by (cluster) (increase(mxfleet_operator_mail_received_total{role="trouble"}[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Somebody wrote to the trouble address of fleet {{ $labels.cluster }}"
          description: >-
            The message was sent to the operators (service.operators), with a summary of what is
            known about its author.
          runbook_url: https://docs.example/mxfleet/runbooks/TroubleReported.md
      - alert: OperatorMailFailing
        expr: |
          (sum by (cluster, kind) (increase(mxfleet_operator_mail_attempts_total{kind=~"copy|alert", outcome="failed"}[1h])) > 0)
            or
          (
            (sum by (cluster, kind) (increase(mxfleet_operator_mail_attempts_total{kind=~"copy|alert", outcome="deferred"}[30m])) > 0)
              unless
            (sum by (cluster, kind) (increase(mxfleet_operator_mail_attempts_total{kind=~"copy|alert", outcome="delivered"}[30m])) > 0)
          )
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Mail to the operators of fleet {{ $labels.cluster }} is not delivered ({{ $labels.kind }})"
          description: >-
            Somebody wrote to support, trouble or another role address. The operators' mail server
            or webhook does not accept the message.
          runbook_url: https://docs.example/mxfleet/runbooks/OperatorMailFailing.md
  - name: mxfleet_node
    rules:
      - alert: MxfleetNodeDown
        expr: |
          up{job="mxfleet"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: >-
            Prometheus cannot read the metrics of the node: the node, its host or the network in
            between is down. Its queued mail is delivered when the node is back. If the host is
            declared lost, other hosts deliver the messages that they have copies of.
          runbook_url: https://docs.example/mxfleet/runbooks/MxfleetNodeDown.md
      - alert: MxfleetNodeRestarting
        expr: |
          changes(process_start_time_seconds{job="mxfleet"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times within 30 minutes"
          description: >-
            The node crashes repeatedly or is killed.
          runbook_url: https://docs.example/mxfleet/runbooks/MxfleetNodeRestarting.md
      - alert: VersionSkew
        expr: |
          count by (cluster) (count by (cluster, version) (mxfleet_build_info)) > 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} runs {{ $value }} versions of mxfleet"
          description: >-
            An upgrade was not finished. New features stay disabled until all hosts support them.
          runbook_url: https://docs.example/mxfleet/runbooks/VersionSkew.md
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
      - alert: FileDescriptorsHigh
        expr: |
          process_open_fds{job="mxfleet"} / process_max_fds{job="mxfleet"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: >-
            When none are left, the node cannot accept new connections.
          runbook_url: https://docs.example/mxfleet/runbooks/FileDescriptorsHigh.md
      - alert: RuntimeSaturated
        expr: |
          rate(mxfleet_runtime_busy_seconds_total[5m]) / mxfleet_runtime_workers > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizePercentage }} busy"
          description: >-
            All worker threads are busy, so replies to senders are slow.
          runbook_url: https://docs.example/mxfleet/runbooks/RuntimeSaturated.md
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
      - alert: CertificateExpiring
        expr: |
          mxfleet_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Kind: {{ $labels.kind }}. With an expired `smtp` certificate, strict senders do not
            deliver. With an expired `cluster` certificate, the node is cut off from the fleet.
          runbook_url: https://docs.example/mxfleet/runbooks/CertificateExpiring.md
      - alert: CertificateExpiringSoon
        expr: |
          mxfleet_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Kind: {{ $labels.kind }}. With an expired `smtp` certificate, strict senders do not
            deliver. With an expired `cluster` certificate, the node is cut off from the fleet.
          runbook_url: https://docs.example/mxfleet/runbooks/CertificateExpiringSoon.md
  - name: mxfleet_cluster
    rules:
      - alert: ClusterNoQuorum
        expr: |
          min by (cluster) (mxfleet_cluster_state_age_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Fleet {{ $labels.cluster }} has no quorum"
          description: >-
            Mail is accepted and delivered, but no settings or customers can be changed, and no new
            recipients are added to the blacklist. The last contact with a quorum was
            {{ $value | humanizeDuration }} ago.
          runbook_url: https://docs.example/mxfleet/runbooks/ClusterNoQuorum.md
      - alert: ClusterNoLeader
        expr: |
          mxfleet_raft_has_leader == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a leader of the fleet"
          description: >-
            Commands on this node cannot change anything, and it does not receive changes. If all
            nodes are affected, ClusterNoQuorum fires too.
          runbook_url: https://docs.example/mxfleet/runbooks/ClusterNoLeader.md
      - alert: LeaderFlapping
        expr: |
          max by (cluster) (increase(mxfleet_raft_leader_changes_total[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} changed its leader {{ $value | humanize }} times within 15 minutes"
          description: >-
            Each election stops changes for one or two seconds. The cause is usually a slow disk or
            an unreliable network.
          runbook_url: https://docs.example/mxfleet/runbooks/LeaderFlapping.md
      - alert: PeerLagging
        expr: |
          mxfleet_raft_peer_lag_entries > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} log entries behind the fleet"
          description: >-
            The host works with outdated settings and customers. If it is running, its disk or
            network is too slow.
          runbook_url: https://docs.example/mxfleet/runbooks/PeerLagging.md
      - alert: PeerSlow
        expr: |
          mxfleet_raft_peer_round_trip_seconds > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The round trip from {{ $labels.instance }} to {{ $labels.peer }} takes {{ $value | humanizeDuration }}"
          description: >-
            Hosts elect a new leader after 0.6 s without a heartbeat, so a slow network causes
            elections.
          runbook_url: https://docs.example/mxfleet/runbooks/PeerSlow.md
      - alert: ProposalsFailing
        expr: |
          sum by (cluster) (rate(mxfleet_raft_proposals_total{result=~"no_quorum|unknown"}[5m]))
            / sum by (cluster) (rate(mxfleet_raft_proposals_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the changes in fleet {{ $labels.cluster }} fail"
          description: >-
            There is no quorum, or the network or a disk is too slow. Commands of operators fail
            with an error. Nodes retry their own changes.
          runbook_url: https://docs.example/mxfleet/runbooks/ProposalsFailing.md
      - alert: RaftSyncSlow
        expr: |
          instance:mxfleet_raft_log_sync_seconds:p99_5m > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncing the Raft log of {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          description: >-
            Every change in the fleet waits for the disks of a majority. The duration is the 99th
            percentile.
          runbook_url: https://docs.example/mxfleet/runbooks/RaftSyncSlow.md
      - alert: StateStale
        expr: |
          mxfleet_cluster_state_age_seconds > 120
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
      - alert: BlacklistEventsPending
        expr: |
          mxfleet_blacklist_events_pending > 50000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} blacklist events of {{ $labels.instance }} are pending"
          description: >-
            Rejections by customers' servers are not being counted, so no new recipients are added
            to the blacklist. The events are stored on disk, at most limits.blacklist_backlog_max of
            them; then the oldest are deleted.
          runbook_url: https://docs.example/mxfleet/runbooks/BlacklistEventsPending.md
  - name: mxfleet_spool
    rules:
      - alert: SpoolNotWritable
        expr: |
          mxfleet_spool_writable == 0 or mxfleet_spool_free_bytes < mxfleet_spool_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} accepts no mail because its spool is not writable"
          description: >-
            The disk is full or failing. Senders get 452 and retry. Mail that was accepted is safe
            and is still delivered.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolNotWritable.md
      - alert: SpoolDiskLow
        expr: |
          mxfleet_spool_free_bytes < 4 * mxfleet_spool_reserve_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The spool of {{ $labels.instance }} has {{ $value | humanize1024 }}B of free space"
          description: >-
            When less than limits.disk_reserve_bytes is free, new mail is answered with 452, and
            senders retry.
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
      - alert: SpoolGrowing
        expr: |
          predict_linear(mxfleet_spool_free_bytes[1h], 4 * 3600) < mxfleet_spool_reserve_bytes and mxfleet_spool_free_bytes > mxfleet_spool_reserve_bytes
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The spool of {{ $labels.instance }} will be full within 4 hours"
          description: >-
            This is a projection from the last hour. When the spool is full, new mail is answered
            with 452.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolGrowing.md
      - alert: SpoolInodesLow
        expr: |
          mxfleet_spool_free_inodes / (mxfleet_spool_inodes > 0) < 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The spool of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its inodes left"
          description: >-
            When none are left, new mail is answered with 452. mxfleet needs only a few inodes, so
            something else has created many small files.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolInodesLow.md
      - alert: SpoolOldMail
        expr: |
          mxfleet_spool_oldest_message_age_seconds > 4 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The oldest mail on {{ $labels.instance }} is {{ $value | humanizeDuration }} old"
          description: >-
            The message is bounced after queue.lifetime (5 days by default).
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolOldMail.md
      - alert: SpoolSyncSlow
        expr: |
          instance:mxfleet_spool_fsync_seconds:p99_5m > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncing the spool of {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          description: >-
            Senders wait for the sync before they get a reply. The duration is the 99th percentile.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolSyncSlow.md
      - alert: SpoolDamaged
        expr: |
          increase(mxfleet_spool_quarantined_records_total[1h]) > 0 or increase(mxfleet_spool_fsync_errors_total[1h]) > 0
          or increase(mxfleet_ended_records_damaged_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} loses or corrupts data"
          description: >-
            Spool records had a wrong checksum, or a sync failed. Replace the disk.
          runbook_url: https://docs.example/mxfleet/runbooks/SpoolDamaged.md
      - alert: LogLinesDropped
        expr: |
          increase(mxfleet_log_lines_dropped_total[15m]) > 0 or increase(mxfleet_trace_records_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost records of its delivery log or trace"
          description: >-
            The disk of the log is slow, full or failing. Mail is not affected.
          runbook_url: https://docs.example/mxfleet/runbooks/LogLinesDropped.md
  - name: mxfleet_delivery
    rules:
      - alert: DeliveryFailureRatioHigh
        expr: |
          cluster:mxfleet_delivery_failures:ratio5m > 0.2 and on (cluster) sum by (cluster) (rate(mxfleet_delivery_attempts_total{outcome=~"delivered|failed"}[5m])) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} cannot deliver mail to {{ $value | humanizePercentage }} of the recipients"
          description: >-
            Unknown recipients are not included. Customers' servers reject the content, or mail
            expires.
          runbook_url: https://docs.example/mxfleet/runbooks/DeliveryFailureRatioHigh.md
      - alert: CustomerServerDown
        expr: |
          max by (cluster, customer, domain, cause) (mxfleet_customer_server_problem_seconds{problem="down", cause!="host"}) >= 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The mail server of customer {{ $labels.customer }} for {{ $labels.domain }} is down"
          description: >-
            It does not answer, or closes every connection. Its mail stays in the queue and is
            delivered when the server is back. The customer is notified by mail. The cause is
            `{{ $labels.cause }}` (`server`: all hosts are affected, `path`: only some are).
          runbook_url: https://docs.example/mxfleet/runbooks/CustomerServerDown.md
      - alert: CustomerServerRejects
        expr: |
          max by (cluster, customer, domain, cause) (mxfleet_customer_server_problem_seconds{problem="rejects_relay", cause!="host"}) >= 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The mail server of customer {{ $labels.customer }} rejects all mail from fleet {{ $labels.cluster }} for {{ $labels.domain }}"
          description: >-
            The server blocks our addresses, applies SPF or DMARC to relayed mail, or rejects every
            sender. Its mail stays in the queue. The customer is notified by mail. The cause is
            `{{ $labels.cause }}` (`server`: all hosts are affected, `path`: only some are).
          runbook_url: https://docs.example/mxfleet/runbooks/CustomerServerRejects.md
      - alert: CustomerServerRejectsRecipients
        expr: |
          max by (cluster, customer, domain, cause) (mxfleet_customer_server_problem_seconds{problem="rejects_recipients", cause!="host"}) >= 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The mail server of customer {{ $labels.customer }} rejects all recipients in {{ $labels.domain }}"
          description: >-
            It also rejects recipients that exist, or defers all mail. Its user directory, disk or
            mail filter is probably broken. The customer is notified by mail.
          runbook_url: https://docs.example/mxfleet/runbooks/CustomerServerRejectsRecipients.md
      - alert: CustomerServerSlow
        expr: |
          max by (cluster, customer, domain, cause) (mxfleet_customer_server_problem_seconds{problem="slow", cause!="host"}) >= 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mail server of customer {{ $labels.customer }} for {{ $labels.domain }} is very slow"
          description: >-
            It takes more than 30 seconds to accept a message, so mail is late. The customer is
            notified by mail.
          runbook_url: https://docs.example/mxfleet/runbooks/CustomerServerSlow.md
      - alert: CustomerMailLoop
        expr: |
          max by (cluster, customer, domain) (mxfleet_customer_server_problem_seconds{problem="loop", cause!="host"}) >= 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The mail of customer {{ $labels.customer }} for {{ $labels.domain }} is routed back to the fleet"
          description: >-
            The route or the best MX record of the domain leads to a host of the fleet. Its mail
            stays in the queue. The customer is notified by mail.
          runbook_url: https://docs.example/mxfleet/runbooks/CustomerMailLoop.md
      - alert: ManyServersFailing
        expr: |
          max by (cluster) (count by (cluster, instance) (mxfleet_customer_server_problem_seconds{cause="host"})) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Fleet {{ $labels.cluster }} cannot deliver to {{ $value }} customers' domains, and the cause is probably ours"
          description: >-
            A host has problems with many servers that other hosts reach, or with most of its
            servers. Check its network, DNS and reputation. Customers are not notified.
          runbook_url: https://docs.example/mxfleet/runbooks/ManyServersFailing.md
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
      - alert: DeliveryStalled
        expr: |
          (sum by (cluster) (mxfleet_spool_messages{state="queued"}) > 0)
            and on (cluster) (sum by (cluster) (increase(mxfleet_delivery_attempts_total{outcome="delivered"}[30m])) == 0)
            and on (cluster) (sum by (cluster) (increase(mxfleet_message_size_bytes_count[30m])) > 10)
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Fleet {{ $labels.cluster }} accepts mail but delivers none"
          description: >-
            {{ $value }} messages are queued, and none was delivered in the last 30 minutes.
          runbook_url: https://docs.example/mxfleet/runbooks/DeliveryStalled.md
      - alert: HostCannotReachServers
        expr: |
          (mxfleet_destinations_throttled / (mxfleet_destinations > 4) > 0.5)
            and on (cluster)
          (quantile by (cluster) (0.5, mxfleet_destinations_throttled / (mxfleet_destinations > 4)) < 0.2)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value | humanizePercentage }} of the customers' servers, but other hosts can"
          description: >-
            So the cause is this host or its network.
          runbook_url: https://docs.example/mxfleet/runbooks/HostCannotReachServers.md
      - alert: ProviderDeferring
        expr: |
          cluster_provider:mxfleet_delivery_attempts:rate5m{outcome="deferred", provider!~"other|none"}
            / on (cluster, provider) sum by (cluster, provider) (cluster_provider:mxfleet_delivery_attempts:rate5m) > 0.5
            and on (cluster, provider) cluster_provider:mxfleet_delivery_attempts:rate5m{outcome="deferred"} > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.provider }} defers {{ $value | humanizePercentage }} of our mail"
          description: >-
            Many customers host their mail there. Either the provider has an outage, or it limits or
            distrusts our hosts.
          runbook_url: https://docs.example/mxfleet/runbooks/ProviderDeferring.md
      - alert: DeliveryFailureSpike
        expr: |
          sum by (cluster) (rate(mxfleet_delivery_attempts_total{outcome="failed", reason!="unknown_user"}[15m]))
            > 5 * sum by (cluster) (rate(mxfleet_delivery_attempts_total{outcome="failed", reason!="unknown_user"}[1d])) + 0.1
            and on (cluster) sum by (cluster) (mxfleet_delivery_attempts_total{outcome="failed", reason!="unknown_user"} offset 1d) >= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }}: delivery to {{ $value | humanize }} recipients per second fails"
          description: >-
            This is five times the average of the last day. Unknown recipients are not included.
          runbook_url: https://docs.example/mxfleet/runbooks/DeliveryFailureSpike.md
      - alert: BlacklistSpike
        expr: |
          sum by (cluster) (rate(mxfleet_blacklist_events_total{kind="rejected"}[30m]))
            > 5 * sum by (cluster) (rate(mxfleet_blacklist_events_total{kind="rejected"}[1d])) + 0.5
            and on (cluster) sum by (cluster) (mxfleet_blacklist_events_total{kind="rejected"} offset 1d) >= 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }}: customers' servers reject {{ $value | humanize }} unknown recipients per second"
          description: >-
            This is five times the average of the last day. The cause is a dictionary attack, or a
            customer's directory is broken.
          runbook_url: https://docs.example/mxfleet/runbooks/BlacklistSpike.md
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
  - name: mxfleet_inbound
    rules:
      - alert: InboundRejectSpike
        expr: |
          sum by (cluster) (rate(mxfleet_policy_decisions_total{decision="reject"}[15m]))
            > 5 * sum by (cluster) (rate(mxfleet_policy_decisions_total{decision="reject"}[1d])) + 5
            and on (cluster) sum by (cluster) (mxfleet_policy_decisions_total{decision="reject"} offset 1d) >= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} rejects {{ $value | humanize }} recipients per second"
          description: >-
            This is five times the average of the last day. Rejecting is cheap, so usually nothing
            needs to be done.
          runbook_url: https://docs.example/mxfleet/runbooks/InboundRejectSpike.md
      - alert: InboundSilent
        expr: |
          (sum by (cluster) (rate(mxfleet_smtp_connections_total{result="accepted"}[15m])) == 0)
            and on (cluster) (sum by (cluster) (rate(mxfleet_smtp_connections_total{result="accepted"}[15m] offset 1h)) > 0.05)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} receives no connections"
          description: >-
            An hour ago there were connections. Port 25 may be blocked, or DNS records may be
            missing.
          runbook_url: https://docs.example/mxfleet/runbooks/InboundSilent.md
      - alert: SessionLimitReached
        expr: |
          sum by (cluster, instance) (rate(mxfleet_smtp_connections_total{result="busy"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reached its limit of SMTP sessions"
          description: >-
            {{ $value | humanize }} connections per second are answered with 421. Senders retry
            later.
          runbook_url: https://docs.example/mxfleet/runbooks/SessionLimitReached.md
      - alert: AcceptSlow
        expr: |
          cluster:mxfleet_smtp_transaction_seconds:p99_5m > 30 and on (cluster) cluster:mxfleet_messages_accepted:rate5m > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Senders to fleet {{ $labels.cluster }} wait {{ $value | humanizeDuration }} until their mail is accepted"
          description: >-
            This is the time from MAIL FROM to the reply after the final dot, at the 99th
            percentile. The disk or the processors are too slow, or senders have slow connections.
          runbook_url: https://docs.example/mxfleet/runbooks/AcceptSlow.md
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
      - alert: BlacklistEventsLost
        expr: |
          increase(mxfleet_blacklist_events_dropped_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost blacklist events"
          description: >-
            Too many events were pending, or the disk failed. Some unknown recipients will be
            blacklisted later than usual.
          runbook_url: https://docs.example/mxfleet/runbooks/BlacklistEventsLost.md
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
      - alert: FilterFailing
        expr: |
          max by (cluster, instance, filter) (mxfleet_filter_failing) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The filter {{ $labels.filter }} of {{ $labels.instance }} does not work"
          description: >-
            Mail is accepted without this filter, or deferred, as filter.on_failure and the domains
            require.
          runbook_url: https://docs.example/mxfleet/runbooks/FilterFailing.md
      - alert: DnsListFailing
        expr: |
          max by (cluster, list) (mxfleet_dns_list_failing) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The DNS list {{ $labels.list }} does not work"
          description: >-
            The list does not answer, or contains every address, so it is ignored.
          runbook_url: https://docs.example/mxfleet/runbooks/DnsListFailing.md
      - alert: HostLost
        expr: |
          max by (cluster) (mxfleet_hosts_lost) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} hosts of fleet {{ $labels.cluster }} are lost"
          description: >-
            No other host can reach them. Hosts with copies of their queued mail deliver it. Messages
            without a copy wait until the lost hosts return.
          runbook_url: https://docs.example/mxfleet/runbooks/HostLost.md
      - alert: MessagesWithoutCopy
        expr: |
          sum by (cluster) (mxfleet_messages_without_copy) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} queued messages of fleet {{ $labels.cluster }} have no copy on a second host"
          description: >-
            These messages would be lost with the disk of their host.
          runbook_url: https://docs.example/mxfleet/runbooks/MessagesWithoutCopy.md
      - alert: PossibleDuplicates
        expr: |
          sum by (cluster) (increase(mxfleet_message_copies_total{event="possible_duplicate"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Recipients of fleet {{ $labels.cluster }} may receive messages twice"
          description: >-
            A host was lost, cut off or interrupted while it may have been delivering them.
          runbook_url: https://docs.example/mxfleet/runbooks/PossibleDuplicates.md
      - alert: DiskWentBack
        expr: |
          increase(mxfleet_disk_rollbacks_total[1h]) > 0
          or (mxfleet_disk_rollbacks_total > 0 and time() - process_start_time_seconds < 3600)
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} has gone back in time or lost data"
          description: >-
            Other hosts know of messages or results that it lacks. They deliver the messages that
            they have copies of.
          runbook_url: https://docs.example/mxfleet/runbooks/DiskWentBack.md
      - alert: AcceptedWithoutCopy
        expr: |
          sum by (cluster) (increase(mxfleet_messages_accepted_without_copy_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Fleet {{ $labels.cluster }} has acknowledged mail that was on one disk only"
          description: >-
            No other host could store a copy at that moment.
          runbook_url: https://docs.example/mxfleet/runbooks/AcceptedWithoutCopy.md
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
      - alert: MxNamesWithoutCertificate
        expr: |
          max by (cluster) (mxfleet_mx_names_without_certificate) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} MX names of fleet {{ $labels.cluster }} have no current certificate"
          description: >-
            The ACME server refused the last request or has not answered. A name keeps its old
            certificate until that expires. A new name is not published in DNS.
          runbook_url: https://docs.example/mxfleet/runbooks/MxNamesWithoutCertificate.md
      - alert: CertificateStuck
        expr: |
          max by (cluster) (mxfleet_certificates_stuck) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} new certificates of fleet {{ $labels.cluster }} cannot be used yet"
          description: >-
            These certificates have new keys, and the TLSA records in DNS do not match them yet.
            Until they do, the old certificates stay in use, even if they expire.
          runbook_url: https://docs.example/mxfleet/runbooks/CertificateStuck.md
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
      - alert: MxNamesOverdue
        expr: |
          max by (cluster) (mxfleet_mx_names_overdue) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Customers still use {{ $value | humanize }} MX names of fleet {{ $labels.cluster }} after their retirement date"
          description: >-
            The names keep working, because these customers would lose mail. They are removed when
            nobody uses them.
          runbook_url: https://docs.example/mxfleet/runbooks/MxNamesOverdue.md
      - alert: MigrationOverdue
        expr: |
          max by (cluster) (mxfleet_migration_overdue_customers) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} customers of fleet {{ $labels.cluster }} still use old MX names after the end of the migration"
          description: >-
            The names keep working, because these customers would lose mail. The migration ends when
            they have changed their MX records.
          runbook_url: https://docs.example/mxfleet/runbooks/MigrationOverdue.md
      - alert: PeersRefused
        expr: |
          sum by (cluster, instance, reason) (increase(mxfleet_cluster_peers_refused_total{reason!="clone"}[15m])) > 20
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refused {{ $value | humanize }} connections on its cluster port"
          description: >-
            Reason: {{ $labels.reason }}. The connections come from unknown machines, from another
            fleet, or from a host that was removed but is still running.
          runbook_url: https://docs.example/mxfleet/runbooks/PeersRefused.md
  - name: mxfleet_watchdog
    rules:
      - alert: MxfleetWatchdog
        expr: |
          vector(1)
        labels: {severity: none}
        annotations:
          summary: "Alerting works"
          description: >-
            This alert always fires. If it stops, Prometheus or Alertmanager is down.
          runbook_url: https://docs.example/mxfleet/runbooks/MxfleetWatchdog.md
