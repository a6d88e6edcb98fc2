# Checks that each alert fires under its condition and then resolves. Run: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: QuorateNoLeader
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '0x9 1x9'}
      - {series: 'quorate_has_leader{job="quorate",instance="m2"}', values: '0x9 1x9'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateNoLeader, exp_alerts: [{exp_labels: {job: quorate, severity: critical}, exp_annotations: {summary: 'quorate: writes are unavailable: there is no leader with a quorum'}}]}
      - {eval_time: 15m, alertname: QuorateNoLeader, exp_alerts: []}
  - name: QuorateMemberWithoutQuorum
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x30'}
      - {series: 'quorate_has_leader{job="quorate",instance="m2"}', values: '0x9 1x20'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateMemberWithoutQuorum, exp_alerts: [{exp_labels: {job: quorate, instance: m2, severity: warning}, exp_annotations: {summary: 'm2 cannot reach the leader and is not serving clients'}}]}
      - {eval_time: 15m, alertname: QuorateMemberWithoutQuorum, exp_alerts: []}
  - name: QuorateServiceDown
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x30'}
      - {series: 'quorate_has_leader{job="quorate",instance="m2"}', values: '0x30'}
      - {series: 'quorate_service_instances{job="quorate",instance="m1",name="shop/web",health="passing"}', values: '0x9 1x20'}
      - {series: 'quorate_service_instances{job="quorate",instance="m1",name="shop/web",health="critical"}', values: '1x30'}
      - {series: 'quorate_service_instances{job="quorate",instance="m2",name="shop/web",health="passing"}', values: '1x30'}
      - {series: 'quorate_unnamed_services_down{job="quorate",instance="m1"}', values: '0x19 2x10'}
      - {series: 'quorate_unnamed_services_down{job="quorate",instance="m2"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateServiceDown, exp_alerts: [{exp_labels: {job: quorate, name: shop/web, severity: warning}, exp_annotations: {summary: 'quorate: shop/web has no passing instance'}}]}
      - {eval_time: 15m, alertname: QuorateServiceDown, exp_alerts: []}
      - {eval_time: 25m, alertname: QuorateServiceDown, exp_alerts: [{exp_labels: {job: quorate, severity: warning}, exp_annotations: {summary: 'quorate: a service that the metrics do not name has no passing instance'}}]}
  - name: QuorateMemberDown
    interval: 1m
    input_series:
      - {series: 'quorate_peer_up{job="quorate",instance="m1",peer="2"}', values: '1x30'}
      - {series: 'quorate_peer_up{job="quorate",instance="m1",peer="3"}', values: '0x9 1x20'}
      - {series: 'quorate_peer_up{job="quorate",instance="m2",peer="1"}', values: '1x30'}
      - {series: 'quorate_peer_up{job="quorate",instance="m2",peer="3"}', values: '0x9 1x20'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateMemberDown, exp_alerts: [{exp_labels: {job: quorate, peer: "3", severity: warning}, exp_annotations: {summary: 'quorate: the other members cannot reach member 3'}}]}
      - {eval_time: 15m, alertname: QuorateMemberDown, exp_alerts: []}
  - name: QuorateClusterDown
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x4 stale _x9 1x9'}
      - {series: 'quorate_has_leader{job="quorate",instance="m2"}', values: '1x2 stale'}
      - {series: 'quorate_has_leader{job="other",instance="o1"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateClusterDown, exp_alerts: []}
      - {eval_time: 8m, alertname: QuorateClusterDown, exp_alerts: [{exp_labels: {job: quorate, severity: critical}, exp_annotations: {summary: "quorate: no member can be scraped: all are down, or Prometheus cannot reach them"}}]}
      - {eval_time: 20m, alertname: QuorateClusterDown, exp_alerts: []}
  - name: QuorateClusterDown if no member was ever scraped
    interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="m1"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateClusterDown, exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {summary: "Quorate: no member can be scraped: all are down, or Prometheus cannot reach them"}}]}
  - name: QuorateQuorumAtRisk
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x30'}
      - {series: 'quorate_has_leader{job="quorate",instance="m3"}', values: '0x30'}
      - {series: 'quorate_members{job="quorate",instance="m1",role="voter"}', values: '3x30'}
      - {series: 'quorate_cluster_spare_voters{job="quorate",instance="m1"}', values: '0x9 1x20'}
      - {series: 'quorate_cluster_spare_voters{job="quorate",instance="m3"}', values: '-1x30'}
    alert_rule_test:
      - {eval_time: 8m, alertname: QuorateQuorumAtRisk, exp_alerts: [{exp_labels: {job: quorate, severity: critical}, exp_annotations: {summary: "quorate: one more voter failure will lose the quorum"}}]}
      - {eval_time: 15m, alertname: QuorateQuorumAtRisk, exp_alerts: []}
  - name: One voter is not at risk
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x30'}
      - {series: 'quorate_members{job="quorate",instance="m1",role="voter"}', values: '1x30'}
      - {series: 'quorate_cluster_spare_voters{job="quorate",instance="m1"}', values: '0x30'}
    alert_rule_test:
      - {eval_time: 15m, alertname: QuorateQuorumAtRisk, exp_alerts: []}
  - name: A dead observer is a warning
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x30'}
      - {series: 'quorate_members{job="quorate",instance="m1",role="voter"}', values: '3x30'}
      - {series: 'quorate_members{job="quorate",instance="m1",role="learner"}', values: '1x30'}
      - {series: 'quorate_peer_up{job="quorate",instance="m1",peer="4"}', values: '0x30'}
      - {series: 'quorate_cluster_spare_voters{job="quorate",instance="m1"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 15m, alertname: QuorateQuorumAtRisk, exp_alerts: []}
      - {eval_time: 15m, alertname: QuorateMemberDown, exp_alerts: [{exp_labels: {job: quorate, peer: "4", severity: warning}, exp_annotations: {summary: "quorate: the other members cannot reach member 4"}}]}
  - name: QuorateCommitsStalled
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x90'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="commit_stalled",member="3",severity="warning"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateCommitsStalled, exp_alerts: [{exp_labels: {job: quorate, member: "3", severity: critical}, exp_annotations: {summary: "quorate: member 3 is the leader but is not committing entries"}}]}
      - {eval_time: 15m, alertname: QuorateCommitsStalled, exp_alerts: []}
  - name: QuorateDiskStalled
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x90'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="disk_stalled",member="3",severity="warning"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateDiskStalled, exp_alerts: [{exp_labels: {job: quorate, member: "3", severity: warning}, exp_annotations: {summary: "quorate: the disk of member 3 is not completing writes"}}]}
      - {eval_time: 15m, alertname: QuorateDiskStalled, exp_alerts: []}
  - name: QuorateReplicationStalled
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x90'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="replication_stalled",member="3",severity="warning"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateReplicationStalled, exp_alerts: [{exp_labels: {job: quorate, member: "3", severity: warning}, exp_annotations: {summary: "quorate: member 3 is lagging behind the leader's log"}}]}
      - {eval_time: 15m, alertname: QuorateReplicationStalled, exp_alerts: []}
  - name: QuorateWritesStalled
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x90'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="writes_stalled",member="3",severity="warning"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateWritesStalled, exp_alerts: [{exp_labels: {job: quorate, member: "3", severity: critical}, exp_annotations: {summary: "quorate: writes sent to member 3 do not complete"}}]}
      - {eval_time: 15m, alertname: QuorateWritesStalled, exp_alerts: []}
  - name: QuoratePeerNetworkFault
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x90'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="large_packets_dropped",member="3",severity="warning"}', values: '1x9 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuoratePeerNetworkFault, exp_alerts: [{exp_labels: {job: quorate, member: "3", cause: large_packets_dropped, severity: warning}, exp_annotations: {summary: "quorate: the network between member 3 and other members is faulty: large_packets_dropped"}}]}
      - {eval_time: 15m, alertname: QuoratePeerNetworkFault, exp_alerts: []}
  - name: QuorateHealthUnknown
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x90'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="unknown",member="3",severity="warning"}', values: '1x69 stale'}
    alert_rule_test:
      - {eval_time: 65m, alertname: QuorateHealthUnknown, exp_alerts: [{exp_labels: {job: quorate, member: "3", severity: warning}, exp_annotations: {summary: "quorate: the health of member 3 cannot be checked"}}]}
      - {eval_time: 75m, alertname: QuorateHealthUnknown, exp_alerts: []}
  - name: QuorateLeaderChanges
    interval: 1m
    input_series:
      - {series: 'quorate_leader_changes_total{job="quorate",instance="m1"}', values: '0 2 4 6 8 8x40'}
    alert_rule_test:
      - {eval_time: 6m, alertname: QuorateLeaderChanges, exp_alerts: [{exp_labels: {job: quorate, severity: warning}, exp_annotations: {summary: 'quorate: the leader has changed 8 times in 15 minutes'}}]}
      - {eval_time: 40m, alertname: QuorateLeaderChanges, exp_alerts: []}
  - name: QuorateSlowDisk
    interval: 1m
    input_series:
      - {series: 'quorate_log_sync_seconds_bucket{job="quorate",instance="m1",le="0.5"}', values: '0x60'}
      - {series: 'quorate_log_sync_seconds_bucket{job="quorate",instance="m1",le="1"}', values: '0+60x30 1800x40'}
      - {series: 'quorate_log_sync_seconds_bucket{job="quorate",instance="m1",le="+Inf"}', values: '0+60x30 1800x40'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QuorateSlowDisk, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1: p90 log fsync latency is 950ms'}}]}
      - {eval_time: 50m, alertname: QuorateSlowDisk, exp_alerts: []}
  - name: QuorateSlowPeer
    interval: 1m
    input_series:
      - {series: 'quorate_peer_round_trip_seconds_bucket{job="quorate",instance="m1",peer="2",le="0.5"}', values: '0x60'}
      - {series: 'quorate_peer_round_trip_seconds_bucket{job="quorate",instance="m1",peer="2",le="1"}', values: '0+60x30 1800x40'}
      - {series: 'quorate_peer_round_trip_seconds_bucket{job="quorate",instance="m1",peer="2",le="+Inf"}', values: '0+60x30 1800x40'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QuorateSlowPeer, exp_alerts: [{exp_labels: {job: quorate, peer: "2", severity: warning}, exp_annotations: {summary: 'quorate: member 2 has a p90 peer round-trip time above 500ms'}}]}
      - {eval_time: 50m, alertname: QuorateSlowPeer, exp_alerts: []}
  - name: QuorateFailingRequests
    interval: 1m
    input_series:
      - {series: 'quorate_requests_total{job="quorate",instance="m1",door="session",method="read",outcome="ok"}', values: '0+60x80'}
      - {series: 'quorate_requests_total{job="quorate",instance="m1",door="session",method="watch",outcome="cancelled"}', values: '0+600x80'}
      - {series: 'quorate_requests_total{job="quorate",instance="m1",door="session",method="write",outcome="unavailable"}', values: '0+60x30 1800x50'}
    alert_rule_test:
      - {eval_time: 20m, alertname: QuorateFailingRequests, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1 is failing 8.333% of all requests'}}]}
      - {eval_time: 50m, alertname: QuorateFailingRequests, exp_alerts: []}
  - name: QuorateDiskNearlyFull
    interval: 1m
    input_series:
      - {series: 'quorate_disk_free_bytes{job="quorate",instance="m1"}', values: '150x9 900x20'}
      - {series: 'quorate_disk_reserve_bytes{job="quorate",instance="m1"}', values: '100x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateDiskNearlyFull, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1 has 150B of free disk space, less than twice its reserve'}}]}
      - {eval_time: 15m, alertname: QuorateDiskNearlyFull, exp_alerts: []}
  - name: QuorateDiskFull
    interval: 1m
    input_series:
      - {series: 'quorate_disk_free_bytes{job="quorate",instance="m1"}', values: '50x9 900x20'}
      - {series: 'quorate_disk_reserve_bytes{job="quorate",instance="m1"}', values: '100x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateDiskFull, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: critical}, exp_annotations: {summary: 'm1 has less free disk space than its reserve: as leader it rejects writes that add data'}}]}
      - {eval_time: 15m, alertname: QuorateDiskFull, exp_alerts: []}
  - name: QuorateOpenFiles
    interval: 1m
    input_series:
      - {series: 'process_open_fds{job="quorate",instance="m1"}', values: '90x9 10x20'}
      - {series: 'process_max_fds{job="quorate",instance="m1"}', values: '100x30'}
      - {series: 'quorate_build_info{job="quorate",instance="m1",version="1"}', values: '1x30'}
      - {series: 'process_open_fds{job="other",instance="o"}', values: '9x30'}
      - {series: 'process_max_fds{job="other",instance="o"}', values: '10x30'}
    alert_rule_test:
      - {eval_time: 8m, alertname: QuorateOpenFiles, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1 is at 90% of its open file limit, at which it rejects clients'}}]}
      - {eval_time: 15m, alertname: QuorateOpenFiles, exp_alerts: []}
  - name: QuorateMembersDiffer
    interval: 1m
    input_series:
      - {series: 'quorate_digest_comparisons_total{job="quorate",instance="m1",outcome="different"}', values: '0 1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateMembersDiffer, exp_alerts: [{exp_labels: {job: quorate, severity: critical}, exp_annotations: {summary: 'quorate: a member has diverged from the majority and was ordered to stop'}}]}
      - {eval_time: 30m, alertname: QuorateMembersDiffer, exp_alerts: []}
  - name: QuorateMembersNotCompared
    interval: 1m
    input_series:
      - {series: 'quorate_digest_comparison_timestamp_seconds{job="quorate",instance="m1"}', values: '0x100 6060x30'}
    alert_rule_test:
      - {eval_time: 90m, alertname: QuorateMembersNotCompared, exp_alerts: [{exp_labels: {job: quorate, severity: warning}, exp_annotations: {summary: 'quorate: no digest comparison between the members has succeeded for 1h 30m 0s'}}]}
      - {eval_time: 110m, alertname: QuorateMembersNotCompared, exp_alerts: []}
  - name: QuorateCheckpointOld
    interval: 1m
    input_series:
      - {series: 'quorate_checkpoint_timestamp_seconds{job="quorate",instance="m1"}', values: '0x100 6060x30'}
    alert_rule_test:
      - {eval_time: 90m, alertname: QuorateCheckpointOld, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1 has not written a checkpoint for 1h 30m 0s, so its log keeps growing'}}]}
      - {eval_time: 110m, alertname: QuorateCheckpointOld, exp_alerts: []}
  - name: QuorateBackupStandsStill
    interval: 1m
    input_series:
      - {series: 'quorate_backup_timestamp_seconds{job="quorate",instance="m1",name="main"}', values: '0x100 6060x30'}
    alert_rule_test:
      - {eval_time: 90m, alertname: QuorateBackupStandsStill, exp_alerts: [{exp_labels: {job: quorate, name: main, severity: warning}, exp_annotations: {summary: 'quorate: the backup main has made no progress for 1h 30m 0s'}}]}
      - {eval_time: 110m, alertname: QuorateBackupStandsStill, exp_alerts: []}
  - name: QuorateLinkSilent
    interval: 1m
    input_series:
      - {series: 'quorate_link_stale_services{job="quorate",instance="m1",link="west"}', values: '0 3x9 0x20'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateLinkSilent, exp_alerts: [{exp_labels: {job: quorate, link: west, severity: warning}, exp_annotations: {summary: 'quorate: the linked cluster west is unreachable, and 3 of its services are stale'}}]}
      - {eval_time: 15m, alertname: QuorateLinkSilent, exp_alerts: []}
  - name: QuorateSourceOutdated
    interval: 1m
    input_series:
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="source",severity="warning"}', values: '_ 1x9 stale'}
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x30'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateSourceOutdated, exp_alerts: [{exp_labels: {job: quorate, severity: warning}, exp_annotations: {summary: 'quorate: the instances from a Kubernetes or ZooKeeper sync are not kept up to date'}}]}
      - {eval_time: 15m, alertname: QuorateSourceOutdated, exp_alerts: []}
  - name: QuorateIssuerKeysOutdated
    interval: 1m
    input_series:
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="issuer",member="2",severity="warning"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateIssuerKeysOutdated, exp_alerts: []}
      - {eval_time: 15m, alertname: QuorateIssuerKeysOutdated, exp_alerts: [{exp_labels: {job: quorate, member: "2", severity: warning}, exp_annotations: {summary: 'quorate: member 2 cannot update the keys of a JWT issuer'}}]}
  - name: QuorateCertificateEnds
    interval: 1m
    input_series:
      - {series: 'quorate_certificate_end_timestamp_seconds{job="quorate",instance="m1"}', values: '86400x9 9999999x20'}
      - {series: 'quorate_certificate_end_timestamp_seconds{job="quorate",instance="new"}', values: '86400x29'}
      - {series: 'quorate_certificate_start_timestamp_seconds{job="quorate",instance="new"}', values: '0x29'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateCertificateEnds, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1: the certificate expires in 23h 55m 0s'}}]}
      - {eval_time: 15m, alertname: QuorateCertificateEnds, exp_alerts: []}
  - name: QuorateClockWrong
    interval: 1m
    input_series:
      - {series: 'quorate_clock_ahead_seconds{job="quorate",instance="m1"}', values: '-9x9 0x20'}
    alert_rule_test:
      - {eval_time: 8m, alertname: QuorateClockWrong, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1: the clock is off by 9s'}}]}
      - {eval_time: 15m, alertname: QuorateClockWrong, exp_alerts: []}
  - name: QuorateBudgetNearlyUsed
    interval: 1m
    input_series:
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="budget"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: QuorateBudgetNearlyUsed, exp_alerts: []}
      - {eval_time: 8m, alertname: QuorateBudgetNearlyUsed, exp_alerts: [{exp_labels: {job: quorate, severity: warning}, exp_annotations: {summary: 'quorate: clients use over 80% of a budget or limit; `quorate cluster check` names it'}}]}
      - {eval_time: 12m, alertname: QuorateBudgetNearlyUsed, exp_alerts: []}
  - name: QuorateClientsCutOff
    interval: 1m
    input_series:
      - {series: 'quorate_clients_cut_off_total{job="quorate",instance="m1"}', values: '0 1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: QuorateClientsCutOff, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1 disconnected clients that were too slow to read their events'}}]}
      - {eval_time: 30m, alertname: QuorateClientsCutOff, exp_alerts: []}
  - name: QuorateMemoryNearlyFull
    interval: 1m
    input_series:
      - {series: 'quorate_memory_headroom_bytes{job="quorate",instance="m1"}', values: '2048x4 1024x4 0x5'}
      - {series: 'quorate_memory_usable_bytes{job="quorate",instance="m1"}', values: '5000x9 0x5'}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateMemoryNearlyFull, exp_alerts: []}
      - {eval_time: 8m, alertname: QuorateMemoryNearlyFull, exp_alerts: [{exp_labels: {job: quorate, instance: m1, severity: warning}, exp_annotations: {summary: 'm1 has 1kiB of memory left for more data'}}]}
      - {eval_time: 14m, alertname: QuorateMemoryNearlyFull, exp_alerts: []}
  - name: QuorateAuditRecordsLost
    interval: 1m
    input_series:
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="audit_loss",member="2"}', values: '1x5 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: QuorateAuditRecordsLost, exp_alerts: [{exp_labels: {job: quorate, member: "2", severity: warning}, exp_annotations: {summary: 'quorate: the audit log of member 2 has lost records'}}]}
      - {eval_time: 8m, alertname: QuorateAuditRecordsLost, exp_alerts: []}
  - name: QuorateCriticalFinding
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x20'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="member_problem",member="2",severity="critical"}', values: '1x5 stale'}
      # This cause has a rule of its own.
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="writes_stalled",member="2",severity="critical"}', values: '_x8 1x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: QuorateCriticalFinding, exp_alerts: [{exp_labels: {job: quorate, severity: critical}, exp_annotations: {summary: 'quorate: `quorate cluster check` has a critical finding: member_problem'}}]}
      - {eval_time: 15m, alertname: QuorateCriticalFinding, exp_alerts: []}
  - name: a finding that lasts does not hide the next one
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x60'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="certificate",member="2",severity="critical"}', values: '1x60'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="member_problem",member="3",severity="critical"}', values: '_x20 1x25 stale'}
    promql_expr_test:
      - {eval_time: 19m, expr: &findings 'count by (cause) (ALERTS{alertname="QuorateCriticalFinding",alertstate="firing"})', exp_samples: [{labels: '{}', value: 1}]}
      - {eval_time: 23m, expr: *findings, exp_samples: &both [{labels: '{}', value: 1}, {labels: '{cause="member_problem"}', value: 1}]}
      - {eval_time: 44m, expr: *findings, exp_samples: *both}
      - {eval_time: 48m, expr: *findings, exp_samples: [{labels: '{}', value: 1}]}
  - name: another rule's lasting page does not hide a member's second problem
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x30'}
      - {series: 'quorate_disk_free_bytes{job="quorate",instance="m1"}', values: '50x30'}
      - {series: 'quorate_disk_reserve_bytes{job="quorate",instance="m1"}', values: '100x30'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="member_problem",member="1",severity="critical"}', values: '1x19 2x10'}
    promql_expr_test:
      - {eval_time: 19m, expr: *findings, exp_samples: []}
      - {eval_time: 23m, expr: *findings, exp_samples: [{labels: '{cause="member_problem"}', value: 1}]}
  - name: symptoms that take turns page, although their own rules never fire
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x20'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="stale",member="2",severity="critical"}', values: '1 stale 1 stale 1 stale 1 stale 1'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="writes_stalled",member="2",severity="critical"}', values: '_ 1 stale 1 stale 1 stale 1 stale'}
    promql_expr_test:
      - {eval_time: 8m, expr: &pages 'count by (alertname) (ALERTS{severity="critical",alertstate="firing"})', exp_samples: [{labels: '{alertname="QuorateCriticalFinding"}', value: 1}]}
  - name: stalled writes page once, and another voter's fault pages too
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '1x20'}
      - {series: 'quorate_members{job="quorate",instance="m1",role="voter"}', values: '3x20'}
      - {series: 'quorate_cluster_spare_voters{job="quorate",instance="m1"}', values: '0x9 -1x10'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="writes_stalled",member="2",severity="critical"}', values: '1x20'}
      - {series: 'quorate_cluster_findings{job="quorate",instance="m1",cause="unreachable",member="3",severity="critical"}', values: '_x10 1x10'}
    promql_expr_test:
      - {eval_time: 9m, expr: *pages, exp_samples: [{labels: '{alertname="QuorateWritesStalled"}', value: 1}]}
      - {eval_time: 16m, expr: *pages, exp_samples: [{labels: '{alertname="QuorateWritesStalled"}', value: 1}, {labels: '{alertname="QuorateQuorumAtRisk"}', value: 1}]}
  - name: a leader's full disk pages once, and does not hide a lost quorum
    interval: 1m
    input_series:
      - {series: 'quorate_has_leader{job="quorate",instance="m1"}', values: '0x20'}
      - {series: 'quorate_is_leader{job="quorate",instance="m1"}', values: '1x20'}
      - {series: 'quorate_cluster_spare_voters{job="quorate",instance="m1"}', values: '1x9 -1x10'}
      - {series: 'quorate_disk_free_bytes{job="quorate",instance="m1"}', values: '10x20'}
      - {series: 'quorate_disk_reserve_bytes{job="quorate",instance="m1"}', values: '100x20'}
    promql_expr_test:
      - {eval_time: 9m, expr: *pages, exp_samples: [{labels: '{alertname="QuorateDiskFull"}', value: 1}]}
      - {eval_time: 12m, expr: *pages, exp_samples: [{labels: '{alertname="QuorateDiskFull"}', value: 1}, {labels: '{alertname="QuorateNoLeader"}', value: 1}]}
