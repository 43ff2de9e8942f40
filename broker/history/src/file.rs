//! Encodes and decodes the body of the file `history`. `docs/internals/formats.md` describes it.

use bytes::{Buf, BufMut};

use super::layout::{TICK_MS, Tick};
use super::shelf::{Entry, Shelf};
use super::store::{STARTS_MAX, Store};

/// Largest tick that a file may have. Computing with it cannot overflow.
const TICK_MAX: Tick = i64::MAX / TICK_MS / 4;
/// Number of shelves in a file without queues.
const SHELVES_MIN: usize = 3;

pub(crate) fn encode(store: &Store) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_i64_le(store.tick);
    body.put_u32_le(store.starts.len() as u32);
    store.starts.iter().for_each(|start| body.put_i64_le(*start));
    for shelf in &store.shelves {
        // An item that has always been idle has nothing that outlasts a restart.
        let stored = || shelf.entries.iter().filter(|(_, entry)| entry.rings.is_some() || entry.dropped_until > 0);
        body.put_u32_le(stored().count() as u32);
        for (name, entry) in stored() {
            body.put_u32_le(name.len() as u32);
            body.put_slice(name.as_bytes());
            body.put_i64_le(entry.seen);
            body.put_i64_le(entry.dropped_until);
            body.put_f32_le(entry.weight);
            body.put_u8(entry.rings.is_some().into());
            for ring in entry.rings.iter().flat_map(|rings| rings.iter()) {
                ring.values.iter().for_each(|value| body.put_f32_le(*value));
            }
        }
    }
    body
}

/// Returns the history in `body`, or `None` if that is malformed. If the history exceeds `bytes_max`, its next sample
/// removes the excess rings.
pub(crate) fn decode(mut body: &[u8], bytes_max: usize) -> Option<Store> {
    let body = &mut body;
    let mut store = Store::new(bytes_max);
    store.tick = tick(body, TICK_MAX)?;
    let starts = body.try_get_u32_le().ok().filter(|count| *count as usize <= STARTS_MAX)?;
    store.starts = (0..starts).map(|_| body.try_get_i64_le().ok()).collect::<Option<_>>()?;
    for (index, shelf) in store.shelves.iter_mut().enumerate() {
        // STORED(0.3.0): Its file ends before the shelf of queues.
        if index == SHELVES_MIN && body.is_empty() {
            break;
        }
        for _ in 0..body.try_get_u32_le().ok()? {
            decode_entry(body, shelf, store.tick)?;
        }
    }
    body.is_empty().then_some(store)
}

fn decode_entry(body: &mut &[u8], shelf: &mut Shelf, latest: Tick) -> Option<()> {
    let name_bytes = body.try_get_u32_le().ok()? as usize;
    let name = str::from_utf8(body.split_off(..name_bytes)?).ok()?;
    let seen = tick(body, latest)?;
    let mut entry = Entry::new(seen);
    entry.dropped_until = tick(body, latest + 1)?;
    entry.weight = body.try_get_f32_le().ok().filter(|weight| weight.is_finite())?;
    if body.try_get_u8().ok()? != 0 {
        for value in entry.add_rings(shelf.layout, seen).iter_mut().flat_map(|ring| ring.values.iter_mut()) {
            *value = body.try_get_f32_le().ok()?;
        }
    }
    shelf.entries.insert(name.into(), entry);
    Some(())
}

fn tick(body: &mut &[u8], tick_max: Tick) -> Option<Tick> {
    body.try_get_i64_le().ok().filter(|tick| (0..=tick_max).contains(tick))
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::pb::{HistoryScope, HistorySpan};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::store::Sample;

    const BYTES_MAX: usize = 1 << 20;
    const NOW: Tick = 10_000_000;

    fn sample(value: f32) -> Sample {
        let items = |name: &str| vec![(name.into(), [value, 1.0, 2.0, 0.0, 0.0, 0.0])];
        Sample { broker: [value; 6], topics: items("orders"), groups: items("billing"), queues: items("mail") }
    }

    fn store() -> Store {
        let mut store = Store::new(BYTES_MAX);
        store.note_start((NOW - 200) * TICK_MS);
        (0..200).for_each(|age| store.record(NOW - 199 + age, &sample(age as f32)));
        store
    }

    /// Returns the hour and the day of all items, as text, in which NaN equals itself.
    fn spans(store: &Store) -> String {
        let scopes = [HistoryScope::Broker, HistoryScope::Topics, HistoryScope::Groups, HistoryScope::Queues];
        let read = |scope| [HistorySpan::Hour, HistorySpan::Day].map(|span| store.read(scope, span, &[], store.tick));
        format!("{:?}", scopes.map(read))
    }

    #[test]
    fn decoded_history_continues_like_the_original() {
        let mut original = store();
        let mut decoded = decode(&encode(&original), BYTES_MAX).expect("its own body");
        assert!(spans(&decoded).contains("billing") && spans(&decoded).contains("mail"));
        assert_eq!(spans(&decoded), spans(&original));
        for store in [&mut original, &mut decoded] {
            store.record(NOW + 50, &sample(7.0));
        }
        assert_eq!(spans(&decoded), spans(&original));
    }

    #[test]
    fn file_without_queues_keeps_all_else() {
        let mut store = store();
        store.shelves[SHELVES_MIN].entries.clear();
        let body = encode(&store);
        let without_queues = body.strip_suffix(&0_u32.to_le_bytes()).expect("the number of queues");
        let decoded = decode(without_queues, BYTES_MAX).expect("a valid body");
        assert_eq!(decoded.shelves.each_ref().map(|shelf| shelf.entries.len()), [1, 1, 1, 0]);
    }

    #[test]
    fn smaller_budget_applies_from_the_next_sample() {
        let mut decoded = decode(&encode(&store()), 26_000).expect("its own body");
        decoded.record(NOW + 1, &sample(1.0));
        let rings = decoded.shelves.each_ref().map(|it| it.entries.values().filter(|it| it.rings.is_some()).count());
        assert_eq!(rings, [1, 0, 0, 0]);
    }

    #[test]
    fn mutated_body_is_refused_or_usable() {
        let (body, mut random) = (encode(&store()), StdRng::seed_from_u64(1));
        // Nearly all bytes are values, which may be anything. The other fields are near the start or a name.
        let fields = [&b"orders"[..], b"billing"].map(|name| body.windows(name.len()).position(|it| it == name));
        let fields = [0, 32, fields[0].expect("a topic") - 8, fields[1].expect("a group") - 8];
        let mut refused = 0;
        for _ in 0..400 {
            let mut mutated = body.clone();
            mutated[fields[random.random_range(0..4)] + random.random_range(0..40)] = random.random();
            if random.random_bool(0.1) {
                mutated.truncate(random.random_range(0..body.len()));
                assert!(decode(&mutated, BYTES_MAX).is_none());
            }
            let Some(mut store) = decode(&mutated, BYTES_MAX) else {
                refused += 1;
                continue;
            };
            store.read(HistoryScope::Topics, HistorySpan::Day, &[], NOW);
            store.record(NOW + 1, &sample(1.0));
            store.read(HistoryScope::Broker, HistorySpan::Hour, &[], NOW + 1);
        }
        assert!((100..400).contains(&refused), "{refused}");
    }
}
