# Prometheus alerting rules; check them with: promtool check rules alerts.yaml
# `job` is the name of the scrape job for the nodes, and the `namespace` label distinguishes clusters. Every alert keeps that
# label, because Alertmanager routes by it on Kubernetes.
groups:
  - name: d-engine
    rules:
      - alert: DEngineNodeDown
        expr: up{job="d-engine"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The node is down, partitioned or still loading its data. In a three-node cluster, losing another node loses quorum and stops all writes. Check its log; if its disk is lost, replace the node: docs/operating/membership.md. If the log ends without an error, the node was killed, most likely because it ran out of memory: check journalctl -k or kubectl describe pod."
      # A pod that is waiting for a machine or a volume has no address, so it is never reported as down.
      - alert: DEngineMemberNotScraped
        expr: max by (namespace) (sum by (namespace, instance) (d_engine_members{job="d-engine"})) > count by (namespace) (up{job="d-engine"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has more members than Prometheus scrapes"
          description: "Either a member's pod cannot start (kubectl describe pod shows why), or the member is missing from the scrape configuration."
      - alert: DEngineNodeNotReady
        expr: d_engine_ready{job="d-engine"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running but not ready"
          description: "GET /ready on its monitoring port returns the reason. Usually the node has no contact with a leader: the cluster has lost quorum, or the leader cannot reach this node. The leader's log names the unreachable members."
      - alert: DEngineNodeRestarts
        expr: resets(d_engine_process_uptime_seconds{job="d-engine"}[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: "The node fails soon after each start. The last lines of its log before each exit give the reason. If the log ends without an error, the node was killed, most likely because it ran out of memory: check journalctl -k or kubectl describe pod."
      # If all nodes are down, only `up` exists. Without any target, `up` is absent too.
      - alert: DEngineNoLeader
        expr: (sum by (namespace) (d_engine_raft_is_leader{job="d-engine"}) or 0 * sum by (namespace) (up{job="d-engine"}) or absent(up{job="d-engine"}) - 1) == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no leader and accepts no writes"
          description: "An election takes about a second. If this alert persists, the cluster has lost quorum: a majority of the voters is down or partitioned. Run d-engine status to see which members respond. If they cannot be recovered, see docs/operating/disaster-recovery.md."
      - alert: DEngineSeveralClusters
        expr: count by (namespace) (count by (namespace, cluster_id) (d_engine_cluster_info{job="d-engine"})) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Split brain: the nodes form several clusters, each with its own data"
          description: "Clients that know all the nodes write to different clusters. Most likely a backup was restored on more than one machine. Stop all nodes except the one with the best data, and let the others join it with empty data directories: docs/operating/troubleshooting.md. If the clusters are meant to be separate, give the targets of each cluster their own namespace label: docs/operating/monitoring.md."
      # Counts elections by the cluster's term. The counter of leader changes also grows when a leader pauses and stays.
      - alert: DEngineLeaderChanges
        expr: changes((max by (namespace) (d_engine_raft_term{job="d-engine"}))[15m:15s]) > 3
        labels: { severity: warning }
        annotations:
          summary: "The leader changes frequently"
          description: "Disk or network latency is too high for the leader timeout. Compare d_engine_log_write_duration_seconds with raft.election.leader_timeout."
      - alert: DEngineSlowDisk
        expr: histogram_quantile(0.99, sum by (namespace, instance, le) (rate(d_engine_log_write_duration_seconds_bucket{job="d-engine"}[5m]))) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the 99th percentile of log write latency is above 50 ms"
          description: "Every write waits until a quorum has stored it on disk. Look for other processes that use the disk, or move the data to a faster disk."
      # No metric counts a hung write. Writes also wait on a partitioned leader, but that node reports is_leader 0.
      - alert: DEngineWritesHang
        expr: d_engine_proposals_pending_bytes{job="d-engine"} > 0 and increase(d_engine_log_write_duration_seconds_count{job="d-engine"}[2m]) == 0 and d_engine_raft_is_leader{job="d-engine"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is the leader, but no write completes"
          description: "The leader's disk, or the disks of a majority of the voters, are hung, although all nodes look ready. Each affected node reports this in its log. Restore the storage: docs/operating/troubleshooting.md."
      - alert: DEngineApplyBehind
        expr: d_engine_raft_committed_index{job="d-engine"} - d_engine_raft_applied_index{job="d-engine"} > 1000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is more than 1000 log entries behind"
          description: "Eventual reads from this node return stale values. If it was down, it is catching up. Otherwise its disk is hung or slow, or it lacks CPU time."
      - alert: DEngineMemberLags
        expr: max by (namespace, member) (d_engine_member_lag_entries{job="d-engine"}) > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Member {{ $labels.member }} lags behind the leader and is not catching up"
          description: "The member is down, partitioned or too slow. While it lags, the cluster tolerates one failure fewer, and a learner is not promoted."
      # Snapshots and the history need space in addition to the data. The console has the same rule.
      - alert: DEngineDiskSpaceLow
        expr: d_engine_disk_free_bytes{job="d-engine"} / d_engine_disk_size_bytes{job="d-engine"} < 0.3 and d_engine_disk_free_bytes{job="d-engine"} < 5 * 2^30 + 4 * d_engine_store_bytes{job="d-engine"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: less than 30 % of the disk is free, and the node may soon need that space"
          description: "When the disk is nearly full, the cluster compacts its history early and then rejects writes. Enlarge the disk, or remove the files of other applications. Do not delete anything in the data directory."
      - alert: DEngineDiskSpaceExhausted
        expr: d_engine_disk_space_alarm{job="d-engine"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is out of disk space, and the cluster rejects puts and new leases"
          description: "Delete keys and compact the history, or enlarge the disk. Writes resume by themselves: docs/operating/troubleshooting.md."
      - alert: DEngineSnapshotsFail
        expr: increase(d_engine_snapshot_failures_total{job="d-engine"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot build a snapshot"
          description: "Its log gives the reason; most likely the disk is nearly full. Until a snapshot succeeds, the Raft log keeps growing, and a full disk stops the node. Enlarge the disk. Do not delete anything in the data directory."
      - alert: DEngineTransfersFail
        expr: sum by (namespace) (increase(d_engine_leadership_transfers_total{job="d-engine",outcome="failed"}[10m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "Leadership transfers are failing"
          description: "After a failed transfer, the cluster accepts no writes until it has a leader again. Run d-engine status to check that a quorum of the voters responds."
      - alert: DEngineBackpressure
        expr: sum by (namespace, instance) (rate(d_engine_requests_total{job="d-engine",code="ResourceExhausted"}[5m])) > 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests"
          description: "A resource limit is reached. The error that clients receive names the limit."
      - alert: DEngineMemoryLow
        expr: d_engine_memory_headroom_bytes{job="d-engine"} < 0.1 * d_engine_store_bytes{job="d-engine"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has little or no memory left for a larger store"
          description: "Without headroom, the cluster rejects new keys. Delete unused keys, or give the node more memory: docs/operating/troubleshooting.md."
      # The quota is 0 if none is set.
      - alert: DEngineStoreNearlyFull
        expr: d_engine_store_bytes{job="d-engine"} / (d_engine_store_max_bytes{job="d-engine"} > 0) > 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the store uses more than 80 % of its storage quota (store.max_bytes)"
          description: "Once the quota is exceeded, new keys are rejected. Delete unused keys, or raise the quota: docs/operating/troubleshooting.md."
      - alert: DEngineInternalErrors
        expr: sum by (namespace, instance) (increase(d_engine_requests_total{job="d-engine",code="Internal"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} returns internal errors"
          description: "Check the node's log. A failing disk stops a node from serving requests."
      - alert: DEngineMemberDiverged
        expr: sum by (namespace) (increase(d_engine_state_checks_total{job="d-engine",outcome="different"}[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "A member's state diverged from the cluster's"
          description: "d-engine status names the member, or says that no majority agrees on a state. Save a snapshot, and keep the data directories until you know which member is wrong: docs/operating/troubleshooting.md."
      - alert: DEngineDataCorrupt
        expr: d_engine_alarm{job="d-engine",name="corruption"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has corrupt data on disk"
          description: "The node may not start again. Replace it if the other voters are a quorum, and otherwise keep it running: docs/operating/troubleshooting.md."
      # Covers every alarm, also those of later releases. The alert above reports corruption at once.
      - alert: DEngineAlarm
        expr: d_engine_alarm{job="d-engine",name!="corruption"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has raised the alarm {{ $labels.name }}"
          description: "d-engine status and the node's log give the cause and the remedy: docs/operating/monitoring.md."
      - alert: DEngineMemberReplaced
        expr: sum by (namespace) (increase(d_engine_self_replacement_steps_total{job="d-engine",step="replaced"}[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A member lost its data or found it corrupt, and was replaced automatically"
          description: "The leader's log names the member. Find out what happened to its volume, and examine and delete any directory named quarantine in its data directory: docs/operating/membership.md."
      - alert: DEngineSelfReplacementBlocked
        expr: d_engine_self_replacement_waiting{job="d-engine"} == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no data, and the cluster does not replace its member"
          description: "The node's log says why it waits, and what to do: docs/operating/membership.md."
      - alert: DEngineStatesNotCompared
        expr: sum by (namespace) (increase(d_engine_state_checks_total{job="d-engine",outcome!="incomplete"}[1h])) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "No consistency check has covered all members for an hour"
          description: "The leader runs the checks. Verify that the cluster has a leader, that every member is up and not lagging, and that raft.state_machine.check_interval_ms is not 0."
      - alert: DEngineBackupOld
        expr: sum by (namespace) (increase(d_engine_snapshots_saved_total{job="d-engine"}[36h])) == 0 and count by (namespace) (up{job="d-engine"} offset 36h)
        labels: { severity: warning }
        annotations:
          summary: "No backup has been saved for 36 hours"
          description: "Run d-engine snapshot save, and find out why the backup job did not: docs/operating/backups.md."
      - alert: DEngineConnectionsRefused
        expr: increase(d_engine_connections_refused_total{job="d-engine"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has reached its connection limit and rejects connections"
          description: "Raise network.connections_max or the open file limit, or find the clients that open too many connections."
      # The delay tolerates a private key that is replaced shortly after its certificate.
      - alert: DEngineCertificateUnusable
        expr: d_engine_tls_reload_failing{job="d-engine"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot load its new certificate or access file"
          description: "The node keeps using the previous file, but the previous certificate will expire, and a restart would fail. The log says what is wrong with the new file."
      # The expiry is 0 without TLS.
      - alert: DEngineCertificateExpires
        expr: 0 < d_engine_tls_certificate_expiry_seconds{job="d-engine"} < time() + 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a certificate that expires within two weeks, or whose CA does"
          description: "Run d-engine cert show on its certificate and CA files to see which one expires, and replace that file; the node reloads it without a restart. If you already have, the log says why the new certificate is not in use. After the certificate expires, no client or peer can connect to the node: docs/operating/tls.md."
