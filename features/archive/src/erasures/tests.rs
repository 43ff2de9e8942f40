use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::TopicPartition;
use flowstone_storage::{ErasedKey, Finding, KeyHash, small_file};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Step;
use super::files::{Folder, decode_erasures, decode_replaced, encode_erasures, keep_latest};
use super::ledger::{FILES_MAX, Ledger};
use crate::testing::{MemoryStore, TestEnv};

fn erased(key: u64, end: u64) -> ErasedKey {
    let (key, end) = (KeyHash::of(&key.to_be_bytes()), end.cast_signed().into());
    ErasedKey { key, end, tombstone_until: None, finding: Finding::default() }
}

fn tp() -> TopicPartition {
    TopicPartition::new(5_u128.into(), 0.into())
}

#[test]
fn many_files_are_joined_with_the_highest_end_of_each_key() {
    let env = TestEnv::new();
    let store = MemoryStore::new(&env);
    let ledger = Ledger::new(1_u128.into(), Arc::clone(&store) as _, Arc::clone(&env) as _);
    for index in 1..=100 {
        let step = Step { history: 0, index };
        let files = env.run(ledger.files(tp(), step)).unwrap();
        assert!(files.len() <= FILES_MAX);
        env.run(ledger.add(tp(), step, vec![erased(index % 70, index)], files)).unwrap();
    }
    let files = store.files.lock().clone();
    let mut found = Vec::from_iter(files.iter().flat_map(|(key, file)| decode_erasures(key, file).unwrap()));
    keep_latest(&mut found);
    found.sort_by_key(|it| it.end);
    assert_eq!(found, Vec::from_iter((31..=100).map(|index| erased(index % 70, index))));
}

#[test]
fn changed_files_and_names_cause_no_panic() {
    let (mut random, folder) = (StdRng::seed_from_u64(1), Folder::Erasures(1_u128.into()));
    let (key, file) =
        (folder.key(tp(), Step { history: 1, index: 7 }, 9), encode_erasures(&[erased(1, 3), erased(2, 9)]));
    assert_eq!(folder.parse(key.clone()).unwrap().step, Step { history: 1, index: 7 });
    let body = small_file::unframe(*b"FLOWERAS", 1, &file).unwrap();
    for _ in 0..2_000 {
        let [body, name] = [body, key.as_bytes()].map(|bytes| {
            let mut changed = bytes.to_vec();
            changed[random.random_range(0..bytes.len())] = random.random();
            Bytes::from(changed)
        });
        let decoded = decode_erasures(&key, &small_file::frame(*b"FLOWERAS", 1, &body));
        assert!(decoded.iter().flatten().all(|it| it.end.get() >= 0));
        drop(decode_replaced(&key, &small_file::frame(*b"FLOWREPL", 1, &body)));
        drop(folder.parse(String::from_utf8_lossy(&name).into_owned()));
    }
}
