//! What the files of backups and holds share: the frame around their protobuf messages, and the encoding of ids.

use bytes::Bytes;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicPartition};
use flowstone_storage::small_file::{self, FrameError};
use prost::Message;

/// Newest format version of the files of backups and holds.
pub(super) const VERSION: u32 = 1;

/// Name of the field that is malformed.
pub(crate) type Malformed = &'static str;

pub(crate) fn encode(magic: [u8; 8], message: &impl Message) -> Bytes {
    small_file::frame(magic, VERSION, &message.encode_to_vec())
}

/// Returns the body of the file with the key `key`.
///
/// # Errors
/// `UNSUPPORTED` if a newer release wrote the file; `CORRUPT_LOG` if it is damaged.
pub(super) fn unframe<'a>(magic: [u8; 8], key: &str, file: &'a [u8]) -> Result<&'a [u8], Error> {
    small_file::unframe(magic, VERSION, file).map_err(|error| match error {
        FrameError::Invalid(detail) => damaged(key, detail),
        FrameError::Newer { found } => Error::new(
            ErrorCode::Unsupported,
            format!(
                "the archive's file {key} has format version {found}, and this release reads up to {VERSION}; use the \
                 release that wrote it, or a newer one"
            ),
        ),
    })
}

/// Decodes the message in the file with the key `key`, and converts it with `parse`.
pub(crate) fn decode<M: Message + Default, T>(
    magic: [u8; 8],
    key: &str,
    file: &Bytes,
    parse: impl FnOnce(M) -> Result<T, Malformed>,
) -> Result<T, Error> {
    let body = file.slice_ref(unframe(magic, key, file)?);
    let message = M::decode(body).map_err(|error| damaged(key, &error.to_string()))?;
    parse(message).map_err(|field| damaged(key, &format!("its field `{field}` is malformed")))
}

pub(super) fn damaged(key: &str, detail: &str) -> Error {
    Error::new(ErrorCode::CorruptLog, format!("the archive's file {key} is damaged ({detail})"))
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BackupMessage {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(fixed64, tag = "3")]
    random: u64,
}

pub(super) fn show_backup(id: BackupId) -> Option<BackupMessage> {
    Some(BackupMessage { cluster: id.cluster.to_bytes().to_vec(), number: id.number, random: id.random })
}

pub(super) fn parse_backup(message: Option<&BackupMessage>) -> Result<BackupId, Malformed> {
    let message = message.ok_or("backup")?;
    let cluster = ClusterId::from_slice(&message.cluster).ok_or("cluster")?;
    Ok(BackupId { cluster, number: message.number, random: message.random })
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PartitionMessage {
    #[prost(bytes = "vec", tag = "1")]
    topic: Vec<u8>,
    #[prost(int32, tag = "2")]
    partition: i32,
}

impl From<TopicPartition> for PartitionMessage {
    fn from(tp: TopicPartition) -> Self {
        Self { topic: tp.topic.to_bytes().to_vec(), partition: tp.partition.get() }
    }
}

pub(crate) fn parse_partition(message: Option<&PartitionMessage>) -> Result<TopicPartition, Malformed> {
    message.and_then(|message| TopicPartition::from_fields(&message.topic, message.partition)).ok_or("partition")
}
