//! The kinds of state.

/// Defines [`Kind`] from one row for each kind, so that no list can lack one. A row has the variant, the name for
/// programs, the name for people, and a sentence that says what belongs to the kind.
macro_rules! kinds {
    ($($kind:ident, $name:literal, $title:literal, $covers:literal;)*) => {
        /// A kind of state that a user would miss. Match on it without `_`, so that a new kind needs an answer.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Kind {
            $(#[doc = $covers] $kind,)*
        }

        impl Kind {
            /// All kinds, in the order in which they are shown.
            pub const ALL: &[Kind] = &[$(Kind::$kind),*];

            /// Returns the name for programs, as in JSON. It never changes.
            pub fn name(self) -> &'static str {
                match self { $(Kind::$kind => $name,)* }
            }

            /// Returns the name for people, as it stands inside a sentence.
            pub fn title(self) -> &'static str {
                match self { $(Kind::$kind => $title,)* }
            }

            /// Returns a sentence that says what belongs to the kind.
            pub fn covers(self) -> &'static str {
                match self { $(Kind::$kind => $covers,)* }
            }
        }
    };
}

kinds! {
    Topics, "topics", "topics", "The names of the topics, and their numbers of partitions.";
    TopicSettings, "topic_settings", "settings of topics", "Each setting of each topic.";
    Records, "records", "records", "The committed records, at their offsets.";
    GroupOffsets, "group_offsets", "offsets of groups", "The offsets that consumer groups have committed.";
    Queues, "queues", "queues", "The queues, with their topics and their settings, such as a pause or a hold.";
    QueueProgress, "queue_progress", "progress of queues", "Which jobs are finished, the attempts and delays of the others, and which dead letters were retried.";
    Schemas, "schemas", "schemas", "The subjects and versions of the schema registry, with their ids.";
    SchemaSettings, "schema_settings", "settings of schemas", "The levels of compatibility, modes and other settings of the registry and its subjects.";
    Users, "users", "users", "The users, their passwords, and whether they are disabled.";
    Roles, "roles", "roles", "The members of each role.";
    Acls, "acls", "ACLs", "The permissions and denials on every kind of resource.";
    Quotas, "quotas", "quotas", "The limits of users, client ids and addresses.";
    Spaces, "spaces", "spaces", "The spaces, with their owners, limits and rules.";
    ClusterSettings, "cluster_settings", "settings of the cluster", "All that `flowstone cluster config set` stores, such as `delete.topic.enable`.";
    Erasures, "erasures", "erasures", "The keys that `flowstone key erase` has removed.";
    LostRanges, "lost_ranges", "lost ranges", "The offsets whose records a partition is known to lack.";
    Pins, "pins", "pins", "The partitions that the autopilot must leave on their brokers.";
    AuditLog, "audit_log", "audit events", "The topic `__audit`, which says who has changed what.";
    Usage, "usage", "history of use", "The topic `__usage`, which says who has used which topic.";
    DeletedTopics, "deleted_topics", "deleted topics", "The deleted topics that `flowstone topic undelete` can still bring back. Deleted queues stay behind in the same way.";
}

impl Kind {
    /// Returns the kind with this [`name`](Self::name); `None` for one of a later release.
    pub fn named(name: &str) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|kind| kind.name() == name)
    }
}
