//! Reads the windows of one key from committed slices.

use std::collections::{BTreeMap, BTreeSet};

use super::{FORGOTTEN, Progress, entry, merged};
use crate::engine::{State, tag};
use crate::error::Result;
use crate::operators::adder::Adder;
use crate::operators::shape::Shape;
use crate::plan::WindowQuery;
use crate::query::check_windows;
use crate::timestamp::{Timestamp, after_tag};
use crate::topic::{Data, message_pack};
use crate::windowed::Windowed;

/// Returns a key's entries with this tag, by their ends from `from` on.
fn entries(state: &State, tag: u8, key: &[u8], mut from: i64) -> Result<BTreeMap<i64, Vec<u8>>> {
    let mut found = BTreeMap::new();
    while let Some((first, value)) = state.scan(&entry(tag, from, key), &[tag + 1], 1)?.pop()
        && let Some(end) = after_tag(&first)
    {
        if first == entry(tag, end, key) {
            found.insert(end, value);
            check_windows(state, key, found.len())?;
            from = end + 1;
        } else {
            from = end.max(from + 1);
        }
    }
    Ok(found)
}

pub(crate) fn query<V: 'static, A: Data>(shape: Shape, adder: Adder<V, A>) -> WindowQuery {
    Box::new(move |state, key, since| {
        let stored = state.get(&[tag::PROGRESS])?.map(|bytes| state.decode(message_pack(), b"", &bytes)).transpose()?;
        let (closing, last_key): Progress = stored.unwrap_or((0, None));
        let told_to = closing - i64::from(last_key.is_some_and(|last| *key > *last));
        let forgotten = state.get_long(&FORGOTTEN)?.unwrap_or(closing).min(told_to);
        let reopened = entries(state, tag::HELD, key, forgotten.max(since.unwrap_or(i64::MIN)) + 1)?;
        let first_open = reopened.keys().next().map_or(told_to, |end| told_to.min(end - 1));
        let after = since.unwrap_or(first_open).max(forgotten);
        let slices = entries(state, tag::OWN, key, shape.oldest_slice(after + 1))?;
        let own_sums = entries(state, tag::EXTRA, key, after + 1)?;
        let mut ends: BTreeSet<i64> = BTreeSet::new();
        for slice in slices.keys() {
            let known_to = ends.last().copied().unwrap_or(after);
            ends.extend(shape.windows(*slice, known_to));
            check_windows(state, key, ends.len())?;
        }
        ends.extend(own_sums.keys());
        let mut windows = Vec::new();
        for end in ends {
            let is_final = end <= told_to && !reopened.contains_key(&end);
            let sums = slices.range(shape.oldest_slice(end)..=end).map(|(_, sum)| sum).chain(own_sums.get(&end));
            if (since.is_some() || !is_final)
                && let Some(value) = merged((state, &adder), key, sums.map(Vec::as_slice))?
            {
                windows.push(Windowed { start: Timestamp(shape.start_of(end)), end: Timestamp(end), value, is_final });
            }
        }
        Ok(Box::new(windows))
    })
}
