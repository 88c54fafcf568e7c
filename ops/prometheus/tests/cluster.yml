# Each alert of this group fires when it should, and is silent when it should be.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1m
tests:
  - name: ClusterNoQuorum fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 60+60x15'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x5 90+60x15'}
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'up{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'up{cluster="main", instance="mx3:9090", job="mxfleet"}', values: '1x20'}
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
  - name: ClusterNoQuorum fires (two hosts, but not during a reboot)
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0+60x20'}
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'up{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 7m, alertname: ClusterNoQuorum, exp_alerts: []}
      - eval_time: 12m
        alertname: ClusterNoQuorum
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "critical"}
            exp_annotations:
              description: >-
                Mail is accepted and delivered, but no settings or customers can be changed, and no new
                recipients are added to the blacklist. The last contact with a quorum was 12m 0s ago.
              runbook_url: "https://docs.example/mxfleet/runbooks/ClusterNoQuorum.md"
              summary: "Fleet main has no quorum"
  - name: ClusterNoQuorum is silent
    interval: 1m
    input_series:
      - {series: 'up{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'up{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'up{cluster="main", instance="mx3:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 60+60x15'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 12m, alertname: ClusterNoQuorum, exp_alerts: []}
  - name: StateStale fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '0x5 130+60x15'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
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
  - name: StateStale is silent (another alert has the cause)
    interval: 1m
    input_series:
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '130+60x20'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="main", instance="mx2:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'mxfleet_raft_stopped{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '1x20'}
      - {series: 'mxfleet_cluster_state_age_seconds{cluster="other", instance="mx9:9090", job="mxfleet"}', values: '130+60x20'}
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
  - name: RaftStopped fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_stopped{cluster="main", instance="mx1:9090"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 16m
        alertname: RaftStopped
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning"}
            exp_annotations:
              description: >-
                The node relays mail from its last state, but receives no changes and does not vote.
                `mxfleet cluster status` on that host shows the reason.
              runbook_url: "https://docs.example/mxfleet/runbooks/RaftStopped.md"
              summary: "Raft has stopped on mx1:9090"
  - name: RaftStopped is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_stopped{cluster="main", instance="mx1:9090"}', values: '1 0x20'}
    alert_rule_test:
      - {eval_time: 16m, alertname: RaftStopped, exp_alerts: []}
  - name: SnapshotFailing fires
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_snapshot_failing{cluster="main", instance="mx1:9090"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 16m
        alertname: SnapshotFailing
        exp_alerts:
          - exp_labels: {cluster: "main", instance: "mx1:9090", severity: "warning"}
            exp_annotations:
              description: >-
                The node keeps trying. Meanwhile its Raft log grows, and a restart takes longer.
              runbook_url: "https://docs.example/mxfleet/runbooks/SnapshotFailing.md"
              summary: "mx1:9090 cannot save a snapshot of the replicated state"
  - name: SnapshotFailing is silent
    interval: 1m
    input_series:
      - {series: 'mxfleet_raft_snapshot_failing{cluster="main", instance="mx1:9090"}', values: '0x14 1x2'}
    alert_rule_test:
      - {eval_time: 16m, alertname: SnapshotFailing, exp_alerts: []}
