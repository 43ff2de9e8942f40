//! A list of keys with values or tombstones, in one buffer.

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

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], Option<&[u8]>)> {
        self.places.iter().map(|place| {
            let value = || &self.bytes[place.at + place.key_bytes as usize..][..place.value_bytes as usize];
            (place.key(&self.bytes), (place.value_bytes != TOMBSTONE).then(value))
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Returns the memory that the entries take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + self.places.len() * size_of::<Place>()
    }

    /// Sorts by key, and keeps only the last entry of each key.
    pub(crate) fn sort(&mut self) {
        let bytes = &self.bytes;
        // A stable sort is quick on a changelog, which consists of sorted runs.
        self.places.sort_by(|a, b| a.key(bytes).cmp(b.key(bytes)));
        self.places.dedup_by(|later, earlier| {
            let is_same = later.key(bytes) == earlier.key(bytes);
            if is_same {
                *earlier = *later;
            }
            is_same
        });
    }
}
