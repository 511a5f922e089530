# Alerts for Anabranch, and the two rates that they need. Each alert has a test in alerts_test.yaml, and is
# explained on the page of its `runbook_url`.
#
# `severity: page` wakes a person: clients notice the problem, or will within hours. `severity: ticket` can wait
# for the next working day. deploy/alertmanager.example.yaml sends each to the right people.
groups:
  # Clients' calls per second, by method. A call that failed because of the caller is not counted as failed.
  - name: anabranch-calls
    rules:
      - record: region:anabranch_calls:rate5m
        expr: sum by (installation, region, method) (rate(anabranch_rpc_duration_seconds_count{service=~"Events|Kafka"}[5m]))
      - record: region:anabranch_calls_failed:rate5m
        expr: sum by (installation, region, method) (rate(anabranch_rpc_duration_seconds_count{service=~"Events|Kafka", outcome=~"unavailable|unknown"}[5m]))

  # Problems that clients notice.
  - name: anabranch-clients
    rules:
      # The objective is that 99.9 % of the calls succeed in 30 days. The first alert fires if 2 % of the failures
      # that this allows happen within an hour, or 5 % within 6 hours. The short windows end it soon after the
      # problem. 100 failed calls an hour are the minimum: clients
      # retry, so one append that waits for a new leader counts several times.
      - alert: AnabranchCallsFail
        expr: |
          (
              avg_over_time(region:anabranch_calls_failed:rate5m[1h]) / avg_over_time(region:anabranch_calls:rate5m[1h]) > 14.4 * 0.001
            and
              region:anabranch_calls_failed:rate5m / region:anabranch_calls:rate5m > 14.4 * 0.001
            or
              avg_over_time(region:anabranch_calls_failed:rate5m[6h]) / avg_over_time(region:anabranch_calls:rate5m[6h]) > 6 * 0.001
            and
              avg_over_time(region:anabranch_calls_failed:rate5m[30m]) / avg_over_time(region:anabranch_calls:rate5m[30m]) > 6 * 0.001
          )
          and avg_over_time(region:anabranch_calls_failed:rate5m[1h]) * 3600 > 100
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: {{ $value | humanizePercentage }} of the {{ $labels.method }} calls fail"
          runbook_url: docs/runbooks/calls-fail.md
      - alert: AnabranchCallsFail
        expr: |
          avg_over_time(region:anabranch_calls_failed:rate5m[3d]) / avg_over_time(region:anabranch_calls:rate5m[3d]) > 0.001
          and avg_over_time(region:anabranch_calls_failed:rate5m[6h]) / avg_over_time(region:anabranch_calls:rate5m[6h]) > 0.001
          and avg_over_time(region:anabranch_calls_failed:rate5m[6h]) * 6 * 3600 > 100
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: {{ $value | humanizePercentage }} of the {{ $labels.method }} calls fail"
          runbook_url: docs/runbooks/calls-fail.md

      # Also fires if all nodes of a region are gone, for a day.
      - alert: AnabranchRegionNotServing
        expr: |
          max by (installation, region) (last_over_time(anabranch_healthy[1d]))
          unless max by (installation, region) (anabranch_healthy) == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: no node serves clients"
          runbook_url: docs/runbooks/calls-fail.md

      - alert: AnabranchAppendsSlow
        expr: |
          histogram_quantile(0.99, sum by (installation, region, le) (
            rate(anabranch_rpc_duration_seconds_bucket{service="Events", method="Append", outcome="ok"}[5m])
          )) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: one append in 100 takes longer than {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/slow.md

      - alert: AnabranchCallersRefused
        expr: sum by (installation, region) (rate(anabranch_admission_refused_total[5m])) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: callers are refused, because they hold too much memory"
          runbook_url: docs/runbooks/slow.md

  # Distance between regions. Each region continues to work alone, but events that only one region holds are lost
  # with its disks.
  - name: anabranch-regions
    rules:
      - alert: AnabranchReplicationLags
        expr: max by (installation, region, to) (anabranch_replication_lag_seconds) > 900
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: {{ $labels.to }} lacks events of the last {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/region-silent.md
      - alert: AnabranchReplicationLags
        expr: max by (installation, region, to) (anabranch_replication_lag_seconds) > 30
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: {{ $labels.to }} lacks events of the last {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/region-silent.md

      - alert: AnabranchForgery
        expr: sum by (installation, region) (increase(anabranch_forgeries_total[15m])) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: another region has sent a wrong signature"
          runbook_url: docs/runbooks/signatures.md

      # A new leader has to find the fork again, so a short gap does not end the alert.
      - alert: AnabranchForked
        expr: max by (installation, region, of) (max_over_time(anabranch_forked[5m])) == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: another region holds a different history of {{ $labels.of }}"
          runbook_url: docs/runbooks/region-set-back.md

      - alert: AnabranchBackupAhead
        expr: max by (installation, region) (anabranch_backup_ahead) == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }} was rolled back behind its backup, and accepts no appends"
          runbook_url: docs/runbooks/region-set-back.md

      - alert: AnabranchPayloadsMissing
        expr: max by (installation, region, from) (anabranch_payloads_awaited) == 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: imports wait for payloads from {{ $labels.from }}"
          runbook_url: docs/runbooks/payloads-missing.md

      - alert: AnabranchLinkDown
        expr: max by (installation, region, to) (anabranch_link{state="down"}) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: nothing arrives from {{ $labels.to }}, not even through a third region"
          runbook_url: docs/runbooks/region-silent.md

      - alert: AnabranchGlobalOrderWaits
        expr: max by (installation, region) (anabranch_global_order_lag_seconds) > 300
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: the global order has waited for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/region-silent.md

      # A region refuses appends if its clock is off by 1.5 s (`clock.max-drift` plus 1 s).
      - alert: AnabranchClockOff
        expr: max by (installation, region, to) (abs(anabranch_clock_offset_seconds)) > 0.25
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: the clock differs from that of {{ $labels.to }} by {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/clock.md

  # Problems of single nodes. The region works while a majority of its nodes is well.
  - name: anabranch-nodes
    rules:
      - alert: AnabranchClockDoubted
        expr: max by (installation, region, node) (anabranch_clock_doubted) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: nothing confirms the clock of node {{ $labels.node }}, so timers may wait"
          runbook_url: docs/runbooks/clock.md

      # The leader knows which nodes there should be.
      - alert: AnabranchNodeNotServing
        expr: |
          max by (installation, region, node) (label_replace(anabranch_follower_behind_entries, "node", "$1", "to", "(.*)"))
          unless max by (installation, region, node) (anabranch_healthy) == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: node {{ $labels.node }} does not serve clients"
          runbook_url: docs/runbooks/node-hangs.md

      - alert: AnabranchNodeBehind
        expr: max by (installation, region, to) (anabranch_follower_behind_entries) > 10000
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: node {{ $labels.to }} is {{ $value | humanize }} log entries behind the leader"
          runbook_url: docs/runbooks/node-hangs.md

      - alert: AnabranchLeaderChanges
        expr: max by (installation, region) (increase(anabranch_elections_total[1h])) > 4
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: {{ $value | humanize }} elections within an hour"
          runbook_url: docs/runbooks/slow.md

      - alert: AnabranchDiskFull
        expr: |
          min by (installation, region, node) (anabranch_disk_free_bytes) < 100e6
          or min by (installation, region, node) (predict_linear(anabranch_disk_free_bytes[1h], 4 * 3600)) < 0
          and min by (installation, region, node) (anabranch_disk_free_bytes offset 30m)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: the disk of node {{ $labels.node }} is full, or will be within 4 hours"
          runbook_url: docs/runbooks/disk-full.md
      - alert: AnabranchDiskFull
        expr: min by (installation, region, node) (predict_linear(anabranch_disk_free_bytes[6h], 4 * 86400)) < 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: the disk of node {{ $labels.node }} will be full within 4 days"
          runbook_url: docs/runbooks/disk-full.md

      - alert: AnabranchCertificateExpires
        expr: min by (installation, region, node) (anabranch_certificate_end_timestamp_seconds) - time() < 2 * 86400
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: the certificate of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/certificates.md
      - alert: AnabranchCertificateExpires
        expr: min by (installation, region, node) (anabranch_certificate_end_timestamp_seconds) - time() < 21 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: the certificate of node {{ $labels.node }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/certificates.md
      - alert: AnabranchCertificateFiles
        expr: max by (installation, region, node) (anabranch_certificate_files_unusable) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: node {{ $labels.node }} cannot use its certificate files"
          runbook_url: docs/runbooks/certificates.md

      # Half of `access.cut-off-limit` is left, and at most two days.
      - alert: AnabranchUsersCutOff
        expr: |
          min by (installation, region, node) (
            anabranch_access_time_left_seconds <= max_over_time(anabranch_access_time_left_seconds[2d]) / 2
          )
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }}: node {{ $labels.node }} is cut off, and serves users for {{ $value | humanizeDuration }} more"
          runbook_url: docs/runbooks/region-silent.md

      # The oldest view counts, so that a node which has just started hides nothing.
      - alert: AnabranchBackupOld
        expr: max by (installation, region) (anabranch_backup_age_seconds > 2 * anabranch_backup_interval_seconds + 3600)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: a node has seen no new backup for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/backups.md
      - alert: AnabranchArchiveFails
        expr: max by (installation, region) (anabranch_archive_failing) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: the archive or one of its objects is unusable"
          runbook_url: docs/runbooks/backups.md
      - alert: AnabranchDamagedFile
        expr: max by (installation, region, node) (anabranch_damaged) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: node {{ $labels.node }} cannot repair a damaged file"
          runbook_url: docs/runbooks/damaged-record.md
      - alert: AnabranchScrubOld
        expr: max by (installation, region, node) (anabranch_scrub_age_seconds) > 30 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: node {{ $labels.node }} has not read all its data for 30 days"
          runbook_url: docs/runbooks/damaged-record.md
      - alert: AnabranchArchiveScrubOld
        expr: max by (installation, region) (min by (installation, region, shard) (anabranch_archive_scrub_age_seconds)) > 30 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: no node has read the whole archive for 30 days"
          runbook_url: docs/runbooks/damaged-record.md

      - alert: AnabranchOpenFiles
        expr: |
          max by (installation, region, node) (process_open_fds / process_max_fds) > 0.8
          and on (installation, region, node) anabranch_build_info
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: node {{ $labels.node }} has {{ $value | humanizePercentage }} of the allowed files open"
          runbook_url: docs/runbooks/open-files.md

      - alert: AnabranchGroupBehind
        expr: max by (installation, region, group) (anabranch_group_lag_seconds) > 900
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: an event has waited {{ $value | humanizeDuration }} for group {{ $labels.group }}"
          runbook_url: docs/runbooks/groups.md
      - alert: AnabranchGroupParks
        expr: max by (installation, region, group) (anabranch_group_parked_events) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: group {{ $labels.group }} has {{ $value }} parked events"
          runbook_url: docs/runbooks/groups.md
      - alert: AnabranchGroupGap
        expr: max by (installation, region, group) (anabranch_group_gap) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: retention has deleted events that group {{ $labels.group }} had not handled"
          runbook_url: docs/runbooks/groups.md
      # A worker that has moved is silent in the region that it has left.
      - alert: AnabranchWorkerStopped
        expr: >-
          max by (installation, kind, worker) (anabranch_worker_blocked and ignoring (event) anabranch_worker_silent_seconds == 0) > 0
          or min by (installation, kind, worker) (anabranch_worker_silent_seconds) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "the {{ $labels.kind }} {{ $labels.worker }} is blocked or silent"
          runbook_url: docs/runbooks/groups.md
      - alert: AnabranchProjectionParks
        expr: max by (installation, region, worker) (anabranch_projection_parked_events) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: projection {{ $labels.worker }} has {{ $value }} parked events"
          runbook_url: docs/runbooks/groups.md
      - alert: AnabranchTimersHeld
        expr: max by (installation) (anabranch_timers_held_seconds) > 3600
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "timers have been held for {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks/timers.md
      - alert: AnabranchTimersOverdue
        expr: max by (installation, region) (anabranch_timers_overdue_seconds) > 300
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }}: a timer was due {{ $value | humanizeDuration }} ago"
          runbook_url: docs/runbooks/timers.md
