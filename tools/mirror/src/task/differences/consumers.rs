//! Compares how far the groups and queues have come in two clusters whose histories have parted.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::Client;
use flowstone_coordination::config::queue::DEAD_LETTER_TOPIC;
use flowstone_protocol::pb;

use super::super::moved_groups::has_moved;
use super::super::queues::{QueueCalls, lowest, pages};
use super::{Comparer, Failure};
use crate::differences::{Differences, Question};
use crate::source::{Group, GroupOffset, Queue};

/// The source's names of the topics that both sides have, by their names at the standby.
type Sources<'a> = BTreeMap<&'a str, &'a str>;

impl Comparer {
    pub(super) async fn compare_consumers(
        &self,
        standby: &Client,
        question: &Question,
        found: &mut Differences,
    ) -> Result<(), Failure> {
        let Self { file, source, .. } = self;
        if file.groups.is_empty() {
            return Ok(());
        }
        let copying = standby.mirrors().copying();
        let mut groups = source.readable_groups(&question.cluster, &|name| file.groups.matches(name), false).await;
        let queue_calls = QueueCalls::new(file, self.timeout);
        queue_calls.complete((source, &question.cluster), Ok(copying.clone()), false, &mut groups).await;
        if let Some(unread) = groups.unread.iter().find(|unread| unread.concerns(&|_| true)) {
            return Err(unread.error.clone().into());
        }

        let is_deleted = |queue: &Queue| queue.exact.as_ref().is_some_and(|exact| exact.is_deleted);
        let existing = groups.read.iter().filter(|group| !group.queue.as_ref().is_some_and(is_deleted));
        let mut theirs: BTreeMap<String, &Group> =
            existing.map(|group| (format!("{}{}", file.prefix, group.name), group)).collect();
        let sources: Sources<'_> = question.topics.iter().map(|topic| (&*topic.name, &*topic.source)).collect();

        let listed = copying.list_queues(pb::ListQueuesRequest::default()).await?;
        let queues: Vec<_> = listed.queues.into_iter().filter_map(|listed| listed.queue).collect();
        for queue in &queues {
            let original = theirs.remove(&queue.name);
            if queue.mirror == file.name {
                let (ours, partitions) = pages(&copying, &queue.name).await?.ok_or("a queue is changing")?;
                compare_queue((&ours, &partitions), original, (question, &sources), found);
            }
        }

        let queues: BTreeSet<&str> = queues.iter().map(|queue| queue.name.as_str()).collect();
        for listed in standby.admin().list_groups().await? {
            let is_wanted = listed.group.strip_prefix(&file.prefix).is_some_and(|name| file.groups.matches(name));
            if is_wanted && !queues.contains(listed.group.as_str()) {
                self.compare_group(standby, &listed.group, theirs.remove(&listed.group), &sources, found).await?;
            }
        }

        for (name, group) in theirs {
            let is_relevant = group.offsets.iter().any(|offset| file.topics.matches(&offset.topic));
            match group.queue {
                Some(_) if is_relevant && question.is_metadata_older => found.returning.push(format!("queue {name}")),
                Some(_) if is_relevant => found.only_source.push(format!("queue {name}")),
                None if is_relevant => found.only_source.push(format!("group {name}")),
                _ => {}
            }
        }
        Ok(())
    }

    async fn compare_group(
        &self,
        standby: &Client,
        name: &str,
        original: Option<&Group>,
        sources: &Sources<'_>,
        found: &mut Differences,
    ) -> Result<(), Failure> {
        let mut ahead = Vec::new();
        for offset in standby.admin().describe_group(name).await?.offsets {
            let Some(topic) = sources.get(offset.topic.as_str()) else { continue };
            let line = |at: i64| format!("group {name} at offset {at} of {}/{}", offset.topic, offset.partition);
            match original.and_then(|group| offset_of(group, topic, offset.partition)) {
                Some(theirs) if theirs > offset.offset => found.only_source.push(line(theirs)),
                Some(theirs) if theirs < offset.offset => {
                    ahead.push(format!("{}, which is at {theirs} in the source", line(offset.offset)));
                }
                // Other mirrors keep the groups that their sources lack.
                None if original.is_none() && self.file.everything => ahead.push(line(offset.offset)),
                _ => {}
            }
        }
        if ahead.is_empty() {
            return Ok(());
        }

        // The copier leaves a group alone that has moved to the standby.
        let mirror = standby.mirrors().describe(&self.file.name).await?.ok_or("the mirror is gone")?;
        if !has_moved(standby, &mirror, name).await? {
            found.only_standby.extend(ahead);
        }
        Ok(())
    }
}

fn offset_of(group: &Group, topic: &str, partition: i32) -> Option<i64> {
    let offset = group.offsets.iter().find(|offset| offset.topic == topic && offset.partition.get() == partition)?;
    Some(offset.offset.get())
}

fn compare_queue(
    (ours, partitions): (&pb::QueueDefinition, &[pb::StoredProgress]),
    original: Option<&Group>,
    (question, sources): (&Question, &Sources<'_>),
    found: &mut Differences,
) {
    let name = &ours.name;
    let Some((group, queue)) = original.and_then(|group| Some((group, group.queue.as_ref()?))) else {
        found.only_standby.extend(question.is_metadata_older.then(|| format!("queue {name}")));
        return;
    };
    if question.is_metadata_older && has_other_settings(ours, queue) {
        found.returning.push(format!("other settings of queue {name}"));
    }

    for stored in partitions {
        let Some(topic) = sources.get(stored.topic.as_str()) else { continue };
        let place = format!("{}/{}", stored.topic, stored.partition);
        if let Some(error) = &stored.error {
            found.unknown.push(format!("queue {name} in {place}: {}", error.message));
            continue;
        }
        match jobs_ahead(stored, topic, group, queue) {
            Some(count) if count > 0 => {
                found.only_standby.push(format!("{count} more finished job(s) of queue {name} in {place}"))
            }
            Some(count) if count < 0 => {
                found.only_source.push(format!("{} more finished job(s) of queue {name} in {place}", -count))
            }
            None if question.is_metadata_older => found.only_standby.push(format!("{place} in queue {name}")),
            _ => {}
        }
    }
}

/// Returns by how many finished offsets a partition of the standby's queue is ahead; `None` if the source's queue does
/// not read it.
fn jobs_ahead(stored: &pb::StoredProgress, topic: &str, group: &Group, queue: &Queue) -> Option<i64> {
    let is_wanted = |offset: &GroupOffset| offset.topic == topic && offset.partition.get() == stored.partition;
    let index = group.offsets.iter().position(is_wanted)?;
    let finished = |next: i64, open: &[pb::StoredJob]| next - open.len() as i64;
    Some(match queue.exact.as_ref().and_then(|exact| exact.progress.get(index)) {
        Some(theirs) => finished(stored.next, &stored.jobs) - finished(theirs.next, &theirs.jobs),
        None => lowest(stored).offset.get() - group.offsets[index].offset.get(),
    })
}

fn has_other_settings(ours: &pb::QueueDefinition, theirs: &Queue) -> bool {
    let own = ours.configs.iter().filter(|config| config.source() != pb::ConfigSource::Default);
    let mut here: BTreeMap<&str, &str> = own.map(|config| (&*config.key, &*config.value)).collect();
    let mut there: BTreeMap<&str, &str> = theirs.settings.iter().map(|(key, value)| (&**key, &**value)).collect();
    // That topic has the mirror's prefix at the standby.
    let letters_here = here.remove(DEAD_LETTER_TOPIC).unwrap_or_default();
    let letters_there = there.remove(DEAD_LETTER_TOPIC).unwrap_or_default();
    here != there || letters_here.is_empty() != letters_there.is_empty() || !letters_here.ends_with(letters_there)
}
