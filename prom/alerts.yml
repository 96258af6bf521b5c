# Alert rules for prom.Collector("raftstore", store.Stats) and prom.Collector("gateway", gateway.Stats). List this file
# under rule_files. The rules assume one job for each cluster in a namespace, and a scrape at least once a minute.
# For prom.Collector("cluster", node.Stats), replace raftstore_ with cluster_store_, and raftstore_info{leader=""} with
# cluster_info{leader=""}.
groups:
  - name: clusterparts
    rules:
      - alert: RaftstoreNoLeader
        expr: max by (job, namespace, instance) (raftstore_info{leader=""})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Replica {{ $labels.instance }} has no leader and cannot serve.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # A rolling update takes the tolerance away too, so it must let the cluster recover within this time.
      - alert: RaftstoreNoFailureTolerance
        expr: |
          min by (job, namespace) (raftstore_failure_tolerance and raftstore_leading == 1 and raftstore_voters > 1) == 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The next failure of a voter of {{ $labels.job }} may stop the cluster.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # A rolling update causes up to one election for each voter.
      - alert: RaftstoreFrequentElections
        expr: max by (job, namespace) (changes(raftstore_term[15m])) > 8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The cluster {{ $labels.job }} keeps electing leaders.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # The offset allows for replicas that are scraped at different times.
      - alert: RaftstoreReplicaLagging
        expr: raftstore_applied < on (job, namespace) group_left max by (job, namespace) (raftstore_commit offset 2m)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.instance }} is minutes behind.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # Half of the default HeartbeatTimeout.
      - alert: RaftstoreSlowFsync
        expr: histogram_quantile(0.99, rate(raftstore_fsync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes to the log of {{ $labels.instance }} take up to {{ $value | humanizeDuration }}.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      - alert: RaftstoreQuotaNearlyFull
        expr: (raftstore_size + 128 * raftstore_leases) / (raftstore_quota > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # The next snapshot may need as much space again as the directory has.
      - alert: RaftstoreDiskNearlyFull
        expr: |
          raftstore_disk_free_bytes < raftstore_disk_bytes / 10
          or raftstore_disk_free_bytes < raftstore_dir_bytes and raftstore_disk_bytes > 0
          or raftstore_disk_full == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # A single attempt may fail during a change of membership.
      - alert: RaftstoreSnapshotsFailing
        expr: increase(raftstore_snapshots_failed_total[1h]) > 2.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Snapshots fail on {{ $labels.instance }}, so its log grows.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # A single burst is no reason to add capacity.
      - alert: RaftstoreOverloaded
        expr: increase(raftstore_shed_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.instance }} gets more writes than the store can take, and sheds some.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # After an outage many watchers may list again, but only once.
      - alert: RaftstoreListsRepeated
        expr: increase(raftstore_relists_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Watchers of {{ $labels.instance }} keep falling behind the history, and read their keys again.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      - alert: RaftstoreClockSkew
        expr: max by (job, namespace) (raftstore_clock_skew_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clocks of two voters of {{ $labels.job }} differ by {{ $value | humanizeDuration }}.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      - alert: RaftstoreCallsDenied
        expr: >-
          increase(raftstore_denied_total[5m]) + increase(raftstore_rejected_clients_total[5m])
          + increase(raftstore_refused_certificates_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.instance }} keeps rejecting calls or connections.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      # The notice depends on the life of the certificate: see raftstore.Stats.
      - alert: RaftstoreCertificateExpiring
        expr: raftstore_certificate_expiring == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }}, or that of its CA, expires soon or has expired.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor

      - alert: GatewayCertificateExpiring
        expr: gateway_certificate_expiring == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A certificate of listener {{ $labels.listener }} on {{ $labels.instance }} expires soon or has expired.
          runbook_url: https://github.com/clusterparts/clusterparts/blob/main/docs/parts/raftstore.md#monitor
