//! A list of keys with values or tombstones, in one buffer.

use std::cmp::Ordering;

#[derive(Clone, Debug, Default)]
pub(crate) struct Entries {
    bytes: Vec<u8>,
    places: Vec<Place>,
}

/// An entry's place in the buffer. Its value follows its key.
#[derive(Clone, Copy, Debug)]
struct Place {
    at: usize,
    key_bytes: u32,
    /// [`TOMBSTONE`] if there is no value.
    value_bytes: u32,
}

const TOMBSTONE: u32 = u32::MAX;

impl Place {
    #[inline]
    fn key(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.at..][..self.key_bytes as usize]
    }
}

impl Entries {
    /// Appends an entry. Key and value must be smaller than 4 GiB.
    #[inline]
    pub(crate) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        let value_bytes = value.map_or(TOMBSTONE, |value| value.len() as u32);
        self.places.push(Place { at: self.bytes.len(), key_bytes: key.len() as u32, value_bytes });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> (&[u8], Option<&[u8]>) {
        let place = self.places[index];
        let value = || &self.bytes[place.at + place.key_bytes as usize..][..place.value_bytes as usize];
        (place.key(&self.bytes), (place.value_bytes != TOMBSTONE).then(value))
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)> {
        (0..self.len()).map(|index| self.get(index))
    }

    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Returns the memory that the entries take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + self.places.len() * size_of::<Place>()
    }

    /// Returns the part of [`bytes`](Self::bytes) that one entry takes.
    pub(crate) fn bytes_of(&self, index: usize) -> usize {
        let (key, value) = self.get(index);
        key.len() + value.map_or(0, <[u8]>::len) + size_of::<Place>()
    }

    /// Keeps the entries with these ascending indexes, and the memory of the others. They must not have been sorted.
    pub(crate) fn keep(&mut self, indexes: &[usize]) {
        let mut at = 0;
        for (to, &from) in indexes.iter().enumerate() {
            let (place, bytes) = (self.places[from], self.bytes_of(from) - size_of::<Place>());
            self.bytes.copy_within(place.at..place.at + bytes, at);
            self.places[to] = Place { at, ..place };
            at += bytes;
        }
        self.bytes.truncate(at);
        self.places.truncate(indexes.len());
    }

    /// Returns indexes of entries in the order of their keys. Equal keys keep their order.
    pub(crate) fn sorted(&self, indexes: impl Iterator<Item = usize>) -> Vec<u32> {
        // Most comparisons need only the first bytes, which then lie side by side.
        let with_prefix = |index: usize| {
            let (key, mut prefix) = (self.get(index).0, [0; 16]);
            let bytes = key.len().min(prefix.len());
            prefix[..bytes].copy_from_slice(&key[..bytes]);
            let prefix = u128::from_be_bytes(prefix);
            ((prefix >> 64) as u64, prefix as u64, key.len() as u32, index as u32)
        };
        let mut order: Vec<_> = indexes.map(with_prefix).collect();
        // A stable sort merges the sorted runs that it finds, such as the slices of a window.
        order.sort_by(|a, b| match (a.0, a.1).cmp(&(b.0, b.1)) {
            Ordering::Equal if a.2.max(b.2) <= 16 => a.2.cmp(&b.2),
            Ordering::Equal => self.get(a.3 as usize).0.cmp(self.get(b.3 as usize).0),
            unequal => unequal,
        });
        order.iter().map(|(.., index)| *index).collect()
    }

    /// Sorts by key, and keeps only the last entry of each key.
    pub(crate) fn sort(&mut self) {
        let order = self.sorted(0..self.len());
        let same = order.chunk_by(|a, b| self.get(*a as usize).0 == self.get(*b as usize).0);
        self.places = same.map(|indexes| self.places[indexes[indexes.len() - 1] as usize]).collect();
    }
}
