# Tests of alerts.yaml: `scripts/alerts.sh`, or `promtool test rules alerts_test.yaml`.
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: A region with everyday trouble raises no alert
    interval: 1m
    input_series:
      # Half of the appends are refused because of the caller, and 1 in 2,000 fails.
      - {series: 'anabranch_rpc_duration_seconds_count{region="eu", node="1", service="Events", method="Append", outcome="ok"}', values: 0+1000x200}
      - {series: 'anabranch_rpc_duration_seconds_count{region="eu", node="1", service="Events", method="Append", outcome="refused"}', values: 0+1000x200}
      - {series: 'anabranch_rpc_duration_seconds_count{region="eu", node="1", service="Events", method="Append", outcome="unavailable"}', values: 0+1x200}
      # Few reads. One fails, and is retried 40 times.
      - {series: 'anabranch_rpc_duration_seconds_count{region="eu", node="1", service="Events", method="Read", outcome="ok"}', values: 0+1x200}
      - {series: 'anabranch_rpc_duration_seconds_count{region="eu", node="1", service="Events", method="Read", outcome="unavailable"}', values: 0x60 10+10x3 40x200}
      - {series: 'anabranch_rpc_duration_seconds_bucket{region="eu", node="1", service="Events", method="Append", outcome="ok", le="0.064"}', values: 0+1000x200}
      - {series: 'anabranch_rpc_duration_seconds_bucket{region="eu", node="1", service="Events", method="Append", outcome="ok", le="+Inf"}', values: 0+1000x200}
      # Node 1 stops for five minutes, and node 2 leads from then on.
      - {series: 'anabranch_healthy{region="eu", node="1"}', values: 1x60 stale _x4 1x200}
      - {series: 'anabranch_healthy{region="eu", node="2"}', values: 1x200}
      - {series: 'anabranch_elections_total{region="eu", node="2"}', values: 1x60 2x200}
      - {series: 'anabranch_follower_behind_entries{region="eu", node="1", to="2"}', values: 0x60 stale}
      - {series: 'anabranch_follower_behind_entries{region="eu", node="2", to="1"}', values: _x60 0+9000x5 0x200}
      # The link to us is cut for four minutes.
      - {series: 'anabranch_link{region="eu", node="2", to="us", state="down"}', values: 0x70 1x3 0x200}
      - {series: 'anabranch_replication_lag_seconds{region="eu", node="2", to="us"}', values: 0x70 60+60x3 0x200}
      - {series: 'anabranch_global_order_lag_seconds{region="eu", node="2"}', values: 0x70 60+60x3 0x200}
      - {series: 'anabranch_clock_offset_seconds{region="eu", node="2", to="us"}', values: -0.1x200}
      # 10 MB of events a minute, on a disk with space for a month.
      - {series: 'anabranch_disk_free_bytes{region="eu", node="2"}', values: 500000000000-10000000x200}
      - {series: 'anabranch_certificate_end_timestamp_seconds{region="eu", node="2"}', values: 7776000x200}
      - {series: 'anabranch_build_info{region="eu", node="2", version="0.1.0"}', values: 1x200}
      - {series: 'process_open_fds{region="eu", node="2"}', values: 150x200}
      - {series: 'process_max_fds{region="eu", node="2"}', values: 1024x200}
      - {series: 'anabranch_admission_refused_total{region="eu", node="2"}', values: 0x60 7x200}
      # Another program, with labels of the same names.
      - {series: 'process_open_fds{region="eu", node="other"}', values: 1000x200}
      - {series: 'process_max_fds{region="eu", node="other"}', values: 1024x200}
    promql_expr_test:
      - {eval_time: 30m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 62m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 66m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 74m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 80m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 3h, expr: 'ALERTS{alertstate="firing"}'}

  - name: Calls that fail fast wake a person, but not for long after the problem
    interval: 1m
    input_series:
      # After 90 minutes, only 1 in 2,400 fails.
      - {series: 'anabranch_rpc_duration_seconds_count{region="us", node="1", service="Events", method="Append", outcome="ok"}', values: 0+9600x480}
      - {series: 'anabranch_rpc_duration_seconds_count{region="us", node="1", service="Events", method="Append", outcome="unavailable"}', values: 0+300x90 27004+4x389}
      - {series: 'anabranch_rpc_duration_seconds_count{region="us", node="2", service="Events", method="Append", outcome="unknown"}', values: 0+100x90 9000x389}
    alert_rule_test:
      - eval_time: 80m
        alertname: AnabranchCallsFail
        exp_alerts:
          - exp_labels: {severity: page, region: us, method: Append}
            exp_annotations: {summary: "us: 4% of the Append calls fail", runbook_url: docs/runbooks/calls-fail.md}
          - exp_labels: {severity: ticket, region: us, method: Append}
            exp_annotations: {summary: "us: 4% of the Append calls fail", runbook_url: docs/runbooks/calls-fail.md}
    promql_expr_test:
      - {eval_time: 130m, expr: 'ALERTS{alertstate="firing", severity="page"}'}
      - {eval_time: 8h, expr: 'ALERTS{alertstate="firing"}'}

  - name: Kafka's consumers cannot reach the home of their group
    interval: 1m
    input_series:
      - {series: 'anabranch_rpc_duration_seconds_count{region="us", node="1", service="Kafka", method="Groups", outcome="unavailable"}', values: 0+60x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: AnabranchCallsFail
        exp_alerts:
          - exp_labels: {severity: page, region: us, method: Groups}
            exp_annotations: {summary: "us: 100% of the Groups calls fail", runbook_url: docs/runbooks/calls-fail.md}

  - name: The slower calls fail, the more time there is
    interval: 1m
    input_series:
      - {series: 'anabranch_rpc_duration_seconds_count{region="us", node="1", service="Events", method="Read", outcome="ok"}', values: 0+998x420}
      - {series: 'anabranch_rpc_duration_seconds_count{region="us", node="1", service="Events", method="Read", outcome="unavailable"}', values: 0+2x420}
      - {series: 'anabranch_rpc_duration_seconds_count{region="asia", node="1", service="Events", method="Append", outcome="ok"}', values: 0+990x420}
      - {series: 'anabranch_rpc_duration_seconds_count{region="asia", node="1", service="Events", method="Append", outcome="unavailable"}', values: 0+10x420}
      # The same rate of failures, but only for the last 40 minutes.
      - {series: 'anabranch_rpc_duration_seconds_count{region="eu", node="1", service="Events", method="Append", outcome="ok"}', values: 0+990x420}
      - {series: 'anabranch_rpc_duration_seconds_count{region="eu", node="1", service="Events", method="Append", outcome="unavailable"}', values: 0x380 10+10x40}
    alert_rule_test:
      - eval_time: 7h
        alertname: AnabranchCallsFail
        exp_alerts:
          - exp_labels: {severity: ticket, region: us, method: Read}
            exp_annotations: {summary: "us: 0.2% of the Read calls fail", runbook_url: docs/runbooks/calls-fail.md}
          - exp_labels: {severity: ticket, region: asia, method: Append}
            exp_annotations: {summary: "asia: 1% of the Append calls fail", runbook_url: docs/runbooks/calls-fail.md}
          - exp_labels: {severity: page, region: asia, method: Append}
            exp_annotations: {summary: "asia: 1% of the Append calls fail", runbook_url: docs/runbooks/calls-fail.md}

  - name: A region that does not serve, or is gone, wakes a person
    interval: 1m
    input_series:
      - {series: 'anabranch_healthy{region="eu", node="1"}', values: 1x10 0x20}
      - {series: 'anabranch_healthy{region="eu", node="2"}', values: 1x10 stale}
      - {series: 'anabranch_healthy{region="us", node="1"}', values: 1x10 stale}
      - {series: 'anabranch_healthy{region="asia", node="1"}', values: 0x30}
      - {series: 'anabranch_healthy{region="asia", node="2"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 10m, alertname: AnabranchRegionNotServing}
      - eval_time: 15m
        alertname: AnabranchRegionNotServing
        exp_alerts:
          - exp_labels: {severity: page, region: eu}
            exp_annotations: {summary: "eu: no node serves clients", runbook_url: docs/runbooks/calls-fail.md}
          - exp_labels: {severity: page, region: us}
            exp_annotations: {summary: "us: no node serves clients", runbook_url: docs/runbooks/calls-fail.md}

  - name: Slow appends, and callers that hold too much
    interval: 1m
    input_series:
      - {series: 'anabranch_rpc_duration_seconds_bucket{region="eu", node="1", service="Events", method="Append", outcome="ok", le="1.024"}', values: 0+90x60}
      - {series: 'anabranch_rpc_duration_seconds_bucket{region="eu", node="1", service="Events", method="Append", outcome="ok", le="2.048"}', values: 0+99x60}
      - {series: 'anabranch_rpc_duration_seconds_bucket{region="eu", node="1", service="Events", method="Append", outcome="ok", le="+Inf"}', values: 0+100x60}
      - {series: 'anabranch_admission_refused_total{region="eu", node="1"}', values: 0+5x60}
    alert_rule_test:
      - eval_time: 20m
        alertname: AnabranchAppendsSlow
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu}
            exp_annotations: {summary: "eu: one append in 100 takes longer than 2.048s", runbook_url: docs/runbooks/slow.md}
      - eval_time: 20m
        alertname: AnabranchCallersRefused
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu}
            exp_annotations: {summary: "eu: callers are refused, because they hold too much memory", runbook_url: docs/runbooks/slow.md}

  - name: A region that is cut off, seen from another region
    interval: 1m
    input_series:
      # The leader changes while the region is cut off.
      - {series: 'anabranch_link{region="eu", node="1", to="us", state="down"}', values: 0x9 1x10 stale}
      - {series: 'anabranch_link{region="eu", node="2", to="us", state="down"}', values: _x20 1x40}
      - {series: 'anabranch_link{region="eu", node="2", to="asia", state="down"}', values: 0x60}
      - {series: 'anabranch_replication_lag_seconds{region="eu", node="1", to="us"}', values: 0x9 60+60x10 stale}
      - {series: 'anabranch_replication_lag_seconds{region="eu", node="2", to="us"}', values: _x20 660+60x40}
      - {series: 'anabranch_global_order_lag_seconds{region="eu", node="1"}', values: 0x9 60+60x50}
    alert_rule_test:
      - eval_time: 20m
        alertname: AnabranchLinkDown
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, to: us}
            exp_annotations: {summary: "eu: nothing arrives from us, not even through a third region", runbook_url: docs/runbooks/region-silent.md}
      - eval_time: 20m
        alertname: AnabranchReplicationLags
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, to: us}
            exp_annotations: {summary: "eu: us lacks events of the last 11m 0s", runbook_url: docs/runbooks/region-silent.md}
      - eval_time: 29m
        alertname: AnabranchReplicationLags
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, to: us}
            exp_annotations: {summary: "eu: us lacks events of the last 20m 0s", runbook_url: docs/runbooks/region-silent.md}
          - exp_labels: {severity: page, region: eu, to: us}
            exp_annotations: {summary: "eu: us lacks events of the last 20m 0s", runbook_url: docs/runbooks/region-silent.md}
      - eval_time: 29m
        alertname: AnabranchGlobalOrderWaits
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu}
            exp_annotations: {summary: "eu: the global order has waited for 20m 0s", runbook_url: docs/runbooks/region-silent.md}

  - name: A clock that is behind
    interval: 1m
    input_series:
      - {series: 'anabranch_clock_offset_seconds{region="eu", node="1", to="us"}', values: -0.5x30}
      - {series: 'anabranch_clock_offset_seconds{region="eu", node="1", to="asia"}', values: 0.01x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: AnabranchClockOff
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, to: us}
            exp_annotations: {summary: "eu: the clock differs from that of us by 500ms", runbook_url: docs/runbooks/clock.md}

  - name: An archive that only followers have not read
    interval: 1m
    input_series:
      - {series: 'anabranch_archive_scrub_age_seconds{region="eu", node="1"}', values: 3000000x5}
      - {series: 'anabranch_archive_scrub_age_seconds{region="eu", node="2"}', values: 600x5}
      - {series: 'anabranch_archive_scrub_age_seconds{region="us", node="1"}', values: 3000000x5}
    alert_rule_test:
      - eval_time: 5m
        alertname: AnabranchArchiveScrubOld
        exp_alerts:
          - exp_labels: {severity: ticket, region: us}
            exp_annotations: {summary: "us: no node has read the whole archive for 30 days", runbook_url: docs/runbooks/damaged-record.md}

  - name: A clock that has leapt
    interval: 1m
    input_series:
      - {series: 'anabranch_clock_doubted{region="eu", node="1"}', values: 1x30}
      - {series: 'anabranch_clock_doubted{region="eu", node="2"}', values: 1 0x29}
    alert_rule_test:
      - eval_time: 10m
        alertname: AnabranchClockDoubted
        exp_alerts:
          - exp_labels: {severity: page, region: eu, node: "1"}
            exp_annotations: {summary: "eu: nothing confirms the clock of node 1, so timers may wait", runbook_url: docs/runbooks/clock.md}

  - name: Nodes that are gone, not ready or behind
    interval: 1m
    input_series:
      - {series: 'anabranch_healthy{region="eu", node="1"}', values: 1x60}
      - {series: 'anabranch_healthy{region="eu", node="2"}', values: 0x60}
      - {series: 'anabranch_healthy{region="eu", node="4"}', values: 1x60}
      - {series: 'anabranch_follower_behind_entries{region="eu", node="1", to="2"}', values: 0x60}
      - {series: 'anabranch_follower_behind_entries{region="eu", node="1", to="3"}', values: 12x60}
      - {series: 'anabranch_follower_behind_entries{region="eu", node="1", to="4"}', values: 20000+1000x60}
      - {series: 'anabranch_elections_total{region="eu", node="1"}', values: 10x30 11+1x9 20x20}
      - {series: 'anabranch_elections_total{region="eu", node="2"}', values: 10x30 11+1x9 20x20}
    alert_rule_test:
      - eval_time: 20m
        alertname: AnabranchNodeNotServing
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, node: "2"}
            exp_annotations: {summary: "eu: node 2 does not serve clients", runbook_url: docs/runbooks/node-hangs.md}
          - exp_labels: {severity: ticket, region: eu, node: "3"}
            exp_annotations: {summary: "eu: node 3 does not serve clients", runbook_url: docs/runbooks/node-hangs.md}
      - eval_time: 20m
        alertname: AnabranchNodeBehind
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, to: "4"}
            exp_annotations: {summary: "eu: node 4 is 40k log entries behind the leader", runbook_url: docs/runbooks/node-hangs.md}
      - {eval_time: 25m, alertname: AnabranchLeaderChanges}
      - eval_time: 60m
        alertname: AnabranchLeaderChanges
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu}
            exp_annotations: {summary: "eu: 10 elections within an hour", runbook_url: docs/runbooks/slow.md}

  - name: Disks that are full now, soon, or within days
    interval: 1m
    input_series:
      - {series: 'anabranch_disk_free_bytes{region="eu", node="1"}', values: 50000000x480}
      - {series: 'anabranch_disk_free_bytes{region="eu", node="2"}', values: 100000000000-200000000x480}
      - {series: 'anabranch_disk_free_bytes{region="eu", node="3"}', values: 100000000000-20000000x480}
      # A new node copies the log in its first minutes.
      - {series: 'anabranch_disk_free_bytes{region="eu", node="4"}', values: 100000000000-1000000000x10 90000000000x470}
    alert_rule_test:
      - eval_time: 8m
        alertname: AnabranchDiskFull
        exp_alerts:
          - exp_labels: {severity: page, region: eu, node: "1"}
            exp_annotations: {summary: "eu: the disk of node 1 is full, or will be within 4 hours", runbook_url: docs/runbooks/disk-full.md}
      - eval_time: 7h
        alertname: AnabranchDiskFull
        exp_alerts:
          - exp_labels: {severity: page, region: eu, node: "1"}
            exp_annotations: {summary: "eu: the disk of node 1 is full, or will be within 4 hours", runbook_url: docs/runbooks/disk-full.md}
          - exp_labels: {severity: page, region: eu, node: "2"}
            exp_annotations: {summary: "eu: the disk of node 2 is full, or will be within 4 hours", runbook_url: docs/runbooks/disk-full.md}
          - exp_labels: {severity: ticket, region: eu, node: "2"}
            exp_annotations: {summary: "eu: the disk of node 2 will be full within 4 days", runbook_url: docs/runbooks/disk-full.md}
          - exp_labels: {severity: ticket, region: eu, node: "3"}
            exp_annotations: {summary: "eu: the disk of node 3 will be full within 4 days", runbook_url: docs/runbooks/disk-full.md}

  - name: Certificates that expire, and files that run out
    interval: 1m
    input_series:
      # The time of a test begins at 0.
      - {series: 'anabranch_certificate_end_timestamp_seconds{region="eu", node="1"}', values: 87000x30}
      - {series: 'anabranch_certificate_end_timestamp_seconds{region="eu", node="2"}', values: 864600x30}
      - {series: 'anabranch_certificate_files_unusable{region="eu", node="1"}', values: 0x30}
      - {series: 'anabranch_certificate_files_unusable{region="eu", node="2"}', values: 1x30}
      - {series: 'anabranch_build_info{region="eu", node="1", version="0.1.0"}', values: 1x30}
      - {series: 'process_open_fds{region="eu", node="1"}', values: 922x30}
      - {series: 'process_max_fds{region="eu", node="1"}', values: 1024x30}
    alert_rule_test:
      - eval_time: 10m
        alertname: AnabranchCertificateExpires
        exp_alerts:
          - exp_labels: {severity: page, region: eu, node: "1"}
            exp_annotations: {summary: "eu: the certificate of node 1 expires in 1d 0h 0m 0s", runbook_url: docs/runbooks/certificates.md}
          - exp_labels: {severity: ticket, region: eu, node: "1"}
            exp_annotations: {summary: "eu: the certificate of node 1 expires in 1d 0h 0m 0s", runbook_url: docs/runbooks/certificates.md}
          - exp_labels: {severity: ticket, region: eu, node: "2"}
            exp_annotations: {summary: "eu: the certificate of node 2 expires in 10d 0h 0m 0s", runbook_url: docs/runbooks/certificates.md}
      - eval_time: 10m
        alertname: AnabranchCertificateFiles
        exp_alerts:
          - exp_labels: {severity: page, region: eu, node: "2"}
            exp_annotations: {summary: "eu: node 2 cannot use its certificate files", runbook_url: docs/runbooks/certificates.md}
      - eval_time: 10m
        alertname: AnabranchOpenFiles
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, node: "1"}
            exp_annotations: {summary: "eu: node 1 has 90.04% of the allowed files open", runbook_url: docs/runbooks/open-files.md}

  - name: A node that will soon serve no users, one that serves none, and one in an idle region
    interval: 1m
    input_series:
      - {series: 'anabranch_access_time_left_seconds{region="eu", node="1"}', values: 3600-60x50}
      - {series: 'anabranch_access_time_left_seconds{region="eu", node="2"}', values: 0x50}
      - {series: 'anabranch_access_time_left_seconds{region="us", node="1"}', values: 28800-60x50}
    alert_rule_test:
      - eval_time: 40m
        alertname: AnabranchUsersCutOff
        exp_alerts:
          - exp_labels: {severity: page, region: eu, node: "1"}
            exp_annotations: {summary: "eu: node 1 is cut off, and serves users for 20m 0s more", runbook_url: docs/runbooks/region-silent.md}
          - exp_labels: {severity: page, region: eu, node: "2"}
            exp_annotations: {summary: "eu: node 2 is cut off, and serves users for 0s more", runbook_url: docs/runbooks/region-silent.md}

  - name: A consumer group that is behind, and one that parks
    interval: 1m
    input_series:
      - {series: 'anabranch_group_lag_seconds{region="eu", node="1", group="mail"}', values: 1200x30}
      - {series: 'anabranch_group_lag_seconds{region="eu", node="1", group="billing"}', values: 2x30}
      - {series: 'anabranch_group_parked_events{region="eu", node="1", group="mail"}', values: 0x30}
      - {series: 'anabranch_group_parked_events{region="eu", node="1", group="billing"}', values: 3x30}
      - {series: 'anabranch_group_gap{region="eu", node="1", group="mail"}', values: 1x30}
      - {series: 'anabranch_group_gap{region="eu", node="1", group="billing"}', values: 0x30}
    alert_rule_test:
      - eval_time: 1m
        alertname: AnabranchGroupGap
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, group: mail}
            exp_annotations: {summary: "eu: retention has deleted events that group mail had not handled", runbook_url: docs/runbooks/groups.md}
      - eval_time: 10m
        alertname: AnabranchGroupBehind
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, group: mail}
            exp_annotations: {summary: "eu: an event has waited 20m 0s for group mail", runbook_url: docs/runbooks/groups.md}
      - eval_time: 10m
        alertname: AnabranchGroupParks
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, group: billing}
            exp_annotations: {summary: "eu: group billing has 3 parked events", runbook_url: docs/runbooks/groups.md}

  - name: Workers that are blocked, have died, have moved, or park
    interval: 1m
    input_series:
      - {series: 'anabranch_worker_blocked{region="eu", kind="webhook", worker="billing", event="eu/0a/0:7"}', values: 1x30}
      - {series: 'anabranch_worker_silent_seconds{region="eu", kind="webhook", worker="billing"}', values: 0x30}
      - {series: 'anabranch_worker_silent_seconds{region="eu", kind="projection", worker="dead"}', values: 60+60x30}
      - {series: 'anabranch_worker_blocked{region="eu", kind="projection", worker="moved"}', values: 1x30}
      - {series: 'anabranch_worker_silent_seconds{region="eu", kind="projection", worker="moved"}', values: 60+60x30}
      - {series: 'anabranch_worker_silent_seconds{region="us", kind="projection", worker="moved"}', values: 0x30}
      - {series: 'anabranch_projection_parked_events{region="us", worker="moved"}', values: 2x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: AnabranchWorkerStopped
        exp_alerts:
          - exp_labels: {severity: ticket, kind: webhook, worker: billing}
            exp_annotations: {summary: "the webhook billing is blocked or silent", runbook_url: docs/runbooks/groups.md}
          - exp_labels: {severity: ticket, kind: projection, worker: dead}
            exp_annotations: {summary: "the projection dead is blocked or silent", runbook_url: docs/runbooks/groups.md}
      - eval_time: 10m
        alertname: AnabranchProjectionParks
        exp_alerts:
          - exp_labels: {severity: ticket, region: us, worker: moved}
            exp_annotations: {summary: "us: projection moved has 2 parked events", runbook_url: docs/runbooks/groups.md}

  - name: A hold on timers that was forgotten
    interval: 1m
    input_series:
      - {series: 'anabranch_timers_held_seconds{installation="old", region="eu", node="1"}', values: 7200x30}
      - {series: 'anabranch_timers_held_seconds{installation="new", region="eu", node="1"}', values: 600x30}
    alert_rule_test:
      - eval_time: 10m
        alertname: AnabranchTimersHeld
        exp_alerts:
          - exp_labels: {severity: ticket, installation: old}
            exp_annotations: {summary: "timers have been held for 2h 0m 0s", runbook_url: docs/runbooks/timers.md}

  - name: A timer that is overdue
    interval: 1m
    input_series:
      - {series: 'anabranch_timers_overdue_seconds{region="eu", node="1"}', values: 1200x30}
      - {series: 'anabranch_timers_overdue_seconds{region="us", node="1"}', values: 1x30}
    alert_rule_test:
      - eval_time: 10m
        alertname: AnabranchTimersOverdue
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu}
            exp_annotations: {summary: "eu: a timer was due 20m 0s ago", runbook_url: docs/runbooks/timers.md}

  - name: The store of eu is away; us backs up daily, and asia never
    interval: 1m
    input_series:
      - {series: 'anabranch_backup_age_seconds{region="eu", node="1"}', values: 7200x30}
      - {series: 'anabranch_backup_interval_seconds{region="eu", node="1"}', values: 300x30}
      - {series: 'anabranch_backup_age_seconds{region="us", node="1"}', values: 90000x30}
      - {series: 'anabranch_backup_interval_seconds{region="us", node="1"}', values: 86400x30}
      - {series: 'anabranch_backup_age_seconds{region="asia", node="1"}', values: 0x30}
      - {series: 'anabranch_backup_interval_seconds{region="asia", node="1"}', values: 0x30}
      - {series: 'anabranch_archive_failing{region="eu", node="1"}', values: 1x30}
      - {series: 'anabranch_archive_failing{region="us", node="1"}', values: 0x10 1x10 0x10}
    alert_rule_test:
      - eval_time: 20m
        alertname: AnabranchBackupOld
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu}
            exp_annotations: {summary: "eu: a node has seen no new backup for 2h 0m 0s", runbook_url: docs/runbooks/backups.md}
      - eval_time: 20m
        alertname: AnabranchArchiveFails
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu}
            exp_annotations: {summary: "eu: the archive or one of its objects is unusable", runbook_url: docs/runbooks/backups.md}

  - name: Node 1 repairs a file, node 2 cannot, and node 3 never ends its scrub
    interval: 1m
    input_series:
      - {series: 'anabranch_damaged{region="eu", node="1"}', values: 0x10 1 1 0x10}
      - {series: 'anabranch_damaged{region="eu", node="2"}', values: 1x20}
      - {series: 'anabranch_scrub_age_seconds{region="eu", node="1"}', values: 700000x20}
      - {series: 'anabranch_scrub_age_seconds{region="eu", node="3"}', values: 2600000x20}
    alert_rule_test:
      - eval_time: 12m
        alertname: AnabranchDamagedFile
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, node: "2"}
            exp_annotations: {summary: "eu: node 2 cannot repair a damaged file", runbook_url: docs/runbooks/damaged-record.md}
      - eval_time: 12m
        alertname: AnabranchScrubOld
        exp_alerts:
          - exp_labels: {severity: ticket, region: eu, node: "3"}
            exp_annotations: {summary: "eu: node 3 has not read all its data for 30 days", runbook_url: docs/runbooks/damaged-record.md}

  - name: A holder waits for payloads, first briefly and then for long
    interval: 1m
    input_series:
      - {series: 'anabranch_payloads_awaited{region="ch", node="1", from="eu"}', values: 0 1 0 0 1x10}
      - {series: 'anabranch_payloads_awaited{region="ch", node="1", from="us"}', values: 0x14}
    alert_rule_test:
      - eval_time: 5m
        alertname: AnabranchPayloadsMissing
      - eval_time: 7m
        alertname: AnabranchPayloadsMissing
        exp_alerts:
          - exp_labels: {severity: page, region: ch, from: eu}
            exp_annotations: {summary: "ch: imports wait for payloads from eu", runbook_url: docs/runbooks/payloads-missing.md}

  - name: A fork outlasts a change of the leader, and is then resolved
    interval: 1m
    input_series:
      - {series: 'anabranch_forked{region="us", node="1", of="eu"}', values: 0x4 1x4 stale}
      - {series: 'anabranch_forked{region="us", node="2", of="eu"}', values: _x11 0 1x4 0x15}
      - {series: 'anabranch_forked{region="us", node="2", of="asia"}', values: _x11 0x20}
    alert_rule_test:
      - eval_time: 11m
        alertname: AnabranchForked
        exp_alerts:
          - exp_labels: {severity: page, region: us, of: eu}
            exp_annotations: {summary: "us: another region holds a different history of eu", runbook_url: docs/runbooks/region-set-back.md}
      - eval_time: 25m
        alertname: AnabranchForked

  - name: A region is behind its backup until it is restored
    interval: 1m
    input_series:
      - {series: 'anabranch_backup_ahead{region="eu", node="1"}', values: 0x5 1x10 0x10}
      - {series: 'anabranch_backup_ahead{region="us", node="1"}', values: 0x27}
    alert_rule_test:
      - eval_time: 8m
        alertname: AnabranchBackupAhead
        exp_alerts:
          - exp_labels: {severity: page, region: eu}
            exp_annotations: {summary: "eu was rolled back behind its backup, and accepts no appends", runbook_url: docs/runbooks/region-set-back.md}
      - eval_time: 20m
        alertname: AnabranchBackupAhead

  - name: One wrong signature
    interval: 1m
    input_series:
      - {series: 'anabranch_forgeries_total{region="eu", node="1"}', values: 0x5 1x30}
      - {series: 'anabranch_forgeries_total{region="us", node="1"}', values: 0x36}
    alert_rule_test:
      - eval_time: 7m
        alertname: AnabranchForgery
        exp_alerts:
          - exp_labels: {severity: page, region: eu}
            exp_annotations: {summary: "eu: another region has sent a wrong signature", runbook_url: docs/runbooks/signatures.md}
      - eval_time: 30m
        alertname: AnabranchForgery

  - name: A second installation does not silence the alerts of the first
    interval: 1m
    input_series:
      - {series: 'anabranch_healthy{installation="shop", region="eu", node="1"}', values: 1x5 stale}
      - {series: 'anabranch_healthy{installation="staging", region="eu", node="1"}', values: 1x30}
      - {series: 'anabranch_follower_behind_entries{installation="shop", region="us", node="1", to="2"}', values: 0x30}
      - {series: 'anabranch_healthy{installation="staging", region="us", node="2"}', values: 1x30}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname, installation, region) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="AnabranchRegionNotServing", installation="shop", region="eu"}', value: 1}
          - {labels: '{alertname="AnabranchNodeNotServing", installation="shop", region="us"}', value: 1}
