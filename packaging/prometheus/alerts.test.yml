# Run from this folder: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a total outage raises alerts
    interval: 1m
    input_series:
      - { series: 'up{instance="a", job="log"}', values: 1x10 0x20 }
      - { series: 'up{instance="other", job="web"}', values: 0x30 }
      - { series: 'flowstone_uptime_seconds{instance="a", job="log"}', values: 0+60x10 _x20 }
    alert_rule_test:
      - { eval_time: 9m, alertname: FlowstoneBrokerDown }
      - { eval_time: 9m, alertname: FlowstoneNoMetrics }
      - eval_time: 20m
        alertname: FlowstoneBrokerDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, job: log }
            exp_annotations:
              summary: a does not answer
              description: It was scraped within the last day. Check its log for why it stopped.
              command: journalctl -u flowstone
      - eval_time: 20m
        alertname: FlowstoneNoMetrics
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No broker is scraped
              description: All brokers are down, or Prometheus does not reach them. No other alert is raised meanwhile.
              command: flowstone cluster info

  - name: a group that falls behind raises an alert, one that catches up does not
    interval: 1m
    input_series:
      - { series: 'flowstone_group_lag{group="slow", topic="orders"}', values: 2000+10x60 }
      - { series: 'flowstone_group_lag{group="bursty", topic="orders"}', values: 5000 0+100x50 }
      - { series: 'flowstone_group_lag{group="recovering", topic="orders"}', values: 90000-10x60 }
    alert_rule_test:
      - eval_time: 45m
        alertname: FlowstoneGroupLag
        exp_alerts:
          - exp_labels: { severity: warning, group: slow, topic: orders }
            exp_annotations:
              summary: Group slow falls behind in orders
              description: Its lag has been high for 30 minutes and grows. Its consumers are stopped, stuck or too few.
              command: flowstone group list
