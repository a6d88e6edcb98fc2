# Prometheus alerting rules. Load them with `rule_files: [alerts.yml]`. They assume one scrape job per cluster.
# docs/operate/runbooks.md has the runbook for each alert. Test changes with `pytest tests/e2e/deploy`.
groups:
  - name: quorate
    rules:
      - alert: QuorateClusterDown
        # The first clause matches a job whose metrics disappeared. The second fires if there have been no metrics at all for a day.
        expr: >-
          (count by (job) (last_over_time(quorate_has_leader[1d])) unless count by (job) (quorate_has_leader))
          or absent_over_time(quorate_has_leader[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ or $labels.job \"Quorate\" }}: no member can be scraped: all are down, or Prometheus cannot reach them"
      - alert: QuorateNoLeader
        # The metric is also 0 if the leader has a quorum but no disk space. QuorateDiskFull pages for that.
        expr: >-
          max by (job) (quorate_has_leader) == 0
          unless on (job) (quorate_is_leader == 1 and quorate_cluster_spare_voters >= 0
          and quorate_disk_free_bytes < quorate_disk_reserve_bytes / 4)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: writes are unavailable: there is no leader with a quorum"
      - alert: QuorateMemberWithoutQuorum
        expr: quorate_has_leader == 0 and on (job) max by (job) (quorate_has_leader) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the leader and is not serving clients"
      - alert: QuorateMemberDown
        # A partitioned member sees all its peers as down, so require a majority of the reports.
        expr: avg by (job, peer) (quorate_peer_up) < 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the other members cannot reach member {{ $labels.peer }}"
      - alert: QuorateQuorumAtRisk
        # Only reports from members with a quorum are used.
        # A voter with stalled writes counts as failed, but has already paged if that is the only critical finding.
        expr: >-
          max by (job) (quorate_cluster_spare_voters and on (job, instance) quorate_has_leader == 1) <= 0
          and max by (job) (quorate_members{role="voter"}) > 2
          unless on (job) (ALERTS{alertname=~"QuorateCommitsStalled|QuorateWritesStalled", alertstate="firing"}
          unless on (job) quorate_cluster_findings{severity="critical", cause!~"commit_stalled|writes_stalled"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: one more voter failure will lose the quorum"
      - alert: QuorateCommitsStalled
        expr: >-
          max by (job, member) (quorate_cluster_findings{cause=~"commit_stalled"}
          and on (job, instance) quorate_has_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.member }} is the leader but is not committing entries"
      - alert: QuorateDiskStalled
        # Each member detects its own disk stall, so this does not require a quorum.
        expr: max by (job, member) (quorate_cluster_findings{cause="disk_stalled"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the disk of member {{ $labels.member }} is not completing writes"
      - alert: QuorateReplicationStalled
        expr: >-
          max by (job, member) (quorate_cluster_findings{cause=~"replication_stalled|replication_lag"}
          and on (job, instance) quorate_has_leader == 1)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.member }} is lagging behind the leader's log"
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
          histogram_quantile(0.9, sum by (job, instance, le) (rate(quorate_log_sync_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: p90 log fsync latency is {{ $value | humanizeDuration }}"
      - alert: QuorateSlowPeer
        expr: >-
          histogram_quantile(0.9, sum by (job, peer, le) (rate(quorate_peer_round_trip_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.peer }} has a p90 peer round-trip time above 500ms"
      - alert: QuorateFailingRequests
        # Client errors and requests that the client cancelled do not count as failures.
        expr: >-
          sum by (job, instance) (rate(quorate_requests_total{outcome=~"unavailable|unknown|internal|data_loss|deadline_exceeded"}[5m]))
          / sum by (job, instance) (rate(quorate_requests_total[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is failing {{ $value | humanizePercentage }} of all requests"
      - alert: QuorateDiskNearlyFull
        expr: quorate_disk_free_bytes < 2 * quorate_disk_reserve_bytes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space, less than twice its reserve"
      - alert: QuorateDiskFull
        expr: quorate_disk_free_bytes < quorate_disk_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has less free disk space than its reserve: as leader it rejects writes that add data"
      - alert: QuorateOpenFiles
        expr: process_open_fds / process_max_fds > 0.85 and on (job, instance) quorate_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its open file limit, at which it rejects clients"
      - alert: QuorateMembersDiffer
        expr: sum by (job) (increase(quorate_digest_comparisons_total{outcome="different"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a member has diverged from the majority and was ordered to stop"
      - alert: QuorateMembersNotCompared
        expr: time() - max by (job) (quorate_digest_comparison_timestamp_seconds) > 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: no digest comparison between the members has succeeded for {{ $value | humanizeDuration }}"
      - alert: QuorateCheckpointOld
        expr: time() - quorate_checkpoint_timestamp_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not written a checkpoint for {{ $value | humanizeDuration }}, so its log keeps growing"
      - alert: QuorateBackupStandsStill
        expr: time() - max by (job, name) (quorate_backup_timestamp_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the backup {{ $labels.name }} has made no progress for {{ $value | humanizeDuration }}"
      - alert: QuorateLinkSilent
        expr: max by (job, link) (quorate_link_stale_services) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the linked cluster {{ $labels.link }} is unreachable, and {{ $value }} of its services are stale"
      - alert: QuorateSourceOutdated
        expr: >-
          max by (job) (quorate_cluster_findings{cause="source"}
          and on (job, instance) quorate_has_leader == 1)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the instances from a Kubernetes or ZooKeeper sync are not kept up to date"
      - alert: QuorateServiceDown
        # A member without a quorum may have an outdated registry.
        expr: >-
          max by (job, name) (quorate_service_instances{health="passing"}
          and on (job, instance) quorate_has_leader == 1) == 0
          or max by (job) (quorate_unnamed_services_down and on (job, instance) quorate_has_leader == 1) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ or $labels.name \"a service that the metrics do not name\" }} has no passing instance"
      - alert: QuorateIssuerKeysOutdated
        expr: max by (job, member) (quorate_cluster_findings{cause="issuer"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.member }} cannot update the keys of a JWT issuer"
      - alert: QuorateCertificateEnds
        # A short-lived certificate is due only in the last quarter of its life.
        expr: >-
          quorate_certificate_end_timestamp_seconds - time() < 14 * 86400
          unless quorate_certificate_end_timestamp_seconds - time()
          > (quorate_certificate_end_timestamp_seconds - quorate_certificate_start_timestamp_seconds) / 4
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }}: the certificate
            {{ if lt $value 0.0 }}has expired{{ else }}expires in {{ $value | humanizeDuration }}{{ end }}
      - alert: QuorateClockWrong
        expr: abs(quorate_clock_ahead_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock is off by {{ $value | humanizeDuration }}"
      - alert: QuorateClientsCutOff
        expr: increase(quorate_clients_cut_off_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} disconnected clients that were too slow to read their events"
      - alert: QuorateBudgetNearlyUsed
        expr: max by (job) (quorate_cluster_findings{cause=~"budget|client_limit"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: clients use over 80% of a budget or limit; `quorate cluster check` names it"
      - alert: QuorateUpgradeUnfinished
        expr: min by (job) (quorate_rules_version_known) > max by (job) (quorate_rules_version)
        for: 1w
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }}: all members run the new release; run `quorate cluster upgrade` to raise the cluster version"
      - alert: QuorateMemoryNearlyFull
        expr: quorate_memory_headroom_bytes < quorate_memory_usable_bytes / 4
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of memory left for more data"
      - alert: QuorateAuditRecordsLost
        expr: max by (job, member) (quorate_cluster_findings{cause="audit_loss"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the audit log of member {{ $labels.member }} has lost records"
      - alert: QuorateCriticalFinding
        # Pages for whatever `quorate cluster check` calls critical, unless another rule pages or is about to. It reads
        # those rules' results, so keep it last. Without a member that has a quorum, QuorateNoLeader pages.
        # The cause is no label, because one fault can have several, at once or in turns. A pending alert may never
        # fire, so it counts only for the longest wait of a critical rule.
        # A page that lasts must not hide the next fault. So a finding that appears while an older page fires gets an
        # alert of its own, with its cause and member (second clause), and keeps that alert until it ends (third clause).
        expr: >-
          max by (job) (quorate_cluster_findings{severity="critical"} and on (job, instance) quorate_has_leader == 1)
          unless on (job)
          ALERTS{severity="critical", alertname=~"Quorate.+", alertname!="QuorateCriticalFinding", alertstate="firing"}
          unless on (job) (ALERTS{severity="critical", alertname=~"Quorate.+", alertname!="QuorateCriticalFinding"}
          unless on (job) quorate_cluster_findings{severity="critical"} offset 5m)
          or
          (max by (job, cause, member) (quorate_cluster_findings{severity="critical", cause!~"commit_stalled|writes_stalled"}
          and on (job, instance) quorate_has_leader == 1)
          > (max by (job, cause, member) (max_over_time(quorate_cluster_findings{severity="critical"}[10m] offset 5m))
          or 0 * max by (job, cause, member) (quorate_cluster_findings{severity="critical"}))
          and on (job) ALERTS{severity="critical", alertname=~"Quorate.+", alertstate="firing"} offset 5m
          unless on (job) (ALERTS{severity="critical", alertname=~"Quorate.+", alertname!="QuorateCriticalFinding"}
          unless ignoring (alertstate) ALERTS offset 5m))
          or
          (max by (job, cause, member) (quorate_cluster_findings{severity="critical"})
          and on (job, cause, member) ALERTS{alertname="QuorateCriticalFinding", alertstate="firing"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.job }}: `quorate cluster check` has a critical finding:
            {{- range printf "max by (cause) (quorate_cluster_findings{severity='critical', job=%q})" $labels.job
            | query | sortByLabel "cause" }} {{ .Labels.cause }}{{ end }}
