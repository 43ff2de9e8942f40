//! What is compared.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_inventory::Kind;

/// Selects names.
pub type Filter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// What a comparison covers. The default is all but the content of records.
#[derive(Clone)]
#[non_exhaustive]
pub struct Options {
    /// The kinds to compare.
    pub kinds: BTreeSet<Kind>,
    /// The topics to compare, by their names in A, with the groups and queues that read them; `None` for all.
    pub topics: Option<Filter>,
    /// All names that `topics` selects, if they are known. A login that sees these need not see other topics.
    pub topic_names: Option<Vec<String>>,
    /// Whether only the subjects `TOPIC-...` of the selected topics are compared, and those that their records need.
    pub only_subjects_of_topics: bool,
    /// Text before the names of topics, groups and queues in B.
    pub prefix: String,
    /// The items whose findings are dropped, with all items below them.
    pub ignored: Option<Filter>,
    /// Whether the content of the records is compared.
    pub records: bool,
    /// Limit on the uncompressed records that are read from each cluster; 0 for none.
    pub bytes_per_second: u64,
    /// Time after which a partition that sends no records is unknown.
    pub timeout: Duration,
    /// Number of findings of each verdict that a kind's report lists. Further ones are counted.
    pub findings_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            kinds: Kind::ALL.iter().copied().collect(),
            topics: None,
            topic_names: None,
            only_subjects_of_topics: false,
            prefix: String::new(),
            ignored: None,
            records: false,
            bytes_per_second: 0,
            timeout: Duration::from_secs(10),
            findings_max: 5,
        }
    }
}

impl Options {
    /// Leaves out the kinds and subjects that belong to no topic.
    pub fn keep_to_topics(&mut self) {
        self.only_subjects_of_topics = true;
        self.kinds.retain(|kind| belongs_to_topics(*kind));
    }

    pub(crate) fn wants(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    pub(crate) fn ignores(&self, item: &[String]) -> bool {
        self.ignored.as_ref().is_some_and(|ignored| (1..=item.len()).any(|parts| ignored(&item[..parts].join("/"))))
    }
}

/// Returns whether a selection of topics narrows `kind`. The other kinds belong to the whole cluster.
pub(crate) fn belongs_to_topics(kind: Kind) -> bool {
    match kind {
        Kind::Topics
        | Kind::TopicSettings
        | Kind::Records
        | Kind::GroupOffsets
        | Kind::Queues
        | Kind::QueueProgress
        | Kind::Schemas
        | Kind::SchemaSettings
        | Kind::Erasures
        | Kind::LostRanges
        | Kind::Pins => true,
        Kind::Users
        | Kind::Roles
        | Kind::Acls
        | Kind::Quotas
        | Kind::Spaces
        | Kind::ClusterSettings
        | Kind::AuditLog
        | Kind::Usage
        | Kind::DeletedTopics => false,
    }
}

/// The options as they apply to one side.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) options: &'a Options,
    pub(crate) prefix: &'a str,
    /// Whether either side is read with Kafka's protocol.
    pub(crate) meets_kafka: bool,
    pub(crate) now_ms: i64,
}

impl View<'_> {
    /// Returns the name that this side's topic has in A, if it is selected.
    pub(crate) fn topic<'n>(&self, name: &'n str) -> Option<&'n str> {
        name.strip_prefix(self.prefix).filter(|name| self.selects(name))
    }

    /// Returns the name that this side's group or queue has in A.
    pub(crate) fn group<'n>(&self, name: &'n str) -> Option<&'n str> {
        name.strip_prefix(self.prefix)
    }

    pub(crate) fn has_subject(&self, subject: &str) -> bool {
        !self.options.only_subjects_of_topics || subject.match_indices('-').any(|(at, _)| self.selects(&subject[..at]))
    }

    /// Returns whether the selected topics are known by name, and all of them are `listed`.
    pub(crate) fn has_all_topics(&self, listed: &[&str]) -> bool {
        self.options.topic_names.as_ref().is_some_and(|names| names.iter().all(|name| listed.contains(&name.as_str())))
    }

    fn selects(&self, topic: &str) -> bool {
        self.options.topics.as_ref().is_none_or(|selects| selects(topic))
    }
}
