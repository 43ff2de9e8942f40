//! Stores the records of a [request](flowstone_protocol::requests) once, however often and by whom it is sent.
//!
//! Every attempt gives a record the same partition and the same sequence number. The batches may differ.
//!
//! That ends when the topic gets more partitions or another partitioner. So the fingerprint covers the records' partitions,
//! and in such a topic an attempt first asks all partitions whether they have the request with another fingerprint.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use bytes::Bytes;
use flowstone_protocol::requests::{QUESTION_SEQUENCE, Request};
use flowstone_protocol::{Compression, RecordBatchBuilder, Sequence, Timestamp, pb};
use futures::{StreamExt, stream};
use tokio::time::Instant;

use crate::batch_writer::BatchWriter;
use crate::cluster::metadata::TopicInfo;
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::known_partition;
use crate::record::{Record, RecordMetadata, unix_millis};

/// Size above which records are not sent as one batch. It is below the default of `max.message.bytes`.
const BATCH_BYTES_MAX: usize = 1_000_000;
const PARTITIONS_AT_ONCE: usize = 16;
const QUESTIONS_AT_ONCE: usize = 64;
/// The multiplier of the hash FNV-1a. Fingerprints are stored, so it never changes.
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// The result of each record of a request, and a broker's first warning about them.
pub(super) type Sent = (Vec<Result<RecordMetadata>>, Option<String>);

/// Records of one partition with consecutive sequence numbers.
struct Run {
    request: Request,
    first_sequence: usize,
    /// Their indexes among the request's records.
    indexes: Vec<usize>,
}

/// One attempt of a request.
pub(super) struct Attempt<'a> {
    pub(super) writer: &'a BatchWriter,
    pub(super) topic: &'a TopicInfo,
    pub(super) request: Request,
    pub(super) records: &'a [Record<'a>],
    pub(super) deadline: Instant,
}

impl Attempt<'_> {
    /// Sends all records. `strays` has the further partitions of each, which only a tombstone may have. After an outer
    /// error, nothing was sent.
    pub(super) async fn send(mut self, strays: Vec<BTreeSet<i32>>) -> Result<Sent> {
        let (now, own) = (unix_millis(SystemTime::now()), self.own_partitions()?);
        let add = |hash: u64, partition: &i32| (hash ^ *partition as u64).wrapping_mul(FNV_PRIME);
        self.request.fingerprint = own.iter().fold(self.request.fingerprint, add);
        if self.topic.was_rearranged {
            self.check_not_moved().await?;
        }
        let mut writes = Vec::new();
        for (partition, runs) in self.runs(&own, strays) {
            writes.push(self.write(partition, runs, now));
        }
        let written: Vec<_> = stream::iter(writes).buffer_unordered(PARTITIONS_AT_ONCE).collect().await;

        let (mut results, mut warning) = (BTreeMap::new(), None);
        for (partition, run, outcome) in written.into_iter().flatten() {
            warning =
                warning.or_else(|| outcome.as_ref().ok().map(|it| it.warning.clone()).filter(|it| !it.is_empty()));
            for (index, offset_delta) in run.indexes.into_iter().zip(0..) {
                match &outcome {
                    // A tombstone has failed if one of its copies has.
                    Err(error) => drop(results.insert(index, Err(error.clone().at(&self.topic.name, partition)))),
                    Ok(stored) if partition == own[index] => {
                        let chosen = self.records[index].timestamp.or(stored.original_timestamp).unwrap_or(now);
                        results.entry(index).or_insert(Ok(RecordMetadata {
                            topic: self.topic.name.clone(),
                            partition,
                            offset: stored.base_offset + offset_delta,
                            timestamp: if stored.log_append_time < 0 { chosen } else { stored.log_append_time },
                        }));
                    }
                    Ok(_) => {}
                }
            }
        }
        assert_eq!(results.len(), self.records.len(), "each record has a result");
        Ok((results.into_values().collect(), warning))
    }

    /// Returns whether one of the records' partitions has the request, with whatever fingerprint.
    pub(super) async fn is_known(&self) -> Result<bool> {
        for partition in self.own_partitions()? {
            match self.ask(partition).await {
                Ok(false) => {}
                Err(error) if error.code() != ErrorCode::ProducerFenced => return Err(error),
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Fails with `PRODUCER_FENCED` if an earlier attempt had other records, or has put them into other partitions.
    async fn check_not_moved(&self) -> Result<()> {
        let mut questions = Vec::new();
        for partition in 0..self.topic.partition_count() {
            questions.push(self.ask(partition));
        }
        let mut answers = stream::iter(questions).buffer_unordered(QUESTIONS_AT_ONCE);
        while let Some(answer) = answers.next().await {
            answer?;
        }
        Ok(())
    }

    /// Returns whether `partition` has the request's first record for it. Stores nothing.
    async fn ask(&self, partition: i32) -> Result<bool> {
        let question = {
            let ((id, epoch), sequence) = (self.request.as_producer(), Sequence::new(QUESTION_SEQUENCE));
            let mut builder = RecordBatchBuilder::new(Compression::None).producer(id, epoch, sequence);
            builder.append(Timestamp::new(0), None, None, []).expect("an empty record fits a batch");
            builder.build()
        };
        let answer = self.writer.write(self.topic, partition, question, self.deadline).await;
        Ok(answer.map_err(|error| error.at(&self.topic.name, partition))?.base_offset >= 0)
    }

    /// Returns the partition of each record. Those without a key share one that the request's id chooses.
    fn own_partitions(&self) -> Result<Vec<i32>> {
        let (partitioner, count) = (self.topic.partitioner, self.topic.partition_count());
        let shared = (self.request.id % count as u64) as i32;
        let place = |record: &Record<'_>| {
            let by_key = || record.key_bytes().map_or(shared, |key| partitioner.partition(key, count));
            let partition = record.partition.unwrap_or_else(by_key);
            known_partition(self.topic, partition).map(|()| partition)
        };
        self.records.iter().map(place).collect()
    }

    /// Returns the runs of each partition, the last one first.
    fn runs(&self, own: &[i32], strays: Vec<BTreeSet<i32>>) -> BTreeMap<i32, Vec<Run>> {
        let mut runs = BTreeMap::<i32, Vec<Run>>::new();
        for (index, partition) in own.iter().enumerate() {
            let first = || vec![Run { request: self.request, first_sequence: 0, indexes: Vec::new() }];
            runs.entry(*partition).or_insert_with(first)[0].indexes.push(index);
        }
        // A later attempt may find other strays. So each copy is a request of its own, and shifts no sequence number.
        for (index, partitions) in strays.into_iter().enumerate() {
            let request = Request { id: self.request.id.wrapping_add(1 + index as u64), ..self.request };
            for partition in partitions {
                runs.entry(partition).or_default().push(Run { request, first_sequence: 0, indexes: vec![index] });
            }
        }
        runs
    }

    /// Writes the runs of one partition from the last to the first, one batch at a time.
    async fn write(&self, partition: i32, mut runs: Vec<Run>, now: i64) -> Vec<(i32, Run, Result<pb::ProduceResult>)> {
        use ErrorCode::{BatchTooLarge, DiskFull, MessageTooLarge, OutOfOrderSequence, ProducerFenced, TimedOut};

        let mut written = Vec::new();
        while let Some(run) = runs.pop() {
            if !self.fits_one_batch(&run, now) {
                runs.extend(run.halves());
                continue;
            }
            let outcome = match self.encode(&run, now) {
                Ok(batch) => self.writer.write(self.topic, partition, batch, self.deadline).await,
                Err(error) => Err(error),
            };
            match outcome {
                Err(error)
                    if run.indexes.len() > 1
                        && matches!(error.code(), BatchTooLarge | MessageTooLarge | OutOfOrderSequence) =>
                {
                    runs.extend(run.halves());
                }
                // No later record may overtake one that the next attempt stores.
                Err(error) if error.is_retriable() || error.code() == ProducerFenced => {
                    let error = match error.code() {
                        DiskFull | ProducerFenced => error,
                        _ => {
                            Error::new(TimedOut, format!("the record is not acknowledged, and may be stored: {error}"))
                        }
                    };
                    written.extend(runs.drain(..).chain([run]).map(|run| (partition, run, Err(error.clone()))));
                }
                outcome => written.push((partition, run, outcome)),
            }
        }
        written
    }

    fn fits_one_batch(&self, run: &Run, now: i64) -> bool {
        let records = || run.indexes.iter().map(|index| &self.records[*index]);
        // A later attempt takes the batch's newest timestamp for that of the records without one.
        let hides_now = records().any(|it| it.timestamp.is_none()) && records().any(|it| it.timestamp > Some(now));
        run.indexes.len() == 1 || (!hides_now && records().map(Record::bytes_max).sum::<usize>() <= BATCH_BYTES_MAX)
    }

    fn encode(&self, run: &Run, now: i64) -> Result<Bytes> {
        let ((id, epoch), sequence) = (run.request.as_producer(), Sequence::new(run.first_sequence as i32));
        let mut builder = RecordBatchBuilder::new(Compression::None).producer(id, epoch, sequence);
        for record in run.indexes.iter().map(|index| &self.records[*index]) {
            if record.is_delayed_too_long {
                return Err(record.delay_error());
            }
            let headers =
                record.headers.iter().map(|(key, value)| (key.as_bytes().unwrap_or_default(), value.as_bytes()));
            let timestamp = Timestamp::new(record.timestamp.unwrap_or(now));
            builder.append(timestamp, record.key_bytes(), record.value_bytes(), headers).map_err(|error| {
                Error::new(ErrorCode::InvalidRecord, format!("a record cannot be encoded: {error}"))
            })?;
        }
        Ok(builder.build())
    }
}

impl Run {
    /// Returns the later half, and then the earlier one.
    fn halves(mut self) -> [Self; 2] {
        let indexes = self.indexes.split_off(self.indexes.len() / 2);
        [Self { request: self.request, first_sequence: self.first_sequence + self.indexes.len(), indexes }, self]
    }
}
