//! Reads the partitions that both sides have, a few at a time.

mod batches;
mod checksum;
mod feed;
mod merge;
mod meter;
mod named_schemas;
mod partition;

use std::cell::RefCell;
use std::collections::BTreeSet;

use flowstone_inventory::Kind;
use futures::future::join_all;

use self::feed::Feed;
use self::meter::Meter;
pub use self::meter::Progress;
pub(crate) use self::named_schemas::NamedSchemas;
use self::partition::{Pair, read_both_ends, without_records};
use crate::facts::{Item, State, Value};
use crate::options::Options;
use crate::report::{Found, KindReport};
use crate::side::Side;

/// Number of partitions that are read at the same time.
const PARTITIONS_AT_ONCE: usize = 4;
/// Bytes that are under way for one partition of one side, when all its records are read.
const FETCH_BYTES: usize = 4 << 20;
/// The same when only a few records are sought.
const PEEK_BYTES: usize = 16 << 10;

/// Makes the starts and the ends of two logs equal if no record lies between them. Markers, aborted records and a log's
/// own entries take offsets too. Bounds stay as they are if the records cannot be read.
pub(crate) async fn level_bounds(sides: [&Side; 2], states: &mut [State; 2], options: &Options) {
    let meter = Meter::new(options.bytes_per_second, 0, &drop);
    let reading = Reading { sides, options, meter: &meter, fetch_bytes: PEEK_BYTES };
    let mut pairs = pairs(states, options);
    reading.for_each(&mut pairs, async |feeds, pair| pair.level(feeds).await).await;

    for pair in pairs {
        for (state, log) in states.iter_mut().zip(pair.logs) {
            state.of_mut(Kind::Records).values.insert(pair.item.clone(), Value::Log(log));
        }
    }
}

/// Drops the erasures that only A has, and of whose keys B has no record. A copy that began later never had any.
pub(crate) async fn drop_needless_erasures(sides: [&Side; 2], states: &mut [State; 2], options: &Options) {
    let meter = Meter::new(options.bytes_per_second, 0, &drop);
    let reading = Reading { sides, options, meter: &meter, fetch_bytes: FETCH_BYTES };
    let shortened_lists = RefCell::new(Vec::new());

    let shorten = async |feeds: &mut [Feed<'_>; 2], pair: &mut Pair| {
        let [of_a, of_b] = erasures(states, &pair.item);
        let only_in_a = &of_a - &of_b;
        // If B cannot be read, no erasure is known to be needless.
        let needless = without_records(&mut feeds[1], pair.logs[1], only_in_a).await.unwrap_or_default();
        if !needless.is_empty() {
            shortened_lists.borrow_mut().push((pair.item.clone(), &of_a - &needless));
        }
    };
    reading.for_each(&mut pairs(states, options), shorten).await;

    let facts = states[0].of_mut(Kind::Erasures);
    for (item, rest) in shortened_lists.into_inner() {
        facts.values.insert(item, Value::Erased(rest));
        facts.notes.insert("B lacks erasures of keys of which its logs have no record".to_owned());
    }
}

/// Compares the records at the offsets that both sides have, if the options ask for that. Returns the schemas that
/// these records name, or `None` if they were not read.
pub(crate) async fn compare(
    sides: [&Side; 2],
    states: &[State; 2],
    options: &Options,
    on_progress: &dyn Fn(Progress),
    report: &mut KindReport,
) -> Option<NamedSchemas> {
    if !options.records {
        report.notes.push("only the first and last offsets, and not the content".to_owned());
        return None;
    }

    let mut pairs = pairs(states, options);
    let lengths = pairs.iter().map(Pair::shared).map(|offsets| offsets.end.abs_diff(offsets.start));
    let meter = Meter::new(options.bytes_per_second, lengths.fold(0, u64::saturating_add), on_progress);
    let reading = Reading { sides, options, meter: &meter, fetch_bytes: FETCH_BYTES };

    let compare = async |feeds: &mut [Feed<'_>; 2], pair: &mut Pair| {
        let [of_a, of_b] = erasures(states, &pair.item);
        let erased_in_both = &of_a & &of_b;
        if let Err(why) = pair.compare(feeds, &erased_in_both, &meter).await {
            pair.found.push(Found::Unknown(why));
        }
    };
    let named_schemas = reading.for_each(&mut pairs, compare).await;

    report.records_compared = Some(pairs.iter().map(|pair| pair.records).sum());
    for pair in pairs {
        for found in pair.found {
            report.add(&pair.item, found);
        }
    }
    Some(named_schemas)
}

/// Returns the schemas that the first and the last records of each partition name. That is quick at any size.
pub(crate) async fn schemas_at_the_ends(sides: [&Side; 2], states: &[State; 2], options: &Options) -> NamedSchemas {
    let meter = Meter::new(options.bytes_per_second, 0, &drop);
    let reading = Reading { sides, options, meter: &meter, fetch_bytes: PEEK_BYTES };

    let search = async |feeds: &mut [Feed<'_>; 2], pair: &mut Pair| {
        let original = &mut feeds[0];
        if let Err(why) = read_both_ends(original, pair.logs[0]).await {
            original.named_schemas.unsearched = Some(why);
        }
    };
    reading.for_each(&mut pairs(states, options), search).await
}

/// Returns the erasures that each side has in the partition `item`.
fn erasures(states: &[State; 2], item: &Item) -> [BTreeSet<(u32, i64)>; 2] {
    states.each_ref().map(|state| match state[Kind::Erasures].values.get(item) {
        Some(Value::Erased(keys)) => keys.clone(),
        _ => BTreeSet::new(),
    })
}

/// Returns the partitions whose bounds are known on both sides, unless they are ignored.
fn pairs([a, b]: &[State; 2], options: &Options) -> Vec<Pair> {
    let mut pairs = Vec::new();
    for (item, of_a) in &a[Kind::Records].values {
        if let Value::Log(log_of_a) = of_a
            && let Some(Value::Log(log_of_b)) = b[Kind::Records].values.get(item)
            && !options.ignores(item)
        {
            pairs.push(Pair { item: item.clone(), logs: [*log_of_a, *log_of_b], records: 0, found: Vec::new() });
        }
    }
    pairs
}

/// One pass over the partitions.
struct Reading<'a> {
    sides: [&'a Side; 2],
    options: &'a Options,
    meter: &'a Meter<'a>,
    fetch_bytes: usize,
}

impl<'a> Reading<'a> {
    /// Calls `work` for each pair, with feeds of its partition. Returns the schemas that the records of A have named.
    async fn for_each(&self, pairs: &mut [Pair], work: impl AsyncFn(&mut [Feed<'a>; 2], &mut Pair)) -> NamedSchemas {
        let waiting = RefCell::new(pairs.iter_mut());
        let next_pair = || waiting.borrow_mut().next();

        let workers = (0..PARTITIONS_AT_ONCE).map(|_| async {
            // The feeds keep their connections from one pair to the next.
            let mut feeds = [self.feed(0), self.feed(1)];
            while let Some(pair) = next_pair() {
                let topic = &pair.item[0];
                let partition = pair.item[1].parse().expect("a log's item is its topic and its number");
                feeds[0].select(topic.clone(), partition);
                feeds[1].select(format!("{}{topic}", self.options.prefix), partition);
                work(&mut feeds, pair).await;
            }
            std::mem::take(&mut feeds[0].named_schemas)
        });

        let mut named_schemas = NamedSchemas::default();
        for of_worker in join_all(workers).await {
            named_schemas.add_all(of_worker);
        }
        named_schemas
    }

    fn feed(&self, side: usize) -> Feed<'a> {
        Feed::new(&self.sides[side].api, side, self.meter, self.fetch_bytes, self.options.timeout)
    }
}
