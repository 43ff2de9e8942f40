//! Writes dead letters at the leader of their partition.
//!
//! As in Kafka, the letters of partition `p` go to the partition `p % partitions` of the dead-letter topic. They pass the
//! same checks as a producer's records, but for the limits on timestamps. If one fails, its records stay open and the
//! queue's description has the error.

mod batches;
pub(crate) mod namesakes;

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, Operation, Resource, stored_caller};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::write::{Write, Writer};
use flowstone_coordination::config::queue::{DEAD_LETTER_TOPIC, LETTER_WRITER};
use flowstone_coordination::config::topic::{CompressionPolicy, TopicConfig};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::{Error, ErrorCode, Offset, PartitionId, TopicPartition, shell};
use flowstone_queues::Letter;
use flowstone_replication::Acks;
use futures::FutureExt;
use tokio::sync::oneshot;

use self::batches::{Limits, Origin, batches};
use self::namesakes::Namesakes;
use crate::Queues;
use crate::broker_calls::{AppendDeadLetters, DeadLetters};

/// Time for the write of one batch.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// Size of a batch that a call between brokers can always carry.
const CALL_BYTES_MAX: usize = 15 << 20;

/// What a write of dead letters has done. After an error, the first letters may be stored.
#[derive(Default)]
pub(crate) struct Written {
    /// The records whose letters are committed.
    pub(crate) offsets: Vec<Offset>,
    /// Those of them that were too large, so that their letters have only headers.
    pub(crate) shortened: Vec<Offset>,
    pub(crate) error: Option<Error>,
}

/// Writes the letters for records of `source`, in their order.
pub(crate) async fn write(node: &Node, queue: &Queue, source: &OpenPartition, letters: Vec<Letter>) -> Written {
    let name = queue.settings.dead_letter_topic.as_deref().unwrap_or_default();
    let partition = source.tp.partition;
    let mut written = Written::default();
    let write_all = async {
        check_writer(node, queue, &source.topic, name)?;
        let (tp, limits) = target(node, name, partition)?;
        let copies = queue.settings.copies_dead_records;
        let is_name_shared = node.table.with(Namesakes::of).has_other(&source.topic, source.tp.topic);
        let topic_id = is_name_shared.then_some(source.tp.topic);
        let origin = Origin { queue: &queue.name, topic: &source.topic, topic_id, partition, copies };
        for batch in batches(&origin, letters, limits, node.clock.stamp())? {
            send(node, tp, batch.bytes).await.map_err(|error| error.with_topic(name).with_partition(tp.partition))?;
            written.offsets.extend(batch.offsets);
            written.shortened.extend(batch.shortened);
        }
        Ok::<(), Error>(())
    };
    let error = write_all.await.err();
    Written { error, ..written }
}

/// Checks that the user who has named the dead-letter topic `target` could still copy records of `source` there.
fn check_writer(node: &Node, queue: &Queue, source: &str, target: &str) -> Result<(), Error> {
    let Some(writer) = queue.configs.get(LETTER_WRITER).map(|text| stored_caller::parse(node, text)) else {
        return Ok(());
    };
    let lacking = if !writer.may(Operation::Write, Resource::Topic(target)) {
        format!("write to `{target}`")
    } else if queue.settings.copies_dead_records && !writer.may(Operation::Read, Resource::Topic(source)) {
        format!("read `{source}`")
    } else {
        return Ok(());
    };
    let message = format!(
        "{}, who has set the dead-letter topic, may no longer {lacking}; name a topic to which you may write, with \
         `flowstone queue alter {} --dead-letters TOPIC`",
        writer.principal(),
        shell::quoted(&queue.name)
    );
    Err(Error::new(ErrorCode::PermissionDenied, message))
}

/// Returns the partition for the letters of the partition `source`, and the limits of its batches.
fn target(node: &Node, name: &str, source: PartitionId) -> Result<(TopicPartition, Limits), Error> {
    let found = node.table.with(|table| table.topic_named(name).map(|it| (Arc::clone(it), table.inherited(it))));
    let Some((topic, inherited)) = found else {
        let message =
            format!("the dead-letter topic `{name}` does not exist; create it, or change `{DEAD_LETTER_TOPIC}`");
        return Err(Error::new(ErrorCode::UnknownTopic, message));
    };
    let config = TopicConfig::resolve(&inherited, &topic.overrides)?;
    // The topic may have been created or changed after the queue's settings were checked.
    if topic.internal || config.compaction.is_some() || config.key_index {
        let message = format!(
            "the dead-letter topic `{name}` is internal, compacted or indexed by key, so it cannot keep dead letters; \
             change it, or change `{DEAD_LETTER_TOPIC}`"
        );
        return Err(Error::new(ErrorCode::InvalidConfig, message));
    }
    let own = &node.config;
    let mut bytes_max =
        config.max_message_bytes.min(own.batch_bytes_max()).min(own.limits.decompressed_bytes).min(CALL_BYTES_MAX);
    if config.compression != CompressionPolicy::Producer {
        // Compression can make a batch larger.
        bytes_max -= bytes_max / 32;
    }
    let partition = PartitionId::new(source.get() % topic.partitions.len().max(1) as i32);
    Ok((TopicPartition::new(topic.id, partition), Limits { bytes_max, records_max: own.limits.records_per_batch }))
}

async fn send(node: &Node, tp: TopicPartition, batch: Bytes) -> Result<(), Error> {
    let no_leader = || Error::new(ErrorCode::NoLeader, "the partition has no leader; see `flowstone cluster health`");
    let leader = node.leader(tp).by.ok_or_else(no_leader)?;
    feature_calls::call(node, leader, &AppendDeadLetters(DeadLetters { tp, batch }), ATTEMPT_MAX).await
}

impl Runs<AppendDeadLetters> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, call: AppendDeadLetters) -> Running<'a, AppendDeadLetters> {
        Box::pin(append(Arc::clone(&self.node), call.0))
    }
}

async fn append(node: Arc<Node>, DeadLetters { tp, batch }: DeadLetters) -> Result<(), Error> {
    let caller = Caller::broker(node.id);
    let (sender, mut appended) = oneshot::channel();
    let mut writer = Writer::new(node, caller, |sender: oneshot::Sender<_>, result| drop(sender.send(result)))
        .without_timestamp_limits()
        .without_parcels();
    writer.write(Write {
        sender,
        tp,
        acks: Acks::Quorum,
        transactional_id: String::new(),
        accepted_queues: Vec::new(),
        version: TransactionVersion::V2,
        batch,
    });
    // A writer has no task of its own, so this call drives it until the answer is there.
    let result = poll_fn(move |cx| {
        writer.drive(cx);
        appended.poll_unpin(cx)
    });
    result.await.map_err(|_| Error::shutting_down())?.map(drop).map_err(|refused| refused.error)
}
