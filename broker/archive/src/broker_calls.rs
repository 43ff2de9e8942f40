//! The calls between brokers that the archive makes, and their messages.

use bytes::Bytes;
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Opaque, Payload};
use flowstone_protocol::{Error, ErrorCode, pb};
use prost::Message;

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// Starts long work on the controller, or asks for its progress, like the next seven. See `archive.proto`.
    EnableArchive(pb::EnableArchiveRequest) -> pb::EnableArchiveResponse, Harmless, "EnableArchive";
    CreateBackup(pb::CreateBackupRequest) -> pb::CreateBackupResponse, Harmless, "CreateBackup";
    ListBackups(pb::ListBackupsRequest) -> pb::ListBackupsResponse, Harmless, "ListBackups";
    VerifyBackup(pb::VerifyBackupRequest) -> pb::VerifyBackupResponse, Harmless, "VerifyBackup";
    ReleaseHold(pb::ReleaseHoldRequest) -> pb::ReleaseHoldResponse, Harmless, "ReleaseHold";
    AdoptCluster(pb::AdoptClusterRequest) -> pb::AdoptClusterResponse, Harmless, "AdoptCluster";
    RestoreTopic(pb::RestoreTopicRequest) -> pb::RestoreTopicResponse, Harmless, "RestoreTopic";
    RestoreCluster(pb::RestoreClusterRequest) -> pb::RestoreClusterResponse, Harmless, "RestoreCluster";
    /// Asks the controller for the status of the whole archive.
    DescribeArchive(()) -> pb::ArchiveStatus, Harmless, "DescribeArchive";
    /// Asks a broker for its own part of the status.
    DescribeBrokerArchive(()) -> pb::BrokerArchive, Harmless, "DescribeBrokerArchive";
    /// Has a broker test the archive.
    ProbeArchive(ArchiveNumber) -> (), Harmless, "ProbeArchive";
    /// Asks a broker which records its disk has.
    LocalRecords(()) -> Replicas, Harmless, "LocalRecords";
    /// Asks a broker for a step of a backup.
    BackupStep(Opaque) -> Opaque, Harmful, "BackupStep";
    /// Gives a group coordinator the offsets of a backup.
    RestoreOffsets(Opaque) -> (), Harmless, "RestoreOffsets";
    /// Gives the registry's coordinator a part of the schemas of a backup.
    RestoreSchemas(Opaque) -> (), Harmless, "RestoreSchemas";
    /// Asks the registry's coordinator whether it has stored anything.
    HasSchemas(()) -> Flag, Harmless, "HasSchemas";
    /// Asks the registry's coordinator whether it has these schemas of a backup, with their ids.
    HasSameSchemas(Opaque) -> Flag, Harmless, "HasSameSchemas";
    /// Has the registry's coordinator add the schemas that only the newest backup has. The response says what was
    /// added, and is empty if nothing was.
    AddLostSchemas(()) -> Text, Harmless, "AddLostSchemas";
}

fn malformed(call: &str, reason: String) -> Error {
    let text = match call {
        ProbeArchive::NAME => reason,
        _ => format!("another broker's message about the archive is malformed: {reason}"),
    };
    Error::new(ErrorCode::InvalidRequest, text)
}

/// Encoded in 16 bytes, big-endian.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveNumber(pub(crate) u128);

impl Payload for ArchiveNumber {
    fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        let bytes = bytes[..].try_into().map_err(|_| "the archive's number needs 16 bytes")?;
        Ok(Self(u128::from_be_bytes(bytes)))
    }
}

/// Encoded as the byte 1 if it is true, and otherwise as no bytes.
pub(crate) struct Flag(pub(crate) bool);

impl Payload for Flag {
    fn to_bytes(&self) -> Bytes {
        if self.0 { Bytes::from_static(&[1]) } else { Bytes::new() }
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        Ok(Self(!bytes.is_empty()))
    }
}

/// Encoded as plain UTF-8.
pub(crate) struct Text(pub(crate) String);

impl Payload for Text {
    fn to_bytes(&self) -> Bytes {
        self.0.clone().into()
    }

    fn from_bytes(bytes: Bytes) -> Result<Self, String> {
        Ok(Self(String::from_utf8_lossy(&bytes).into_owned()))
    }
}

#[derive(Message)]
pub(crate) struct Replicas {
    #[prost(message, repeated, tag = "1")]
    pub(crate) replicas: Vec<Replica>,
}

#[derive(Message)]
pub(crate) struct Replica {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) topic_id: Vec<u8>,
    #[prost(int32, tag = "2")]
    pub(crate) partition: i32,
    #[prost(int64, tag = "3")]
    pub(crate) log_start: i64,
    #[prost(int64, tag = "4")]
    pub(crate) local_start: i64,
    #[prost(int64, tag = "5")]
    pub(crate) high_watermark: i64,
    /// Set by a leader that has compared its catalog with the present store.
    #[prost(message, optional, tag = "6")]
    pub(crate) absent: Option<Absent>,
}

/// The offsets of the objects that the store lacks, as sorted ranges. Both lists have the same length.
#[derive(Message)]
pub(crate) struct Absent {
    #[prost(int64, repeated, tag = "1")]
    pub(crate) firsts: Vec<i64>,
    #[prost(int64, repeated, tag = "2")]
    pub(crate) ends: Vec<i64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_that_are_no_protobuf_keep_their_form_on_the_wire() {
        let number = Bytes::from([&[0; 14][..], &[1, 2]].concat());
        assert_eq!(ArchiveNumber(258).to_bytes(), number);
        assert_eq!(ArchiveNumber::from_bytes(number.clone()).map(|it| it.0), Ok(258));
        assert!(ArchiveNumber::from_bytes(number.slice(1..)).is_err());
        for (flag, bytes) in [(false, Bytes::new()), (true, Bytes::from_static(&[1]))] {
            assert_eq!(Flag(flag).to_bytes(), bytes);
            assert_eq!(Flag::from_bytes(bytes).map(|it| it.0), Ok(flag));
        }
        assert_eq!(Text("lost".to_owned()).to_bytes(), "lost");
        assert_eq!(Text::from_bytes("lost".into()).map(|it| it.0), Ok("lost".to_owned()));
    }
}
