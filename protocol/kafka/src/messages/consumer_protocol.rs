//! Messages between the members of a classic consumer group. The broker passes them on as opaque bytes in JoinGroup and
//! SyncGroup, and returns them in DescribeGroups.
//!
//! A message begins with two bytes for its version. Later versions add fields at the end. A reader can therefore decode
//! a message of an unknown version by using the newest version that the reader knows.

use bytes::Buf;

use super::*;
use crate::wire::EncodeError;

/// Protocol type of consumer groups in JoinGroup.
pub const CONSUMER_PROTOCOL_TYPE: &str = "consumer";
/// Newest supported version of the subscriptions and assignments that members of a classic consumer group exchange.
pub const CONSUMER_PROTOCOL_VERSION: i16 = 3;

const VERSION: &Field = &field!("ConsumerProtocol.version", [0+]);

messages! {
    /// Topics that a member wants to read. The member sends them as its metadata in JoinGroup.
    ConsumerProtocolSubscription {
        [0+] topics: Vec<ByteString>,
        [0+] user_data: Option<Bytes>,
        [1+] owned_partitions: Vec<ConsumerProtocolTopicPartitions>,
        [2+] generation_id: i32 = -1,
        [3+] rack_id: Option<ByteString>,
    }

    /// Partitions assigned to a member, as carried in a SyncGroup response. A member without partitions may receive
    /// empty bytes instead of this structure.
    ConsumerProtocolAssignment {
        [0+] assigned_partitions: Vec<ConsumerProtocolTopicPartitions>,
        [0+] user_data: Option<Bytes>,
    }

    ConsumerProtocolTopicPartitions {
        [0+] topic: ByteString,
        [0+] partitions: Vec<i32>,
    }
}

impl ConsumerProtocolSubscription {
    /// Decodes the subscription that a consumer group member sends as its metadata in JoinGroup.
    ///
    /// # Errors
    /// If the bytes are malformed. That can happen because the broker passes them on from clients unchecked.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        decode(bytes)
    }

    /// Encodes the subscription that a consumer group member sends as its metadata in JoinGroup.
    ///
    /// # Errors
    /// If a name or an array is longer than the protocol allows.
    pub fn encode(&self, version: i16) -> Result<Bytes, EncodeError> {
        encode(version, self)
    }
}

impl ConsumerProtocolAssignment {
    /// Decodes a member's assignment.
    ///
    /// # Errors
    /// If the bytes are malformed. That can happen because the broker passes them on from clients unchecked.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        decode(bytes)
    }

    /// Encodes a member's assignment.
    ///
    /// # Errors
    /// If a name or an array is longer than the protocol allows.
    pub fn encode(&self, version: i16) -> Result<Bytes, EncodeError> {
        encode(version, self)
    }
}

fn decode<T: Fields>(bytes: Bytes) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let mut version = 0;
    reader.field(&mut version, VERSION)?;
    reader.set_version(version.clamp(0, CONSUMER_PROTOCOL_VERSION), false);
    T::read_fields(&mut reader)
}

fn encode<T: Fields>(version: i16, message: &T) -> Result<Bytes, EncodeError> {
    let version = version.clamp(0, CONSUMER_PROTOCOL_VERSION);
    let mut writer = Writer::default();
    writer.field(&version, VERSION);
    writer.set_version(version, false);
    message.write_fields(&mut writer);
    let mut frame = writer.finish()?;
    frame.advance(size_of::<i32>());
    Ok(frame.copy_to_bytes(frame.remaining()))
}
