# The reminder takes days, so its rule is evaluated less often than those of the other tests.
rule_files: [../recording.yml, ../alerts.yml]
evaluation_interval: 1h
tests:
  - name: UpgradeUnfinished fires
    interval: 1h
    input_series:
      - {series: 'mxfleet_cluster_version_supported{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '7x80'}
      - {series: 'mxfleet_cluster_version{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '6x80'}
    alert_rule_test:
      - eval_time: 73h
        alertname: UpgradeUnfinished
        exp_alerts:
          - exp_labels: {cluster: "main", severity: "warning"}
            exp_annotations:
              description: >-
                The features of the new version are off. Finalize the upgrade, or return to the
                previous version.
              runbook_url: "https://docs.example/mxfleet/runbooks/UpgradeUnfinished.md"
              summary: "An upgrade of the fleet has been unfinished for three days"
  - name: UpgradeUnfinished is silent
    interval: 1h
    input_series:
      - {series: 'mxfleet_cluster_version_supported{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '7x80'}
      - {series: 'mxfleet_cluster_version{cluster="main", instance="mx1:9090", job="mxfleet"}', values: '6x50 7x30'}
    alert_rule_test:
      - {eval_time: 48h, alertname: UpgradeUnfinished, exp_alerts: []}
      - {eval_time: 73h, alertname: UpgradeUnfinished, exp_alerts: []}
