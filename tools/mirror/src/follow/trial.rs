//! The list of what would happen to each topic, for a dry run and for the first look of a new mirror.

use crate::context::Context;
use crate::requests::{Action, PlannedTopic};
use crate::source::Cluster;
use crate::topics::{Standing, Topics};

/// Returns what would happen to each topic if all creations succeed.
pub(super) fn planned(cx: &Context, topics: &Topics, cluster: &Cluster) -> Vec<PlannedTopic> {
    let entry = |source: &str, partitions: usize, action| PlannedTopic {
        source: source.to_owned(),
        name: cx.job.name_at_destination(source),
        partitions: partitions as i32,
        action,
    };
    let existing = topics.mirrored.values().map(|topic| {
        let action = match (&topic.standing, topic.partitions.iter().find_map(|partition| topic.stop_of(partition))) {
            (Standing::Promoted, _) => Action::LeaveOut("it is promoted".to_owned()),
            (Standing::Missing { .. }, _) => Action::LeaveOut("the source does not list it".to_owned()),
            (_, Some(why)) => Action::Stop(why),
            (_, None) => Action::Continue,
        };
        entry(&topic.source.topic, topic.partitions.len(), action)
    });
    let new = cluster.topics.iter().filter(|topic| topics.of_source(&topic.name).is_none()).map(|topic| {
        let action = match topics.left_out.contains(&topic.name) {
            true => Action::LeaveOut("it is a copy of one of the destination's topics".to_owned()),
            false => Action::Create,
        };
        entry(&topic.name, topic.partitions.len(), action)
    });
    let mut planned: Vec<_> = existing.chain(new).collect();
    planned.sort_by(|a, b| a.source.cmp(&b.source));
    planned
}

pub(super) fn stop_planned(planned: &mut [PlannedTopic], name: &str, why: String) {
    if let Some(topic) = planned.iter_mut().find(|topic| topic.name == name) {
        topic.action = Action::Stop(why);
    }
}
