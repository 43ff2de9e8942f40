//! Adds to the source's queues what Kafka's protocol does not tell: their exact progress, and what was removed.
//!
//! What is left out for good becomes an [`UnreadGroups`] without topics, which is a problem and holds nothing back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use flowstone_basics::random::mix;
use flowstone_client::mirror::Copying;
use flowstone_client::{Client, ErrorCode};
use flowstone_protocol::{Offset, PartitionId, pb};
use futures::{StreamExt, stream};

use crate::file::MirrorFile;
use crate::problems::some_of;
use crate::source::{
    Cluster, ErrorKind, ExactQueue, Group, GroupOffset, Groups, Queue, Source, SourceError, UnreadGroups,
};

/// Most queues that are read at the same time.
const AT_ONCE: usize = 8;

#[derive(Debug)]
pub(super) struct QueueCalls {
    file: MirrorFile,
    timeout: Duration,
    /// Whether queues wait for a client port that fails. Their lowest offsets would replace their exact progress.
    needs_client: AtomicBool,
    /// Why a client port that is not needed has failed, and when to try it again. Locked only to read or replace it.
    pause: Mutex<Option<(String, Instant)>>,
}

/// Why no queue is read exactly.
enum Obstacle {
    /// The queues are copied with their lowest unfinished offsets.
    Lasting(String),
    /// The queues wait.
    Passing(String),
}

/// A queue with all its partitions; `None` if it has changed between two pages.
type Pages = Option<(pb::QueueDefinition, Vec<pb::StoredProgress>)>;

/// Returns what a copier with this file would leave out of the source's queues, for the user.
pub async fn queue_warnings(file: &MirrorFile, destination: &Client, timeout: Duration) -> Vec<String> {
    let source = Source::new(file.from.clone());
    let cluster = match source.cluster(&|name| file.topics.matches(name)).await {
        Ok(cluster) => cluster,
        Err(error) => return vec![format!("cannot read the queues: {error}")],
    };
    let mut groups = source.readable_groups(&cluster, &|name| file.groups.matches(name), false).await;
    groups.unread.retain(|unread| !unread.concerns(&|_| true));
    let destination = Ok(destination.mirrors().copying());
    QueueCalls::new(file, timeout).complete((&source, &cluster), destination, false, &mut groups).await;
    groups.unread.into_iter().map(|unread| unread.error.message).collect()
}

impl QueueCalls {
    pub(super) fn new(file: &MirrorFile, timeout: Duration) -> Self {
        Self { file: file.clone(), timeout, needs_client: AtomicBool::new(file.everything), pause: Mutex::default() }
    }

    /// Makes the queues among `groups` exact, and adds or names those that the source has deleted.
    pub(super) async fn complete(
        &self,
        (source, cluster): (&Source, &Cluster),
        destination: flowstone_client::Result<Copying>,
        asks_for_workers: bool,
        groups: &mut Groups,
    ) {
        let listed = match async { destination?.list_queues(pb::ListQueuesRequest::default()).await }.await {
            Ok(listed) => listed,
            Err(error) => return hold(groups, format!("cannot list the destination's queues: {}", error.message())),
        };
        let copies = self.copies(&listed);
        let is_wanted = |group: &&Group| {
            group.offsets.is_empty() || group.offsets.iter().any(|offset| self.file.topics.matches(&offset.topic))
        };
        let queues = groups.read.iter().filter(|group| group.queue.is_some()).filter(is_wanted);
        let names: BTreeSet<String> = queues.map(|group| &group.name).chain(copies.keys()).cloned().collect();
        if names.is_empty() {
            return;
        }
        let (copying, working) = match self.connect(source, cluster, asks_for_workers).await {
            Ok(connected) => connected,
            Err(Obstacle::Passing(why)) => return hold(groups, format!("cannot read the source's queues: {why}")),
            Err(Obstacle::Lasting(why)) => return groups.unread.push(inexact(&names, &why)),
        };
        let reads: Vec<_> = names.iter().map(|name| pages(&copying, name)).collect();
        let reads: Vec<_> = stream::iter(reads).buffered(AT_ONCE).collect().await;
        groups.read.retain(|group| group.queue.is_none());
        for (name, read) in names.iter().zip(reads) {
            let exact = ExactQueue {
                needs_no_offsets: copies.contains_key(name),
                removed_topics: copies.get(name).cloned().unwrap_or_default(),
                is_working: working.contains(name),
                ..ExactQueue::default()
            };
            self.add(cluster, name, exact, read, groups);
        }
        groups.read.sort_by(|a, b| a.name.cmp(&b.name));
    }

    /// Returns the destination's queues that follow this file's source, with their topics. All names are the source's.
    fn copies(&self, listed: &pb::ListQueuesResponse) -> BTreeMap<String, Vec<String>> {
        let at_source = |name: &str| name.strip_prefix(&self.file.prefix).map(str::to_owned);
        let copies = listed
            .queues
            .iter()
            .filter_map(|listing| listing.queue.as_ref())
            .filter(|queue| queue.mirror == self.file.name);
        let copies = copies.filter_map(|copy| {
            let topics = copy.topics.iter().filter_map(|topic| at_source(&topic.name)).collect();
            Some((at_source(&copy.name).filter(|name| self.file.groups.matches(name))?, topics))
        });
        copies.collect()
    }

    /// Returns the calls of the source's client port, and the queues that have both workers and unfinished jobs.
    async fn connect(
        &self,
        source: &Source,
        cluster: &Cluster,
        with_figures: bool,
    ) -> Result<(Copying, BTreeSet<String>), Obstacle> {
        let failed = |why: &str| match self.needs_client.load(Ordering::Relaxed) {
            true => Obstacle::Passing(why.to_owned()),
            false => Obstacle::Lasting(format!("the source's client ports have failed ({why})")),
        };
        let client = self.client(source, cluster).await.map_err(|why| failed(&why))?;
        let client = client.ok_or_else(|| Obstacle::Lasting("the source is no Flowstone cluster".to_owned()))?;
        let copying = client.mirrors().copying();
        let listed = copying.list_queues(pb::ListQueuesRequest { with_figures }).await;
        let listed = listed.inspect_err(|_| source.forget_client()).map_err(|error| failed(error.message()))?;
        self.needs_client.store(true, Ordering::Relaxed);
        let is_working =
            |figures: &pb::QueueFigures| figures.workers > 0 && (figures.lag > 0 || figures.unknown_partitions > 0);
        let working = listed.queues.into_iter().filter(|listing| listing.figures.as_ref().is_some_and(is_working));
        Ok((copying, working.filter_map(|listing| Some(listing.queue?.name)).collect()))
    }

    async fn client(&self, source: &Source, cluster: &Cluster) -> Result<Option<Client>, String> {
        let began = Instant::now();
        let pause = self.pause.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((why, _)) = pause.filter(|(_, end)| began < *end && !self.needs_client.load(Ordering::Relaxed)) {
            return Err(why);
        }
        let connected = source.client(cluster, self.timeout).await.map_err(|error| error.message);
        // A port behind a firewall must not delay every round by its timeout.
        let pause = connected.as_ref().err().map(|why| (why.clone(), began + began.elapsed() * 10));
        *self.pause.lock().unwrap_or_else(PoisonError::into_inner) = pause;
        connected
    }

    /// Adds one queue to `groups`, or why it is missing. `exact` has all topics of its copy as removed ones.
    fn add(
        &self,
        cluster: &Cluster,
        name: &str,
        mut exact: ExactQueue,
        read: flowstone_client::Result<Pages>,
        groups: &mut Groups,
    ) {
        let shown = name.escape_debug();
        let unread = &mut groups.unread;
        let failure = |topics, why: &str| failure(topics, format!("cannot read queue {shown} at the source: {why}"));
        let (queue, mut partitions) = match read {
            Ok(Some((queue, _))) if queue.configs.is_empty() => {
                return unread.push(failure(
                    (!self.file.everything).then(Vec::new),
                    "the copier's user needs `describe-configs` on it",
                ));
            }
            Ok(Some(read)) => read,
            Ok(None) => return unread.push(failure(None, "it has changed while it was read")),
            // A missing permission hides a queue from the lists, so only this answer shows a deletion.
            Err(error) if error.code() == ErrorCode::UnknownQueue => {
                if !self.file.everything {
                    let has_copy = exact.needs_no_offsets;
                    return unread.extend(has_copy.then(|| deletion_not_followed(name)));
                }
                exact.is_deleted = true;
                Default::default()
            }
            Err(error) => {
                let is_lasting = error.code() == ErrorCode::PermissionDenied && !self.file.everything;
                return unread.push(failure(is_lasting.then(Vec::new), error.message()));
            }
        };
        let has_hidden = queue.topics.iter().any(|topic| topic.name.is_empty());
        let lacking = self.lacking_topics(cluster, &queue, &exact.removed_topics);
        exact.removed_topics.retain(|name| !has_hidden && queue.topics.iter().all(|topic| topic.name != *name));
        if !self.file.everything && !exact.removed_topics.is_empty() {
            unread.push(removal_not_followed(name, &std::mem::take(&mut exact.removed_topics)));
        }
        exact.needs_no_offsets |= !exact.is_deleted && !has_hidden && partitions.is_empty();
        partitions.retain(|progress| self.file.topics.matches(&progress.topic));
        if exact.needs_no_offsets || !partitions.is_empty() {
            unread.extend(lacking);
        }
        let mut offsets = Vec::new();
        for of_topic in partitions.chunk_by(|a, b| a.topic == b.topic) {
            match of_topic.iter().find_map(|progress| progress.error.as_ref()) {
                Some(error) => unread.push(failure(Some(vec![of_topic[0].topic.clone()]), &error.message)),
                None => {
                    offsets.extend(of_topic.iter().map(lowest));
                    exact.progress.extend(of_topic.iter().map(whole));
                }
            }
        }
        let own = queue.configs.into_iter().filter(|config| config.source() != pb::ConfigSource::Default);
        let queue = Queue { settings: own.map(|config| (config.key, config.value)).collect(), exact: Some(exact) };
        groups.read.push(Group { name: name.to_owned(), offsets, queue: Some(queue) });
    }

    /// Names the queue's topics, and its dead-letter topic, that the copier does not copy.
    fn lacking_topics(
        &self,
        cluster: &Cluster,
        queue: &pb::QueueDefinition,
        of_copy: &[String],
    ) -> Option<UnreadGroups> {
        let mut lacking = Vec::new();
        let letters = queue.dead_letter_topic.as_str();
        for pb::QueueTopicName { name, topic_id } in &queue.topics {
            if name.is_empty() {
                lacking.push("a topic that the copier's user may not describe".to_owned());
            } else if topic_id.is_empty() && !of_copy.contains(name) {
                lacking.push(format!("its topic {name}, which the source has deleted"));
            } else if !self.file.topics.matches(name) {
                lacking.push(format!("its topic {name}, which the file does not name"));
            }
        }
        if !letters.is_empty() && cluster.topics.binary_search_by(|topic| (*topic.name).cmp(letters)).is_err() {
            let why =
                if self.file.topics.matches(letters) { "the source does not list" } else { "the file does not name" };
            lacking.push(format!("its dead letters in topic {letters}, which {why}"));
        }
        let text = || format!("queue {} is copied without {}", queue.name.escape_debug(), some_of(&lacking, "; "));
        (!lacking.is_empty()).then(|| failure(Some(Vec::new()), text()))
    }
}

pub(super) async fn pages(copying: &Copying, name: &str) -> flowstone_client::Result<Pages> {
    let page = |from| copying.queue_progress(pb::GetQueueProgressRequest { name: name.to_owned(), from });
    let mut all = page(None).await?;
    while let Some(from) = all.more.take() {
        let next = page(Some(from)).await?;
        if next.queue != all.queue {
            return Ok(None);
        }
        all.partitions.extend(next.partitions);
        all.more = next.more;
    }
    Ok(all.queue.zip(Some(all.partitions)))
}

pub(super) fn lowest(stored: &pb::StoredProgress) -> GroupOffset {
    GroupOffset {
        topic: stored.topic.clone(),
        partition: PartitionId::new(stored.partition),
        offset: Offset::new(stored.jobs.first().map_or(stored.next, |job| job.offset)),
        metadata: String::new(),
    }
}

/// Returns a partition's progress as one part. The destination stores its checksum, so all releases must agree on it.
fn whole(stored: &pb::StoredProgress) -> pb::CopiedProgress {
    let pb::StoredProgress { topic_id, partition, next, jobs, returned, .. } = stored.clone();
    let numbers = jobs.iter().flat_map(|job| {
        let key = job.key_hash.map_or(-1, i64::from);
        let reason = job.rejection.as_ref().map_or(-1, |reason| reason.len() as i64);
        let counts = [job.offset, job.state.into(), job.deliveries.into(), job.has_expired.into()];
        let rest =
            [key, job.wait_until_ms, job.wait_ms.cast_signed(), reason, job.caution.into(), job.is_unread.into()];
        counts.into_iter().chain(rest).chain(job.rejection().bytes().map(i64::from))
    });
    let numbers = numbers.chain(returned.iter().map(|number| number.cast_signed()));
    let checksum = numbers.chain([next]).fold(u64::MAX, |sum, number| mix(sum ^ number.cast_unsigned())).max(1);
    pb::CopiedProgress { topic_id, partition, from: 0, to: next, next, checksum, jobs, returned }
}

fn deletion_not_followed(queue: &str) -> UnreadGroups {
    let text = format!(
        "queue {} was deleted at the source, and its copy stays, since the file lacks `everything = true`; if you do \
         not need the copy, run `flowstone queue delete` for it at the destination",
        queue.escape_debug()
    );
    failure(Some(Vec::new()), text)
}

fn removal_not_followed(queue: &str, topics: &[String]) -> UnreadGroups {
    let text = format!(
        "queue {} no longer reads {} at the source, but its copy does, since the file lacks `everything = true`; to \
         get a new copy, run `flowstone queue delete` for it at the destination",
        queue.escape_debug(),
        some_of(topics, ", ")
    );
    failure(Some(Vec::new()), text)
}

fn inexact(names: &BTreeSet<String>, why: &str) -> UnreadGroups {
    let names: Vec<_> = names.iter().map(|name| format!("queue {}", name.escape_debug())).collect();
    let text = format!(
        "{}: only settings and the lowest unfinished offsets are copied, because {why}; after a promotion, the \
         finished jobs above those offsets run again, and attempts and back-offs begin anew; a queue that the source \
         has deleted, or a topic that has left it, stays at the destination",
        some_of(&names, ", ")
    );
    failure(Some(Vec::new()), text)
}

/// Keeps all queues from being copied in this round, and all topics from their recovery point.
fn hold(groups: &mut Groups, message: String) {
    groups.read.retain(|group| group.queue.is_none());
    groups.unread.push(failure(None, message));
}

fn failure(topics: Option<Vec<String>>, message: String) -> UnreadGroups {
    UnreadGroups { topics, error: SourceError { kind: ErrorKind::Unreachable, message } }
}
