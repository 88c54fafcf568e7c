# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: ClusterNoQuorum fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 60+60x15'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 90+60x15'}
    alert_rule_test:
      - eval_time: 12m
        alertname: ClusterNoQuorum
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                Mail is accepted and delivered, but no settings or customers can be changed, and no new
                recipients are added to the blacklist. The last contact with a quorum was 7m 0s ago.
              runbook_url: "https://docs.example/mxfleet/runbooks/ClusterNoQuorum.md"
              summary: "Fleet main has no quorum"
  - name: ClusterNoQuorum is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 60+60x15'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 12m, alertname: ClusterNoQuorum, exp_alerts: []}
  - name: ClusterNoLeader fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_has_leader{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x5 0x15'}
      - {series: 'mxfleet_raft_has_leader{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: ClusterNoLeader
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                Commands on this node cannot change anything, and it does not receive changes. If
                all nodes are affected, ClusterNoQuorum fires too.
              runbook_url: "https://docs.example/mxfleet/runbooks/ClusterNoLeader.md"
              summary: "mx1:9090 cannot reach a leader of the fleet"
  - name: ClusterNoLeader is silent (1)
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_has_leader{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 12m, alertname: ClusterNoLeader, exp_alerts: []}
  - name: ClusterNoLeader is silent (2)
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_has_leader{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x5 0x1 1x14'}
    alert_rule_test:
      - {eval_time: 12m, alertname: ClusterNoLeader, exp_alerts: []}
  - name: LeaderFlapping fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_leader_changes_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1+1x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: LeaderFlapping
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                Each election stops changes for one or two seconds. The cause is usually a slow disk
                or an unreliable network.
              runbook_url: "https://docs.example/mxfleet/runbooks/LeaderFlapping.md"
              summary: "Fleet main changed its leader 15 times within 15 minutes"
  - name: LeaderFlapping is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_leader_changes_total{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x10 2x10'}
    alert_rule_test:
      - {eval_time: 18m, alertname: LeaderFlapping, exp_alerts: []}
  - name: PeerLagging fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_peer_lag_entries{cluster="main", instance="mx1:9090", job="mxfleet", peer="mx2"}', values: '9000x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: PeerLagging
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", peer: "mx2", severity: "warning"}
            exp_annotations:
              description: >-
                The host works with outdated settings and customers. If it is running, its disk or
                network is too slow.
              runbook_url: "https://docs.example/mxfleet/runbooks/PeerLagging.md"
              summary: "mx2 is 9000 log entries behind the fleet"
  - name: PeerLagging is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_peer_lag_entries{cluster="main", instance="mx1:9090", job="mxfleet", peer="mx2"}', values: '100x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: PeerLagging, exp_alerts: []}
  - name: PeerSlow fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_peer_round_trip_seconds{cluster="main", instance="mx1:9090", job="mxfleet", peer="mx2"}', values: '0.4x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: PeerSlow
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", peer: "mx2", severity: "warning"}
            exp_annotations:
              description: >-
                Hosts elect a new leader after 0.6 s without a heartbeat, so a slow network causes
                elections.
              runbook_url: "https://docs.example/mxfleet/runbooks/PeerSlow.md"
              summary: "The round trip from mx1:9090 to mx2 takes 400ms"
  - name: PeerSlow is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_peer_round_trip_seconds{cluster="main", instance="mx1:9090", job="mxfleet", peer="mx2"}', values: '0.02x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: PeerSlow, exp_alerts: []}
  - name: ProposalsFailing fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_proposals_total{cluster="main", instance="mx1:9090", job="mxfleet", result="done"}', values: '0+60x20'}
      - {series: 'mxfleet_raft_proposals_total{cluster="main", instance="mx1:9090", job="mxfleet", result="no_quorum"}', values: '0+20x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: ProposalsFailing
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                There is no quorum, or the network or a disk is too slow. Commands of operators fail
                with an error. Nodes retry their own changes.
              runbook_url: "https://docs.example/mxfleet/runbooks/ProposalsFailing.md"
              summary: "25% of the changes in fleet main fail"
  - name: ProposalsFailing is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_proposals_total{cluster="main", instance="mx1:9090", job="mxfleet", result="done"}', values: '0+60x20'}
      - {series: 'mxfleet_raft_proposals_total{cluster="main", instance="mx1:9090", job="mxfleet", result="refused"}', values: '0+20x20'}
      - {series: 'mxfleet_raft_proposals_total{cluster="main", instance="mx1:9090", job="mxfleet", result="no_quorum"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: ProposalsFailing, exp_alerts: []}
  - name: RaftSyncSlow fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_log_sync_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="0.5"}', values: '0+0x30'}
      - {series: 'mxfleet_raft_log_sync_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="1"}', values: '0+10x30'}
      - {series: 'mxfleet_raft_log_sync_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="+Inf"}', values: '0+10x30'}
    alert_rule_test:
      - eval_time: 25m
        alertname: RaftSyncSlow
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning"}
            exp_annotations:
              description: >-
                Every change in the fleet waits for the disks of a majority. The duration is the
                99th percentile.
              runbook_url: "https://docs.example/mxfleet/runbooks/RaftSyncSlow.md"
              summary: "Syncing the Raft log of mx1:9090 takes 995ms"
  - name: RaftSyncSlow is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_log_sync_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="0.01"}', values: '0+10x30'}
      - {series: 'mxfleet_raft_log_sync_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="0.5"}', values: '0+10x30'}
      - {series: 'mxfleet_raft_log_sync_duration_seconds_bucket{cluster="main", instance="mx1:9090", job="mxfleet", le="+Inf"}', values: '0+10x30'}
    alert_rule_test:
      - {eval_time: 25m, alertname: RaftSyncSlow, exp_alerts: []}
  - name: StateStale fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 130+60x15'}
    alert_rule_test:
      - eval_time: 15m
        alertname: StateStale
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                The node cannot reach the leader, so it does not receive changes. Mail for domains
                that were added meanwhile is answered with 450, and mail for domains that were
                removed is still accepted.
              runbook_url: "https://docs.example/mxfleet/runbooks/StateStale.md"
              summary: "mx1:9090 has received no changes for 11m 10s"
  - name: StateStale is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: StateStale, exp_alerts: []}
  - name: StateDiffers fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_differs{cluster="main", instance="mx1:9090", job="mxfleet", peer="mx2", status="replaced"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: StateDiffers
        exp_alerts:
          - exp_labels: {cluster: "main", peer: "mx2", status: "replaced", severity: "warning"}
            exp_annotations:
              description: >-
                Status: replaced. The host may have accepted or rejected mail by other rules than
                the fleet. If disks were reverted to snapshots, confirmed changes may be lost.
              runbook_url: "https://docs.example/mxfleet/runbooks/StateDiffers.md"
              summary: "The state of mx2 was found to differ from that of the fleet"
  - name: StateDiffers is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_differs{cluster="main", instance="mx1:9090", job="mxfleet", peer="mx2", status="replaced"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 20m, alertname: StateDiffers, exp_alerts: []}
  - name: HostCloned fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_peers_refused_total{cluster="main", instance="mx1:9090", job="mxfleet", reason="clone"}', values: '0x5 1x25'}
    alert_rule_test:
      - eval_time: 20m
        alertname: HostCloned
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning"}
            exp_annotations:
              description: >-
                Two processes ran with the identity of one host. The younger one was stopped, but
                takes the place of the original if it starts while that is down.
              runbook_url: "https://docs.example/mxfleet/runbooks/HostCloned.md"
              summary: "mx1:9090 refused a clone of a host"
  - name: HostCloned is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_peers_refused_total{cluster="main", instance="mx1:9090", job="mxfleet", reason="clone"}', values: '0x30'}
      - {series: 'mxfleet_cluster_peers_refused_total{cluster="main", instance="mx1:9090", job="mxfleet", reason="handshake"}', values: '0+1x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: HostCloned, exp_alerts: []}
  - name: BlacklistEventsPending fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_blacklist_events_pending{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '60000x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: BlacklistEventsPending
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", job: "mxfleet", severity: "warning"}
            exp_annotations:
              description: >-
                Rejections by customers' servers are not being counted, so no new recipients are
                added to the blacklist. The events are stored on disk, at most
                limits.blacklist_backlog_max of them; then the oldest are deleted.
              runbook_url: "https://docs.example/mxfleet/runbooks/BlacklistEventsPending.md"
              summary: "60000 blacklist events of mx1:9090 are pending"
  - name: BlacklistEventsPending is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_blacklist_events_pending{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '100x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: BlacklistEventsPending, exp_alerts: []}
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
  - name: FilterFailing fires
    interval: 1m
    input_series:
      - series: 'mxfleet_filter_failing{job="mxfleet", instance="mx1", cluster="relay", filter="rspamd"}'
        values: "0 1x20"
    alert_rule_test:
      - eval_time: 8m
        alertname: FilterFailing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: relay, instance: mx1, filter: rspamd}
            exp_annotations:
              summary: "The filter rspamd of mx1 does not work"
              description: "Mail is accepted without this filter, or deferred, as filter.on_failure and the domains require."
              runbook_url: "https://docs.example/mxfleet/runbooks/FilterFailing.md"

  - name: FilterFailing is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_filter_failing{job="mxfleet", instance="mx1", cluster="relay", filter="rspamd"}'
        values: "0 1x3 0x20"
    alert_rule_test:
      - {eval_time: 8m, alertname: FilterFailing, exp_alerts: []}

  - name: DnsListFailing fires
    interval: 1m
    input_series:
      - series: 'mxfleet_dns_list_failing{job="mxfleet", instance="mx1", cluster="relay", list="zen.example"}'
        values: "0 1x100"
    alert_rule_test:
      - eval_time: 65m
        alertname: DnsListFailing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: relay, list: zen.example}
            exp_annotations:
              summary: "The DNS list zen.example does not work"
              description: "The list does not answer, or contains every address, so it is ignored."
              runbook_url: "https://docs.example/mxfleet/runbooks/DnsListFailing.md"

  - name: DnsListFailing is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_dns_list_failing{job="mxfleet", instance="mx1", cluster="relay", list="zen.example"}'
        values: "0 1x30 0x60"
    alert_rule_test:
      - {eval_time: 65m, alertname: DnsListFailing, exp_alerts: []}

  - name: HostLost fires
    interval: 1m
    input_series:
      - series: 'mxfleet_hosts_lost{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0 0 1x10"
      - series: 'mxfleet_hosts_lost{job="mxfleet", instance="mx2", cluster="relay"}'
        values: "0x12"
    alert_rule_test:
      - eval_time: 3m
        alertname: HostLost
        exp_alerts:
          - exp_labels: {severity: critical, cluster: relay}
            exp_annotations:
              summary: "1 hosts of fleet relay are lost"
              description: "No other host can reach them. Hosts with copies of their queued mail deliver it. Messages without a copy wait until the lost hosts return."
              runbook_url: "https://docs.example/mxfleet/runbooks/HostLost.md"

  - name: HostLost is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_hosts_lost{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0x12"
    alert_rule_test:
      - {eval_time: 10m, alertname: HostLost, exp_alerts: []}

  - name: MessagesWithoutCopy fires
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_without_copy{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0 7x20"
    alert_rule_test:
      - eval_time: 12m
        alertname: MessagesWithoutCopy
        exp_alerts:
          - exp_labels: {severity: warning, cluster: relay}
            exp_annotations:
              summary: "7 queued messages of fleet relay have no copy on a second host"
              description: "These messages would be lost with the disk of their host."
              runbook_url: "https://docs.example/mxfleet/runbooks/MessagesWithoutCopy.md"

  - name: MessagesWithoutCopy is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_without_copy{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0x5 9x3 0x10"
    alert_rule_test:
      - {eval_time: 12m, alertname: MessagesWithoutCopy, exp_alerts: []}

  - name: PossibleDuplicates fires
    interval: 1m
    input_series:
      - series: 'mxfleet_message_copies_total{job="mxfleet", instance="mx2", cluster="relay", event="possible_duplicate"}'
        values: "0x5 3x10"
    alert_rule_test:
      - eval_time: 8m
        alertname: PossibleDuplicates
        exp_alerts:
          - exp_labels: {severity: warning, cluster: relay}
            exp_annotations:
              summary: "Recipients of fleet relay may receive messages twice"
              description: "A host was lost, cut off or interrupted while it may have been delivering them."
              runbook_url: "https://docs.example/mxfleet/runbooks/PossibleDuplicates.md"

  - name: PossibleDuplicates is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_message_copies_total{job="mxfleet", instance="mx2", cluster="relay", event="possible_duplicate"}'
        values: "0x5 3x70"
      - series: 'mxfleet_message_copies_total{job="mxfleet", instance="mx2", cluster="relay", event="taken_over"}'
        values: "0x65 9x10"
    alert_rule_test:
      - {eval_time: 70m, alertname: PossibleDuplicates, exp_alerts: []}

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
          - exp_labels: {severity: critical, cluster: relay, instance: mx2, job: mxfleet}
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

  - name: AcceptedWithoutCopy fires
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_accepted_without_copy_total{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0x5 1x10"
    alert_rule_test:
      - eval_time: 7m
        alertname: AcceptedWithoutCopy
        exp_alerts:
          - exp_labels: {severity: warning, cluster: relay}
            exp_annotations:
              summary: "Fleet relay has acknowledged mail that was on one disk only"
              description: "No other host could store a copy at that moment."
              runbook_url: "https://docs.example/mxfleet/runbooks/AcceptedWithoutCopy.md"

  - name: AcceptedWithoutCopy is silent
    interval: 1m
    input_series:
      - series: 'mxfleet_messages_accepted_without_copy_total{job="mxfleet", instance="mx1", cluster="relay"}'
        values: "0x5 1x30"
    alert_rule_test:
      - {eval_time: 20m, alertname: AcceptedWithoutCopy, exp_alerts: []}

  - name: DrainOverdue fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_drains_overdue{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x25'}
      - {series: 'mxfleet_drains_overdue{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 1x25'}
    alert_rule_test:
      - eval_time: 10m
        alertname: DrainOverdue
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                These hosts still have MX names, queued mail, or a vote that the fleet needs. Do not
                switch them off.
              runbook_url: "https://docs.example/mxfleet/runbooks/DrainOverdue.md"
              summary: "1 hosts of fleet main are still draining after their deadline"
  - name: DrainOverdue is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_drains_overdue{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 10m, alertname: DrainOverdue, exp_alerts: []}
  - name: MxNamesWithoutCertificate fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_without_certificate{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 2x90'}
      - {series: 'mxfleet_mx_names_without_certificate{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 2x90'}
    alert_rule_test:
      - eval_time: 80m
        alertname: MxNamesWithoutCertificate
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The ACME server refused the last request or has not answered. A name keeps its old
                certificate until that expires. A new name is not published in DNS.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxNamesWithoutCertificate.md"
              summary: "2 MX names of fleet main have no current certificate"
  - name: MxNamesWithoutCertificate is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_without_certificate{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x30 0x60'}
    alert_rule_test:
      - {eval_time: 80m, alertname: MxNamesWithoutCertificate, exp_alerts: []}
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
                These certificates have new keys, and the TLSA records in DNS do not match them yet.
                Until they do, the old certificates stay in use, even if they expire.
              runbook_url: "https://docs.example/mxfleet/runbooks/CertificateStuck.md"
              summary: "1 new certificates of fleet main cannot be used yet"
  - name: CertificateStuck is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_certificates_stuck{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 1x20 0x90'}
    alert_rule_test:
      - {eval_time: 80m, alertname: CertificateStuck, exp_alerts: []}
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
                The names keep working, because these customers would lose mail. They are removed
                when nobody uses them.
              runbook_url: "https://docs.example/mxfleet/runbooks/MxNamesOverdue.md"
              summary: "Customers still use 2 MX names of fleet main after their retirement date"
  - name: MxNamesOverdue is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_mx_names_overdue{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 2x20 0x90'}
    alert_rule_test:
      - {eval_time: 50m, alertname: MxNamesOverdue, exp_alerts: []}
  - name: MigrationOverdue fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_migration_overdue_customers{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 3x60'}
      - {series: 'mxfleet_migration_overdue_customers{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 3x60'}
    alert_rule_test:
      - eval_time: 50m
        alertname: MigrationOverdue
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The names keep working, because these customers would lose mail. The migration ends
                when they have changed their MX records.
              runbook_url: "https://docs.example/mxfleet/runbooks/MigrationOverdue.md"
              summary: "3 customers of fleet main still use old MX names after the end of the migration"
  - name: MigrationOverdue is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_migration_overdue_customers{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 3x20 0x60'}
    alert_rule_test:
      - {eval_time: 50m, alertname: MigrationOverdue, exp_alerts: []}
  - name: PeersRefused fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_peers_refused_total{cluster="main", instance="mx1:9090", job="mxfleet", reason="handshake"}', values: '0+5x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: PeersRefused
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", reason: "handshake", severity: "warning"}
            exp_annotations:
              description: >-
                Reason: handshake. The connections come from unknown machines, from another fleet,
                or from a host that was removed but is still running.
              runbook_url: "https://docs.example/mxfleet/runbooks/PeersRefused.md"
              summary: "mx1:9090 refused 75 connections on its cluster port"
  - name: PeersRefused is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_peers_refused_total{cluster="main", instance="mx1:9090", job="mxfleet", reason="handshake"}', values: '0+1x30'}
    alert_rule_test:
      - {eval_time: 20m, alertname: PeersRefused, exp_alerts: []}
