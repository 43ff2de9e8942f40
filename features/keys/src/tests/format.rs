//! The bytes of a run: searches against a sorted list, and files with arbitrary damage.

use std::path::Path;
use std::sync::Arc;

use flowstone_protocol::{LeaderEpoch, Offset};
use flowstone_storage::{Disk, DiskFile, OpenMode};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::world::{DIR, new_disk};
use crate::entry::{Entry, KeyHash, Wanted};
use crate::run::{Cursor, Fault, Run, Writer};
use crate::span::Span;

const ID: u64 = 0x1122_3344_5566_7788;
const KEYS: u8 = 6;

fn file_with(bytes: &[u8]) -> Arc<dyn DiskFile> {
    let file = new_disk(0).open(&Path::new(DIR).join("run"), OpenMode::CreateNew).unwrap();
    file.write_at(bytes, 0).unwrap();
    file
}

fn encode(entries: &[Entry], block_entries: u16) -> Vec<u8> {
    let (file, mut writer) = (file_with(&[]), Writer::new(ID, block_entries));
    let bytes_max = writer.bytes_for(entries.len() as u64);
    entries.iter().for_each(|entry| writer.push(&*file, *entry).unwrap());
    let span = Span { to: Offset::new(1000), epoch: LeaderEpoch::new(3), misplaced: 9, ..Span::at(Offset::ZERO) };
    writer.finish(&*file, &span).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert!(bytes.len() as u64 <= bytes_max);
    bytes
}

fn entries(count: i64, random: &mut StdRng) -> Vec<Entry> {
    let entry = |offset| Entry::new(KeyHash::of(&[random.random_range(0..KEYS)]), Offset::new(offset), random.random());
    let mut entries: Vec<_> = (0..count).map(entry).collect();
    entries.sort_unstable();
    entries
}

fn scan(run: &Arc<Run>) -> Result<Vec<Entry>, Fault> {
    let (mut cursor, mut entries) = (Cursor::of_run(Arc::clone(run)), Vec::new());
    while let Some(entry) = cursor.peek().map_err(|failed| failed.fault)? {
        entries.push(entry);
        cursor.advance();
    }
    Ok(entries)
}

/// Makes a random search. Returns what the run has found, and what it should have.
fn search(run: &Run, entries: &[Entry], random: &mut StdRng) -> (Result<Vec<Entry>, Fault>, Vec<Entry>) {
    let mut offset = || Offset::new(random.random_range(0..entries.len() as i64 + 2));
    let offsets = offset()..offset().plus(5);
    let hash = KeyHash::of(&[random.random_range(0..=KEYS)]);
    let wanted = Wanted { hash, offsets, is_newest_first: random.random(), count_max: random.random_range(1..30) };
    let (mut found, mut expected) = (Vec::new(), entries.to_vec());
    expected.retain(|entry| entry.hash() == hash && wanted.offsets.contains(&entry.offset()));
    if wanted.is_newest_first {
        expected.reverse();
    }
    expected.truncate(wanted.count_max);
    (run.search(&wanted, true, &mut found).map(|()| found), expected)
}

#[test]
fn run_of_any_shape_finds_what_a_sorted_list_has() {
    let mut random = StdRng::seed_from_u64(1);
    let shapes = (0..90).flat_map(|count| [(count, 2), (count, 3)]).chain([(170, 170), (171, 170), (1000, 170)]);
    for (count, block_entries) in shapes {
        let entries = entries(count, &mut random);
        let run = Arc::new(Run::open(file_with(&encode(&entries, block_entries))).unwrap());
        assert_eq!(scan(&run).unwrap(), entries);
        for _ in 0..30 {
            let (found, expected) = search(&run, &entries, &mut random);
            assert_eq!(found.unwrap(), expected, "{count} entries in blocks of {block_entries}");
        }
    }
}

#[test]
fn stored_bytes_stay_the_same() {
    let entry = Entry::new(KeyHash::of(b"ada"), Offset::new(21), true);
    let entries: Vec<_> = (0..40).map(|offset| Entry::new(entry.hash(), Offset::new(offset), false)).collect();
    let bytes = encode(&entries, 3);
    let hex = |entry: Entry| entry.0.map(|byte| format!("{byte:02x}")).concat();
    let digest = Entry::new(KeyHash::of(&bytes), Offset::new(bytes.len() as i64), false);
    assert_eq!(hex(entry), "bf1bf2191e25398810f367a89a5c7180000000000000002b");
    assert_eq!(hex(digest), "c8dc0938e12cdd450dc47e9a5833bb8a0000000000000fb4");
}

#[test]
fn damaged_run_is_refused_or_gives_right_answers() {
    let mut random = StdRng::seed_from_u64(2);
    for _ in 0..1500 {
        let entries = entries(random.random_range(0..40), &mut random);
        let intact = encode(&entries, 3);
        let mut bytes = intact.clone();
        let (at, other) = (random.random_range(0..bytes.len()), random.random_range(0..bytes.len()));
        match random.random_range(0..5) {
            0 => bytes.truncate(at),
            1 => bytes[at.min(other)..at.max(other)].fill(0),
            2 => drop(bytes.splice(at..at, intact[other..].iter().copied())),
            3 if bytes.len() > 400 => bytes[..176].rotate_left(88),
            _ => bytes[at] ^= 1 << random.random_range(0..8),
        }
        let Ok(run) = Run::open(file_with(&bytes)).map(Arc::new) else { continue };
        assert_eq!(scan(&run).is_ok(), bytes == intact, "{at} {other}");
        for _ in 0..5 {
            let (found, expected) = search(&run, &entries, &mut random);
            assert!(found.map_or(true, |found| found == expected));
        }
    }
}

#[test]
fn mutated_run_with_right_checksums_causes_no_panic() {
    let mut random = StdRng::seed_from_u64(3);
    let mut opened = 0;
    for _ in 0..3000 {
        let entries = entries(random.random_range(0..40), &mut random);
        let mut bytes = encode(&entries, 3);
        let length_at = bytes.len() - 4;
        let frame_at = length_at - u32::from_le_bytes(bytes[length_at..].try_into().unwrap()) as usize;
        for _ in 0..random.random_range(1..6) {
            let from = if random.random() { 0 } else { frame_at };
            let at = random.random_range(from..length_at);
            bytes[at] = [0, 1, 0x7f, 0xff, random.random()][random.random_range(0..5)];
        }
        let seal = |part: &mut [u8], initial| {
            let (covered, crc) = part.split_at_mut(part.len() - 4);
            let mut hasher = crc32fast::Hasher::new_with_initial(initial);
            hasher.update(covered);
            crc.copy_from_slice(&hasher.finalize().to_le_bytes());
        };
        bytes[..frame_at].chunks_mut(88).for_each(|block| seal(block, ID as u32));
        seal(&mut bytes[frame_at..length_at], 0);
        let Ok(run) = Run::open(file_with(&bytes)).map(Arc::new) else { continue };
        opened += 1;
        assert!(scan(&run).map_or(true, |scanned| scanned.is_sorted() && scanned.len() == run.entries as usize));
        for _ in 0..5 {
            assert!(search(&run, &entries, &mut random).0.map_or(true, |found| found.len() < 30));
        }
    }
    assert!(opened > 1000);
}
