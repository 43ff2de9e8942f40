//! Stores placed records once, however often this is repeated.
//!
//! Every attempt writes as the ticket's idempotent producer, and cuts the same batches with the same sequence numbers.
//! So a partition recognizes a batch that an earlier or a concurrent attempt has stored. A `Producer` cannot do this:
//! it cuts batches by time, and takes a new id after some errors.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_backoff::Backoff;
use flowstone_protocol::{Compression, HEADER_BYTES, RecordBatchBuilder, Sequence, Timestamp, pb};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::place::Placed;
use super::ticket::{Fields, HOURS_MAX};
use super::{invalid, now_ms};
use crate::address::ServerAddress;
use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::connection::wire::{self, Incoming, Outgoing};
use crate::consumer::ConsumerRecord;
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{OffsetSpec, list_offsets};
use crate::producer::Identity;
use crate::retry::{REQUEST_DELAYS, jittered};

/// Time after which a batch without an answer is sent again, perhaps to a new leader.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// Returns the end of each partition that gets records. This also shows that all of them have a majority.
pub(super) async fn ends(
    cluster: &Arc<Cluster>,
    target: &TopicInfo,
    placed: &Placed<'_>,
) -> Result<BTreeMap<i32, i64>> {
    let queries: Vec<_> = placed.by_partition.keys().map(|it| (&*target.name, *it, OffsetSpec::End)).collect();
    Ok(list_offsets(cluster, &queries, true).await?.iter().map(|log| (log.partition, log.high_watermark)).collect())
}

/// Stores the records, one batch at a time. Returns how many of them were stored before the partitions had `ends`.
pub(super) async fn store(
    cluster: &Arc<Cluster>,
    target: &TopicInfo,
    ticket: &Fields,
    placed: &Placed<'_>,
    ends: &BTreeMap<i32, i64>,
) -> Result<u64> {
    let identity = Identity::from_pb(ticket.producer_id, ticket.producer_epoch)?;
    let all: usize = placed.by_partition.values().map(Vec::len).sum();
    let mut writer = Writer { cluster, target, streams: HashMap::new(), last_request: 0 };
    let (mut stored, mut stored_before) = (0, 0);
    for (&partition, records) in &placed.by_partition {
        let mut sequence = 0;
        while sequence < records.len() {
            let rest = &records[sequence..];
            let batch = &rest[..batch_length(rest, ticket.batch_bytes as usize)];
            let written = writer.write(partition, encode(batch, identity, sequence)?).await;
            let offset = written.map_err(|error| {
                let how = match error.code() {
                    ErrorCode::ProducerExpired | ErrorCode::UnknownProducer | ErrorCode::OutOfOrderSequence => {
                        "the ticket is of no more use, so look in the target for the rest".to_owned()
                    }
                    _ => format!("send the same ticket again within {HOURS_MAX} hours, and none is stored twice"),
                };
                error.at(&target.name, partition).adding(&format!(
                    "at least {stored} of {all} records are stored: those for the partitions below {partition}, and \
                     the first {sequence} for that one; {how}"
                ))
            })?;
            if offset.is_none_or(|offset| offset < ends[&partition]) {
                stored_before += batch.len() as u64;
            }
            (stored, sequence) = (stored + batch.len(), sequence + batch.len());
        }
    }
    Ok(stored_before)
}

/// Returns how many of the first `records` fit into a batch; at least one. Tickets rely on this staying as it is.
fn batch_length(records: &[&ConsumerRecord], bytes_max: usize) -> usize {
    let mut bytes = HEADER_BYTES;
    let fitting = records.iter().take_while(|record| {
        bytes += RecordBatchBuilder::record_bytes_max(record.key_bytes(), record.value_bytes(), headers(record));
        bytes <= bytes_max
    });
    fitting.count().max(1)
}

fn encode(records: &[&ConsumerRecord], identity: Identity, sequence: usize) -> Result<Bytes> {
    let sequence = Sequence::new(sequence as i32);
    let mut builder =
        RecordBatchBuilder::new(Compression::None).producer(identity.producer_id, identity.epoch, sequence);
    let now = Timestamp::new(now_ms());
    for record in records {
        let appended = builder.append(now, record.key_bytes(), record.value_bytes(), headers(record));
        appended.map_err(|error| invalid(format!("a record cannot be encoded: {error}")))?;
    }
    Ok(builder.build())
}

/// Returns the size of a batch that has only this record.
pub(super) fn size_alone(record: &ConsumerRecord) -> usize {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    let appended = builder.append(Timestamp::new(0), record.key_bytes(), record.value_bytes(), headers(record));
    appended.map_or(usize::MAX, |()| builder.estimated_bytes())
}

fn headers(record: &ConsumerRecord) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> + Clone {
    record.headers.iter().map(|(key, value)| (&key[..], value.as_deref()))
}

struct Writer<'a> {
    cluster: &'a Arc<Cluster>,
    target: &'a TopicInfo,
    /// The produce streams that have no request under way.
    streams: HashMap<ServerAddress, (mpsc::Sender<Outgoing>, Incoming)>,
    last_request: u64,
}

impl Writer<'_> {
    /// Sends a batch until it is stored or the request timeout has passed. Returns its offset; `None` for a duplicate
    /// whose offset the partition has forgotten.
    async fn write(&mut self, partition: i32, batch: Bytes) -> Result<Option<i64>> {
        let (deadline, mut backoff) = (Instant::now() + self.cluster.request_timeout(), Backoff::default());
        loop {
            let attempt = timeout(ATTEMPT_MAX, self.attempt(partition, batch.clone())).await;
            let error = match attempt.unwrap_or_else(|_| Err(Error::unreachable("the leader does not answer"))) {
                Ok(offset) => return Ok(Some(offset)),
                Err(error) if error.code() == ErrorCode::DuplicateSequence => return Ok(None),
                Err(error) => error,
            };
            // A broker may not have heard of a new topic yet.
            if !(error.is_retriable() || error.is_not_found()) || Instant::now() >= deadline {
                return Err(error);
            }
            self.cluster.refused(&self.target.name, partition, &error);
            sleep(jittered(backoff.failed(REQUEST_DELAYS))).await;
        }
    }

    async fn attempt(&mut self, partition: i32, batch: Bytes) -> Result<i64> {
        let snapshot = self.cluster.snapshot();
        let address = snapshot.leader(&self.target.name, partition).and_then(|leader| snapshot.address(leader));
        let address = address.ok_or_else(|| Error::new(ErrorCode::NoLeader, "the partition has no leader"))?;
        let (requests, mut answers) = match self.streams.remove(address) {
            Some(stream) => stream,
            None => open(self.cluster, address).await?,
        };
        self.last_request += 1;
        let request = pb::ProduceRequest {
            request_id: self.last_request,
            topic_id: self.target.id.clone(),
            partition,
            acks: pb::Acks::Quorum.into(),
            batch,
            ..Default::default()
        };
        // If the stream has ended, its answers say why.
        drop(requests.try_send(Outgoing::new(&request)));
        let result = loop {
            match answers.message::<pb::ProduceResponse>().await {
                Some(Ok(response)) => match response.results.into_iter().next() {
                    Some(result) => break result,
                    None => continue,
                },
                Some(Err(status)) => return Err(Error::from_status(address, status)),
                None => return Err(Error::unreachable(format!("the broker at {address} ended the stream"))),
            }
        };
        self.streams.insert(address.clone(), (requests, answers));
        result.error.as_ref().map_or(Ok(result.base_offset), |detail| Err(Error::from_detail(detail)))
    }
}

async fn open(cluster: &Cluster, address: &ServerAddress) -> Result<(mpsc::Sender<Outgoing>, Incoming)> {
    let settings = cluster.settings();
    let channel = settings.connect(address).await?;
    let (requests, mut unsent) = mpsc::channel(1);
    let unsent = futures::stream::poll_fn(move |context| unsent.poll_recv(context));
    let answers = wire::open(channel, "/flowstone.v1.Log/Produce", unsent, settings.message_bytes_max).await;
    Ok((requests, answers.map_err(|status| Error::from_status(address, status))?))
}
