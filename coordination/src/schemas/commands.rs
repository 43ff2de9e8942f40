//! The commands that change the registry.

mod alter;
mod delete;
mod register;

use bytes::Bytes;
use flowstone_protocol::internal::{SchemaEntry, SchemasCheckpoint};
use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp, pb};
use prost::Message;

pub use self::register::{Basis, IDS_SKIPPED, Import, Limits, Registration, SUBJECT_VERSIONS_MAX};
use super::record::{SchemaRecord, of_newer_release};
use super::table::SchemaTable;
use crate::coordinator::{LoggedRecord, StateMachine};

#[derive(Debug)]
pub enum SchemaCommand {
    Register(Box<Registration>),
    /// Gives a schema an id in a subject without changing what the subject lists: the new version is a deleted one.
    RegisterUnlisted(Box<Registration>),
    Delete(pb::DeleteSchemaVersionsRequest),
    AlterSettings(pb::AlterSchemaSettingsRequest, Limits),
    /// Stores a piece of a backup's checkpoint, in a cluster that is being restored. It may be repeated.
    Restore(Vec<SchemaEntry>),
}

#[derive(Debug, PartialEq)]
pub enum SchemaReply {
    Registered {
        version: pb::SchemaVersion,
        created: bool,
    },
    /// The [`Basis`] of a registration has changed, so the schema must be checked again.
    Outdated,
    /// The numbers of the deleted versions.
    Deleted(Vec<i32>),
    Settings(pb::AlterSchemaSettingsResponse),
    Restored,
}

impl StateMachine for SchemaTable {
    type Command = SchemaCommand;
    type Reply = SchemaReply;
    type Record = SchemaRecord;

    fn decide(&self, command: SchemaCommand, now: Timestamp) -> (Vec<SchemaRecord>, Result<SchemaReply, Error>) {
        let mut records = Vec::new();
        let unlisted = matches!(command, SchemaCommand::RegisterUnlisted(_));
        let reply = match command {
            SchemaCommand::Register(registration) | SchemaCommand::RegisterUnlisted(registration) => {
                register::decide(self, *registration, unlisted, now, &mut records).map(|registered| match registered {
                    Some((version, created)) => SchemaReply::Registered { version, created },
                    None => SchemaReply::Outdated,
                })
            }
            SchemaCommand::Delete(request) => delete::decide(self, &request, &mut records).map(SchemaReply::Deleted),
            SchemaCommand::AlterSettings(request, limits) => {
                alter::decide(self, &request, limits.versions, &mut records).map(SchemaReply::Settings)
            }
            SchemaCommand::Restore(entries) => {
                entries.into_iter().map(record_of).collect::<Result<Vec<_>, _>>().map(|all| {
                    records.extend(all.into_iter().filter(|record| self.lacks(record)));
                    SchemaReply::Restored
                })
            }
        };
        (if reply.is_ok() { records } else { Vec::new() }, reply)
    }

    fn apply(&mut self, record: SchemaRecord, at: Offset) -> Result<(), Error> {
        self.set(record)?;
        self.applied = at;
        Ok(())
    }

    fn applied(&self) -> Offset {
        self.applied
    }

    fn checkpoint(&self) -> Bytes {
        let entries = self.records().map(|record| {
            let (key, value) = record.to_log();
            SchemaEntry { key: key.unwrap_or_default(), value: value.unwrap_or_default() }
        });
        SchemasCheckpoint { applied: self.applied.get(), entries: entries.collect() }.encode_to_vec().into()
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut table = Self::default();
        if !bytes.is_empty() {
            let checkpoint = SchemasCheckpoint::decode(bytes).map_err(malformed)?;
            for entry in checkpoint.entries {
                table.set(record_of(entry)?)?;
            }
            table.applied = Offset::new(checkpoint.applied);
        }
        *self = table;
        Ok(())
    }
}

fn record_of(SchemaEntry { key, value }: SchemaEntry) -> Result<SchemaRecord, Error> {
    match SchemaRecord::from_log(Some(key), Some(value)).map_err(malformed)? {
        SchemaRecord::Unknown => Err(of_newer_release()),
        record => Ok(record),
    }
}

fn malformed(error: prost::DecodeError) -> Error {
    Error::new(ErrorCode::CorruptLog, format!("the schema registry's checkpoint is malformed: {error}"))
}
