//! Answers a copier's requests to its source, as a broker's Kafka port does.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use flowstone_archive::env::timeout;
use flowstone_mirror::source::{
    self, Bound, Broker, Cluster, EpochEnd, ErrorKind, Fetched, Group, GroupOffset, Groups, Partition, Setting,
    SourceError, Topic,
};
use flowstone_mirror::{Checked, LinkId, Listing};
use flowstone_protocol::batch::{split_batches, stamped_prefix};
use flowstone_protocol::{BrokerId, Error, ErrorCode, LeaderEpoch, Offset, TopicPartition};
use flowstone_replication::{FoundOffset, OffsetQuery, ReadRequest, ReplicaStatus};
use futures::future::{join_all, select_all};

use super::PAIRS;
use crate::broker::host::Host;
use crate::broker::local::View;
use crate::broker::process::reply_to;
use crate::clients::callers::{Caller, To};
use crate::clients::members::GROUP;
use crate::errors::nobody_there;
use crate::names::{Kind, broker_id, broker_index};
use crate::plan::Plan;

const CLUSTER: &str = "source";

/// The only epoch in the log of a source that may return from a copy.
const ONE_EPOCH: LeaderEpoch = LeaderEpoch::new(1);

/// A partition, a group's offset in it, and whether that offset is stable.
type Position = (TopicPartition, Option<Offset>, bool);

/// The brokers of a copier's open connections.
#[derive(Clone, Default)]
pub(super) struct Links(Rc<RefCell<BTreeMap<LinkId, usize>>>);

fn unreachable_source(error: Error) -> SourceError {
    SourceError { kind: ErrorKind::Unreachable, message: error.message }
}

fn refusal(error: Error) -> SourceError {
    let kind = if error.code == ErrorCode::OffsetOutOfRange { ErrorKind::OutOfRange } else { ErrorKind::Outdated };
    SourceError { kind, message: error.message }
}

fn broker(id: BrokerId) -> Broker {
    Broker { id, address: format!("kafka-{id}").into(), cluster: CLUSTER.into() }
}

fn tp_of(partition: &Partition) -> TopicPartition {
    TopicPartition::new(partition.topic_id, partition.index)
}

fn settings(plan: &Plan, kind: Kind) -> Vec<Setting> {
    let tombstones_kept = plan.index.as_ref().filter(|_| kind == Kind::Indexed).and_then(|it| it.tombstones_kept());
    let millis = |time: Duration| time.as_millis().to_string();
    let all = [
        ("cleanup.policy", Some(if tombstones_kept.is_some() { "compact" } else { "delete" }.to_owned())),
        ("delete.retention.ms", tombstones_kept.map(millis)),
        ("flowstone.key.index", (kind == Kind::Indexed).then(|| "true".to_owned())),
        ("retention.ms", Some(plan.retention(kind.topic_id()).time.map_or("-1".to_owned(), millis))),
    ];
    all.into_iter()
        .filter_map(|(name, value)| Some(Setting { name: name.to_owned(), value: value?, is_own: true }))
        .collect()
}

/// Lists the source's topics from any broker's copy of the metadata.
pub(super) async fn topics(caller: &Caller, with_settings: bool) -> source::Result<Listing> {
    let to = caller.with(|world| To::Broker(world.random.index(world.brokers.len()))).await;
    let listing = caller.call(to, async move |host| {
        let plan = &host.process.plan;
        let topics: Vec<Topic> = host.table(|table| {
            let topics = PAIRS.iter().filter_map(|(kind, _)| table.topic(kind.topic_id())).map(|topic| {
                let partitions = topic.entries().map(|(tp, entry)| Partition {
                    topic: topic.name.as_str().into(),
                    topic_id: topic.id,
                    index: tp.partition,
                    leader: entry.leader().map(|leader| broker(leader.broker)),
                    leader_epoch: entry.leader().map_or(LeaderEpoch::NONE, |leader| leader.epoch),
                });
                Topic { name: topic.name.as_str().into(), id: topic.id, partitions: partitions.collect() }
            });
            topics.collect()
        });
        // A real broker opens its ports only after it has caught up with the metadata.
        if topics.len() < 1 + usize::from(plan.index.is_some()) {
            return Err(nobody_there());
        }
        let settings = topics.iter().filter(|_| with_settings).map(|topic| {
            let lost = host.table(|table| table.topic(topic.id).map(|it| it.lost.clone())).unwrap_or_default();
            let lost = lost.into_iter().map(|(partition, ranges)| ranges.setting(partition));
            let mut all = settings(plan, Kind::of(topic.id));
            all.extend(lost.map(|(name, value)| Setting { name, value, is_own: false }));
            Ok(all)
        });
        let brokers = (0..plan.brokers).map(broker_id).map(broker).collect();
        Ok(Listing {
            lineage: Ok(None),
            hidden: Vec::new(),
            settings: settings.collect(),
            cluster: Cluster { id: CLUSTER.into(), brokers, topics },
        })
    });
    listing.await.map_err(unreachable_source)
}

pub(super) async fn groups(caller: &Caller, stable: bool) -> source::Result<Groups> {
    let groups = caller.call(To::Leader(Kind::Groups.first()), async move |host| {
        let mut offsets = Vec::new();
        for (tp, offset, is_stable) in host.group_offsets(GROUP, Kind::Records).await? {
            if stable && !is_stable {
                return Err(Error::new(ErrorCode::UnstableOffsets, "a transaction has an offset pending"));
            }
            let (topic, metadata) = (Kind::Records.topic().to_owned(), String::new());
            offsets.extend(offset.map(|offset| GroupOffset { topic, partition: tp.partition, offset, metadata }));
        }
        Ok(Vec::from_iter((!offsets.is_empty()).then(|| Group { name: GROUP.to_owned(), offsets, queue: None })))
    });
    groups.await.map(|read| Groups { read, unread: Vec::new() }).map_err(refusal)
}

pub(super) async fn offsets(caller: &Caller, partitions: Vec<Partition>, bound: Bound) -> Vec<source::Result<Offset>> {
    let ask = async |partition: Partition| {
        let leader = partition.leader.as_ref().ok_or_else(nobody_there)?;
        caller.call(To::Broker(broker_index(leader.id)), async move |host| host.bound(&partition, bound).await).await
    };
    join_all(partitions.into_iter().map(ask)).await.into_iter().map(|result| result.map_err(refusal)).collect()
}

impl Links {
    pub(super) fn close(&self, link: LinkId) {
        self.0.borrow_mut().remove(&link);
    }

    pub(super) async fn check(
        &self,
        caller: &Caller,
        link: LinkId,
        broker: &Broker,
        partitions: Vec<(Partition, LeaderEpoch)>,
    ) -> source::Result<Vec<source::Result<Checked>>> {
        self.0.borrow_mut().insert(link, broker_index(broker.id));
        self.call(caller, link, async move |host| {
            join_all(partitions.iter().map(|(partition, epoch)| host.check(partition, *epoch))).await
        })
        .await
    }

    pub(super) async fn fetch(
        &self,
        caller: &Caller,
        link: LinkId,
        partitions: Vec<(Partition, Offset)>,
        bytes_max: usize,
        wait: Duration,
    ) -> source::Result<Vec<source::Result<Fetched>>> {
        self.call(caller, link, async move |host| {
            timeout(&*host.process, wait, host.wait_for_records(&partitions)).await;
            let (mut answers, mut bytes) = (Vec::new(), 0);
            for (partition, from) in &partitions {
                let answer = host.fetch(partition, *from, bytes_max.saturating_sub(bytes), bytes == 0).await;
                bytes += answer.as_ref().map_or(0, |fetched| fetched.records.len());
                answers.push(answer);
            }
            answers
        })
        .await
    }

    async fn call<T: Send + 'static>(
        &self,
        caller: &Caller,
        link: LinkId,
        work: impl AsyncFnOnce(Host) -> Vec<Result<T, Error>> + Clone + 'static,
    ) -> source::Result<Vec<source::Result<T>>> {
        let broker = self.0.borrow().get(&link).copied().ok_or_else(|| unreachable_source(nobody_there()))?;
        let answers = caller.call(To::Broker(broker), async move |host| Ok(work(host).await)).await;
        let is_away = caller.with(|world| world.now < world.mirroring.source_away_until).await;
        let answers = if is_away { Err(nobody_there()) } else { answers };
        let answers = answers.inspect_err(|_| self.close(link)).map_err(unreachable_source)?;
        Ok(answers.into_iter().map(|answer| answer.map_err(refusal)).collect())
    }
}

impl Host {
    /// Returns a group's position in each partition of a topic. The read is linearizable.
    pub(super) async fn group_offsets(&self, group: &str, kind: Kind) -> Result<Vec<Position>, Error> {
        let handle = self.process.handle(Kind::Groups.first())?;
        reply_to(|reply| handle.read_index(reply)).await?;
        let view = self.process.replicas.lock().get(&handle.tp()).map(|local| local.view.clone());
        let Some(View::Groups(view)) = view else { return Err(nobody_there()) };
        let partitions = (0..self.process.plan.groups as i32).map(|number| kind.partition(number));
        Ok(partitions
            .map(|tp| (tp, view.offset(group, tp)))
            .map(|(tp, (offset, stable))| (tp, offset, stable))
            .collect())
    }

    fn has_one_epoch(&self) -> bool {
        self.process.plan.mirror.as_ref().is_some_and(|plan| plan.returns_from_copy)
    }

    /// Returns the replica's status if it leads in the epoch that the copier knows.
    fn leads(&self, partition: &Partition) -> Result<ReplicaStatus, Error> {
        let status = self.process.handle(tp_of(partition))?.status();
        (status.is_ready() && status.leader_epoch() == partition.leader_epoch)
            .then_some(status)
            .ok_or_else(nobody_there)
    }

    async fn look_up(&self, partition: &Partition, query: OffsetQuery) -> Result<Option<FoundOffset>, Error> {
        self.leads(partition)?;
        let handle = self.process.handle(tp_of(partition))?;
        if query != OffsetQuery::Start {
            reply_to(|reply| handle.read_index(reply)).await?;
        }
        reply_to(|reply| handle.list_offset(query, reply)).await
    }

    async fn bound(&self, partition: &Partition, bound: Bound) -> Result<Offset, Error> {
        let query = if bound == Bound::Start { OffsetQuery::Start } else { OffsetQuery::End };
        let found = self.look_up(partition, query).await?.ok_or_else(nobody_there)?;
        Ok(if bound == Bound::Stable { self.leads(partition)?.last_stable_offset } else { found.offset })
    }

    async fn check(&self, partition: &Partition, epoch: LeaderEpoch) -> Result<Checked, Error> {
        let found = match epoch {
            LeaderEpoch::NONE => None,
            _ if self.has_one_epoch() => self
                .look_up(partition, OffsetQuery::End)
                .await?
                .map(|end| FoundOffset { leader_epoch: ONE_EPOCH, ..end }),
            epoch => self.look_up(partition, OffsetQuery::EpochEnd(epoch)).await?,
        };
        Ok(Checked {
            epoch_end: found.map(|found| EpochEnd { epoch: found.leader_epoch, end: found.offset }),
            log_start: self.bound(partition, Bound::Start).await?,
            high_watermark: self.bound(partition, Bound::End).await?,
        })
    }

    /// Waits until a fetch would give records or an error.
    async fn wait_for_records(&self, partitions: &[(Partition, Offset)]) {
        let progress = |(partition, from): &(Partition, Offset)| {
            let status = self.leads(partition).ok()?;
            let is_idle = (status.last_stable_offset..=status.high_watermark).contains(from);
            let handle = self.process.handle(tp_of(partition)).ok().filter(|_| is_idle)?;
            Some(Box::pin(handle.progressed(status)))
        };
        while let Some(all) = partitions.iter().map(progress).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
        {
            select_all(all).await;
        }
    }

    /// Reads a partition. Only the first one with records gets a whole batch above `bytes_max`.
    async fn fetch(
        &self,
        partition: &Partition,
        from: Offset,
        bytes_max: usize,
        is_first: bool,
    ) -> Result<Fetched, Error> {
        self.leads(partition)?;
        let request = ReadRequest { committed: true, ..ReadRequest::new(from, bytes_max.max(1)) };
        let mut answer = self.read(tp_of(partition), request).await?;
        self.leads(partition)?;
        let mut records = answer.bytes.chunks.concat();
        if self.has_one_epoch() {
            let batches = split_batches(records.into()).flatten();
            let stamped = batches.flat_map(|(header, batch)| {
                [&stamped_prefix(&batch, header.base_offset, ONE_EPOCH)[..], &batch[16..]].concat()
            });
            records = stamped.collect();
        }
        records.truncate(if is_first { usize::MAX } else { bytes_max });
        answer.aborted.sort_by_key(|(_, first)| *first);
        Ok(Fetched {
            log_start: answer.log_start,
            last_stable: answer.last_stable_offset,
            high_watermark: answer.high_watermark,
            aborted: answer.aborted,
            records: records.into(),
        })
    }
}
