//! A model of a destination.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_protocol::batch::{CopyLimits, split_copied};
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, Offset, pb};

use crate::requests::{self, Answer, MirrorRecords, Request};

#[derive(Clone, Debug, Default)]
pub(super) struct Copy {
    /// Without the empty ones.
    pub(super) batches: Vec<Bytes>,
    pub(super) start: i64,
    pub(super) end: i64,
    epoch: Option<i32>,
    pub(super) skipped: u64,
    pub(super) lost: LostRanges,
    pub(super) reported: pb::MirrorPartition,
}

#[derive(Clone, Debug, Default)]
pub(super) struct MirrorTopic {
    id: Bytes,
    pub(super) origin: pb::MirrorOrigin,
    pub(super) settings: BTreeMap<String, String>,
    pub(super) partitions: Vec<Copy>,
    pub(super) synced_at_ms: i64,
    pub(super) caught_up_at_ms: i64,
    pub(super) synced_alone_at_ms: i64,
    pub(super) passed_at_ms: i64,
}

#[derive(Debug, Default)]
pub(super) struct Destination {
    pub(super) topics: BTreeMap<String, MirrorTopic>,
    /// Names that a creation is refused for, with the reason.
    pub(super) refusals: BTreeMap<String, ErrorCode>,
    /// By group and topic.
    pub(super) offsets: BTreeMap<(String, String), i64>,
    /// Number of offsets that each group has committed itself.
    pub(super) kept: u32,
    /// Whether the stored offsets seem to have been read later than any new ones.
    pub(super) is_clock_behind: bool,
    pub(super) problems: Vec<String>,
    pub(super) batch_bytes_max: usize,
    pub(super) is_too_old: bool,
    pub(super) denies_reads: bool,
    pub(super) lacks_leaders: bool,
    pub(super) created: u128,
    pub(super) history: Option<pb::MirrorHistory>,
}

impl Destination {
    fn with_id(&mut self, id: &Bytes) -> Result<(&String, &mut MirrorTopic), Error> {
        self.topics.iter_mut().find(|(_, topic)| topic.id == id).ok_or(Error::new(ErrorCode::UnknownTopic, "unknown"))
    }

    pub(super) fn answer(&mut self, request: Request, clock_ms: i64) -> Answer {
        match request {
            Request::Mirror => Answer::Mirror(Ok(self.list(clock_ms))),
            Request::Append { request, .. } => Answer::Appended(self.append(request)),
            Request::Read { .. } if self.denies_reads => {
                Answer::Read(Err(Error::new(ErrorCode::PermissionDenied, "no")))
            }
            Request::Read { topic, tp, offsets } => {
                let Some(topic) = self.topics.get(&*topic) else {
                    return Answer::Read(Err(Error::new(ErrorCode::UnknownTopic, "unknown")));
                };
                let copy = &topic.partitions[tp.partition.get() as usize];
                let offsets = offsets.start.max(Offset::new(copy.start))..offsets.end;
                let batches = copy.batches.iter().filter(|batch| {
                    let header = BatchHeader::parse(batch).unwrap();
                    header.data_records() > 0 && header.next_offset() > offsets.start
                });
                let all = batches.flat_map(|batch| records(batch.clone(), 1 << 20).unwrap().flatten());
                let records = all.filter(|record| offsets.contains(&record.offset)).collect();
                Answer::Read(Ok(MirrorRecords { offsets, records, mirror_end: Offset::new(copy.end) }))
            }
            Request::Report(report) => {
                if let Some(history) = report.history {
                    if history.revision != self.history.as_ref().map_or(0, |stored| stored.revision) + 1 {
                        return Answer::Reported(Err(Error::new(ErrorCode::InvalidRequest, "another revision")));
                    }
                    self.history = Some(history);
                }
                self.problems = report.problems;
                for report in report.topics {
                    let Ok((_, topic)) = self.with_id(&report.topic_id) else { continue };
                    topic.synced_at_ms = topic.synced_at_ms.max(report.synced_at_ms);
                    topic.caught_up_at_ms = topic.caught_up_at_ms.max(report.caught_up_at_ms);
                    topic.synced_alone_at_ms = topic.synced_alone_at_ms.max(report.synced_alone_at_ms);
                    topic.passed_at_ms = topic.passed_at_ms.max(report.passed_at_ms);
                    for partition in report.partitions {
                        let reported = &mut topic.partitions[partition.partition as usize].reported;
                        if !reported.stopped_for_good {
                            *reported = partition;
                        }
                    }
                }
                Answer::Reported(Ok(pb::ReportMirrorResponse { clock_ms }))
            }
            Request::CopyOffsets(request) if self.is_clock_behind => {
                let refused = vec![Error::new(ErrorCode::UnstableOffsets, "read later").to_detail()];
                let results = vec![pb::CopiedGroupResult { refused, ..Default::default() }; request.groups.len()];
                Answer::OffsetsCopied(Ok(pb::CopyOffsetsResponse { results }))
            }
            Request::CopyOffsets(request) => {
                let is_odd = |group: &pb::CopiedGroup| group.group.is_empty() || group.group.contains(char::is_control);
                for group in request.groups.iter().filter(|group| !is_odd(group)) {
                    for offset in &group.offsets {
                        if let Ok((name, MirrorTopic { origin: pb::MirrorOrigin { promoted_at_ms: 0, .. }, .. })) =
                            self.with_id(&offset.topic_id)
                        {
                            let key = (group.group.clone(), name.clone());
                            self.offsets.insert(key, offset.offset);
                        }
                    }
                }
                let results = request.groups.iter().map(|group| pb::CopiedGroupResult {
                    error: is_odd(group).then(|| Error::new(ErrorCode::InvalidGroup, "odd").to_detail()),
                    kept: self.kept,
                    ..Default::default()
                });
                Answer::OffsetsCopied(Ok(pb::CopyOffsetsResponse { results: results.collect() }))
            }
            change => Answer::Done(self.change(change, clock_ms)),
        }
    }

    fn list(&self, clock_ms: i64) -> requests::Destination {
        let topics = self.topics.iter().map(|(name, topic)| pb::MirrorTopic {
            name: name.clone(),
            topic_id: topic.id.clone(),
            origin: Some(topic.origin.clone()),
            partition_count: topic.partitions.len() as i32,
            caught_up_at_ms: topic.caught_up_at_ms,
            partitions: topic
                .partitions
                .iter()
                .map(|copy| pb::MirrorPartition { lost: copy.lost.to_pb(), ..copy.reported.clone() })
                .collect(),
            ..Default::default()
        });
        let mirrors =
            vec![pb::Mirror { topics: topics.collect(), history: self.history.clone(), ..Default::default() }];
        let listed = pb::ListMirrorsResponse {
            mirrors,
            clock_ms,
            batch_bytes_max: self.batch_bytes_max as u64,
            stores_history: !self.is_too_old,
            ..Default::default()
        };
        requests::Destination { cluster_id: "near".to_owned(), listed }
    }

    fn change(&mut self, request: Request, clock_ms: i64) -> Result<(), Error> {
        match request {
            Request::Create(request) if self.refusals.contains_key(&request.name) => {
                return Err(Error::new(self.refusals[&request.name], "refused"));
            }
            Request::Create(request) if request.validate_only => {}
            Request::Create(request) => {
                self.created += 1;
                let (mirror, source) = (request.mirror, request.source);
                self.topics.entry(request.name).or_insert(MirrorTopic {
                    id: self.created.to_be_bytes().to_vec().into(),
                    origin: pb::MirrorOrigin { mirror, source, created_at_ms: clock_ms, ..Default::default() },
                    settings: request.configs.into_iter().map(|entry| (entry.key, entry.value)).collect(),
                    partitions: vec![Copy::default(); request.partitions as usize],
                    ..Default::default()
                });
            }
            Request::ChangeSource(request) => self.with_id(&request.topic_id)?.1.origin.source = request.to,
            Request::Alter { topic, partitions, settings } => {
                let topic = self.topics.get_mut(&topic).unwrap();
                topic.partitions.resize(topic.partitions.len().max(partitions as usize), Copy::default());
                topic.settings = settings.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
            }
            Request::Trim { topic, partition, offset } => {
                let copy = &mut self.topics.get_mut(&topic).unwrap().partitions[partition.get() as usize];
                assert!(offset.get() <= copy.end);
                copy.start = offset.get();
            }
            Request::End(request) => {
                request
                    .topics
                    .iter()
                    .for_each(|name| self.topics.get_mut(name).unwrap().origin.promoted_at_ms = clock_ms);
            }
            other => panic!("{other:?}"),
        }
        Ok(())
    }

    fn append(&mut self, request: pb::AppendCopiedRequest) -> pb::AppendCopiedResult {
        let limits = CopyLimits { max_bytes: self.batch_bytes_max, max_decompressed_bytes: 1 << 20 };
        assert!(request.batches.len() <= limits.max_bytes);
        let mut result = pb::AppendCopiedResult { request_id: request.request_id, ..Default::default() };
        if self.lacks_leaders {
            result.error = Some(Error::new(ErrorCode::NoLeader, "no leader").to_detail());
            return result;
        }
        let appended = self.with_id(&request.topic_id).and_then(|(_, topic)| {
            let copy = &mut topic.partitions[request.partition as usize];
            (result.end_offset, result.source_epoch) = (copy.end, copy.epoch.unwrap_or(-1));
            result.log_start = Some(copy.start);
            if topic.origin.promoted_at_ms != 0 {
                return Err(Error::new(ErrorCode::NotAMirror, "promoted"));
            }
            if (request.expected_offset, request.previous_epoch) != (result.end_offset, result.source_epoch) {
                return Err(Error::new(ErrorCode::UnexpectedOffset, "another end"));
            }
            copy.lost = copy.lost.with(copy.lost.news_in(&request, Offset::new(copy.end), 1.into()));
            for (header, batch) in split_copied(request.batches, Offset::new(copy.end), limits)? {
                copy.batches.extend((header.record_count > 0).then_some(batch));
                (copy.end, copy.epoch) = (header.next_offset().get(), Some(request.source_epoch));
            }
            copy.skipped += (request.skipped_to - request.expected_offset).max(0) as u64;
            (result.end_offset, result.skipped_offsets) = (copy.end, copy.skipped);
            Ok(())
        });
        pb::AppendCopiedResult { error: appended.err().map(|error| error.to_detail()), ..result }
    }
}
