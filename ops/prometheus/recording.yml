# Recording rules for alerts and dashboards, named level:metric:operation.
groups:
  - name: mxfleet_recording
    rules:
      - record: cluster:mxfleet_delivery_attempts:rate5m
        expr: sum by (cluster, outcome) (rate(mxfleet_delivery_attempts_total[5m]))
      # Permanent failures without unknown recipients, which are normal.
      - record: cluster:mxfleet_policy_decisions:rate5m
        expr: sum by (cluster, check, decision) (rate(mxfleet_policy_decisions_total[5m]))
      - record: cluster:mxfleet_spool_messages:sum
        expr: sum by (cluster, state) (mxfleet_spool_messages)
      - record: instance:mxfleet_smtp_transaction_seconds:p99_5m
        expr: |
          histogram_quantile(0.99,
            sum by (cluster, instance, le) (rate(mxfleet_smtp_transaction_duration_seconds_bucket[5m])))

  # Service level objectives: accepted within a second, delivered within five minutes. Prometheus 2
  # stores the bucket of one second as le="1", version 3 as le="1.0".
  - name: mxfleet_objectives
    rules:
      - record: cluster:mxfleet_accepted_in_1s:ratio1h
        expr: |
          sum by (cluster) (rate(mxfleet_smtp_transaction_duration_seconds_bucket{le=~"1(\\.0)?"}[1h]))
            / sum by (cluster) (rate(mxfleet_smtp_transaction_duration_seconds_count[1h]))
      - record: cluster:mxfleet_delivered_in_5m:ratio1h
        expr: |
          sum by (cluster) (rate(mxfleet_delivery_delay_seconds_bucket{stage="total", le=~"300(\\.0)?"}[1h]))
            / sum by (cluster) (rate(mxfleet_delivery_delay_seconds_count{stage="total"}[1h]))
