//! Compares the records of batches that a copier has thinned, because the source's log began inside them. Transcripts
//! have only headers, and those of the two batches have different checksums.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchHeader, Offset, Record};

#[derive(Debug, Default)]
pub(super) struct Thinning {
    /// The batches inside which a fetch has begun, by their first offsets. Each has its checksum, the fetch's offset and
    /// its records from there on.
    cut: BTreeMap<Offset, Vec<(u32, Offset, Vec<Record>)>>,
    /// By the checksums of such a batch and of an appended one: the offset from which that has the very same records.
    equal_from: BTreeMap<(u32, u32), Offset>,
}

fn decoded(batch: Bytes) -> Vec<Record> {
    records(batch, 1 << 20).into_iter().flatten().flatten().collect()
}

impl Thinning {
    pub(super) fn note_fetch(&mut self, from: Offset, batches: Bytes) {
        for (header, batch) in split_batches(batches).flatten().take_while(|(header, _)| header.base_offset < from) {
            let rest = decoded(batch).into_iter().filter(|record| record.offset >= from).collect();
            self.cut.entry(header.base_offset).or_default().push((header.crc, from, rest));
        }
    }

    pub(super) fn note_append(&mut self, batches: Bytes) {
        for (header, batch) in split_batches(batches).flatten() {
            for (crc, from, rest) in self.cut.get(&header.base_offset).into_iter().flatten() {
                if *rest == decoded(batch.clone()) {
                    let known = self.equal_from.entry((*crc, header.crc)).or_insert(*from);
                    *known = (*known).min(*from);
                }
            }
        }
    }

    /// Returns whether `copy` has exactly the records of `original`, except for some before `deleted_to`.
    pub(super) fn is_thinned(&self, original: &BatchHeader, copy: &BatchHeader, deleted_to: Offset) -> bool {
        self.equal_from.get(&(original.crc, copy.crc)).is_some_and(|from| *from <= deleted_to)
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean};
    use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp};

    use super::*;

    fn batch(values: [&str; 3], first: i64) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        for value in values {
            builder.append(Timestamp::new(1), None, Some(value.as_bytes()), []).unwrap();
        }
        let whole = builder.build();
        match clean(&whole, 1 << 20, Horizon::Untouched, |record| record.offset.get() >= first).unwrap() {
            Cleaned::Changed(thinned) => thinned,
            _ => whole,
        }
    }

    #[test]
    fn only_the_records_before_the_log_start_may_be_missing() {
        let (same, other) = (["a", "b", "c"], ["a", "b", "x"]);
        for (values, first, deleted_to, is_right) in
            [(same, 1, 1, true), (same, 2, 1, false), (other, 1, 1, false), (same, 1, 0, false)]
        {
            let (mut thinning, original, copy) = (Thinning::default(), batch(same, 0), batch(values, first));
            thinning.note_fetch(Offset::new(1), original.clone());
            thinning.note_append(copy.clone());
            let [original, copy] = [original, copy].map(|batch| BatchHeader::parse(&batch).unwrap());
            assert_eq!(thinning.is_thinned(&original, &copy, Offset::new(deleted_to)), is_right, "{values:?} {first}");
        }
    }
}
