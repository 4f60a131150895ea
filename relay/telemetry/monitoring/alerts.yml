# Alert rules for Prometheus. The annotation `runbook` is a command that prints what to do.
#
# The relays of one database are one job. Gauges come from the relay whose turn it is, so rules drop the label `instance`.
# Gauges are missing for a moment when the turn moves or a reading fails. `last_over_time` bridges that: else each such gap would
# end an alert, and start its `for` again.
# A limit in seconds is written as minutes * 60.
groups:
  - name: relay-processes
    rules:
      - alert: RelayNoFigures
        expr: absent(relay_figures_timestamp_seconds)
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "No relay is reporting metrics. The relays are down, cannot reach the database, or are not being scraped."
          runbook: relay docs operations/troubleshooting.md#relaynofigures

      - alert: RelayStuck
        expr: relay_stuck_threads > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A loop of relay {{ $labels.instance }} is stuck."
          runbook: relay docs operations/troubleshooting.md#relaystuck

      - alert: RelayNotReady
        expr: relay_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Relay {{ $labels.instance }} can deliver to none of its sinks, or cannot import its jobs."
          runbook: relay docs operations/troubleshooting.md#relaynotready

      - alert: RelayCannotSettle
        expr: relay_unsettled_claims > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The database refuses the outcomes of sink {{ $labels.sink }}."
          runbook: relay docs operations/troubleshooting.md#relaycannotsettle

      - alert: RelayClaimsLost
        expr: |-
          sum by (job, sink) (increase(relay_lease_lost_total[15m])) > 0
          or sum by (job, sink) (increase(relay_reaped_total[15m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Claims of sink {{ $labels.sink }} ran out: a relay crashed, or was cut off."
          runbook: relay docs operations/troubleshooting.md#relayclaimslost

      - alert: RelayFiguresIncomplete
        expr: max by (job) (last_over_time(relay_figures_missing_parts[1m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Some metrics cannot be read, so other alerts may stay silent."
          runbook: relay docs operations/troubleshooting.md#relayfiguresincomplete

  - name: relay-sinks
    rules:
      - alert: RelayDeliveryLate
        expr: |-
          max by (job, sink) (last_over_time(relay_backlog_oldest_due_seconds[1m])) > 5 * 60
          unless max by (job, sink) (last_over_time(relay_sink_paused[1m])) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "A message of sink {{ $labels.sink }} has been due for {{ $value | humanizeDuration }}."
          runbook: relay docs operations/troubleshooting.md#relaydeliverylate

      - alert: RelaySinkUnavailable
        expr: max by (job, sink) (last_over_time(relay_sink_circuit_open[1m])) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Sink {{ $labels.sink }} is unavailable."
          runbook: relay docs operations/troubleshooting.md#relaysinkunavailable

      - alert: RelayDestinationUnavailable
        expr: max by (job, sink) (last_over_time(relay_destination_unavailable_seconds[1m])) > 5 * 60
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A destination of sink {{ $labels.sink }} has been unavailable for {{ $value | humanizeDuration }}."
          runbook: relay docs operations/troubleshooting.md#relaydestinationunavailable

      - alert: RelaySinkNotServed
        expr: |-
          max by (job, sink) (last_over_time(relay_sink_relays[1m])) == 0
          unless max by (job, sink) (last_over_time(relay_sink_paused[1m])) == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "No relay serves sink {{ $labels.sink }}."
          runbook: relay docs operations/troubleshooting.md#relaysinknotserved

      - alert: RelaySinkPaused
        expr: max by (job, sink) (last_over_time(relay_sink_paused[1m])) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Sink {{ $labels.sink }} has been paused for an hour."
          runbook: relay docs operations/troubleshooting.md#relaysinkpaused

      - alert: RelayHoldOld
        expr: max by (job) (last_over_time(relay_oldest_hold_seconds[1m])) > 1440 * 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A hold has stopped messages for {{ $value | humanizeDuration }}."
          runbook: relay docs operations/troubleshooting.md#relayholdold

      - alert: RelayManyRetries
        expr: |-
          sum by (job, sink) (increase(relay_messages_total{outcome="retried"}[5m]))
          > 10 + 0.25 * sum by (job, sink) (increase(relay_messages_total{outcome="delivered"}[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than one in five attempts of sink {{ $labels.sink }} fails."
          runbook: relay docs operations/troubleshooting.md#relaymanyretries

      - alert: RelayDeadMessages
        expr: max by (job, sink) (last_over_time(relay_backlog_messages{state="dead"}[1m])) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Sink {{ $labels.sink }} has {{ $value }} dead messages."
          runbook: relay docs operations/troubleshooting.md#relaydeadmessages

      - alert: RelayKeysBlocked
        expr: max by (job, sink) (last_over_time(relay_backlog_keys{state="blocked"}[1m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} keys of sink {{ $labels.sink }} wait for an operator."
          runbook: relay docs operations/troubleshooting.md#relaykeysblocked

      - alert: RelayMessagesWithoutSink
        expr: max by (job, sink) (last_over_time(relay_backlog_messages{sink=~"unrouted|[(]unknown[)]"}[1m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Messages match no route, or name a sink that does not exist."
          runbook: relay docs operations/troubleshooting.md#relaymessageswithoutsink

      - alert: RelayWindowBlind
        expr: max by (job, sink) (relay_window_blind) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The window of sink {{ $labels.sink }} has no signal and limits nothing."
          runbook: relay docs operations/troubleshooting.md#relaywindowblind

      - alert: RelaySourceLostMessages
        expr: max by (job, sink) (last_over_time(relay_source_recently_lost_messages[1m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A broker has deleted {{ $value }} messages before sink {{ $labels.sink }} ran them."
          runbook: relay docs operations/troubleshooting.md#relaysourcelostmessages

      - alert: RelaySourceRetention
        expr: max by (job, sink) (last_over_time(relay_source_retention_used_ratio[1m])) > 0.5
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Sink {{ $labels.sink }} has used up {{ $value | humanizePercentage }} of its broker's retention."
          runbook: relay docs operations/troubleshooting.md#relaysourceretention

      - alert: RelaySourceLagUnknown
        expr: min by (job, sink) (last_over_time(relay_source_lag_unknown[1m])) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No relay can measure the broker that sink {{ $labels.sink }} consumes."
          runbook: relay docs operations/troubleshooting.md#relaysourcelagunknown

      - alert: RelaySourceTableStopped
        expr: max by (job, table, adoption) (last_over_time(relay_source_table_state{state="stopped"}[1m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The rows of table {{ $labels.table }} do not reach the relay."
          runbook: relay docs operations/troubleshooting.md#relaysourcetablestopped

      - alert: RelaySourceTableLate
        expr: |-
          max by (job, table, adoption) (last_over_time(relay_source_table_oldest_seconds[1m])) > 5 * 60
          unless max by (job, table, adoption) (last_over_time(relay_source_table_state{state="paused"}[1m])) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "A row of table {{ $labels.table }} has been due for {{ $value | humanizeDuration }}."
          runbook: relay docs operations/troubleshooting.md#relaysourcetablelate

  - name: relay-cutovers
    rules:
      - alert: RelayRampSteppedBack
        expr: max by (job, adoption, checks) (last_over_time(relay_ramp_state{state="stepped_back"}[1m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The ramp of {{ $labels.adoption }} rolled back automatically, because these checks failed: {{ $labels.checks }}."
          runbook: relay docs operations/troubleshooting.md#relayrampsteppedback

      - alert: RelayRampUnattended
        expr: max by (job, adoption) (last_over_time(relay_ramp_state{state="unattended"}[1m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No process is running the ramp of {{ $labels.adoption }}, so it cannot advance or roll back."
          runbook: relay docs operations/troubleshooting.md#relayrampunattended

  - name: relay-database
    rules:
      - alert: RelayDatabaseRewound
        expr: time() - max by (job) (last_over_time(relay_database_rewind_timestamp_seconds[1m])) < 1440 * 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The database went back in time {{ $value | humanizeDuration }} ago: commits were lost."
          runbook: relay docs operations/troubleshooting.md#relaydatabaserewound

      - alert: RelayVacuumHeldBack
        expr: max by (job) (last_over_time(relay_database_oldest_snapshot_seconds[1m])) > 15 * 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A snapshot has held vacuum back for {{ $value | humanizeDuration }}."
          runbook: relay docs operations/troubleshooting.md#relayvacuumheldback

      - alert: RelayTableNotVacuumed
        expr: |-
          max by (job, table) (last_over_time(relay_table_dead_tuples[1m]))
          > 10000 + 0.2 * max by (job, table) (last_over_time(relay_table_live_tuples[1m]))
          unless time() - max by (job, table) (last_over_time(relay_table_last_autovacuum_timestamp_seconds[1m])) < 30 * 60
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Table relay.{{ $labels.table }} has {{ $value }} dead rows, and autovacuum does not finish it."
          runbook: relay docs operations/troubleshooting.md#relaytablenotvacuumed

      - alert: RelayConnectionsHigh
        expr: |-
          max by (job) (last_over_time(relay_database_connections[1m])
                        / last_over_time(relay_database_max_connections[1m])) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the database's connections are in use."
          runbook: relay docs operations/troubleshooting.md#relayconnectionshigh

      - alert: RelayReplicationLag
        expr: max by (job, standby) (last_over_time(relay_database_replication_lag_seconds[1m])) > 5 * 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Standby {{ $labels.standby }} is {{ $value | humanizeDuration }} behind."
          runbook: relay docs operations/troubleshooting.md#relayreplicationlag

      - alert: RelaySlotInactive
        expr: max by (job, slot) (last_over_time(relay_database_slot_active[1m])) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Replication slot {{ $labels.slot }} has no consumer and keeps WAL."
          runbook: relay docs operations/troubleshooting.md#relayslotinactive

      - alert: RelayNotificationQueueFilling
        expr: max by (job) (last_over_time(relay_database_notification_queue_ratio[1m])) > 0.5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The notification queue is {{ $value | humanizePercentage }} full."
          runbook: relay docs operations/troubleshooting.md#relaynotificationqueuefilling
