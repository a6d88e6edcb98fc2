# Tests for alerts that take a week to fire. The rules are evaluated hourly, because every minute would take 30 s to run.
rule_files: [alerts.yml]
evaluation_interval: 1h
tests:
  - name: QuorateUpgradeUnfinished
    interval: 1m
    input_series:
      - {series: 'quorate_rules_version_known{job="quorate",instance="m1"}', values: '2x10600'}
      - {series: 'quorate_rules_version{job="quorate",instance="m1"}', values: '1x10300 2x300'}
    alert_rule_test:
      - {eval_time: 170h, alertname: QuorateUpgradeUnfinished, exp_alerts: [{exp_labels: {job: quorate, severity: info}, exp_annotations: {summary: 'quorate: all members run the new release; run `quorate cluster upgrade` to raise the cluster version'}}]}
      - {eval_time: 175h, alertname: QuorateUpgradeUnfinished, exp_alerts: []}
