//! What a lookup of the newest value has found for tentative records.
//!
//! A withdrawal must give the result that its record gave, although the table may have changed since. A result need not
//! be serializable, so the values of the table's stores are kept instead. Their keys are:
//!
//! ```text
//!   HELD | the record's `seen` | hash of its id and key | hash of its value | a serial number
//! ```
//!
//! An erasure leaves an entry without values, so that later corrections of its record are known to be impossible.

use crate::engine::{Found, HashMap, Moment, State, result_id, tag};
use crate::error::Result;
use crate::operators::follower::rests;
use crate::timestamp::{after_tag, sortable};

const END: &[u8] = &[tag::HELD + 1];
/// The length of an entry's key up to the hash of the value, and up to the serial number.
const RECORD_BYTES: usize = 17;
const NAME_BYTES: usize = 25;
const SERIAL_BYTES: usize = 12;

/// The hash of the record's key, and what was found unless that has been erased.
type Entry = (u64, Option<Found>);

pub(super) struct Findings {
    /// No entry is before this time.
    first: i64,
    /// The hashes of the keys whose erasures are not applied yet, each with a serial number of its moment.
    erased: HashMap<u64, [u8; SERIAL_BYTES]>,
}

fn at(time: i64) -> Vec<u8> {
    [&[tag::HELD][..], &sortable(time)].concat()
}

/// Returns the start of an entry's key, which a record shares with its withdrawal.
pub(super) fn name(moment: Moment, key: &[u8], value: &[u8]) -> Vec<u8> {
    let id = moment.standing.id().unwrap_or_default().cast_signed();
    [&at(moment.seen)[..], &result_id("", key, &[id]).to_be_bytes(), &result_id("", value, &[]).to_be_bytes()].concat()
}

fn hash(key: &[u8]) -> u64 {
    result_id("", key, &[])
}

/// Returns the key of the first entry that begins with `start`.
fn first_with(state: &State, start: &[u8]) -> Result<Option<Vec<u8>>> {
    Ok(state.scan(start, &[start, &[u8::MAX; 32][..]].concat(), 1)?.pop().map(|(key, _)| key))
}

fn first_from(state: &State, from: &[u8]) -> Result<i64> {
    Ok(state.scan(from, END, 1)?.pop().and_then(|(key, _)| after_tag(&key)).unwrap_or(i64::MAX))
}

/// Removes and returns what was found for a record. If no value is equal, as with a sum of floats, any of its id counts.
pub(super) fn take(state: &mut State, name: &[u8]) -> Result<Option<Found>> {
    for start in [name, &name[..RECORD_BYTES]] {
        if let Some(key) = first_with(state, start)? {
            let found = state.get_long::<Entry>(&key)?.and_then(|(_, found)| found);
            return state.remove_long(key).map(|()| found);
        }
    }
    Ok(None)
}

impl Findings {
    pub(super) fn open(state: &State) -> Result<Self> {
        Ok(Self { first: first_from(state, &[tag::HELD])?, erased: HashMap::default() })
    }

    pub(super) fn keep(&mut self, state: &mut State, mut name: Vec<u8>, key: &[u8], found: Found) -> Result<()> {
        self.first = self.first.min(after_tag(&name).unwrap_or(i64::MIN));
        name.extend(state.next_id());
        state.put_long(name, &(hash(key), Some(found)), true)
    }

    pub(super) fn note_erasure(&mut self, key: &[u8], serial: [u8; SERIAL_BYTES]) {
        self.erased.insert(hash(key), serial);
    }

    /// Takes the values out of the erased keys' entries. Erasures are rare, so one pass over all entries serves those of a
    /// commit, and no index is kept.
    pub(super) fn apply_erasures(&mut self, state: &mut State) -> Result<()> {
        let (erased, mut from) = (std::mem::take(&mut self.erased), vec![tag::HELD]);
        while !erased.is_empty()
            && let keys = rests(state, 0, (&from, END))?
            && let Some(last) = keys.last()
        {
            from = [&last[..], &[0]].concat();
            // A longer key has a further part of an entry.
            for key in keys.into_iter().filter(|key| key.len() == NAME_BYTES + SERIAL_BYTES) {
                if let Some((hash, Some(found))) = state.get_long::<Entry>(&key)?
                    && erased.get(&hash).is_some_and(|serial| key[NAME_BYTES..] < serial[..])
                    && found.iter().any(|(_, value)| value.is_some())
                {
                    state.put_long(key, &(hash, None::<Found>), false)?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether what was found for a record with this id has been erased.
    pub(super) fn is_erased(&mut self, state: &mut State, name: &[u8]) -> Result<bool> {
        self.apply_erasures(state)?;
        let Some(key) = first_with(state, &name[..RECORD_BYTES])? else { return Ok(false) };
        Ok(matches!(state.get_long::<Entry>(&key)?, Some((_, None))))
    }

    pub(super) fn has_any_before(&self, time: i64) -> bool {
        self.first < time
    }

    /// Removes some of the entries before this time.
    pub(super) fn forget_some(&mut self, state: &mut State, time: i64) -> Result<()> {
        let from = at(self.first);
        rests(state, 0, (&from, &at(time)))?.into_iter().for_each(|key| state.remove(key));
        self.first = first_from(state, &from)?;
        Ok(())
    }
}
