# Alerts for Flowstone. `instance` is a broker's admin listener (listen.admin), scraped at /metrics
# every 15 s or more often. docs/operate/monitoring.md lists each alert with a diagnostic command and a remedy.

groups:
  - name: flowstone-availability
    rules:
      - alert: FlowstoneNoMetrics
        expr: absent(flowstone_uptime_seconds)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No broker is scraped
          description: All brokers are down, or Prometheus does not reach them. No other alert is raised meanwhile.
          command: flowstone cluster info
      - alert: FlowstoneBrokerDown
        expr: up == 0 and on (instance, job) present_over_time(flowstone_uptime_seconds[1d])
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: It was scraped within the last day. Check its log for why it stopped.
          command: journalctl -u flowstone
      - alert: FlowstoneNoController
        expr: sum(flowstone_controller) < 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No broker is the controller
          description: Topics and leaderships cannot change. Start the brokers that vote on the metadata.
          command: flowstone cluster info
      - alert: FlowstonePartitionsLeaderless
        expr: max(flowstone_partitions_leaderless) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions have no leader"
          description: They cannot be written or read. Start the brokers that hold them.
          command: flowstone cluster health
      - alert: FlowstonePartitionsUnderReplicated
        expr: sum(flowstone_partitions_under_replicated) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          description: Losing one more broker may make them unavailable. A replica is down, far behind or failed.
          command: flowstone cluster health
      - alert: FlowstoneBrokerFenced
        expr: max(flowstone_brokers_fenced) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} brokers are fenced"
          description: The controller has received no heartbeat from them for limits.broker_session_timeout.
          command: flowstone broker-admin list
      - alert: FlowstoneClockWrong
        expr: flowstone_clock_wrong == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} is far from the other brokers' or from its last run
          description: If all clocks are ahead, data is deleted early after an hour. A clock that is behind fills disks.
          command: flowstone cluster health
      - alert: FlowstoneExpiryHeldUp
        expr: flowstone_expiry_paused == 1 or flowstone_expiry_delay_seconds > 3600
        for: 70m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} deletes old data late or not at all"
          description: A broker's clock is earlier or cannot be read, so disks may fill up.
          command: flowstone cluster health
      - alert: FlowstoneBrokerDegraded
        expr: flowstone_degraded == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is much slower than the other brokers"
          description: Its flushes or its network are slow. Others lead in its place, so losing one of them slows writes.
          command: flowstone cluster health
      - alert: FlowstoneBrokerOnTrial
        expr: max without (instance, pod) (max_over_time(flowstone_brokers_on_trial[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "A broker keeps failing, and was on trial in the last ten minutes"
          description: It gets no leaderships and no new replicas during a trial. Check its log, its memory and its network.
          command: flowstone cluster health
      - alert: FlowstoneCannotHeal
        expr: max(flowstone_autopilot_cannot_heal) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The autopilot cannot replace the replicas of a dead broker
          description: They stay missing until you act, usually by starting that broker or adding one.
          command: flowstone autopilot
      - alert: FlowstoneElections
        expr: increase(flowstone_elections_total[15m]) > 3 * flowstone_replicas
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Frequent leader elections on {{ $labels.instance }}
          description: Its network, processor or disk makes it miss heartbeats.
          command: flowstone cluster health --watch
      - alert: FlowstoneRestarts
        expr: changes(flowstone_process_start_time_seconds[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarts repeatedly"
          description: Check its log for the cause.
          command: journalctl -u flowstone

  - name: flowstone-disks
    rules:
      - alert: FlowstoneDiskHangs
        expr: flowstone_disk_hangs > 0
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} hangs
          description: Check that its volume is attached and not frozen. Stop no other broker until it answers.
          command: flowstone cluster health
      - alert: FlowstonePartitionsReadOnly
        expr: flowstone_partitions_read_only > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} refuse writes because the disk is full"
          description: Free disk space, lower retention.ms or retention.bytes, or delete topics. Retention keeps the jobs that a queue holds, so run its workers. Writes then resume.
          command: df DATA_DIR
      - alert: FlowstoneDiskAlmostFull
        expr: flowstone_disk_free_bytes < 0.1 * flowstone_disk_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less than a tenth of its disk left"
          description: Writes are refused when free space falls below storage.free_bytes_min. The autopilot shows whether replicas can leave.
          command: flowstone autopilot
      - alert: FlowstoneDiskFullWithinADay
        expr: predict_linear(flowstone_disk_free_bytes[6h], 86400) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} will run out of disk space within a day, at the rate of the last six hours"
          description: If the autopilot finds no space on other brokers, lower retention, add a broker, or give it a larger disk.
          command: flowstone autopilot
      - alert: FlowstoneReplicaEnded
        expr: increase(flowstone_replicas_ended_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: A write or a flush failed on {{ $labels.instance }}
          description: The partition reopens its log automatically. If the failure repeats, replace the disk.
          command: dmesg
      - alert: FlowstonePartitionsFailed
        expr: flowstone_partitions_failed > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.instance }} have failed"
          description: Their log cannot be opened, is lost or quarantined. /readyz of that broker names them.
          command: curl -s http://ADMIN/readyz
      - alert: FlowstonePartitionsQuarantined
        expr: flowstone_partitions_quarantined > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} need an operator"
          description: The only replica is damaged; flowstone partition recover continues with what is left, or from a backup.
          command: curl -s http://ADMIN/readyz
      - alert: FlowstoneReplicaNotReplaced
        expr: flowstone_replicas_lost > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} lost replicas of {{ $labels.instance }} are not replaced"
          description: The cluster replaces them by itself while their groups have a majority and there is a controller.
          command: flowstone cluster health
      - alert: FlowstoneReplicasSetAside
        expr: flowstone_replicas_set_aside > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value }} directories that a recovery has given up"
          description: Check whether their records are still needed, then delete the directories.
          command: ls DATA_DIR/set-aside
      - alert: FlowstoneFilesVanished
        expr: increase(flowstone_files_vanished_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: Another program has deleted, moved or replaced files of {{ $labels.instance }}
          description: The broker writes again what it has open. Stop that program, and do not kill the broker.
          command: flowstone cluster health
      - alert: FlowstoneRecordsLost
        expr: flowstone_replicas_diverged > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.instance }} had committed records that their leaders lack"
          description: A data directory was restored from a copy. The broker's log names partitions, offsets and folders.
          command: flowstone cluster health
      - alert: FlowstoneLossNotAcknowledged
        expr: max without (instance, pod) (flowstone_lost_ranges_unacknowledged) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Partitions have lost records, and nobody has acknowledged that"
          description: Reads and appends by key may fail until then. The health names the topics.
          command: flowstone cluster health
      - alert: FlowstoneDirectoryOutdated
        expr: flowstone_directory_outdated > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The data directory of {{ $labels.instance }} is an older copy
          description: Its replicas vote only while all replicas of their partition run. Start all brokers.
          command: flowstone cluster health
      - alert: FlowstoneRotNotRepaired
        expr: flowstone_rotten_ranges_total - flowstone_repaired_ranges_total > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Damaged bytes on the disk of {{ $labels.instance }}
          description: They were not repaired, because no other replica exists or is reachable.
          command: flowstone cluster health
      - alert: FlowstoneReplicasDiffer
        expr: increase(flowstone_replica_differences_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: A replica of {{ $labels.instance }} has other records than one of another broker
          description: A majority replaces the wrong replica. Without one, all copies stay until you choose.
          command: flowstone cluster health
      - alert: FlowstoneFlushSlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(flowstone_flush_latency_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: p99 flush latency is {{ $value }} s on {{ $labels.instance }}
          description: The disk is slow or shared. Its leaderships can be moved elsewhere meanwhile.
          command: iostat -x 1

  - name: flowstone-backups
    rules:
      # Six times the default of backup.interval. Raise it if you raise that.
      - alert: FlowstoneBackupOld
        expr: max(flowstone_backup_age_seconds) > 1800
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The newest complete backup is {{ $value | humanizeDuration }} old"
          description: If the cluster is lost now, so are the records written since then.
          command: flowstone archive status
      - alert: FlowstoneArchiveObjectsMissing
        expr: max(flowstone_archive_objects_missing) > 0
        labels: { severity: critical }
        annotations:
          summary: "The archive lacks {{ $value }} objects"
          description: Something other than the cluster deletes them, such as a lifecycle rule of the bucket.
          command: flowstone backup verify
      - alert: FlowstoneRecordsAtRisk
        expr: flowstone_archive_offsets_at_risk > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The archive has lost offsets {{ $labels.offsets }} of {{ $labels.topic }}/{{ $labels.partition }}"
          description: No broker has uploaded them again. No backup is complete meanwhile.
          command: flowstone archive status
      - alert: FlowstoneBackupsDamaged
        expr: max(flowstone_archive_backups_damaged) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} backups lack files"
          description: They cannot be restored whole. One of them may be the last that has a deleted topic.
          command: flowstone backup list
      - alert: FlowstoneArchiveFails
        expr: sum by (instance) (rate(flowstone_archive_requests_total{result=~"failed|given_up"}[5m])) > 0.1 * sum by (instance) (rate(flowstone_archive_requests_total[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Requests of {{ $labels.instance }} to the archive fail"
          description: Its new records are not backed up, and its readers of old records wait.
          command: flowstone archive status
      - alert: FlowstoneArchiveBacklog
        expr: min_over_time(flowstone_archive_pending_bytes[30m]) > 1e9 and deriv(flowstone_archive_pending_bytes[30m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Uploads of {{ $labels.instance }} fall behind"
          description: Records arrive faster than they reach the archive, and stay on the disk meanwhile.
          command: flowstone archive status

  - name: flowstone-parcels
    rules:
      # The reasons that are left out are no faults: parcels would not pay, or have no loader.
      - alert: FlowstoneParcelsBypassed
        expr: sum by (instance) (rate(flowstone_parcel_direct_bytes_total{reason=~"no_bucket|bucket_away|loader_away|put_failed|load_failed|deadline|memory|short_timeout"}[5m])) > 0.25 * sum by (instance) (rate(flowstone_parcel_bytes_total{operation="put"}[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sends {{ $value | humanize }}B/s across zones, and not in parcels"
          description: No record is at risk. At 2 cents a GB, each MB/s costs 52 dollars a month for each replica in another zone.
          command: flowstone cluster health
      - alert: FlowstoneParcelsNotDeleted
        expr: sum by (instance) (rate(flowstone_parcel_requests_total{operation="delete", result="ok"}[5m])) < 0.5 * sum by (instance) (rate(flowstone_parcel_requests_total{operation="put", result="ok"}[5m]))
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot delete its parcels"
          description: They pile up in the bucket, and cost storage. The keys may lack the permission to delete.
          command: journalctl -u flowstone

  - name: flowstone-mirrors
    rules:
      # Raise the limit for a mirror whose link is down for longer by design.
      - alert: FlowstoneMirrorBehind
        expr: max by (mirror) (flowstone_mirror_synced_age_seconds) > 300
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Mirror {{ $labels.mirror }} was not synced for {{ $value | humanizeDuration }}"
          description: If its source is lost now, so may be the records written since then.
          command: flowstone mirror list
      - alert: FlowstoneMirrorStopped
        expr: max by (mirror) (flowstone_mirror_partitions_stopped) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Mirror {{ $labels.mirror }} has {{ $value }} stopped partitions"
          description: They stay readable, but get no more records until an operator acts.
          command: flowstone mirror describe NAME
      - alert: FlowstoneMirrorAccessDiffers
        expr: max by (mirror) (flowstone_mirror_access_problems) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The users, ACLs or quotas of mirror {{ $labels.mirror }} are out of step"
          description: After a promotion, clients may be allowed more or less than at the source.
          command: flowstone mirror describe NAME

  # The runners of pipes serve these metrics, with --metrics.
  - name: flowstone-pipes
    rules:
      - alert: FlowstonePipeDown
        expr: max by (pipe) (present_over_time(flowstone_pipe_ready[1d])) unless on (pipe) (flowstone_pipe_ready == 1 unless flowstone_pipe_standby == 1)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Pipe {{ $labels.pipe }} has no runner that works"
          description: It has ended or is held up. Meanwhile its slot holds WAL, or its topics lose records to retention.
          command: flowstone pipe list
      - alert: FlowstonePipeBehind
        expr: max by (pipe) (flowstone_pipe_lag_offsets) > 100000 or max by (pipe) (flowstone_pipe_lag_bytes) > 1073741824
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Pipe {{ $labels.pipe }} is far behind"
          description: Its destination is slower than its source.
          command: flowstone pipe list
      # Keep the limit well below the free space of the database's disk.
      - alert: FlowstonePipeHoldsWal
        expr: max by (pipe) (flowstone_pipe_held_bytes) > 10737418240
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The slot of pipe {{ $labels.pipe }} holds {{ $value | humanize1024 }}B of WAL"
          description: PostgreSQL stops if its disk fills up. A long transaction in the database holds WAL too.
          command: flowstone pipe list
      - alert: FlowstonePipeRejects
        expr: sum by (pipe) (increase(flowstone_pipe_bad_records_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Pipe {{ $labels.pipe }} has set bad records aside"
          description: They are in its dead letters, and not at its destination.
          command: flowstone pipe list

  - name: flowstone-load
    rules:
      - alert: FlowstoneGroupLag
        expr: min_over_time(flowstone_group_lag[30m]) > 1000 and deriv(flowstone_group_lag[30m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} falls behind in {{ $labels.topic }}"
          description: Its lag has been high for 30 minutes and grows. Its consumers are stopped, stuck or too few.
          command: flowstone group list
      - alert: FlowstoneTableBehind
        expr: max by (group, topic) (flowstone_group_lag_seconds{group=~"tables[.].+"}) > 900
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The table of group {{ $labels.group }} is behind {{ $labels.topic }}"
          description: Its writers are stopped, too few, or cannot commit. Retention does not wait for them.
          command: flowstone table describe NAME --in LAKE
      - alert: FlowstoneQueueStalled
        expr: sum by (queue, topic) (flowstone_queue_stalled_partitions) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} is stalled in {{ $value }} partitions of {{ $labels.topic }}"
          description: Records cannot be read, dead letters cannot be written, or too many records are open or locked.
          command: flowstone queue describe NAME
      # Delayed jobs grow old on purpose. A queue that has some is behind only if its other jobs need over 15 minutes.
      - alert: FlowstoneQueueBacklogAging
        expr: >-
          max by (queue, topic) (flowstone_queue_oldest_open_seconds) > 900
          and max by (queue, topic) (flowstone_queue_oldest_open_seconds)
            > max by (queue, topic) (flowstone_queue_oldest_open_seconds offset 10m)
          unless (
            sum by (queue, topic) (flowstone_queue_open{state="waiting"}) > 0
            and sum by (queue, topic) (flowstone_queue_lag) - sum by (queue, topic) (flowstone_queue_open{state=~"waiting|blocked"})
              <= sum by (queue, topic) (increase(flowstone_queue_finished_total[15m]))
          )
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} falls behind in {{ $labels.topic }}"
          description: Its oldest job has waited for over 15 minutes, and the age grows. The queue is paused, or its workers are stopped, stuck or too few.
          command: flowstone queue describe NAME
      - alert: FlowstoneQueueFilling
        expr: max by (queue, topic) (flowstone_queue_held_bytes / flowstone_queue_hold_limit_bytes) >= 0.5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} nears its bound in {{ $labels.topic }}"
          description: It has used half of its hold in a partition. At the bound, producers are refused.
          command: flowstone queue describe NAME
      - alert: FlowstoneQueueFull
        expr: max by (queue, topic) (flowstone_queue_held_bytes / flowstone_queue_hold_limit_bytes) >= 1
        labels: { severity: critical }
        annotations:
          summary: "Queue {{ $labels.queue }} is full in {{ $labels.topic }}"
          description: Producers of a partition get QUEUE_FULL until its oldest job is finished.
          command: flowstone queue describe NAME
      - alert: FlowstoneQueueLosesJobs
        expr: sum by (queue, topic, outcome) (increase(flowstone_queue_finished_total{outcome=~"dropped|removed"}[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} has lost jobs of {{ $labels.topic }}: {{ $labels.outcome }}"
          description: Dropped jobs have failed in a queue without a dead-letter topic. Removed ones were deleted from the topic before they were done. The log of the partition's leader says "records that were rejected" or "before the queue had finished them", with an offset.
          command: journalctl -u flowstone
      - alert: FlowstoneQueueTopicMissing
        expr: max by (queue, topic) (flowstone_queue_topic_missing) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Topic {{ $labels.topic }} of queue {{ $labels.queue }} was deleted"
          description: Its unfinished jobs are gone, and the queue gets no new ones from it.
          command: flowstone queue describe NAME
      - alert: FlowstoneProduceSlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(flowstone_request_latency_seconds_bucket{api="Produce"}[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: p99 produce latency is {{ $value }} s on {{ $labels.instance }}
          description: The disks of a majority, the network between brokers or the processor cannot keep up.
          command: flowstone cluster health
      - alert: FlowstoneProducersWait
        expr: rate(flowstone_produce_waits_total[5m]) > 10
        for: 10m
        labels: { severity: info }
        annotations:
          summary: Producers wait for buffer space on {{ $labels.instance }}
          description: Records arrive faster than the disk can write them; nothing is lost.
          command: flowstone autopilot
      - alert: FlowstoneErrors
        expr: sum by (instance, code) (rate(flowstone_request_errors_total{code=~"OVERLOADED|STORAGE_FAILED|DISK_FULL|CORRUPT_LOG|QUARANTINED|INTERNAL"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} answers with {{ $labels.code }}"
          description: docs/reference/errors.md says what to do about each code.
          command: flowstone cluster health
      - alert: FlowstonePeerMessagesDropped
        expr: rate(flowstone_peer_messages_dropped_total[5m]) > 100
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops messages to other brokers"
          description: A broker or the network between them is too slow; the messages are sent again later.
          command: flowstone cluster health
      - alert: FlowstoneLimitNearlyUsedUp
        expr: flowstone_limit_used / flowstone_limit_max >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.limit }} is nearly used up on {{ $labels.instance }}"
          description: All clients share this limit. The command names who uses most, and how to raise or free it.
          command: flowstone cluster limits -o wide
      - alert: FlowstoneLimitUsedUp
        expr: flowstone_limit_used / flowstone_limit_max >= 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.limit }} is used up on {{ $labels.instance }}"
          description: Clients that need more of it are refused. The command names who uses most, and how to raise or free it.
          command: flowstone cluster limits -o wide
      - alert: FlowstoneSpaceNearlyFull
        expr: max by (space, limit) (flowstone_space_used / (flowstone_space_limit > 0)) >= 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Space {{ $labels.space }} has used 80 % of its limit on {{ $labels.limit }}"
          description: At the limit, its clients are refused. Its owner can free some, and an administrator can raise the limit.
          command: flowstone space describe NAME
      # Only a full disk stops the clients that already run.
      - alert: FlowstoneSpaceFull
        expr: max by (space) (flowstone_space_full{limit="disk_bytes"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Space {{ $labels.space }} is full"
          description: Its producers get SPACE_FULL until it has room again. Other spaces go on.
          command: flowstone space describe NAME
      - alert: FlowstoneConnectionsRefused
        expr: rate(flowstone_connections_refused_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses client connections"
          description: A limit on connections is reached. The log and the cluster's health name it, and the last address refused.
          command: flowstone cluster health
      - alert: FlowstoneCertificateExpires
        expr: flowstone_tls_certificate_expiry_days < 14
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within two weeks"
          description: Replace the files of tls.certificate and tls.key, or renew the intermediate or CA that expires first. The broker reads them again without a restart.
          command: flowstone cert show FILE
      - alert: FlowstoneOpenFiles
        expr: flowstone_process_open_files > 0.8 * flowstone_process_open_files_max or rate(flowstone_accept_errors_total[5m]) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs out of file descriptors"
          description: Raise the hard limit (LimitNOFILE); the broker raises the soft one by itself.
          command: cat /proc/PID/limits
