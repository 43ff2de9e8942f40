//! Warns of what queues lose when a command removes records or topics, and of what they have lost.

use super::printable;
use crate::failure::{Exit, exit_of};
use crate::output::counted;
use crate::output::stdio::say;
use flowstone_client::Admin;
use flowstone_client::admin::{QueueDescription, QueuePartition};

/// Names the queues that write dead letters to these topics or read them, before the topics are deleted.
pub(crate) async fn warn_of_deletion(admin: &Admin, topics: &[&str]) {
    for described in queues_of(admin, topics).await {
        let (queue, name) = (&described.queue, printable(&described.queue.name));
        for topic in queue.topics.iter().map(|topic| topic.name.as_str()).filter(|topic| topics.contains(topic)) {
            let records = unfinished(described.partitions.iter().filter(|it| it.topic == topic));
            say(format_args!("warning: queue {name} reads {topic}, and has {records} in it"));
        }
        if let Some(topic) = queue.dead_letter_topic.as_deref().filter(|topic| topics.contains(topic)) {
            say(format_args!(
                "warning: queue {name} writes its dead letters to {topic}, and stalls without that topic"
            ));
        }
    }
}

/// Names the queues that lose records if partitions of `topic` are trimmed. `starts` has each partition with its new
/// first offset.
pub(crate) async fn warn_of_trim(admin: &Admin, topic: &str, starts: &[(i32, i64)]) {
    for described in queues_of(admin, &[topic]).await {
        let name = printable(&described.queue.name);
        let loses = |it: &&QueuePartition| {
            let is_below = |start| it.progress.as_ref().is_none_or(|at| at.lag > 0 && at.lowest_unfinished < start);
            it.topic == topic && starts.iter().any(|(number, start)| *number == it.partition && is_below(*start))
        };
        if described.partitions.iter().any(|it| loses(&it)) {
            let records = unfinished(described.partitions.iter().filter(loses));
            say(format_args!(
                "warning: queue {name} has {records} in these partitions, and loses those that are removed"
            ));
        }
        if described.queue.dead_letter_topic.as_deref() == Some(topic) {
            say(format_args!("warning: {topic} has the dead letters of queue {name}"));
        }
    }
}

/// Names the queues without a hold that read `topic`, which has become a compacted one.
pub(crate) async fn warn_of_compaction(admin: &Admin, topic: &str) {
    for QueueDescription { queue, .. } in readers_of(admin, topic).await.filter(|it| !it.queue.holds_jobs) {
        let name = printable(&queue.name);
        say(format_args!("warning: queue {name} reads {topic}, and compaction can remove its jobs before they run"));
    }
}

/// Names the queues that keep records of `topic` from a shorter retention.
pub(crate) async fn tell_of_holds(admin: &Admin, topic: &str) {
    for described in readers_of(admin, topic).await.filter(|it| it.queue.holds_jobs) {
        let name = printable(&described.queue.name);
        say(format_args!("note: queue {name} holds its jobs, so {topic} loses records only as they are finished"));
    }
}

async fn readers_of(admin: &Admin, topic: &str) -> std::vec::IntoIter<QueueDescription> {
    let mut queues = queues_of(admin, &[topic]).await;
    queues.retain(|it| it.queue.topics.iter().any(|read| read.name == topic));
    queues.into_iter()
}

/// Names the records that the topics of a queue have lost, until an operator has acknowledged that.
pub(super) async fn warn_of_lost_ranges(admin: &Admin, described: &QueueDescription) {
    for topic in &described.queue.topics {
        // The queue's description shows a topic that is gone, hidden or out of reach.
        let Ok(topic) = admin.describe_topic(&topic.name).await else { continue };
        let all = topic.partitions.iter().flat_map(|partition| &partition.lost);
        let mut open = all.filter(|range| !range.acknowledged && !range.expired);
        let Some(first) = open.next() else { continue };
        let more = if open.next().is_some() { "; `flowstone topic describe` lists further losses" } else { "" };
        say(format_args!(
            "warning: {}/{} has lost {}, so unfinished jobs there are never delivered{more}",
            topic.name, first.partition, first.text
        ));
    }
}

/// Formats the number of unfinished records in these partitions.
pub(super) fn unfinished<'a>(partitions: impl Iterator<Item = &'a QueuePartition>) -> String {
    let lag: Option<u64> = partitions.map(|it| Some(it.progress.as_ref()?.lag)).sum();
    lag.map_or_else(|| "an unknown number of unfinished records".to_owned(), |lag| counted(lag, "unfinished record"))
}

/// Returns the queues that use one of the topics, as far as the user may see them.
async fn queues_of(admin: &Admin, topics: &[&str]) -> Vec<QueueDescription> {
    let mut found = Vec::new();
    let looked = async {
        for queue in admin.list_queues(false).await?.into_iter().map(|listing| listing.queue) {
            let mut used = queue.topics.iter().map(|topic| &topic.name).chain(&queue.dead_letter_topic);
            if used.any(|topic| topics.contains(&topic.as_str())) {
                found.push(admin.describe_queue(&queue.name, 0).await?);
            }
        }
        Ok::<(), flowstone_client::Error>(())
    };
    if let Err(error) = looked.await
        && exit_of(&error) != Exit::Denied
    {
        say(format_args!("warning: it is unknown whether queues lose records: {error}"));
    }
    found
}
