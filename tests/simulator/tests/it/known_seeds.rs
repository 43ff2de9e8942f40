//! Searches for a seed that finds an injected bug, beginning with the one that found it last.
//!
//! `known_seeds.txt` only changes the order of the search. After a change to the simulator or to the code that it runs,
//! a seed may be another run. The search then takes minutes instead of seconds, and has the same result.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, Write};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/known_seeds.txt");
/// The environment variable with which a search writes its seed into the file.
const UPDATE: &str = "UPDATE_SEEDS";

/// Returns a seed below `seeds` for which `run` finds the bug `name`, and what it has found.
pub(crate) fn search(name: &str, seeds: u64, mut run: impl FnMut(u64) -> Option<String>) -> Option<(u64, String)> {
    let mut file = File::open(FILE).expect("the file of seeds");
    file.lock_shared().expect("a lock");
    let known = read(&mut file).get(name).copied().filter(|seed| *seed < seeds);
    drop(file);
    let mut order = known.into_iter().chain((0..seeds).filter(|seed| Some(*seed) != known));
    let (seed, found) = order.find_map(|seed| Some((seed, run(seed)?)))?;
    if Some(seed) != known && std::env::var_os(UPDATE).is_some() {
        write(name, seed);
    } else if Some(seed) != known && seed >= 100 {
        eprintln!("NOTE: {name} took {seed} seeds; `{UPDATE}=1 cargo test-all _bugs::` makes the next search quick");
    }
    Some((seed, found))
}

fn read(file: &mut File) -> BTreeMap<String, u64> {
    let mut text = String::new();
    file.read_to_string(&mut text).expect("text");
    let rows = text.lines().map(|line| line.split_once(' ').expect("a bug and a seed"));
    rows.map(|(name, seed)| (name.to_owned(), seed.parse().expect("a seed"))).collect()
}

fn write(name: &str, seed: u64) {
    let mut file = File::options().read(true).write(true).open(FILE).expect("the file of seeds");
    file.lock().expect("a lock");
    let mut seeds = read(&mut file);
    seeds.insert(name.to_owned(), seed);
    let text: String = seeds.iter().map(|(name, seed)| format!("{name} {seed}\n")).collect();
    file.set_len(0).and_then(|()| file.rewind()).and_then(|()| file.write_all(text.as_bytes())).expect("written");
}
