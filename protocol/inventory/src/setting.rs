//! The settings of topics, in groups that every way of copying treats alike.

/// Topic settings with a common purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingGroup {
    /// Which records the topic takes and keeps.
    Keeping,
    /// How the log is compressed, divided and tidied.
    Tuning,
    /// How keys are placed and found.
    Keys,
    /// Which schemas the records must have.
    Validation,
    /// When a write is acknowledged.
    Durability,
    /// What goes to the archive, and what stays on the disks.
    Archive,
    /// Whether batches cross zones through a bucket.
    Parcels,
    /// Whether requests that would remove records or replicas are refused.
    Protection,
}

/// Every setting of a topic, by group.
pub const TOPIC_SETTINGS: &[(SettingGroup, &[&str])] = &[
    (
        SettingGroup::Keeping,
        &[
            "cleanup.policy",
            "delete.retention.ms",
            "max.message.bytes",
            "message.timestamp.type",
            "min.compaction.lag.ms",
            "retention.bytes",
            "retention.ms",
        ],
    ),
    (
        SettingGroup::Tuning,
        &[
            "compression.type",
            "flowstone.hold.overdue.bytes",
            "max.compaction.lag.ms",
            "message.timestamp.after.max.ms",
            "message.timestamp.before.max.ms",
            "message.timestamp.difference.max.ms",
            "min.cleanable.dirty.ratio",
            "segment.bytes",
            "segment.ms",
        ],
    ),
    (SettingGroup::Keys, &["flowstone.key.index", "flowstone.key.partitioner"]),
    (
        SettingGroup::Validation,
        &[
            "confluent.key.schema.validation",
            "confluent.key.subject.name.strategy",
            "confluent.value.schema.validation",
            "confluent.value.subject.name.strategy",
            "flowstone.schema.formats",
            "flowstone.schema.key",
            "flowstone.schema.subjects",
            "flowstone.schema.value",
        ],
    ),
    (SettingGroup::Durability, &["flowstone.flush", "flush.messages", "flush.ms", "min.insync.replicas"]),
    (
        SettingGroup::Archive,
        &["local.retention.bytes", "local.retention.ms", "remote.log.copy.disable", "remote.storage.enable"],
    ),
    (SettingGroup::Parcels, &["flowstone.replication"]),
    (SettingGroup::Protection, &["flowstone.protected"]),
];

impl SettingGroup {
    /// Returns the group of the setting `name`; `None` if Flowstone has no such setting.
    pub fn of(name: &str) -> Option<SettingGroup> {
        TOPIC_SETTINGS.iter().find(|(_, names)| names.contains(&name)).map(|(group, _)| *group)
    }

    /// Returns the group's name for people.
    pub fn title(self) -> &'static str {
        match self {
            SettingGroup::Keeping => "retention and limits",
            SettingGroup::Tuning => "tuning",
            SettingGroup::Keys => "keys",
            SettingGroup::Validation => "validation",
            SettingGroup::Durability => "durability",
            SettingGroup::Archive => "the archive",
            SettingGroup::Parcels => "parcels",
            SettingGroup::Protection => "protection",
        }
    }
}
