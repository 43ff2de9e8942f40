//! Aborted transactions whose records are in the archive.

use flowstone_protocol::{ErrorCode, Offset, ProducerId, Timestamp};
use flowstone_replication::{
    ArchiveRequest, Cleanness, Event, LogConfig, Machine, Offloading, Reconfigure, ReplicaConfig, Reply, TrimTo,
};
use flowstone_storage::{CatalogChange, CatalogCleaning, CompactionConfig};

use super::{OneProducer, compact, end, place, read, write};
use crate::archive::{append, archived, change, lead, object, request};
use crate::shell::{Shell, answered, config};

/// Writes two aborted transactions and seals their segment. Returns the offset after them.
fn abort_twice(shell: &mut Shell<OneProducer>) -> i64 {
    for epoch in 1..=2 {
        write(shell, true);
        answered(end(shell, epoch, false)).unwrap();
    }
    let end = shell.replica.status().high_watermark;
    shell.replica.seal_at(end.plus(-1)).unwrap();
    end.get()
}

fn compacted(log: LogConfig) -> LogConfig {
    LogConfig { compaction: Some(CompactionConfig::default()), ..log }
}

#[test]
fn aborted_transaction_is_remembered_until_its_object_is_compacted() {
    let place = place();
    let mut shell = lead(&place, compacted(archived(true)));
    shell.replica.set_offloading(Offloading::ByLimits);
    let end = abort_twice(&mut shell);
    shell.step([Event::Retain]);
    answered(change(&mut shell, append(0..end))).unwrap();
    compact(&mut shell);
    let answer = answered(read(&mut shell, 0, true, false)).unwrap();
    assert!(answer.archived.is_some());
    assert_eq!(answer.aborted, [1, 3].map(|first| (ProducerId::new(7), Offset::new(first))));
    assert!(shell.replica.status().archive.unwrap().has_many_aborts);

    let cleanness = Cleanness { clean_to: Offset::new(end), dropped_to: Offset::new(3) };
    let (old, mut new) = (object(0..end), object(0..end));
    new.name.random += 1;
    let cleaning = CatalogCleaning { cleanness, horizon: Timestamp::NONE };
    assert!(
        answered(change(&mut shell, CatalogChange::Replace { old: vec![old.name], new: vec![new], cleaning })).unwrap()
    );
    let answer = answered(read(&mut shell, 0, true, false)).unwrap();
    assert_eq!((answer.aborted.len(), answer.tombstones_removed_to.get()), (0, 3), "a marker may be gone");
    compact(&mut shell);
    assert_eq!(shell.replica.aborts_forgotten_to().get(), end);
}

#[test]
fn replica_that_forgot_aborts_before_the_archive_keeps_its_segments() {
    let place = place();
    let mut shell = lead(&place, compacted(LogConfig::default()));
    let end = abort_twice(&mut shell);
    compact(&mut shell);
    assert_eq!(shell.replica.aborts_forgotten_to().get(), end);

    // A leader that had not compacted its log has uploaded the aborted records.
    let ReplicaConfig { retention, flush, max_message_bytes, .. } = *shell.replica.config();
    let log = compacted(archived(true));
    shell.replica.set_offloading(Offloading::Early);
    shell.step([Event::Reconfigure(Reconfigure { log, retention, flush, max_message_bytes })]);
    shell.step([Event::Retain]);
    assert!(answered(change(&mut shell, append(0..end))).unwrap());
    shell.step([Event::Retain]);
    assert!(answered(read(&mut shell, 0, true, false)).unwrap().archived.is_none());
    assert_eq!(shell.replica.tail_start(), None);
}

#[test]
fn leader_aborts_a_restored_transaction_before_its_first_record() {
    let place = place();
    let mut shell = place.leader();
    assert_eq!(write(&mut shell, true), 1);
    drop(shell);
    let restored = || {
        let mut machine = OneProducer::default();
        machine.continue_restored(Offset::ZERO, Offset::new(2));
        let mut shell = Shell::open(&place.disk, &place.dir, LogConfig::default(), None, machine, config(1)).unwrap();
        shell.step([Event::Campaign]);
        shell
    };
    let mut shell = restored();
    assert_eq!(write(&mut shell, true), 4, "after the no-op and the marker");
    drop(shell);
    let mut shell = restored();
    let answer = answered(read(&mut shell, 0, true, false)).unwrap();
    assert_eq!(answer.aborted, [(ProducerId::new(7), Offset::new(1))]);
    assert_eq!(answer.last_stable_offset.get(), 4, "the new transaction stays open");
}

#[test]
fn leader_whose_first_segment_was_removed_archives_nothing_until_a_trim_confirms_it() {
    let place = place();
    let mut shell = lead(&place, LogConfig::default());
    let start = abort_twice(&mut shell);
    let end = write(&mut shell, false) + 1;
    // This entry makes the replica write a checkpoint, which covers the first segment.
    shell.step([Event::Trim { to: TrimTo::Offset(Offset::new(1)), reply: Reply::nowhere() }]);
    drop(shell);
    let files = std::fs::read_dir(&place.dir).unwrap().map(|entry| entry.unwrap().path());
    let first = files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).min().unwrap();
    std::fs::remove_file(first).unwrap();

    let mut shell = lead(&place, archived(false));
    assert_eq!(shell.replica.status().log_start.get(), start);
    assert_eq!(answered(change(&mut shell, append(start..end))).unwrap_err().code, ErrorCode::CorruptLog);
    assert_eq!(answered(request(&mut shell, ArchiveRequest::Cut)).unwrap_err().code, ErrorCode::CorruptLog);
    shell.step([Event::Trim { to: TrimTo::Offset(Offset::new(start)), reply: Reply::nowhere() }]);
    assert!(answered(change(&mut shell, append(start..end))).unwrap());
    assert!(answered(request(&mut shell, ArchiveRequest::Cut)).is_ok());
}
