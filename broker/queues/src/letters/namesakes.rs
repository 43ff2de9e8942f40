//! Tells apart the topics that have had the same name. A dead letter names its job's topic, and an undelete can give
//! that topic another name.
//!
//! A letter has its topic's id if another topic that is living or kept has had the name before. So a letter without an
//! id is from the first of them.

use std::sync::Arc;

use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::TopicId;

/// The topics that were deleted under some name, and are kept or have come back.
pub(crate) struct Namesakes(Vec<Arc<Topic>>);

impl Namesakes {
    pub(crate) fn of(table: &MetadataTable) -> Self {
        let returned = table.topics().filter(|topic| !topic.former_names.is_empty());
        let kept = table.deleted_topics().all().map(|deleted| &deleted.topic);
        Self(returned.chain(kept).cloned().collect())
    }

    /// Returns whether another topic than `id` has had `name`.
    pub(crate) fn has_other(&self, name: &str, id: TopicId) -> bool {
        self.0.iter().any(|topic| topic.id != id && topic.had_name(name))
    }

    /// Returns the present name of the topic of a letter that has this `name` and `id`, or why it has none.
    pub(crate) fn present_name(
        &self,
        table: &MetadataTable,
        name: &str,
        id: Option<TopicId>,
    ) -> Result<String, String> {
        const RESEND: &str = "`flowstone topic resend` can append its copy, for all readers";
        let namesakes: Vec<_> = self.0.iter().filter(|topic| topic.had_name(name)).collect();
        let source = match (id, &namesakes[..]) {
            (Some(id), _) => table.topic_or_deleted(id),
            (None, []) => None,
            (None, [first]) => Some(*first),
            (None, _) => return Err(format!("several topics have had the name `{name}`; {RESEND}")),
        };
        match source {
            // Also in a restored cluster or a standby, whose topics have other ids.
            None => Ok(name.to_owned()),
            Some(source) if table.topic(source.id).is_some() => Ok(source.name.clone()),
            // A restored topic has the records of its origins.
            Some(source) if is_restored_as(table, source, name) => Ok(name.to_owned()),
            Some(source) => Err(format!(
                "its topic `{0}` was deleted; `flowstone topic undelete {0} --id {1}` brings it back, or {RESEND}",
                source.name, source.id
            )),
        }
    }
}

fn is_restored_as(table: &MetadataTable, source: &Topic, name: &str) -> bool {
    table.topic_named(name).is_some_and(|topic| topic.origins.iter().any(|origin| origin.topic == source.id))
}
