//! Tests of the files of backups and holds, and values that other tests share.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::groups::state::CommittedOffset;
use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_storage::{Checkpoint, ObjectName, small_file};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::broker_file::{BrokerFile, GroupOffsets, SavedCut, encode_metadata};
use super::hold::{Gone, HoldFile, Omissions};
use super::keys;
use super::manifest::{DAMAGED, Manifest, Part, Summary};
use super::reading::{load, load_readable};
use crate::names;
use crate::testing::{MemoryStore, TestEnv, metadata};

pub(super) fn backup(number: u64) -> BackupId {
    BackupId { cluster: 1_u128.into(), number, random: 0xab }
}

pub(super) fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new(2_u128.into(), partition.into())
}

pub(crate) fn summary(number: u64) -> Summary {
    Summary {
        id: backup(number),
        at: 1_000.into(),
        clock: Duration::from_secs(2),
        interval: Duration::from_secs(3),
        partial: String::new(),
        topics: 4,
        partitions: 5,
        missing: 6,
        bytes: 7,
        by_hand: false,
        topic_deleted: None,
        lacking: None,
    }
}

fn manifest() -> Manifest {
    let other = TopicPartition::new(3_u128.into(), 0.into());
    let part = Part { backup: backup(8), broker: 3.into(), partitions: [(tp(0), 10), (tp(4), 0), (other, 2)].into() };
    Manifest {
        summary: summary(9),
        parts: vec![part],
        earlier: vec![Summary {
            partial: "why".into(),
            by_hand: true,
            topic_deleted: Some(Duration::ZERO),
            ..summary(8)
        }],
        shared_from: Some(7),
    }
}

fn object(cluster: u128, random: u128) -> ObjectName {
    ObjectName { cluster: cluster.into(), tp: tp(0), first: 3.into(), random }
}

fn hold() -> HoldFile {
    let (id, objects) = (HoldId { backup: backup(9), random: 5 }, vec![object(1, 1), object(7, 2), object(7, 3)]);
    let offsets = [Some(9.into()), None].map(|end| Gone { tp: tp(1), first: 3.into(), end }).to_vec();
    let omissions = Omissions { offsets, warnings: vec!["why".into()], ..Omissions::default() };
    HoldFile {
        omissions,
        id,
        holder: 6_u128.into(),
        topic: "orders".into(),
        at: 4.into(),
        manifest: manifest(),
        objects,
    }
}

/// Checks that `file` decodes to `value`, that damage is noticed, and that no body makes `decode` panic.
fn check<T: Debug + PartialEq>(value: &T, file: &Bytes, decode: impl Fn(&Bytes) -> Result<T, Error>) {
    assert_eq!(decode(file).as_ref(), Ok(value));
    let (magic, body) = (file[..8].try_into().expect("8 bytes"), &file[16..file.len() - 4]);
    let code = |file: Bytes| decode(&file).err().map(|error| error.code);
    assert_eq!(code(small_file::frame(magic, 2, body)), Some(ErrorCode::Unsupported));
    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert_eq!([code(flipped.into()), code(file.slice(..at))], [Some(ErrorCode::CorruptLog); 2], "byte {at}");
    }
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..2_000 {
        let mut body = body[..random.random_range(1..body.len() * 4).min(body.len())].to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..body.len());
            body[at] = random.random();
        }
        assert!(code(small_file::frame(magic, 1, &body)).is_none_or(|code| code == ErrorCode::CorruptLog));
    }
}

#[test]
fn manifest_survives_encoding_but_not_damage_or_another_key() {
    let manifest = manifest();
    assert_eq!(manifest.key(), "00000000-0000-0000-0000-000000000001/backups/0000000009-00000000000000ab/manifest");
    check(&manifest, &manifest.encode(), |file| Manifest::decode(&manifest.key(), file));
    assert!(Manifest::decode(&keys::manifest(backup(8)), &manifest.encode()).is_err());
}

#[test]
fn file_of_a_broker_survives_encoding_but_not_damage() {
    let cut = |checkpoint| SavedCut { backup: backup(9), term: 2.into(), end: 3.into(), checkpoint };
    let offset = CommittedOffset {
        offset: (-2).into(),
        leader_epoch: 4.into(),
        metadata: "m".into(),
        at: 5.into(),
        is_copied: true,
    };
    let file = BrokerFile {
        cuts: [(tp(0), cut(None)), (tp(1), cut(Some(Arc::new(Checkpoint::creation("members".into())))))].into(),
        groups: [(tp(2), vec![GroupOffsets { group: "g".into(), offsets: vec![(tp(1), offset)] }]), (tp(3), vec![])]
            .into(),
        schemas: [(tp(4), "state".into())].into(),
        noted: vec![names::object(&object(1, 1))],
    };
    check(&file, &file.encode(), |file| BrokerFile::decode("key", file));
}

#[test]
fn intact_files_of_a_backup_can_be_loaded_without_the_lost_ones() {
    let env = TestEnv::new();
    let store = MemoryStore::new(&env);
    let part = |id: i32| Part { backup: backup(9), broker: id.into(), partitions: [(tp(id), 0)].into() };
    let manifest = Manifest { parts: vec![part(1), part(2), part(3)], ..manifest() };
    let cut = SavedCut { backup: backup(9), term: 2.into(), end: 3.into(), checkpoint: None };
    let intact = BrokerFile { cuts: [(tp(3), cut)].into(), ..BrokerFile::default() };
    // The file of broker 1 is missing.
    store.files.lock().extend([
        (keys::metadata(backup(9)), encode_metadata(&metadata())),
        (part(2).key(), "damaged".into()),
        (part(3).key(), intact.encode()),
    ]);
    let (loaded, unread) = env.run(load_readable(&*store, manifest.clone())).unwrap();
    assert_eq!(loaded.cuts, intact.cuts);
    assert_eq!(Vec::from_iter(unread.into_iter().map(|(part, _)| part)), [part(1), part(2)]);
    assert_eq!(env.run(load(&*store, manifest)).unwrap_err().code, ErrorCode::CorruptLog, "this needs all files");
}

#[test]
fn partial_backup_is_shown_with_its_reason_and_as_unreadable_only_if_its_manifest_is_damaged() {
    for (reason, unreadable) in [("", false), ("a partition missed it", false), (DAMAGED, true)] {
        let shown = Summary { partial: reason.into(), ..summary(9) }.to_pb();
        assert_eq!((shown.number, &*shown.partial_reason, shown.unreadable), (9, reason, unreadable));
    }
}

#[test]
fn hold_survives_encoding_but_not_damage() {
    check(&hold(), &hold().encode(), |file| HoldFile::decode("key", file));
}

#[test]
fn hold_is_written_into_every_prefix_whose_objects_it_keeps() {
    assert_eq!(hold().clusters(), [7_u128.into(), 1_u128.into()]);
}

#[test]
fn only_exact_names_are_parsed() {
    assert_eq!(keys::parse_name(&hold().name()), Some((9, 5)));
    for name in ["9-5", "+000000009-0000000000000005", "0000000009-000000000000000A", "../id", "-", ""] {
        assert_eq!(keys::parse_name(name), None, "{name}");
    }
}
