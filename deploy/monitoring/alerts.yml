# Alerts for Prometheus: rule_files: [alerts.yml]. They expect one job for the members of one cluster.
# docs/monitoring.md says what to do about each. Check changes with deploy/monitoring/check.sh.
groups:
  - name: quorate
    rules:
      - alert: QuorateClusterDown
        # The first part names a cluster whose metrics have ended. The second covers one that has had none for a day.
        expr: >-
          (count by (job) (last_over_time(quorate_has_leader[1d])) unless count by (job) (quorate_has_leader))
          or absent_over_time(quorate_has_leader[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ or $labels.job \"Quorate\" }}: no member can be scraped: all are down, or Prometheus cannot reach them"
      - alert: QuorateNoLeader
        expr: max by (job) (quorate_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: nothing can be written: there is no leader with a quorum"
      - alert: QuorateMemberWithoutQuorum
        expr: quorate_has_leader == 0 and on (job) max by (job) (quorate_has_leader) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is cut off from the leader and serves no clients"
      - alert: QuorateMemberDown
        # A member that is cut off sees all others down; so the majority of views counts.
        expr: avg by (job, peer) (quorate_peer_up) < 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the others get no answer from member {{ $labels.peer }}"
      - alert: QuorateQuorumAtRisk
        # Only members with a quorum count. The second part is for clusters in which all members run a release before
        # 0.3.0; there any member that is down may be an observer.
        expr: >-
          (max by (job) (quorate_cluster_spare_voters and on (job, instance) quorate_has_leader == 1) <= 0
          and max by (job) (quorate_members{role="voter"}) > 2)
          or
          (count by (job) (avg by (job, peer) (quorate_peer_up) < 0.5)
          - (max by (job) (quorate_members{role="learner"}) or 0 * max by (job) (quorate_members))
          >= floor((max by (job) (quorate_members{role="voter"}) - 1) / 2) > 0
          unless max by (job) (quorate_cluster_spare_voters))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: one more member that fails, and nothing can be written"
      - alert: QuorateCommitsStalled
        expr: >-
          max by (job, member) (quorate_cluster_findings{cause=~"commit_stalled"}
          and on (job, instance) quorate_has_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.member }} leads, but commits nothing"
      - alert: QuorateDiskStalled
        # A member measures this itself, so it counts with or without a quorum.
        expr: max by (job, member) (quorate_cluster_findings{cause="disk_stalled"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the disk of member {{ $labels.member }} completes no writes"
      - alert: QuorateReplicationStalled
        expr: >-
          max by (job, member) (quorate_cluster_findings{cause=~"replication_stalled|replication_lag"}
          and on (job, instance) quorate_has_leader == 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.member }} does not keep up with the leader's log"
      - alert: QuorateWritesStalled
        expr: >-
          max by (job, member) (quorate_cluster_findings{cause=~"writes_stalled"}
          and on (job, instance) quorate_has_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: writes sent to member {{ $labels.member }} do not complete"
      - alert: QuoratePeerNetworkFault
        expr: >-
          max by (job, member, cause) (quorate_cluster_findings{cause=~"partitioned|large_packets_dropped|low_bandwidth"}
          and on (job, instance) quorate_has_leader == 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the network between member {{ $labels.member }} and other members is faulty: {{ $labels.cause }}"
      - alert: QuorateHealthUnknown
        expr: >-
          max by (job, member) (quorate_cluster_findings{cause=~"unknown"}
          and on (job, instance) quorate_has_leader == 1)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the health of member {{ $labels.member }} cannot be checked"
      - alert: QuorateLeaderChanges
        expr: max by (job) (increase(quorate_leader_changes_total[15m])) > 3.5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the leader has changed {{ $value | humanize }} times in 15 minutes"
      - alert: QuorateSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(quorate_log_sync_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: one write in a hundred waits {{ $value | humanizeDuration }} for the disk"
      - alert: QuorateSlowPeer
        expr: >-
          histogram_quantile(0.99, sum by (job, peer, le) (rate(quorate_peer_round_trip_seconds_bucket[5m]))) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.peer }} answers the others slowly"
      - alert: QuorateFailingRequests
        # Refusals that a client has earned, and calls that it gave up, are no failures.
        expr: >-
          sum by (job, instance) (rate(quorate_requests_total{outcome=~"unavailable|unknown|internal|data_loss|deadline_exceeded"}[5m]))
          / sum by (job, instance) (rate(quorate_requests_total[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of all requests"
      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes < 2 * quorate_disk_reserve_bytes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left; below its reserve, nothing may grow"
      - alert: QuorateDiskFull
        expr: quorate_disk_free_bytes < quorate_disk_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has less disk left than its reserve: as the leader it refuses growth"
      - alert: QuorateOpenFiles
        expr: process_open_fds / process_max_fds > 0.85 and on (job, instance) quorate_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its files open; then it turns clients away"
      - alert: QuorateMembersDiffer
        expr: sum by (job) (increase(quorate_digest_comparisons_total{outcome="different"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a member holds other data than the majority, and has been told to stop"
      - alert: QuorateMembersNotCompared
        expr: time() - max by (job) (quorate_digest_comparison_timestamp_seconds) > 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the members' data was not found equal for {{ $value | humanizeDuration }}"
      - alert: QuorateCheckpointOld
        expr: time() - quorate_checkpoint_timestamp_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has made no checkpoint for {{ $value | humanizeDuration }}, and its log grows"
      - alert: QuorateBackupStandsStill
        expr: time() - max by (job, name) (quorate_backup_timestamp_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the backup {{ $labels.name }} has stood still for {{ $value | humanizeDuration }}"
      - alert: QuorateLinkSilent
        expr: max by (job, link) (quorate_link_stale_services) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the linked cluster {{ $labels.link }} is silent, and {{ $value }} of its services are stale"
      - alert: QuorateCertificateEnds
        expr: quorate_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the certificate ends in {{ $value | humanizeDuration }}"
      - alert: QuorateClockWrong
        expr: abs(quorate_clock_ahead_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock is wrong by {{ $value | humanizeDuration }}"
      - alert: QuorateClientsCutOff
        expr: increase(quorate_clients_cut_off_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has cut clients off that do not read their events"
      - alert: QuorateUpgradeUnfinished
        expr: min by (job) (quorate_rules_version_known) > max by (job) (quorate_rules_version)
        for: 1w
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }}: all members run the new release: quorate cluster upgrade"
