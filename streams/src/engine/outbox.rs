//! The records that wait for a commit. A withdrawal and its correction become one record here.

use std::any::Any;

use super::injected_bugs::{Bug, is_injected};
use super::{HashMap, Header, OwnedRecord, Standing};
use crate::key::Key;
use crate::plan::ids::{InputId, OutputId};
use crate::store::Entries;

/// The header of a record that corrects a result. It holds the earlier value.
pub(crate) const CORRECTION: &[u8] = b"flowstone.correction";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// The key chooses the partition.
    Output {
        topic: OutputId,
        has_key: bool,
        time: i64,
    },
    Shuffle {
        topic: InputId,
        partition: i32,
    },
}

#[derive(Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    pub(crate) to: Destination,
    pub(crate) key: &'a [u8],
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: &'a [Header],
}

/// A tombstone that a correction may still replace.
struct Withdrawn {
    index: usize,
    to: Destination,
    earlier: Option<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct Outbox {
    entries: Entries,
    /// `None` for a withdrawal that has been replaced.
    destinations: Vec<Option<Destination>>,
    /// The index of each record that has headers, with them.
    headers: Vec<(usize, Vec<Header>)>,
    header_bytes: usize,
    /// By the result's id and the record's key.
    withdrawn: HashMap<(u64, Vec<u8>), Vec<Withdrawn>>,
    pub(crate) dead_letters: Vec<OwnedRecord>,
    /// For a run that only reads: a `Vec<(K, Option<V>)>`.
    pub(crate) results: Option<Box<dyn Any + Send>>,
    result_count: usize,
    /// What large values take besides: as results, or in sums before a shuffle.
    pub(super) weighed_bytes: usize,
}

/// Returns the space that headers take in a record, at most.
pub(crate) fn header_bytes(headers: &[Header]) -> usize {
    const LENGTHS: usize = 10;
    headers.iter().map(|(name, value)| LENGTHS + name.len() + value.as_ref().map_or(0, Vec::len)).sum()
}

impl Destination {
    fn has_topic_of(self, other: Self) -> bool {
        match (self, other) {
            (Self::Output { topic, .. }, Self::Output { topic: theirs, .. }) => topic == theirs,
            _ => self == other,
        }
    }
}

impl Outbox {
    #[inline]
    pub(crate) fn push(&mut self, to: Destination, key: &[u8], value: Option<&[u8]>, headers: Vec<Header>) {
        if !headers.is_empty() {
            self.header_bytes += 2 * header_bytes(&headers) + headers.len() * size_of::<Header>();
            self.headers.push((self.entries.len(), headers));
        }
        self.entries.push(key, value);
        self.destinations.push(Some(to));
    }

    /// Adds the record for a value. `fits` says whether it can take this many bytes more.
    ///
    /// A withdrawal is a tombstone with the header [`CORRECTION`]. A value with the same id takes that header, and the
    /// tombstone is left out. If that value equals the earlier one, both are left out.
    #[inline]
    pub(crate) fn push_as(
        &mut self,
        standing: Standing,
        to: Destination,
        (key, value): (&[u8], Option<&[u8]>),
        mut headers: Vec<Header>,
        fits: impl FnOnce(usize) -> bool,
    ) {
        if let Standing::Withdrawal(id) = standing {
            if is_injected(Bug::WithdrawalIsLost) {
                return;
            }
            let (index, earlier) = (self.entries.len(), value.map(<[u8]>::to_vec));
            headers.push((CORRECTION.to_vec(), earlier.clone()));
            self.withdrawn.entry((id, key.to_vec())).or_default().push(Withdrawn { index, to, earlier });
            return self.push(to, key, None, headers);
        }
        if let Some(id) = standing.id().filter(|_| !self.withdrawn.is_empty())
            && let Some(withdrawn) = self.withdrawn.get_mut(&(id, key.to_vec()))
        {
            if let Some(same) = withdrawn.iter().position(|it| it.to == to && it.earlier.as_deref() == value) {
                self.destinations[withdrawn.remove(same).index] = None;
                return;
            }
            if let Some(at) = withdrawn.iter().position(|it| it.to.has_topic_of(to)) {
                let header = [(CORRECTION.to_vec(), withdrawn[at].earlier.clone())];
                if fits(header_bytes(&header)) {
                    self.destinations[withdrawn.remove(at).index] = None;
                    headers.extend(header);
                }
            }
        }
        self.push(to, key, value, headers);
    }

    /// Adds a result for the program. A correction takes the place of the withdrawal just before it.
    #[inline]
    pub(crate) fn push_result<K: Key, V: Send + 'static>(&mut self, standing: Standing, key: K, value: Option<V>) {
        let results = self.results.get_or_insert_with(|| Box::new(Vec::<(K, Option<V>)>::new()));
        let results: &mut Vec<(K, Option<V>)> = results.downcast_mut().expect("an app has one kind of results");
        if matches!(standing, Standing::Correction(_)) {
            results.pop_if(|(last, value)| value.is_none() && *last == key);
        }
        results.push((key, value.filter(|_| !standing.is_withdrawal())));
        self.result_count += 1;
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Outgoing<'_>> {
        let mut with_headers = self.headers.iter().peekable();
        self.destinations.iter().zip(self.entries.iter()).enumerate().filter_map(move |(index, (to, (key, value)))| {
            let headers = with_headers.next_if(|(of, _)| *of == index).map_or(&[][..], |(_, headers)| headers);
            Some(Outgoing { to: (*to)?, key, value, headers })
        })
    }

    /// Returns how many records are for outputs.
    pub(crate) fn outputs(&self) -> usize {
        self.destinations.iter().filter(|to| matches!(to, Some(Destination::Output { .. }))).count()
    }

    /// Returns how many records for outputs correct or withdraw a result.
    pub(crate) fn corrections(&self) -> usize {
        let is_output = |index: usize| matches!(self.destinations[index], Some(Destination::Output { .. }));
        let of_outputs = self.headers.iter().filter(|(index, _)| is_output(*index));
        of_outputs.filter(|(_, headers)| headers.iter().any(|(name, _)| name == CORRECTION)).count()
    }

    pub(crate) fn bytes(&self) -> usize {
        let records = self.entries.bytes() + self.destinations.len() * size_of::<Destination>();
        // The sizes of these are not known, unless the program has weighed them.
        records + self.header_bytes + self.weighed_bytes + (self.dead_letters.len() + self.result_count) * 1024
    }
}
