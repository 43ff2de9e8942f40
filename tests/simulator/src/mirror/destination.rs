//! Answers the requests of copiers and operators to the destination. The real controller, coordinator and replicas
//! decide them.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use flowstone_archive::Env;
use flowstone_coordination::groups::commands::{GroupCommand, GroupReply, NewOffset};
use flowstone_coordination::metadata::commands::{
    CreateTopic, LossCommand, MetadataCommand, MirrorCommand, copy_target,
};
use flowstone_coordination::metadata::mirror::{MirrorProgress, MirrorSource, Trouble, if_ever};
use flowstone_coordination::metadata::table::Topic;
use flowstone_mirror::{Destination, MirrorRecords};
use flowstone_protocol::batch::{CopyLimits, split_batches, split_copied};
use flowstone_protocol::record::records;
use flowstone_protocol::{
    Error, ErrorCode, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicPartition, Writers, pb,
};
use flowstone_replication::{Copied, Permit, ReadRequest, Reply, TrimTo, WritersAnswer};

use super::NAME;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::callers::{Caller, To};
use crate::coordination::{Command, METADATA};
use crate::names::Kind;

const BATCH_BYTES_MAX: usize = 1 << 20;

pub(super) fn topic_id(bytes: &[u8]) -> TopicId {
    TopicId::from_slice(bytes).expect("a copier sends whole ids")
}

impl Host {
    /// Appends the changes of writers that the metadata wants, in the partitions that this broker leads.
    pub(crate) fn set_writers(&self) {
        for (tp, local) in self.process.replicas.lock().iter() {
            if let Some((writers, version)) = self.table(|table| table.topic(tp.topic)?.wanted_writers())
                && let Some(handle) = local.handle.as_ref().filter(|handle| handle.status().is_ready())
            {
                handle.set_writers(writers, version, Reply::nowhere());
            }
        }
    }

    async fn decide(&self, command: MirrorCommand) -> Result<(), Error> {
        self.process.submit(METADATA, Command::metadata(MetadataCommand::Mirror(command))).await?;
        // As on a real broker, a deposed controller must not answer that there is nothing to change.
        let handle = self.process.handle(METADATA)?;
        reply_to(|reply| handle.read_index(reply)).await.map(drop)
    }

    /// Has the controller store the lost ranges that an append brings.
    async fn store_losses(&self, tp: TopicPartition, request: &pb::AppendCopiedRequest) -> Result<(), Error> {
        let (handle, known, now) = (self.process.handle(tp)?, self.table(|table| table.lost(tp)), self.process.now());
        if known.news_in(request, handle.status().high_watermark, now).is_empty() {
            return Ok(());
        }
        let ranges = known.news_in(request, reply_to(|reply| handle.read_index(reply)).await?, now);
        let stored = self.process.ask(move |world, waiting| {
            world.add_caller(async move |caller| {
                let command = MetadataCommand::Losses(LossCommand::Copied { tp, ranges });
                let store =
                    async move |host: Host| host.process.submit(METADATA, Command::metadata(command)).await.map(drop);
                let result = caller.call(To::Leader(METADATA), store).await;
                caller.tell(move |world| waiting.answer(world, Duration::ZERO, result));
            });
        });
        stored.await
    }

    fn listed(&self, topic: &Topic) -> Option<pb::MirrorTopic> {
        let (mirror, reports) = (topic.mirror.as_ref()?, self.reports.0.borrow());
        let (stored, reported) = (&mirror.progress, reports.get(&topic.id).unwrap_or(&mirror.progress));
        let partitions = topic.entries().map(|(tp, _)| {
            let Trouble { stopped, stopped_for_good, skipped_offsets } =
                stored.partitions.get(&tp.partition).cloned().unwrap_or_default();
            pb::MirrorPartition {
                partition: tp.partition.get(),
                lag_offsets: -1,
                stopped,
                stopped_for_good,
                skipped_offsets,
                offsets_before_start: None,
                lost: topic.lost(tp.partition).to_pb(),
                source_end_offset: 0,
            }
        });
        Some(pb::MirrorTopic {
            name: topic.name.clone(),
            topic_id: topic.id.to_bytes().to_vec().into(),
            origin: Some(mirror.to_pb()),
            partition_count: topic.entries().count() as i32,
            synced_at_ms: stored.synced_at.max(reported.synced_at).map_or(0, Timestamp::get),
            caught_up_at_ms: stored.caught_up_at.max(reported.caught_up_at).map_or(0, Timestamp::get),
            partitions: partitions.collect(),
            ..Default::default()
        })
    }
}

pub(super) async fn list(caller: &Caller) -> Result<Destination, Error> {
    let list = async |host: Host| {
        let handle = host.process.handle(METADATA)?;
        reply_to(|reply| handle.read_index(reply)).await?;
        let mut topics: Vec<_> = host.table(|table| table.topics().filter_map(|topic| host.listed(topic)).collect());
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        let mirror = (!topics.is_empty()).then(|| pb::Mirror { name: NAME.to_owned(), topics, ..Default::default() });
        let listed = pb::ListMirrorsResponse {
            mirrors: Vec::from_iter(mirror),
            clock_ms: host.process.now().get(),
            batch_bytes_max: BATCH_BYTES_MAX as u64,
            stores_passed_at: true,
            keeps_guards: true,
            stores_history: true,
        };
        Ok(Destination { cluster_id: host.process.plan.cluster().to_string(), listed })
    };
    caller.call(To::Leader(METADATA), list).await
}

pub(super) async fn create(caller: &Caller, request: pb::CreateMirrorTopicRequest) -> Result<(), Error> {
    let create = async move |host: Host| {
        let pb::MirrorSource { cluster_id, topic, topic_id: id } = request.source.unwrap_or_default();
        let source = MirrorSource { cluster: cluster_id, topic, topic_id: topic_id(&id) };
        let topic = CreateTopic {
            topic_id: Kind::named(&request.name).topic_id(),
            name: request.name,
            partitions: request.partitions,
            replication_factor: host.process.plan.replicas as i32,
            configs: request.configs.into_iter().map(|entry| (entry.key, entry.value)).collect(),
            seed: host.process.random() as u64,
            validate_only: request.validate_only,
        };
        host.decide(MirrorCommand::Create {
            topic,
            mirror: request.mirror,
            source,
            awaits_queues: request.awaits_queues,
        })
        .await
    };
    caller.call(To::Leader(METADATA), create).await
}

pub(super) async fn trim(caller: &Caller, topic: &str, partition: PartitionId, offset: Offset) -> Result<(), Error> {
    let tp = Kind::named(topic).partition(partition.get());
    let trim = async move |host: Host| {
        let handle = host.process.handle(tp)?;
        reply_to(|reply| handle.trim(TrimTo::Offset(offset), reply)).await.map(drop)
    };
    caller.call(To::Leader(tp), trim).await
}

pub(super) async fn read(caller: &Caller, tp: TopicPartition, offsets: Range<Offset>) -> Result<MirrorRecords, Error> {
    let read = async move |host: Host| {
        let from = offsets.start.max(host.process.handle(tp)?.status().log_start);
        let mut read = MirrorRecords { offsets: from..from, records: Vec::new(), mirror_end: from };
        if from >= offsets.end {
            return Ok(read);
        }
        let answer = host.read(tp, ReadRequest::new(from, BATCH_BYTES_MAX)).await?;
        read.mirror_end = answer.last_stable_offset;
        for (header, batch) in answer.bytes.chunks.iter().flat_map(|chunk| split_batches(chunk.clone())).flatten() {
            read.offsets.end = read.offsets.end.max(header.next_offset()).min(offsets.end);
            if header.data_records() > 0 {
                let all = records(batch, BATCH_BYTES_MAX)?.flatten();
                read.records.extend(all.filter(|record| (from..offsets.end).contains(&record.offset)));
            }
        }
        if read.offsets.is_empty() { Err(Error::new(ErrorCode::TimedOut, "nothing has arrived")) } else { Ok(read) }
    };
    caller.call(To::Leader(tp), read).await
}

/// Sends an append to the log. A broker would ask its metadata first, but that may be outdated by any time.
pub(super) async fn append(caller: &Caller, request: pb::AppendCopiedRequest) -> pb::AppendCopiedResult {
    let tp = TopicPartition::new(topic_id(&request.topic_id), PartitionId::new(request.partition));
    let (request_id, expected_offset) = (request.request_id, Offset::new(request.expected_offset));
    let is_question = request.batches.is_empty();
    // As in a broker, a question that names an end is refused if the partition has another.
    let only_asks = is_question && request.expected_offset < 0;
    let append = async move |host: Host| {
        if host.process.plan.combined.is_some() {
            host.store_losses(tp, &request).await?;
        }
        let limits = CopyLimits { max_bytes: BATCH_BYTES_MAX, max_decompressed_bytes: BATCH_BYTES_MAX };
        let copied = Copied {
            expected_offset,
            previous_epoch: LeaderEpoch::new(request.previous_epoch),
            skipped_to: Offset::new(request.skipped_to),
            source_epoch: LeaderEpoch::new(request.source_epoch),
            batches: split_copied(request.batches, expected_offset, limits)?,
        };
        let handle = host.process.handle(tp)?;
        let log_start = handle.status().log_start;
        let result = reply_to(|reply| handle.append_copied(copied, Permit::unbounded(), reply)).await;
        let outcome = result.as_ref().map(|answer| answer.is_appended).map_err(|error| error.code);
        host.process.tell(move |world| match outcome {
            _ if is_question => {}
            Ok(true) => world.counts.appends_copied += 1,
            Ok(false) => world.counts.copies_misplaced += 1,
            Err(code) => world.counts.copies_after_promotion += u64::from(code == ErrorCode::NotAMirror),
        });
        result.map(|answer| (answer, log_start))
    };
    let unknown = pb::AppendCopiedResult { request_id, end_offset: -1, source_epoch: -1, ..Default::default() };
    match caller.call(To::Leader(tp), append).await {
        Ok((WritersAnswer { is_appended, state, end }, log_start)) => pb::AppendCopiedResult {
            log_start: Some(log_start.get()),
            end_offset: end.get(),
            source_epoch: state.source_epoch.get(),
            skipped_offsets: state.skipped_offsets,
            error: (!is_appended && !only_asks)
                .then(|| Error::new(ErrorCode::UnexpectedOffset, "the partition has another end").to_detail()),
            ..unknown
        },
        Err(error) => pb::AppendCopiedResult { error: Some(error.to_detail()), ..unknown },
    }
}

pub(super) async fn copy_offsets(
    caller: &Caller,
    request: pb::CopyOffsetsRequest,
) -> Result<pb::CopyOffsetsResponse, Error> {
    let copy = async move |host: Host| {
        let mut results = Vec::new();
        for group in request.groups {
            let (mut offsets, mut refused) = (Vec::new(), Vec::new());
            for pb::CopiedOffset { topic_id: id, partition, offset, metadata, .. } in group.offsets {
                let tp = TopicPartition::new(topic_id(&id), PartitionId::new(partition));
                let offset = NewOffset { offset: Offset::new(offset), leader_epoch: LeaderEpoch::NONE, metadata };
                match host.table(|table| copy_target(table, tp).map(drop)) {
                    Ok(()) => offsets.push((tp, offset)),
                    Err(error) => refused.push((tp, error)),
                }
            }
            let (count, read_at) = (offsets.len(), Timestamp::new(request.read_at_ms));
            let command = Command::groups(GroupCommand::Copy {
                group: group.group.into(),
                offsets,
                read_at,
                reversed: Vec::new(),
            });
            let reply = host.process.submit(Kind::Groups.first(), command).await?.of_groups();
            let GroupReply::Copied { refused: more, kept } = reply else { unreachable!("{reply:?} answers no copy") };
            let stored = (count - more.len() - kept) as u64;
            host.process.tell(move |world| {
                world.counts.offsets_copied += stored;
                world.counts.own_offsets_kept += kept as u64;
            });
            let detail = |(tp, error): (TopicPartition, Error)| {
                error.with_topic(Kind::of(tp.topic).topic()).with_partition(tp.partition).to_detail()
            };
            let refused = refused.into_iter().chain(more).map(detail).collect();
            results.push(pb::CopiedGroupResult { error: None, refused, kept: kept as u32 });
        }
        Ok(pb::CopyOffsetsResponse { results })
    };
    caller.call(To::Leader(Kind::Groups.first()), copy).await
}

pub(super) async fn report(
    caller: &Caller,
    request: pb::ReportMirrorRequest,
) -> Result<pb::ReportMirrorResponse, Error> {
    let report = async move |host: Host| {
        let progress = |topic: pb::MirrorTopicReport| {
            let partitions = topic.partitions.into_iter().map(|it| {
                let pb::MirrorPartition { stopped, stopped_for_good, skipped_offsets, .. } = it;
                (PartitionId::new(it.partition), Trouble { stopped, stopped_for_good, skipped_offsets })
            });
            let (synced_at, caught_up_at) = (if_ever(topic.synced_at_ms), if_ever(topic.caught_up_at_ms));
            let (synced_alone_at, passed_at) = (if_ever(topic.synced_alone_at_ms), if_ever(topic.passed_at_ms));
            (
                topic_id(&topic.topic_id),
                MirrorProgress {
                    synced_at,
                    caught_up_at,
                    synced_alone_at,
                    passed_at,
                    partitions: partitions.collect(),
                    ..MirrorProgress::default()
                },
            )
        };
        let reports: Vec<_> = request.topics.into_iter().map(progress).collect();
        host.decide(MirrorCommand::Report(reports.clone())).await?;
        for (id, new) in reports {
            if let Some(at) = new.passed_at {
                host.process.tell(move |world| world.note_pass(id, at));
            }
            let mut reports = host.reports.0.borrow_mut();
            let old = reports.entry(id).or_default();
            (old.synced_at, old.caught_up_at) =
                (old.synced_at.max(new.synced_at), old.caught_up_at.max(new.caught_up_at));
        }
        Ok(pb::ReportMirrorResponse { clock_ms: host.process.now().get() })
    };
    caller.call(To::Leader(METADATA), report).await
}

/// Promotes topics, and waits until each partition takes records from clients.
pub(super) async fn end(caller: &Caller, topics: Vec<String>) -> Result<(), Error> {
    let command = MirrorCommand::End { mirror: NAME.to_owned(), topics: topics.clone(), validate_only: false };
    caller.call(To::Leader(METADATA), async move |host| host.decide(command).await).await?;
    wait_for_writers(caller, topics, Writers::Clients).await;
    Ok(())
}

/// Freezes topics or undoes that, and waits until it holds in each partition.
pub(super) async fn freeze(caller: &Caller, topics: Vec<String>, undo: bool) {
    let command = MirrorCommand::Freeze { topics: topics.clone(), undo, validate_only: false };
    // A late request would undo the operator's next one. The simulated operator would not notice that.
    let is_wanted = Rc::new(Cell::new(true));
    let is_in_time = Rc::clone(&is_wanted);
    let decide = async move |host: Host| if is_in_time.get() { host.decide(command).await } else { Ok(()) };
    caller.insist(To::Leader(METADATA), decide).await;
    is_wanted.set(false);
    wait_for_writers(caller, topics, if undo { Writers::Clients } else { Writers::Nobody }).await;
}

async fn wait_for_writers(caller: &Caller, topics: Vec<String>, wanted: Writers) {
    let all: Vec<_> = caller.with(|world| world.groups.iter().map(|group| group.tp).collect()).await;
    for tp in all.into_iter().filter(|tp| topics.iter().any(|name| name == Kind::of(tp.topic).topic())) {
        let ask = async move |host: Host| {
            let handle = host.process.handle(tp)?;
            // Version 0 changes nothing.
            let writers = reply_to(|reply| handle.set_writers(Writers::Clients, 0, reply)).await?.state.writers;
            (writers == wanted).then_some(()).ok_or_else(|| Error::new(ErrorCode::TimedOut, format!("{writers:?}")))
        };
        caller.insist(To::Leader(tp), ask).await;
    }
}
