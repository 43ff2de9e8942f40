//! Reads the source's groups and ends at regular intervals.
//!
//! The order matters. A group commits an offset after it has written the output for it. So ends that are read after
//! the offsets include that output, even in a topic that was created in between. Likewise, a schema is
//! registered before a record names it. So an import after the ends has the schemas of all records up to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::Offset;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::context::{Context, Purpose};
use crate::partition::End;
use crate::problems::Until;
use crate::requests::{Answer, Request};
use crate::source::{Bound, Cluster, ErrorKind, Groups, Partition, SourceError, Topic};

/// Most problems of a snapshot about what is not copied of queues.
const LEFT_OUT_MAX: usize = 8;

/// What the source had after the moment `at`.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) at: Duration,
    /// When the topics were asked for. The groups were read before.
    pub(crate) listed_at: Duration,
    /// When the last answer arrived.
    pub(crate) read_at: Duration,
    pub(crate) groups: Groups,
    pub(crate) cluster: Arc<Cluster>,
    /// The high watermark of each partition of each topic, where it could be read.
    ends: Vec<Vec<Option<Offset>>>,
    /// The last stable offsets, read after `ends`. Only a promotion reads them.
    stable: Vec<Vec<Option<Offset>>>,
    /// The topics that are hidden, or of which an end could not be read, with the reasons.
    pub(crate) unread: BTreeMap<String, String>,
    /// Why the snapshot is of no use, if it is.
    pub(crate) failure: Option<String>,
    /// Whether the destination may lack schemas that its records name. It is then no recovery point.
    pub(crate) lacks_schemas: bool,
}

impl Snapshot {
    /// Returns the topics, each with the end of each partition.
    pub(crate) fn topics(&self) -> impl Iterator<Item = (&Topic, Vec<Option<End>>)> {
        self.cluster.topics.iter().zip(&self.ends).map(|(topic, offsets)| (topic, self.ends_of(topic, offsets)))
    }

    pub(crate) fn topic(&self, name: &str) -> Option<(&Topic, Vec<Option<End>>)> {
        let at = self.cluster.topics.binary_search_by(|topic| (*topic.name).cmp(name)).ok()?;
        let topic = &self.cluster.topics[at];
        Some((topic, self.ends_of(topic, self.ends.get(at)?)))
    }

    fn ends_of(&self, topic: &Topic, offsets: &[Option<Offset>]) -> Vec<Option<End>> {
        let end = |(partition, offset): (&Partition, &Option<Offset>)| {
            offset.map(|offset| End { offset, leader_epoch: partition.leader_epoch, at: self.at })
        };
        topic.partitions.iter().zip(offsets).map(end).collect()
    }

    /// Returns why the ends of the selected topics, or the groups' offsets in them, are not all known.
    pub(crate) fn failure_of(&self, is_selected: &dyn Fn(&str) -> bool) -> Option<&String> {
        let topic = self.unread.iter().find(|(name, _)| is_selected(name)).map(|(_, why)| why);
        let group = self.groups.unread.iter().find(|unread| unread.concerns(is_selected));
        self.failure.as_ref().or(topic).or(group.map(|unread| &unread.error.message))
    }

    /// Returns the partitions that have an open transaction.
    pub(crate) fn open_transactions(&self) -> impl Iterator<Item = &Partition> {
        let offsets = self.ends.iter().flatten().zip(self.stable.iter().flatten());
        let partitions = self.cluster.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.zip(offsets).filter(|(_, (end, stable))| stable < end).map(|(partition, _)| partition)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Groups,
    Topics,
    Offsets(Bound),
    Schemas,
}

#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    pub(crate) due: Duration,
    /// The snapshot that is being read, and its steps from the last to the present one.
    reading: Option<(Snapshot, Vec<Step>)>,
}

impl Snapshots {
    /// Begins a snapshot if one is due. `cluster` is the source as it was last listed. Schemas are imported only
    /// while `is_mirroring`, which means that some topic is not promoted.
    pub(crate) fn poll(&mut self, cx: &mut Context, cluster: &Arc<Cluster>, is_mirroring: bool) {
        if self.reading.is_some() || cx.now < self.due {
            return;
        }
        self.due = cx.now + cx.settings.round_interval / if cx.is_promoting() { 5 } else { 1 };
        let mut steps = vec![Step::Offsets(Bound::End), Step::Topics];
        if cx.is_promoting() {
            steps.insert(0, Step::Offsets(Bound::Stable));
        }
        if cx.job.has_groups {
            steps.insert(if is_injected(Bug::EndsBeforeOffsets) { 0 } else { steps.len() }, Step::Groups);
        }
        let lacks_schemas = cx.job.has_registry;
        if lacks_schemas && is_mirroring {
            steps.insert(0, Step::Schemas);
        }
        let at = cx.now;
        let cluster = cluster.clone();
        let snapshot = Snapshot {
            at,
            listed_at: at,
            read_at: at,
            groups: Groups::default(),
            cluster,
            ends: Vec::new(),
            stable: Vec::new(),
            unread: BTreeMap::new(),
            failure: None,
            lacks_schemas,
        };
        self.step(cx, snapshot, steps);
    }

    /// Returns the snapshot if this answer completes it.
    pub(crate) fn answered(&mut self, cx: &mut Context, answer: Answer) -> Option<Snapshot> {
        let (mut snapshot, mut steps) = self.reading.take()?;
        match (steps.pop()?, answer) {
            (_, Answer::Groups(groups)) => {
                snapshot.groups = groups.unwrap_or_else(Groups::failed);
                // What is left out for good must not hide a failure, nor the other way round.
                let (failed, left_out): (Vec<_>, Vec<_>) =
                    snapshot.groups.unread.iter().partition(|unread| unread.concerns(&|_| true));
                tell(cx, failed.iter().map(|unread| &unread.error));
                left_out
                    .iter()
                    .take(LEFT_OUT_MAX)
                    .for_each(|unread| cx.problem(Until::Round, unread.error.message.clone()));
            }
            (_, Answer::Topics(listing)) => match listing {
                Ok(listing) => {
                    tell(cx, listing.hidden.iter().map(|(_, error)| error));
                    snapshot.unread.extend(listing.hidden.into_iter().map(|(name, error)| (name, error.message)));
                    // Groups name their topics, so their offsets may be those of a topic that is gone.
                    if is_replaced(&snapshot.cluster, &listing.cluster) {
                        snapshot.failure = Some("a topic of the source was created again".to_owned());
                        cx.is_outdated = true;
                    }
                    snapshot.cluster = Arc::new(listing.cluster);
                }
                Err(error) => {
                    tell(cx, [&error].into_iter());
                    snapshot.failure = Some(error.message);
                    steps.clear();
                }
            },
            (step, Answer::Offsets(offsets)) => {
                let partitions = snapshot.cluster.topics.iter().flat_map(|topic| &topic.partitions);
                for (partition, error) in
                    partitions.zip(&offsets).filter_map(|(partition, end)| Some((partition, end.as_ref().err()?)))
                {
                    snapshot.unread.entry(partition.topic.to_string()).or_insert_with(|| error.message.clone());
                }
                tell(cx, offsets.iter().filter_map(|offset| offset.as_ref().err()));
                let mut offsets = offsets.into_iter().map(Result::ok);
                let of_topic = |topic: &Topic| topic.partitions.iter().map(|_| offsets.next().flatten()).collect();
                let offsets = snapshot.cluster.topics.iter().map(of_topic).collect();
                *(if step == Step::Offsets(Bound::End) { &mut snapshot.ends } else { &mut snapshot.stable }) = offsets;
            }
            (_, Answer::Imported { is_complete, problems }) => {
                snapshot.lacks_schemas = !is_complete;
                problems.into_iter().for_each(|text| cx.problem(Until::Import, text));
                cx.problems.end(Until::Import, cx.now);
            }
            (step, answer) => unreachable!("{step:?} of a snapshot was answered with {answer:?}"),
        }
        self.step(cx, snapshot, steps)
    }

    fn step(&mut self, cx: &mut Context, mut snapshot: Snapshot, steps: Vec<Step>) -> Option<Snapshot> {
        let request = match steps.last() {
            None => return Some(Snapshot { read_at: cx.now, ..snapshot }),
            Some(Step::Groups) => Request::Groups { cluster: snapshot.cluster.clone(), stable: cx.is_promoting() },
            Some(Step::Schemas) => Request::Schemas,
            Some(Step::Topics) => {
                snapshot.listed_at = cx.now;
                Request::Topics { with_settings: false }
            }
            Some(&Step::Offsets(bound)) => {
                let partitions = snapshot.cluster.topics.iter().flat_map(|topic| &topic.partitions).cloned().collect();
                Request::Offsets { partitions, bound }
            }
        };
        cx.ask(Purpose::Snapshot, request);
        self.reading = Some((snapshot, steps));
        None
    }
}

/// Raises the first few errors as problems. A lost broker gives one for each of its partitions.
fn tell<'a>(cx: &mut Context, errors: impl Iterator<Item = &'a SourceError>) {
    for SourceError { kind, message } in errors.take(3) {
        cx.is_outdated |= *kind != ErrorKind::Denied;
        cx.problem(Until::Round, message.clone());
    }
}

/// Returns whether a name stands for another topic in `later` than in `earlier`.
fn is_replaced(earlier: &Cluster, later: &Cluster) -> bool {
    earlier.id != later.id
        || earlier.topics.iter().any(|topic| {
            let found = later.topics.binary_search_by(|other| other.name.cmp(&topic.name));
            found.is_ok_and(|at| later.topics[at].id != topic.id)
        })
}
