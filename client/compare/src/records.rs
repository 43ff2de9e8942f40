//! Reads the partitions that both sides have, a few at a time.

mod batches;
mod checksum;
mod feed;
mod merge;
mod meter;
mod partition;

use std::cell::RefCell;
use std::collections::BTreeSet;

use flowstone_inventory::Kind;
use futures::future::join_all;

use self::feed::Feed;
use self::meter::Meter;
pub use self::meter::Progress;
use self::partition::{Pair, without_records};
use crate::facts::{Item, State, Value};
use crate::options::Options;
use crate::report::{Found, KindReport};
use crate::side::Side;

/// Number of partitions that are read at the same time.
const PARTITIONS_AT_ONCE: usize = 4;
/// Bytes that are under way for one partition of one side, when all records are read and when only one is sought.
const FETCH_BYTES: usize = 4 << 20;
const PEEK_BYTES: usize = 16 << 10;

/// Makes the starts and the ends of two logs equal if no record lies between them. Markers, aborted records and a log's
/// own entries take offsets too. Bounds stay as they are if the records cannot be read.
pub(crate) async fn level_bounds(sides: [&Side; 2], states: &mut [State; 2], options: &Options) {
    let mut pairs = pairs(states, options);
    let meter = Meter::new(options.bytes_per_second, 0, &drop);
    let level = async |feeds: &mut [Feed<'_>; 2], pair: &mut Pair| pair.level(feeds).await;
    for_each(sides, options, (&meter, PEEK_BYTES), &mut pairs, level).await;
    for pair in pairs {
        for (state, log) in states.iter_mut().zip(pair.logs) {
            state.0.entry(Kind::Records).or_default().values.insert(pair.item.clone(), Value::Log(log));
        }
    }
}

/// Drops the erasures that only A has, and of whose keys B has no record. A copy that began later never had any.
pub(crate) async fn drop_needless_erasures(sides: [&Side; 2], states: &mut [State; 2], options: &Options) {
    let (meter, needless) = (Meter::new(options.bytes_per_second, 0, &drop), RefCell::new(Vec::new()));
    let find = async |feeds: &mut [Feed<'_>; 2], pair: &mut Pair| {
        let [a, b] = erasures(states, &pair.item);
        let found = without_records(&mut feeds[1], pair.logs[1], &a - &b).await.unwrap_or_default();
        if !found.is_empty() {
            needless.borrow_mut().push((pair.item.clone(), Value::Erased(&a - &found)));
        }
    };
    for_each(sides, options, (&meter, FETCH_BYTES), &mut pairs(states, options), find).await;
    let facts = states[0].0.entry(Kind::Erasures).or_default();
    for (item, rest) in needless.into_inner() {
        facts.values.insert(item, rest);
        facts.notes.insert("B lacks erasures of keys of which its logs have no record".to_owned());
    }
}

fn erasures(states: &[State; 2], item: &Item) -> [BTreeSet<(u32, i64)>; 2] {
    states.each_ref().map(|state| match state[Kind::Erasures].values.get(item) {
        Some(Value::Erased(keys)) => keys.clone(),
        _ => BTreeSet::new(),
    })
}

/// Compares the records at the offsets that both sides have, if the options ask for that.
pub(crate) async fn compare(
    sides: [&Side; 2],
    states: &[State; 2],
    options: &Options,
    on_progress: &dyn Fn(Progress),
    report: &mut KindReport,
) {
    if !options.records {
        report.notes.push("only the first and last offsets; --records compares the content".to_owned());
        return;
    }
    let mut pairs = pairs(states, options);
    let total = pairs.iter().map(Pair::shared).map(|offsets| offsets.end.abs_diff(offsets.start));
    let meter = Meter::new(options.bytes_per_second, total.fold(0, u64::saturating_add), on_progress);
    let compare = async |feeds: &mut [Feed<'_>; 2], pair: &mut Pair| {
        let [a, b] = erasures(states, &pair.item);
        let erased = &a & &b;
        if let Err(why) = pair.compare(feeds, &erased, &meter).await {
            pair.found.push(Found::Unknown(why));
        }
    };
    for_each(sides, options, (&meter, FETCH_BYTES), &mut pairs, compare).await;
    report.records_compared = Some(pairs.iter().map(|pair| pair.records).sum());
    for pair in pairs {
        pair.found.into_iter().for_each(|found| report.add(&pair.item, found));
    }
}

fn pairs([a, b]: &[State; 2], options: &Options) -> Vec<Pair> {
    let logs = a[Kind::Records].values.iter().filter(|(item, _)| !options.ignores(item));
    logs.filter_map(|(item, of_a)| match (of_a, b[Kind::Records].values.get(item)?) {
        (Value::Log(a), Value::Log(b)) => {
            Some(Pair { item: item.clone(), logs: [*a, *b], records: 0, found: Vec::new() })
        }
        _ => None,
    })
    .collect()
}

/// Calls `work` for each pair, with feeds of its partition. The feeds keep their connections from one pair to the next.
async fn for_each<'a>(
    sides: [&'a Side; 2],
    options: &'a Options,
    (meter, fetch_bytes): (&'a Meter<'a>, usize),
    pairs: &mut [Pair],
    work: impl AsyncFn(&mut [Feed<'a>; 2], &mut Pair),
) {
    let waiting = RefCell::new(pairs.iter_mut());
    let next = || waiting.borrow_mut().next();
    join_all((0..PARTITIONS_AT_ONCE).map(|_| async {
        let mut feeds = [0, 1].map(|side| Feed::new(&sides[side].api, side, meter, fetch_bytes, options.timeout));
        while let Some(pair) = next() {
            let partition = pair.item[1].parse().expect("a log's item is its topic and its number");
            feeds[0].select(pair.item[0].clone(), partition);
            feeds[1].select(format!("{}{}", options.prefix, pair.item[0]), partition);
            work(&mut feeds, pair).await;
        }
    }))
    .await;
}
