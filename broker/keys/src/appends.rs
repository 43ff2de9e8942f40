//! Turns the events of a conditional append into one batch, and has the index and the replica store it.

use bytes::Bytes;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::records::conditional::{check_append, count_append};
use flowstone_broker_node::records::write::REQUEST_BYTES_MIN;
use flowstone_coordination::config::topic::TopicConfig;
use flowstone_keys::{APPEND_ID_HEADER, Appended, Version};
use flowstone_protocol::pb::{self, key_request};
use flowstone_protocol::{Compression, Error, ErrorCode, Offset, RecordBatchBuilder, Timestamp, TimestampType};
use flowstone_replication::Reply;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::{Indexed, Keys};

/// A well-formed request to append.
pub(crate) struct Append {
    caller: Caller,
    version: Version,
    /// The id as it is stored: 32 hexadecimal digits.
    id: String,
    is_resent: bool,
    /// Whether the last event is a tombstone.
    deletes: bool,
    ignores_losses: bool,
    /// The error is for events that the topic does not take now.
    batch: Result<Bytes, Error>,
}

impl Append {
    pub(crate) fn new(
        caller: &Caller,
        topic: &TopicConfig,
        key: &[u8],
        request: key_request::Append,
        ignores_losses: bool,
        now: Timestamp,
    ) -> Result<Self, Error> {
        let invalid = |message: &str| Err(Error::new(ErrorCode::InvalidRequest, message));
        let key_request::Append { version, events, append_id, resent } = request;
        let Some(pb::KeyVersion { last_offset, since }) = version else {
            return invalid("the append has no version; read the key, and send the version that the read returns");
        };
        let Some(last) = events.last() else { return invalid("the append has no events; send at least one") };
        let Ok(id) = <[u8; 16]>::try_from(&append_id[..]) else {
            return invalid("`append_id` must have 16 bytes; choose them at random for each append");
        };
        if events.iter().flat_map(|event| &event.headers).any(|header| header.name == APPEND_ID_HEADER) {
            return invalid(&format!("only the broker sets the header `{APPEND_ID_HEADER}`; leave it out"));
        }
        let id = format!("{:032x}", u128::from_be_bytes(id));
        Ok(Self {
            caller: caller.clone(),
            version: Version { last: last_offset.map(Offset::new), since: Offset::new(since) },
            is_resent: resent,
            deletes: last.value.is_none(),
            ignores_losses,
            batch: build(key, &events, &id, topic.max_message_bytes, now),
            id,
        })
    }

    pub(crate) fn expects_absence(&self) -> bool {
        self.version.last.is_none()
    }

    pub(crate) fn batch_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, Bytes::len)
    }

    /// Stores the events if the condition holds, and returns the key's new version. Also returns whether this attempt
    /// has stored them, with their own timestamps.
    pub(crate) async fn run(self, keys: &Keys, indexed: &Indexed, key: &[u8]) -> Result<(Version, bool), Error> {
        let appended = self.store(keys, indexed, key).await;
        let counter = match &appended {
            Ok((appended, _)) if appended.is_duplicate => &keys.counters.duplicates,
            Ok(_) => &keys.counters.stored,
            Err(error) if error.code == ErrorCode::KeyChanged => &keys.counters.conflicts,
            Err(_) => &keys.counters.failed,
        };
        counter.inc();
        appended.map(|(appended, timestamps)| {
            (appended.version, !appended.is_duplicate && timestamps == Some(TimestampType::CreateTime))
        })
    }

    async fn store(
        self,
        keys: &Keys,
        Indexed { partition, index, .. }: &Indexed,
        key: &[u8],
    ) -> Result<(Appended, Option<TimestampType>), Error> {
        let Self { caller, version, id, is_resent, deletes, ignores_losses, batch } = self;
        let checked = match batch {
            Ok(batch) => check_append(&keys.node, &caller, partition, batch).await,
            Err(error) => Err(error),
        };
        // An earlier attempt may have been stored before the disk filled up or a limit was lowered. So a resent append
        // gets the refusal only after the index has searched for its id.
        if let (Err(error), false) = (&checked, is_resent) {
            return Err(error.clone());
        }
        let checked = &checked;
        let submit = move |unchanged_from| -> BoxFuture<'_, Result<Offset, Error>> {
            Box::pin(async move {
                let (batch, header) = checked.clone()?;
                let permit = partition.replica.reserve(batch.len().max(REQUEST_BYTES_MIN)).await;
                let (sender, produced) = oneshot::channel();
                partition.replica.append_if_unchanged(batch, header, key, unchanged_from, permit, Reply::from(sender));
                let produced = produced.await.map_err(|_| Error::shutting_down())??;
                count_append(&keys.node, partition, &header);
                Ok(Offset::new(produced.base_offset.get() + i64::from(header.last_offset_delta)))
            })
        };
        let append = flowstone_keys::Append { key, version, id: id.as_bytes(), is_resent, deletes, ignores_losses };
        let timestamps = checked.as_ref().ok().map(|(_, header)| header.attributes.timestamp_type());
        Ok((index.append(append, &submit).await?, timestamps))
    }
}

/// Builds the batch of `events`. The last record gets the `id`, because compaction keeps that record longest.
fn build(key: &[u8], events: &[pb::KeyEvent], id: &str, bytes_max: usize, now: Timestamp) -> Result<Bytes, Error> {
    let mut batch = RecordBatchBuilder::new(Compression::None);
    for (number, event) in (1..).zip(events) {
        let id = (number == events.len()).then_some((APPEND_ID_HEADER.as_bytes(), Some(id.as_bytes())));
        let headers = event.headers.iter().map(|header| (&header.name[..], header.value.as_deref())).chain(id);
        batch.append(event.timestamp.map_or(now, Timestamp::new), Some(key), event.value.as_deref(), headers)?;
        // Checked for each event, since each repeats the key, and a small request could make a huge batch.
        if batch.estimated_bytes() > bytes_max {
            let message = format!(
                "the events, each with the key, are larger than the topic's `max.message.bytes` ({bytes_max}); append \
                 fewer or smaller events, or raise that setting"
            );
            return Err(Error::new(ErrorCode::BatchTooLarge, message));
        }
    }
    Ok(batch.build())
}
