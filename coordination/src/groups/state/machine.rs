//! Replicated state machine of the consumer groups: applies the group coordinator's log records, and restores the
//! groups from checkpoints.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::internal::group_record_key::Key;
use flowstone_protocol::internal::group_record_value::Value;
use flowstone_protocol::internal::{GroupRecordKey, GroupRecordValue, GroupsCheckpoint};
use flowstone_protocol::{Error, ErrorCode, Offset, ProducerId, Timestamp, TransactionNumber};
use prost::Message;

use super::{Group, GroupTable, PendingOffset, TransactionEnd};
use crate::coordinator::StateMachine;
use crate::groups::commands::{self, GroupCommand, GroupReply};
use crate::groups::records::{self, GroupLogRecord, malformed};

impl StateMachine for GroupTable {
    type Command = GroupCommand;
    type Reply = GroupReply;
    type Record = GroupLogRecord;

    fn decide(&self, command: GroupCommand, now: Timestamp) -> (Vec<GroupLogRecord>, Result<GroupReply, Error>) {
        match commands::decide(self, command, now) {
            Ok((records, reply)) => (records, Ok(reply)),
            Err(error) => (Vec::new(), Err(error)),
        }
    }

    fn apply(&mut self, record: GroupLogRecord, at: Offset) -> Result<(), Error> {
        let unknown = || {
            Error::new(
                ErrorCode::Unsupported,
                format!(
                    "the group record at offset {at} is of a kind that this release does not know; start the release \
                     that wrote it, or a newer one"
                ),
            )
        };
        let key = record.0.key.and_then(|GroupRecordKey { key }| key).ok_or_else(unknown)?;
        let value = match record.0.value {
            Some(GroupRecordValue { value }) => Some(value.ok_or_else(unknown)?),
            None => None,
        };
        self.apply_record(key, value, at)?;
        let changes = self.changed.len();
        let known = self.groups.len() + self.members;
        assert!(changes <= known, "{changes} last changes of {known} groups and members, at offset {at}");
        self.applied = Some(at);
        Ok(())
    }

    fn applied(&self) -> Offset {
        self.applied.unwrap_or(Offset::new(-1))
    }

    fn checkpoint(&self) -> Bytes {
        let records = self.to_records().into_iter().map(|record| record.0).collect();
        GroupsCheckpoint { records, applied: self.applied().get() }.encode_to_vec().into()
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let mut fresh = Self::new(Arc::clone(&self.rules));
        if !bytes.is_empty() {
            let checkpoint = GroupsCheckpoint::decode(bytes).map_err(|error| {
                Error::new(ErrorCode::CorruptLog, format!("the groups' checkpoint is malformed: {error}"))
            })?;
            // Each record gets an offset of its own, below all later ones: `changed` is keyed by these offsets.
            let first = checkpoint.applied - checkpoint.records.len() as i64;
            for (at, record) in (first..).zip(checkpoint.records) {
                fresh.apply(GroupLogRecord(record), Offset::new(at))?;
            }
            let applied = Offset::new(checkpoint.applied);
            fresh.applied = (applied.get() >= 0).then_some(applied);
        }
        *self = fresh;
        Ok(())
    }
}

impl GroupTable {
    fn apply_record(&mut self, key: Key, value: Option<Value>, at: Offset) -> Result<(), Error> {
        match (key, value) {
            (Key::Group(key), Some(Value::Group(value))) => {
                let name: Arc<str> = key.group.into();
                let now = Timestamp::new(value.empty_since);
                let group = self.groups.entry(Arc::clone(&name)).or_insert_with(|| Arc::new(Group::new("", now)));
                let group = Arc::make_mut(group);
                self.changed.remove(&group.changed_at);
                group.epoch = value.group_epoch;
                group.assigned_epoch = value.assigned_epoch;
                group.assignor = value.assignor;
                group.classic = value.classic.map(records::parse_generation);
                group.empty_since = (value.empty_since >= 0).then_some(now);
                group.changed_at = at;
                self.changed.insert(at, (name, None));
            }
            (Key::Group(key), None) => {
                if let Some(group) = self.groups.remove(&*key.group) {
                    self.changed.remove(&group.changed_at);
                    assert!(self.members >= group.members.len(), "the members of `{}` were not counted", key.group);
                    self.members -= group.members.len();
                    for member in group.members.values() {
                        self.changed.remove(&member.changed_at);
                    }
                    for producer in group.pending.keys() {
                        self.forget_pending(*producer, &key.group);
                    }
                }
            }
            (Key::Member(key), Some(Value::Member(value))) => {
                let (name, id): (Arc<str>, Arc<str>) = (key.group.into(), key.member_id.into());
                let member = records::parse_member(value, at)?;
                let group = self.group_mut(&name);
                let before = group.take_out(&id);
                group.put_in(&id, member);
                match before {
                    Some(before) => drop(self.changed.remove(&before.changed_at)),
                    None => self.members += 1,
                }
                self.changed.insert(at, (name, Some(id)));
            }
            (Key::Member(key), None) => {
                // Removal of the group has already removed its members.
                let gone =
                    self.groups.get_mut(&*key.group).and_then(|group| Arc::make_mut(group).take_out(&key.member_id));
                if let Some(member) = gone {
                    assert!(self.members > 0, "a member of `{}` was not counted", key.group);
                    self.members -= 1;
                    self.changed.remove(&member.changed_at);
                }
            }
            (Key::Offset(key), value) => {
                let tp = records::parse_tp(&key.topic_id, key.partition, at)?;
                match value {
                    Some(Value::Offset(value)) => {
                        self.group_mut(&key.group).offsets.insert(tp, records::parse_offset(value));
                    }
                    Some(_) => return Err(malformed(at, "value")),
                    None => {
                        if let Some(group) = self.groups.get_mut(&*key.group) {
                            Arc::make_mut(group).offsets.remove(&tp);
                        }
                    }
                }
            }
            (Key::PendingOffset(key), value) => {
                let producer = ProducerId::new(key.producer_id);
                let tp = records::parse_tp(&key.topic_id, key.partition, at)?;
                match value {
                    Some(Value::PendingOffset(value)) => {
                        let epoch = records::parse_epoch(value.producer_epoch, at)?;
                        let number = TransactionNumber::new(value.number);
                        let offset = records::parse_offset(value.offset.ok_or_else(|| malformed(at, "offset"))?);
                        let group = self.group_mut(&key.group);
                        let before = group.pending.entry(producer).or_default();
                        if before.insert(tp, PendingOffset { offset, epoch, number }).is_none() {
                            *group.pending_counts.entry(tp).or_default() += 1;
                        }
                        let groups = self.in_transactions.entry(producer).or_default();
                        if !groups.iter().any(|group| **group == *key.group) {
                            groups.push(key.group.into());
                        }
                    }
                    Some(_) => return Err(malformed(at, "value")),
                    None => self.settle(producer, &key.group, tp, at),
                }
            }
            (Key::Ended(key), Some(Value::Ended(value))) => {
                let epoch = records::parse_epoch(value.producer_epoch, at)?;
                let number = TransactionNumber::new(value.number);
                self.ended.insert(
                    ProducerId::new(key.producer_id),
                    (TransactionEnd { epoch, number }, Timestamp::new(value.at)),
                );
            }
            (Key::Ended(key), None) => drop(self.ended.remove(&ProducerId::new(key.producer_id))),
            (Key::Group(_) | Key::Member(_) | Key::Ended(_), Some(_)) => return Err(malformed(at, "value")),
        }
        Ok(())
    }

    /// Converts the state of all consumer groups into records of the coordinator's log. The record of each group comes
    /// before the records of its members and offsets.
    fn to_records(&self) -> Vec<GroupLogRecord> {
        let mut records = Vec::new();
        let mut names: Vec<&Arc<str>> = self.groups.keys().collect();
        names.sort_unstable();
        for name in names {
            let Some(group) = self.group(name) else { continue };
            records.push(records::show_group(name, Some(group)));
            let members = group.members.iter();
            records.extend(members.map(|(id, member)| records::show_member(name, id, Some(member))));
            let mut offsets: Vec<_> = group.offsets.iter().collect();
            offsets.sort_unstable_by_key(|(tp, _)| **tp);
            records.extend(offsets.into_iter().map(|(tp, offset)| records::show_offset(name, *tp, Some(offset))));
            for (producer, offsets) in &group.pending {
                let pending = offsets.iter();
                records.extend(pending.map(|(tp, offset)| records::show_pending(*producer, name, *tp, Some(offset))));
            }
        }
        let mut ended: Vec<_> = self.ended.iter().collect();
        ended.sort_unstable_by_key(|(producer, _)| **producer);
        records.extend(ended.into_iter().map(|(producer, ended)| records::show_ended(*producer, Some(*ended))));
        records
    }
}
