//! Derives the settings of a replica from those of its topic.

use std::sync::Arc;

use flowstone_coordination::config::topic::{FlushPolicy, TopicConfig};
use flowstone_replication::{FlushMode, LogConfig, Reconfigure, RetentionConfig};
use flowstone_storage::{ArchiveConfig, QueueHolds};

use super::open::OpenPartition;

/// Applies the topic's settings and the holds of its queues to an open replica.
pub(super) fn apply_settings(partition: &OpenPartition, config: &Arc<TopicConfig>, holds: QueueHolds) {
    partition.replica.reconfigure(reconfigure(config, holds));
    partition.set_config(Arc::clone(config));
}

fn reconfigure(config: &TopicConfig, holds: QueueHolds) -> Reconfigure {
    Reconfigure {
        log: log_config(config, holds),
        retention: retention(config),
        flush: flush_mode(config.flush),
        max_message_bytes: config.max_message_bytes,
    }
}

pub(super) fn log_config(config: &TopicConfig, holds: QueueHolds) -> LogConfig {
    let local = RetentionConfig { time: config.local_retention, bytes: config.local_retention_bytes };
    LogConfig {
        archive: config.is_archived.then_some(ArchiveConfig { local }),
        segment_bytes: config.segment_bytes,
        segment_age: config.segment_age,
        compaction: config.compaction,
        holds,
        ..LogConfig::default()
    }
}

pub(super) fn retention(config: &TopicConfig) -> RetentionConfig {
    if !config.deletes {
        return RetentionConfig::default();
    }
    RetentionConfig { time: config.retention, bytes: config.retention_bytes }
}

pub(super) fn flush_mode(policy: FlushPolicy) -> FlushMode {
    match policy {
        FlushPolicy::Quorum => FlushMode::Quorum,
        FlushPolicy::Relaxed => FlushMode::Relaxed,
    }
}
