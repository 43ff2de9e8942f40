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

  - name: an old backup raises one alert, also across a change of the controller
    interval: 1m
    input_series:
      - { series: 'flowstone_backup_age_seconds{instance="a"}', values: 0+60x31 0x20 }
      - { series: 'flowstone_backup_age_seconds{instance="b"}', values: 0x31 1920+60x10 0+60x9 }
    alert_rule_test:
      - { eval_time: 30m, alertname: FlowstoneBackupOld }
      - eval_time: 33m
        alertname: FlowstoneBackupOld
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The newest complete backup is 33m 0s old
              description: If the cluster is lost now, so are the records written since then.
              command: flowstone archive status
      - { eval_time: 45m, alertname: FlowstoneBackupOld }

  - name: a lasting outage of parcels raises an alert, a short one, rare misses and a quiet topic do not
    interval: 1m
    input_series:
      - { series: 'flowstone_parcel_direct_bytes_total{instance="a", reason="bucket_away"}', values: 0+600000000x30 }
      - { series: 'flowstone_parcel_direct_bytes_total{instance="b", reason="bucket_away"}', values: 0x15 600000000x15 }
      - { series: 'flowstone_parcel_direct_bytes_total{instance="b", reason="quiet"}', values: 0+6000000x30 }
      - { series: 'flowstone_parcel_direct_bytes_total{instance="c", reason="deadline"}', values: 0+6000000x30 }
      - { series: 'flowstone_parcel_bytes_total{instance="a", operation="put"}', values: 0x30 }
      - { series: 'flowstone_parcel_bytes_total{instance="b", operation="put"}', values: 0x30 }
      - { series: 'flowstone_parcel_bytes_total{instance="c", operation="put"}', values: 0+600000000x30 }
    alert_rule_test:
      - eval_time: 20m
        alertname: FlowstoneParcelsBypassed
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: a sends 10MB/s across zones, and not in parcels
              description: No record is at risk. At 2 cents a GB, each MB/s costs 52 dollars a month for each replica in another zone.
              command: flowstone cluster health

  - name: parcels that stay in the bucket raise an alert
    interval: 1m
    input_series:
      - { series: 'flowstone_parcel_requests_total{instance="a", operation="put", result="ok"}', values: 0+240x30 }
      - { series: 'flowstone_parcel_requests_total{instance="a", operation="delete", result="ok"}', values: 0x30 }
      - { series: 'flowstone_parcel_requests_total{instance="b", operation="put", result="ok"}', values: 0+240x30 }
      - { series: 'flowstone_parcel_requests_total{instance="b", operation="delete", result="ok"}', values: 0+235x30 }
    alert_rule_test:
      - eval_time: 20m
        alertname: FlowstoneParcelsNotDeleted
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: a cannot delete its parcels
              description: They pile up in the bucket, and cost storage. The keys may lack the permission to delete.
              command: journalctl -u flowstone

  - name: a broker that cannot upload raises alerts, one with rare errors and a first upload does not
    interval: 1m
    input_series:
      - { series: 'flowstone_archive_requests_total{instance="a", operation="put", result="given_up"}', values: 0+2x60 }
      - { series: 'flowstone_archive_requests_total{instance="b", operation="put", result="failed"}', values: 0+2x60 }
      - { series: 'flowstone_archive_requests_total{instance="b", operation="put", result="ok"}', values: 0+100x60 }
      - { series: 'flowstone_archive_pending_bytes{instance="a"}', values: 0+200000000x60 }
      - { series: 'flowstone_archive_pending_bytes{instance="b"}', values: 900000000000-1000000000x60 }
      - { series: 'flowstone_archive_objects_missing{instance="a"}', values: 0x49 3x10 }
      - { series: 'flowstone_archive_offsets_at_risk{instance="a", topic="orders", partition="2", offsets="0-999"}', values: 1000x60 }
      - { series: 'flowstone_archive_offsets_at_risk{instance="b"}', values: 0x60 }
      - { series: 'flowstone_archive_backups_damaged{instance="a"}', values: 2x60 }
    alert_rule_test:
      - eval_time: 45m
        alertname: FlowstoneRecordsAtRisk
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, topic: orders, partition: "2", offsets: 0-999 }
            exp_annotations:
              summary: The archive has lost offsets 0-999 of orders/2
              description: No broker has uploaded them again. No backup is complete meanwhile.
              command: flowstone archive status
      - eval_time: 45m
        alertname: FlowstoneBackupsDamaged
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: 2 backups lack files
              description: They cannot be restored whole. One of them may be the last that has a deleted topic.
              command: flowstone backup list
      - eval_time: 45m
        alertname: FlowstoneArchiveFails
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: Requests of a to the archive fail
              description: Its new records are not backed up, and its readers of old records wait.
              command: flowstone archive status
      - eval_time: 45m
        alertname: FlowstoneArchiveBacklog
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: Uploads of a fall behind
              description: Records arrive faster than they reach the archive, and stay on the disk meanwhile.
              command: flowstone archive status
      - { eval_time: 45m, alertname: FlowstoneArchiveObjectsMissing }
      - eval_time: 50m
        alertname: FlowstoneArchiveObjectsMissing
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The archive lacks 3 objects
              description: Something other than the cluster deletes them, such as a lifecycle rule of the bucket.
              command: flowstone backup verify

  - name: a mirror without a copier raises an alert across a change of the controller, a synced one does not
    interval: 1m
    input_series:
      - { series: 'flowstone_mirror_synced_age_seconds{instance="a", mirror="edge"}', values: 0+60x6 stale }
      - { series: 'flowstone_mirror_synced_age_seconds{instance="b", mirror="edge"}', values: _x7 420+60x3 5x10 }
      - { series: 'flowstone_mirror_synced_age_seconds{instance="a", mirror="standby"}', values: 5x20 }
      - { series: 'flowstone_mirror_partitions_stopped{instance="a", mirror="standby"}', values: 0x14 2x5 }
      - { series: 'flowstone_mirror_access_problems{instance="a", mirror="standby"}', values: 1 1 0x7 2x10 }
    alert_rule_test:
      - { eval_time: 6m, alertname: FlowstoneMirrorAccessDiffers }
      - eval_time: 17m
        alertname: FlowstoneMirrorAccessDiffers
        exp_alerts:
          - exp_labels: { severity: warning, mirror: standby }
            exp_annotations:
              summary: The users, ACLs or quotas of mirror standby are out of step
              description: After a promotion, clients may be allowed more or less than at the source.
              command: flowstone mirror describe NAME
      - { eval_time: 7m, alertname: FlowstoneMirrorBehind }
      - eval_time: 8m
        alertname: FlowstoneMirrorBehind
        exp_alerts:
          - exp_labels: { severity: warning, mirror: edge }
            exp_annotations:
              summary: Mirror edge was not synced for 8m 0s
              description: If its source is lost now, so may be the records written since then.
              command: flowstone mirror list
      - { eval_time: 12m, alertname: FlowstoneMirrorBehind }
      - { eval_time: 14m, alertname: FlowstoneMirrorStopped }
      - eval_time: 17m
        alertname: FlowstoneMirrorStopped
        exp_alerts:
          - exp_labels: { severity: critical, mirror: standby }
            exp_annotations:
              summary: Mirror standby has 2 stopped partitions
              description: They stay readable, but get no more records until an operator acts.
              command: flowstone mirror describe NAME

  - name: a dead broker that cannot be healed raises one alert from whichever broker is the controller
    interval: 1m
    input_series:
      - { series: 'flowstone_autopilot_cannot_heal{instance="a"}', values: 0 1 0x3 1x4 stale }
      - { series: 'flowstone_autopilot_cannot_heal{instance="b"}', values: _x11 1x4 0x5 }
    alert_rule_test:
      - { eval_time: 1m, alertname: FlowstoneCannotHeal }
      - { eval_time: 5m, alertname: FlowstoneCannotHeal }
      - eval_time: 12m
        alertname: FlowstoneCannotHeal
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The autopilot cannot replace the replicas of a dead broker
              description: They stay missing until you act, usually by starting that broker or adding one.
              command: flowstone autopilot
      - { eval_time: 18m, alertname: FlowstoneCannotHeal }

  - name: a stalled queue raises one alert across a change of the leader, and lost jobs another, but dead letters none
    interval: 1m
    input_series:
      - { series: 'flowstone_queue_stalled_partitions{instance="a", queue="mail", topic="jobs"}', values: 0 1 0x2 2x2 stale }
      - { series: 'flowstone_queue_stalled_partitions{instance="b", queue="mail", topic="jobs"}', values: 0x7 2x4 0x20 }
      - { series: 'flowstone_queue_finished_total{instance="a", queue="mail", topic="jobs", outcome="dead_letter"}', values: 0+1x30 }
      - { series: 'flowstone_queue_finished_total{instance="a", queue="mail", topic="jobs", outcome="removed"}', values: 0x9 7x20 }
    alert_rule_test:
      - { eval_time: 7m, alertname: FlowstoneQueueStalled }
      - eval_time: 11m
        alertname: FlowstoneQueueStalled
        exp_alerts:
          - exp_labels: { severity: warning, queue: mail, topic: jobs }
            exp_annotations:
              summary: Queue mail is stalled in 2 partitions of jobs
              description: Records cannot be read, dead letters cannot be written, or too many records are open or locked.
              command: flowstone queue describe NAME
      - { eval_time: 14m, alertname: FlowstoneQueueStalled }
      - { eval_time: 9m, alertname: FlowstoneQueueLosesJobs }
      - eval_time: 10m
        alertname: FlowstoneQueueLosesJobs
        exp_alerts:
          - exp_labels: { severity: warning, queue: mail, topic: jobs, outcome: removed }
            exp_annotations:
              summary: "Queue mail has lost jobs of jobs: removed"
              description: Dropped jobs have failed in a queue without a dead-letter topic. Removed ones were deleted from the topic before they were done. The log of the partition's leader says "records that were rejected" or "before the queue had finished them", with an offset.
              command: journalctl -u flowstone
      - { eval_time: 28m, alertname: FlowstoneQueueLosesJobs }

  - name: a backlog that ages raises an alert, but neither a delayed job nor a backlog that shrinks
    interval: 1m
    input_series:
      - { series: 'flowstone_queue_oldest_open_seconds{instance="a", queue="mail", topic="jobs"}', values: 0+60x40 }
      - { series: 'flowstone_queue_oldest_open_seconds{instance="a", queue="shrinking", topic="jobs"}', values: 9000-60x40 }
      - { series: 'flowstone_queue_oldest_open_seconds{instance="a", queue="delayed", topic="jobs"}', values: 0+60x40 }
      - { series: 'flowstone_queue_lag{instance="a", queue="delayed", topic="jobs"}', values: 5x40 }
      - { series: 'flowstone_queue_open{instance="a", queue="delayed", topic="jobs", state="waiting"}', values: 1x40 }
      - { series: 'flowstone_queue_finished_total{instance="a", queue="delayed", topic="jobs", outcome="accepted"}', values: 0+9x40 }
      - { series: 'flowstone_queue_oldest_open_seconds{instance="a", queue="delayed-and-stopped", topic="jobs"}', values: 0+60x40 }
      - { series: 'flowstone_queue_lag{instance="a", queue="delayed-and-stopped", topic="jobs"}', values: 5x40 }
      - { series: 'flowstone_queue_open{instance="a", queue="delayed-and-stopped", topic="jobs", state="waiting"}', values: 1x40 }
      - { series: 'flowstone_queue_finished_total{instance="a", queue="delayed-and-stopped", topic="jobs", outcome="accepted"}', values: 0x40 }
    alert_rule_test:
      - { eval_time: 29m, alertname: FlowstoneQueueBacklogAging }
      - eval_time: 35m
        alertname: FlowstoneQueueBacklogAging
        exp_alerts:
          - exp_labels: { severity: warning, queue: mail, topic: jobs }
            exp_annotations:
              summary: Queue mail falls behind in jobs
              description: Its oldest job has waited for over 15 minutes, and the age grows. The queue is paused, or its workers are stopped, stuck or too few.
              command: flowstone queue describe NAME
          - exp_labels: { severity: warning, queue: delayed-and-stopped, topic: jobs }
            exp_annotations:
              summary: Queue delayed-and-stopped falls behind in jobs
              description: Its oldest job has waited for over 15 minutes, and the age grows. The queue is paused, or its workers are stopped, stuck or too few.
              command: flowstone queue describe NAME

  - name: a hold warns at half of its bound, and is critical at the bound
    interval: 1m
    input_series:
      - { series: 'flowstone_queue_held_bytes{instance="a", queue="mail", topic="jobs"}', values: 0+10x10 }
      - { series: 'flowstone_queue_hold_limit_bytes{instance="a", queue="mail", topic="jobs"}', values: 100x10 }
    alert_rule_test:
      - { eval_time: 4m, alertname: FlowstoneQueueFilling }
      - eval_time: 7m
        alertname: FlowstoneQueueFilling
        exp_alerts:
          - exp_labels: { severity: warning, queue: mail, topic: jobs }
            exp_annotations:
              summary: Queue mail nears its bound in jobs
              description: It has used half of its hold in a partition. At the bound, producers are refused.
              command: flowstone queue describe NAME
      - { eval_time: 9m, alertname: FlowstoneQueueFull }
      - eval_time: 10m
        alertname: FlowstoneQueueFull
        exp_alerts:
          - exp_labels: { severity: critical, queue: mail, topic: jobs }
            exp_annotations:
              summary: Queue mail is full in jobs
              description: Producers of a partition get QUEUE_FULL until its oldest job is finished.
              command: flowstone queue describe NAME

  - name: a deleted topic of a queue raises an alert, one that is created again at once does not
    interval: 1m
    input_series:
      - { series: 'flowstone_queue_topic_missing{instance="a", queue="mail", topic="jobs"}', values: 0 1 0x2 1x10 }
    alert_rule_test:
      - { eval_time: 7m, alertname: FlowstoneQueueTopicMissing }
      - eval_time: 11m
        alertname: FlowstoneQueueTopicMissing
        exp_alerts:
          - exp_labels: { severity: warning, queue: mail, topic: jobs }
            exp_annotations:
              summary: Topic jobs of queue mail was deleted
              description: Its unfinished jobs are gone, and the queue gets no new ones from it.
              command: flowstone queue describe NAME

  - name: a table that gets no commits raises an alert, another group with the same lag does not
    interval: 1m
    input_series:
      - { series: 'flowstone_group_lag_seconds{instance="a", group="tables.orders", topic="orders"}', values: 0+60x30 }
      - { series: 'flowstone_group_lag_seconds{instance="a", group="billing", topic="orders"}', values: 0+60x30 }
    alert_rule_test:
      - { eval_time: 24m, alertname: FlowstoneTableBehind }
      - eval_time: 28m
        alertname: FlowstoneTableBehind
        exp_alerts:
          - exp_labels: { severity: warning, group: tables.orders, topic: orders }
            exp_annotations:
              summary: The table of group tables.orders is behind orders
              description: Its writers are stopped, too few, or cannot commit. Retention does not wait for them.
              command: flowstone table describe NAME --in LAKE

  - name: a pipe whose runners are gone or held up raises an alert, one whose standby has taken over does not
    interval: 1m
    input_series:
      - { series: 'flowstone_pipe_ready{instance="a", pipe="shop"}', values: 1x3 stale }
      - { series: 'flowstone_pipe_standby{instance="a", pipe="shop"}', values: 0x3 stale }
      - { series: 'flowstone_pipe_ready{instance="b", pipe="shop"}', values: 1x11 0x10 }
      - { series: 'flowstone_pipe_standby{instance="b", pipe="shop"}', values: 1x3 0x18 }
      - { series: 'flowstone_pipe_ready{instance="c", pipe="shop"}', values: 1x22 }
      - { series: 'flowstone_pipe_standby{instance="c", pipe="shop"}', values: 1x22 }
    alert_rule_test:
      - { eval_time: 11m, alertname: FlowstonePipeDown }
      - eval_time: 19m
        alertname: FlowstonePipeDown
        exp_alerts:
          - exp_labels: { severity: critical, pipe: shop }
            exp_annotations:
              summary: Pipe shop has no runner that works
              description: It has ended or is held up. Meanwhile its slot holds WAL, or its topics lose records to retention.
              command: flowstone pipe list

  - name: vanished files raise an alert for an hour
    interval: 1m
    input_series:
      - { series: 'flowstone_files_vanished_total{instance="a"}', values: 0x5 1x80 }
    alert_rule_test:
      - { eval_time: 4m, alertname: FlowstoneFilesVanished }
      - eval_time: 30m
        alertname: FlowstoneFilesVanished
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: Another program has deleted, moved or replaced files of a
              description: The broker writes again what it has open. Stop that program, and do not kill the broker.
              command: flowstone cluster health
      - { eval_time: 75m, alertname: FlowstoneFilesVanished }

  - name: a shared limit warns at 80 %, and is critical when it is used up
    interval: 1m
    input_series:
      - { series: 'flowstone_limit_used{instance="a", limit="acls"}', values: 79x9 80x9 100x9 }
      - { series: 'flowstone_limit_max{instance="a", limit="acls"}', values: 100x29 }
    alert_rule_test:
      - { eval_time: 9m, alertname: FlowstoneLimitNearlyUsedUp }
      - eval_time: 19m
        alertname: FlowstoneLimitNearlyUsedUp
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, limit: acls }
            exp_annotations:
              summary: acls is nearly used up on a
              description: All clients share this limit. The command names who uses most, and how to raise or free it.
              command: flowstone cluster limits -o wide
      - { eval_time: 19m, alertname: FlowstoneLimitUsedUp }
      - eval_time: 29m
        alertname: FlowstoneLimitUsedUp
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, limit: acls }
            exp_annotations:
              summary: acls is used up on a
              description: Clients that need more of it are refused. The command names who uses most, and how to raise or free it.
              command: flowstone cluster limits -o wide

  - name: a space warns at 80 % of a limit, and is critical when its disk is full
    interval: 1m
    input_series:
      - { series: 'flowstone_space_used{instance="a", space="ads", limit="disk_bytes"}', values: 79x9 80x9 100x9 }
      - { series: 'flowstone_space_limit{instance="a", space="ads", limit="disk_bytes"}', values: 100x29 }
      - { series: 'flowstone_space_full{instance="a", space="ads", limit="disk_bytes"}', values: 0x19 1x9 }
    alert_rule_test:
      - { eval_time: 9m, alertname: FlowstoneSpaceNearlyFull }
      - eval_time: 19m
        alertname: FlowstoneSpaceNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, space: ads, limit: disk_bytes }
            exp_annotations:
              summary: Space ads has used 80 % of its limit on disk_bytes
              description: At the limit, its clients are refused. Its owner can free some, and an administrator can raise the limit.
              command: flowstone space describe NAME
      - { eval_time: 19m, alertname: FlowstoneSpaceFull }
      - eval_time: 29m
        alertname: FlowstoneSpaceFull
        exp_alerts:
          - exp_labels: { severity: critical, space: ads }
            exp_annotations:
              summary: Space ads is full
              description: Its producers get SPACE_FULL until it has room again. Other spaces go on.
              command: flowstone space describe NAME

  - name: a loss raises one alert until it is acknowledged, and a short trial one for ten minutes
    interval: 1m
    input_series:
      - { series: 'flowstone_lost_ranges_unacknowledged{instance="a"}', values: 1x9 0x9 }
      - { series: 'flowstone_lost_ranges_unacknowledged{instance="b"}', values: 1x9 0x9 }
      - { series: 'flowstone_brokers_on_trial{instance="a"}', values: 0 1 0x17 }
    alert_rule_test:
      - { eval_time: 15m, alertname: FlowstoneLossNotAcknowledged }
      - eval_time: 5m
        alertname: FlowstoneLossNotAcknowledged
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Partitions have lost records, and nobody has acknowledged that
              description: Reads and appends by key may fail until then. The health names the topics.
              command: flowstone cluster health
      - { eval_time: 15m, alertname: FlowstoneBrokerOnTrial }
      - eval_time: 5m
        alertname: FlowstoneBrokerOnTrial
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A broker keeps failing, and was on trial in the last ten minutes
              description: It gets no leaderships and no new replicas during a trial. Check its log, its memory and its network.
              command: flowstone cluster health

  - name: a clock that stays behind raises alerts, a leap that is confirmed at once and a wait of an hour do not
    interval: 1m
    input_series:
      - { series: 'flowstone_clock_wrong{instance="a"}', values: 1x80 }
      - { series: 'flowstone_clock_wrong{instance="b"}', values: 0x3 1 0x75 }
      - { series: 'flowstone_expiry_delay_seconds{instance="b"}', values: 86400x80 }
      - { series: 'flowstone_expiry_paused{instance="c"}', values: 0x15 1x60 0x4 }
    alert_rule_test:
      - eval_time: 4m
        alertname: FlowstoneClockWrong
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: The clock of a is far from the other brokers' or from its last run
              description: If all clocks are ahead, data is deleted early after an hour. A clock that is behind fills disks.
              command: flowstone cluster health
      - eval_time: 75m
        alertname: FlowstoneExpiryHeldUp
        exp_alerts:
          - exp_labels: { severity: warning, instance: b }
            exp_annotations:
              summary: b deletes old data late or not at all
              description: A broker's clock is earlier or cannot be read, so disks may fill up.
              command: flowstone cluster health
