//! Tests commands that append a control entry, as those of queues do.

use std::path::Path;

use bytes::Bytes;
use flowstone_protocol::{
    BatchHeader, ControlFormat, ControlType, Error, ErrorCode, RaftIndex, ReplicaId, Term, Timestamp, TransactionNumber,
};
use flowstone_replication::{
    Admission, Commanded, Event, LogConfig, Machine, MachineBody, MachineEntry, Membership, PeerBody, PeerMessage,
    TrimTo,
};
use flowstone_storage::{ArchiveConfig, EntryBody, Log, LogEntry, ReplicaIdentity, SimDisk};

use crate::shell::{Answer, Shell, TP, answered, config, reply, unanswered};

const DIR: &str = "/data/replica";

/// State machine whose commands are the payloads of `Deliveries` entries. It counts these entries.
#[derive(Debug, Default)]
struct Entries {
    appended: u64,
    committed: u64,
}

impl Machine for Entries {
    type Command = Bytes;
    type Reply = ();

    fn control_entry(&self, payload: &Bytes) -> Option<(ControlType, Bytes)> {
        Some((ControlType::Deliveries, payload.clone()))
    }

    fn control_appended(&mut self, _: ControlType, _: &Bytes) {
        self.appended += 1;
    }

    fn committed(&mut self, entry: &MachineEntry<'_>) {
        self.committed += u64::from(matches!(entry.body, MachineBody::Control { ctype: ControlType::Deliveries, .. }));
    }

    fn admit(&mut self, _: &BatchHeader, _: Option<TransactionNumber>, _: Timestamp) -> Admission {
        Admission::Append
    }

    fn appended(&mut self, _: &MachineEntry<'_>) {}

    fn command(&mut self, _: Bytes, _: Timestamp) -> Commanded<()> {
        Commanded { batch: None, reply: () }
    }

    fn lead(&mut self, _: Term) {}

    fn step_down(&mut self) {}

    fn reads_records(&self) -> bool {
        false
    }

    // These tests write too few entries for a checkpoint.
    fn checkpoint(&self) -> Bytes {
        Bytes::new()
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }
}

/// Opens replica 1 of a new group.
fn opened(voters: u64, control_format: ControlFormat, log: LogConfig) -> (SimDisk, Shell<Entries>) {
    let (disk, replica) = (SimDisk::new(1), ReplicaId::new(1));
    let identity = ReplicaIdentity { replica, topic_partition: TP, feature_level: 6, control_format };
    let members = Membership::of_voters((1..=voters).map(ReplicaId::new).collect());
    Log::create(&disk.shared(), Path::new(DIR), identity, members.encode()).unwrap();
    let shell = Shell::open(&disk.shared(), Path::new(DIR), log, None, Entries::default(), config(1)).unwrap();
    (disk, shell)
}

fn leader(control_format: ControlFormat, log: LogConfig) -> (SimDisk, Shell<Entries>) {
    let (disk, mut shell) = opened(1, control_format, log);
    shell.step([Event::Campaign]);
    (disk, shell)
}

fn write(shell: &mut Shell<Entries>, bytes: usize) -> Answer<()> {
    let (reply, answer) = reply();
    shell.step([Event::Command { command: vec![7; bytes].into(), reply }]);
    answer
}

fn leave_only_the_reserve(disk: &SimDisk) {
    disk.set_bytes_max(Some(disk.used_bytes() + LogConfig::default().headroom_bytes));
}

#[test]
fn entry_is_answered_after_its_commit_and_takes_an_offset_only_in_the_old_format() {
    for (format, offsets) in [(ControlFormat::WithOffset, 1), (ControlFormat::WithoutOffset, 0)] {
        let (_disk, mut shell) = leader(format, LogConfig::default());
        let before = shell.replica.status().high_watermark;
        shell.holds_flushes = true;
        let answer = unanswered(write(&mut shell, 100));
        assert_eq!((shell.replica.machine().appended, shell.replica.machine().committed), (1, 0));
        shell.holds_flushes = false;
        shell.work();
        assert_eq!((answered(answer), shell.replica.machine().committed), (Ok(()), 1));
        assert_eq!(shell.replica.status().high_watermark, before.plus(offsets));
    }
}

#[test]
fn leader_refuses_an_entry_that_needs_the_disk_reserve_but_still_trims() {
    let (disk, mut shell) = leader(ControlFormat::WithOffset, LogConfig::default());
    leave_only_the_reserve(&disk);
    assert_eq!(answered(write(&mut shell, 200_000)).map_err(|error| error.code), Err(ErrorCode::DiskFull));
    assert_eq!(shell.replica.machine().appended, 0);
    let (reply, answer) = reply();
    shell.step([Event::Trim { to: TrimTo::HighWatermark, reply }]);
    assert!(answered(answer).is_ok());
}

#[test]
fn follower_uses_the_disk_reserve_for_other_control_entries_only() {
    for (ctype, is_stored) in [(ControlType::ProducerExpiry, true), (ControlType::Deliveries, false)] {
        let (disk, mut shell) = opened(3, ControlFormat::WithoutOffset, LogConfig::default());
        leave_only_the_reserve(&disk);
        let (from, to, term) = (ReplicaId::new(2), ReplicaId::new(1), Term::new(2));
        let entry = |index, ctype, bytes| {
            let body = EntryBody::Control { ctype, payload: vec![7; bytes].into() };
            LogEntry { index: RaftIndex::new(index), term, body }
        };
        let body = PeerBody::Append {
            previous_index: RaftIndex::new(1),
            previous_term: Term::new(1),
            commit: RaftIndex::new(1),
            entries: vec![entry(2, ControlType::NoOp, 0), entry(3, ctype, 200_000)],
            flush_first: true,
        };
        shell.step([Event::Peer(PeerMessage { from, to, term, body })]);
        assert_eq!(shell.replica.log().last_index() == RaftIndex::new(3), is_stored, "{ctype:?}");
    }
}

#[test]
fn many_entries_that_take_offsets_wait_for_an_upload_without_a_record() {
    for (format, waits) in [(ControlFormat::WithOffset, true), (ControlFormat::WithoutOffset, false)] {
        let log = LogConfig { archive: Some(ArchiveConfig::default()), ..LogConfig::default() };
        let (_disk, mut shell) = leader(format, log);
        let is_pending = |shell: &Shell<Entries>| shell.replica.status().archive.unwrap().pending_since.is_some();
        answered(write(&mut shell, 600_000)).unwrap();
        assert!(!is_pending(&shell));
        answered(write(&mut shell, 600_000)).unwrap();
        assert_eq!(is_pending(&shell), waits);
    }
}
