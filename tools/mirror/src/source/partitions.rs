//! Asks a leader for the records and offsets of its partitions.

use std::collections::HashMap;
use std::time::Duration;

use bytestring::ByteString;
use flowstone_kafka::messages::{
    FetchPartition, FetchRequest, FetchTopic, FetchablePartitionResponse, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{BrokerId, LeaderEpoch, Offset, ProducerId};
use tokio::time::Instant;
use uuid::Uuid;

use super::answers::{Bound, EpochEnd, ErrorKind, FetchFrom, Fetched, Partition, Result, SourceError};
use super::link::Link;
use super::refusals::named;

/// Maximum number of partitions in one fetch. It is the default of Flowstone's `limits.fetch_partitions`.
pub const FETCH_PARTITIONS_MAX: usize = 10_000;
/// Maximum number of partitions in one request for offsets.
const QUERIES_AT_ONCE: usize = 2_000;
/// Maximum number of bytes that a fetch asks for, so that the answer stays below the connection's limit.
const FETCH_BYTES_MAX: usize = 128 << 20;
/// Longest pause that a quota can ask for.
const THROTTLE_MAX: Duration = Duration::from_secs(300);
/// First version of `Fetch` that names topics by id.
const FETCH_BY_ID: i16 = 13;

const CONSUMER: i32 = -1;
const READ_COMMITTED: i8 = 1;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// A broker's answers by topic name and partition number.
type Answers<T> = HashMap<(ByteString, i32), (ErrorCode, T)>;

impl Link {
    /// Returns an offset of each partition, in the same order.
    pub async fn offsets(&mut self, partitions: &[&Partition], bound: Bound) -> Result<Vec<Result<Offset>>> {
        let mut answers = Answers::new();
        for partitions in partitions.chunks(QUERIES_AT_ONCE) {
            let query = |partition: &&Partition| ListOffsetsPartition {
                partition_index: partition.index.get(),
                current_leader_epoch: partition.leader_epoch.get(),
                timestamp: match bound {
                    Bound::Start => EARLIEST,
                    Bound::End | Bound::Stable => LATEST,
                    Bound::Time(time) => time.get().max(0),
                },
                max_num_offsets: 0,
            };
            let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|run| ListOffsetsTopic {
                name: (*run[0].topic).into(),
                partitions: run.iter().map(query).collect(),
            });
            let isolation_level = if bound == Bound::Stable { READ_COMMITTED } else { 0 };
            let request = ListOffsetsRequest {
                replica_id: CONSUMER,
                isolation_level,
                topics: topics.collect(),
                timeout_ms: 10_000,
            };
            for topic in self.ready().await?.call(&request).await?.topics {
                for found in topic.partitions {
                    let offset =
                        if matches!(bound, Bound::Time(_)) && found.offset < 0 { i64::MAX } else { found.offset };
                    let code = refusal_if_negative(found.error_code, offset);
                    answers.insert((topic.name.clone(), found.partition_index), (code, Offset::new(offset)));
                }
            }
        }
        let offsets = partitions.iter().map(|asked| self.answer(&answers, asked, "list the offsets of")).collect();
        self.confirmed(partitions, offsets).await
    }

    /// Returns where each leader epoch ends, in the same order; `None` if the leader knows no such epoch.
    pub async fn epoch_ends(&mut self, asked: &[(&Partition, LeaderEpoch)]) -> Result<Vec<Result<Option<EpochEnd>>>> {
        let mut answers = Answers::new();
        for asked in asked.chunks(QUERIES_AT_ONCE) {
            let query = |(partition, epoch): &(&Partition, LeaderEpoch)| OffsetForLeaderPartition {
                partition: partition.index.get(),
                current_leader_epoch: partition.leader_epoch.get(),
                leader_epoch: epoch.get(),
            };
            let topics = asked.chunk_by(|a, b| a.0.topic == b.0.topic).map(|run| OffsetForLeaderTopic {
                topic: (*run[0].0.topic).into(),
                partitions: run.iter().map(query).collect(),
            });
            let request = OffsetForLeaderEpochRequest { replica_id: CONSUMER, topics: topics.collect() };
            for topic in self.ready().await?.call(&request).await?.topics {
                for found in topic.partitions {
                    let end =
                        EpochEnd { epoch: LeaderEpoch::new(found.leader_epoch), end: Offset::new(found.end_offset) };
                    let end = (found.leader_epoch >= 0 && found.end_offset >= 0).then_some(end);
                    answers.insert((topic.topic.clone(), found.partition), (found.error_code, end));
                }
            }
        }
        let partitions: Vec<&Partition> = asked.iter().map(|(partition, _)| *partition).collect();
        let ends = partitions.iter().map(|asked| self.answer(&answers, asked, "find an epoch's end in")).collect();
        self.confirmed(&partitions, ends).await
    }

    /// Reads committed records of at most [`FETCH_PARTITIONS_MAX`] partitions, and returns the answers in the same order.
    /// Returns as soon as there are records, or after `wait`. Takes longer if the source's quota asks for a pause.
    ///
    /// Only the first partition with records gets a batch that is above the limits, so change the order between calls.
    pub async fn fetch(
        &mut self,
        asked: &[FetchFrom<'_>],
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Vec<Result<Fetched>>> {
        let answers = self.fetch_in_rack("", asked, bytes_max, wait).await?;
        Ok(answers.into_iter().map(|(fetched, _)| fetched).collect())
    }

    /// Like [`Self::fetch`], for a client in `rack`. In place of a partition's records, a leader may name a follower there.
    pub(super) async fn fetch_in_rack(
        &mut self,
        rack: &str,
        asked: &[FetchFrom<'_>],
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Vec<(Result<Fetched>, Option<BrokerId>)>> {
        let full =
            |asked: &[FetchFrom<'_>]| FetchRequest { rack_id: rack.into(), ..fetch_request(asked, bytes_max, wait) };
        let answer = loop {
            let request = match &mut self.session {
                Some(session) => session.request(asked, full),
                None => full(asked),
            };
            let answer = self.ready().await?.call_waiting(&request, wait).await?;
            let pause = Duration::from_millis(answer.throttle_time_ms.try_into().unwrap_or(0)).min(THROTTLE_MAX);
            self.throttled_until = (!pause.is_zero()).then(|| Instant::now() + pause);
            if answer.error_code != ErrorCode::NONE {
                // A broker may drop a session at any time.
                if let Some(session) = self.session.as_mut().filter(|session| session.is_open()) {
                    session.start_over();
                    continue;
                }
                return Err(SourceError::refused(self.address(), answer.error_code, "send records", "Read"));
            }
            if let Some(session) = &mut self.session {
                session.answered(answer.session_id);
            }
            // A client that is over its quota gets an answer without partitions.
            if pause.is_zero() || !answer.responses.is_empty() {
                break answer;
            }
        };
        let is_by_id = self.connection.version(ApiKey::Fetch)? >= FETCH_BY_ID;
        let topics = asked.iter().take(if answer.responses.is_empty() { 0 } else { asked.len() });
        let names: HashMap<u128, &str> =
            topics.map(|from| (from.partition.topic_id.get(), &*from.partition.topic)).collect();
        let (mut answers, mut followers) = (Answers::new(), HashMap::new());
        for topic in answer.responses {
            let name = if is_by_id {
                names.get(&topic.topic_id.as_u128()).map(|name| ByteString::from(*name))
            } else {
                Some(topic.topic)
            };
            let Some(name) = name else { continue };
            for found in topic.partitions {
                if found.preferred_read_replica >= 0 {
                    followers
                        .insert((name.clone(), found.partition_index), BrokerId::new(found.preferred_read_replica));
                }
                answers.insert((name.clone(), found.partition_index), fetched(found));
            }
        }
        let mut fetched: Vec<_> = asked.iter().map(|asked| self.fetched_in(&answers, asked.partition)).collect();
        let partitions: Vec<&Partition> = asked.iter().map(|asked| asked.partition).collect();
        if !is_by_id {
            fetched = self.confirmed(&partitions, fetched).await?;
        }
        let follower = |partition: &&Partition| {
            if followers.is_empty() { None } else { followers.get(&key(partition)).copied() }
        };
        Ok(fetched.into_iter().zip(partitions.iter().map(follower)).collect())
    }

    /// Returns what the `answers` to a fetch say of `partition`. In a session, leaving it out says that it has no news.
    fn fetched_in(&mut self, answers: &Answers<Fetched>, partition: &Partition) -> Result<Fetched> {
        let is_left_out = answers.is_empty() || !answers.contains_key(&key(partition));
        let session = self.session.as_ref().filter(|_| is_left_out);
        if let Some(unchanged) = session.and_then(|session| session.unchanged(partition)) {
            return Ok(unchanged);
        }
        let fetched = self.answer(answers, partition, "send the records of");
        match &mut self.session {
            Some(session) if is_left_out => session.start_over(),
            Some(session) => session.note(partition, fetched.as_ref().ok()),
            None => {}
        }
        fetched
    }

    /// Returns the broker's answer for `partition`. `action` continues "refused to", and is followed by the partition.
    fn answer<T: Clone>(&self, answers: &Answers<T>, partition: &Partition, action: &str) -> Result<T> {
        match answers.get(&key(partition)) {
            Some((ErrorCode::NONE, answer)) => Ok(answer.clone()),
            Some((code, _)) => {
                Err(SourceError::refused(self.address(), *code, format!("{action} {}", named(partition)), "Read"))
            }
            None => Err(self.connection.error(ErrorKind::Outdated, format!("left out {}", named(partition)))),
        }
    }

    /// Replaces the answers about topics whose name now has another id.
    async fn confirmed<T>(&mut self, partitions: &[&Partition], answers: Vec<Result<T>>) -> Result<Vec<Result<T>>> {
        let names = partitions.iter().map(|partition| &*partition.topic).collect();
        let ids = self.ids(names).await?;
        let checked = partitions.iter().zip(answers);
        Ok(checked
            .map(|(partition, answer)| self.confirm(&ids, &partition.topic, partition.topic_id).and(answer))
            .collect())
    }
}

fn key(partition: &Partition) -> (ByteString, i32) {
    ((*partition.topic).into(), partition.index.get())
}

fn fetch_request(asked: &[FetchFrom<'_>], bytes_max: usize, wait: Duration) -> FetchRequest {
    let limited = |bytes: usize| bytes.min(FETCH_BYTES_MAX) as i32;
    let query = |asked: &FetchFrom<'_>| FetchPartition {
        partition: asked.partition.index.get(),
        current_leader_epoch: asked.partition.leader_epoch.get(),
        fetch_offset: asked.offset.get(),
        partition_max_bytes: limited(asked.bytes_max),
        ..FetchPartition::default()
    };
    let topics = asked.chunk_by(|a, b| a.partition.topic_id == b.partition.topic_id).map(|run| FetchTopic {
        topic: (*run[0].partition.topic).into(),
        topic_id: Uuid::from_u128(run[0].partition.topic_id.get()),
        partitions: run.iter().map(query).collect(),
    });
    FetchRequest {
        max_wait_ms: wait.as_millis().try_into().unwrap_or(i32::MAX),
        min_bytes: 1,
        max_bytes: limited(bytes_max),
        isolation_level: READ_COMMITTED,
        topics: topics.collect(),
        ..FetchRequest::default()
    }
}

fn fetched(found: FetchablePartitionResponse) -> (ErrorCode, Fetched) {
    let aborted = found.aborted_transactions.iter().flatten();
    let mut aborted: Vec<_> =
        aborted.map(|aborted| (ProducerId::new(aborted.producer_id), Offset::new(aborted.first_offset))).collect();
    aborted.sort_by_key(|(_, first)| *first);
    let lowest = found.log_start_offset.min(found.last_stable_offset).min(found.high_watermark);
    let fetched = Fetched {
        log_start: Offset::new(found.log_start_offset),
        last_stable: Offset::new(found.last_stable_offset),
        high_watermark: Offset::new(found.high_watermark),
        aborted,
        records: found.records.unwrap_or_default(),
    };
    (refusal_if_negative(found.error_code, lowest), fetched)
}

/// A broker sends -1 for an offset that it does not know, and not always with an error code.
fn refusal_if_negative(code: ErrorCode, offset: i64) -> ErrorCode {
    if code == ErrorCode::NONE && offset < 0 { ErrorCode::OFFSET_NOT_AVAILABLE } else { code }
}
