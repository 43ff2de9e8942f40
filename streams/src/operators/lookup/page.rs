//! The pages in which a lookup keeps records. Each has a small entry that describes it, and a long one with the records.

use std::rc::Rc;

use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use crate::engine::{Header, Moment, Origin, OwnedRecord, Scope, State, limit, tag};
use crate::error::Result;
use crate::plan::OperatorId;

const PAGE_BYTES: usize = limit(64 << 10, 150);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Page {
    id: [u8; 12],
    pub(super) is_told: bool,
    /// The latest time for which a record asks the table.
    pub(super) latest: i64,
    pub(super) least_seen: i64,
    /// Time of the clock at which the last record arrived.
    pub(super) arrived: i64,
}

/// A record as it is stored: its moment, key, value, headers and source.
type Stored<'a> = (Moment, &'a Bytes, &'a Bytes, Vec<(ByteBuf, Option<ByteBuf>)>, Option<Source<'a>>);
/// The index of a record's topic among those of its page, its offset and its timestamp. Its key and value as they were
/// follow only if it may have to go to the dead letters.
type Source<'a> = (usize, i64, i64, Option<&'a Bytes>, Option<&'a Bytes>);

/// A record that has been read from a page.
pub(super) struct Kept {
    pub(super) moment: Moment,
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) headers: Option<Rc<Vec<Header>>>,
    pub(super) origin: Option<Origin>,
}

/// A page that still takes records.
#[derive(Default)]
pub(super) struct OpenPage {
    page: Option<Page>,
    topics: Vec<String>,
    count: u32,
    records: Vec<u8>,
}

/// Returns whether the records of the page with this description still wait for their table.
pub(crate) fn is_waiting(description: &[u8]) -> bool {
    rmp_serde::from_slice::<Page>(description).is_ok_and(|page| !page.is_told)
}

impl Kept {
    /// Returns the index of the record that this withdrawal means.
    pub(super) fn withdraws(&self, earlier: &[Self]) -> Option<usize> {
        let place = |kept: &Self| (kept.moment.standing.id(), kept.moment.time);
        let is_alike = |kept: &Self| place(kept) == place(self) && kept.key == self.key;
        let equal = earlier.iter().position(|kept| is_alike(kept) && kept.value == self.value);
        equal.or_else(|| earlier.iter().position(is_alike))
    }
}

impl Page {
    fn key(&self, tag: u8) -> Vec<u8> {
        [&[tag], &self.id[..]].concat()
    }

    /// Returns the pages of a store, oldest first.
    pub(super) fn all(state: &State) -> Result<Vec<Self>> {
        let entries = state.scan(&[tag::EXTRA], &[tag::EXTRA + 1], usize::MAX)?;
        entries
            .iter()
            .map(|(key, it)| rmp_serde::from_slice(it).map_err(|error| state.undecodable(key, error)))
            .collect()
    }

    fn describe(&self, state: &mut State, is_new: bool) {
        state.put(self.key(tag::EXTRA), rmp_serde::to_vec(self).expect("numbers can be written to memory"), is_new);
    }

    pub(super) fn mark_told(&mut self, state: &mut State) {
        self.is_told = true;
        self.describe(state, false);
    }

    /// Returns the records for whose key and moment `wanted` is true.
    pub(super) fn read(
        &self,
        state: &State,
        scope: &Scope,
        wanted: impl Fn(&[u8], Moment) -> bool,
    ) -> Result<Vec<Kept>> {
        // Without transactions, a crash can leave a description without its records. They are then processed again.
        let Some(bytes) = state.get_parts(&self.key(tag::OWN))? else { return Ok(Vec::new()) };
        let (topics, records): (Vec<&str>, Vec<Stored<'_>>) =
            rmp_serde::from_slice(&bytes).map_err(|error| state.undecodable(&self.id, error))?;
        let origin = |(topic, offset, timestamp, key, value): Source<'_>| {
            let input = scope.layout.plan.inputs.iter().position(|input| Some(&&*input.topic) == topics.get(topic))?;
            let (key, value) = (key.map(|key| key.to_vec()), value.map(|value| value.to_vec()));
            Some((input, OwnedRecord { offset, timestamp, key, value, headers: Vec::new() }))
        };
        let kept = |(moment, key, value, headers, source): Stored<'_>| {
            let headers: Vec<Header> =
                headers.into_iter().map(|(name, value)| (name.into_vec(), value.map(ByteBuf::into_vec))).collect();
            let origin = source
                .and_then(origin)
                .map(|(input, it)| Origin::of(input, OwnedRecord { headers: headers.clone(), ..it }));
            Kept { moment, key: key.to_vec(), value: value.to_vec(), headers: Some(Rc::new(headers)), origin }
        };
        Ok(records.into_iter().filter(|(moment, key, ..)| wanted(key, *moment)).map(kept).collect())
    }

    pub(super) fn remove(self, state: &mut State) -> Result<()> {
        state.remove(self.key(tag::EXTRA));
        state.remove_long(self.key(tag::OWN))
    }
}

impl OpenPage {
    pub(super) fn page(&self) -> Option<&Page> {
        self.page.as_ref()
    }

    pub(super) fn bytes(&self) -> usize {
        self.records.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes() >= PAGE_BYTES
    }

    /// Adds the current record of a lookup, which asks the table for `time`. All records of a page wait, or none.
    pub(super) fn add(
        &mut self,
        scope: &Scope,
        lookup: OperatorId,
        (moment, time): (Moment, i64),
        (key, value): (&[u8], &[u8]),
        waits: bool,
    ) {
        let (plan, feeds) = (&scope.layout.plan, &scope.layout.plan.operators[lookup].feeds);
        let page = self.page.get_or_insert_with(|| {
            self.topics = feeds.iter().map(|feed| plan.inputs[*feed].topic.clone()).collect();
            Page { id: [0; 12], is_told: !waits, latest: time, least_seen: moment.seen, arrived: scope.now }
        });
        (page.latest, page.least_seen, page.arrived) =
            (page.latest.max(time), page.least_seen.min(moment.seen), scope.now);
        let source = scope.origin.as_ref().and_then(|origin| {
            let (raw, topic) =
                (origin.records.raw(origin.index)?, feeds.iter().position(|feed| *feed == origin.input)?);
            let whole = (waits && plan.settings.dead_letters.is_some()).then_some(raw);
            let (key, value) = (whole.and_then(|raw| raw.key), whole.and_then(|raw| raw.value));
            Some((topic, raw.offset, raw.timestamp, key.map(Bytes::new), value.map(Bytes::new)))
        });
        let headers = scope.headers().into_iter().map(|(name, value)| (name.into(), value.map(ByteBuf::from)));
        let stored: Stored<'_> = (moment, Bytes::new(key), Bytes::new(value), headers.collect(), source);
        rmp_serde::encode::write(&mut self.records, &stored).expect("bytes and numbers can be written to memory");
        self.count += 1;
    }

    /// Writes the page into `state` and begins another one. Returns `None` if it is empty.
    pub(super) fn store(&mut self, state: &mut State) -> Result<Option<Page>> {
        const PAIR: u8 = 0x92;
        const LONG_ARRAY: u8 = 0xdd;
        let Some(page) = self.page.take().map(|page| Page { id: state.next_id(), ..page }) else { return Ok(None) };
        let topics = rmp_serde::to_vec(&self.topics).expect("text can be written to memory");
        let count = std::mem::take(&mut self.count).to_be_bytes();
        let bytes = [&[PAIR], &topics[..], &[LONG_ARRAY], &count, &self.records].concat();
        self.records.clear();
        state.put_parts(page.key(tag::OWN), &bytes, true)?;
        page.describe(state, true);
        Ok(Some(page))
    }
}
