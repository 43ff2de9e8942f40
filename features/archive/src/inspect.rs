//! Reads the batches of an object, for diagnostic tools.

use flowstone_protocol::batch::verify_crc;
use flowstone_protocol::control::decode_control;
use flowstone_protocol::{BatchHeader, ControlType};

use crate::object::{Damage, Index};

/// The content of an object, up to its first damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectedObject {
    /// The object's index, if it can be read.
    pub index: Result<Index, Damage>,
    /// The batches before the first damage.
    pub batches: Vec<ObjectBatch>,
    /// Position after the last of `batches`.
    pub end: u64,
    /// What is wrong after `end`; `None` if the object is intact.
    pub fault: Option<String>,
}

/// One batch of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectBatch {
    /// Position of the batch in the object.
    pub position: u64,
    /// Header of the batch.
    pub header: BatchHeader,
    /// Type of an internal control batch; `None` for other batches.
    pub control: Option<ControlType>,
}

/// Checks the bytes of a whole object. Without an index, as in a file that was cut off, the batches' own checksums
/// decide.
pub fn inspect(file: &[u8]) -> InspectedObject {
    let index = Index::of_file(file);
    let (trusted, mut fault) = match &index {
        Ok(index) => {
            let damaged = (0..index.blocks.len()).find_map(|block| {
                let range = index.range(block);
                Some((range.start, index.check(block, &file[range.start as usize..range.end as usize]).err()?))
            });
            damaged.map_or((index.position, None), |(start, damage)| (start, Some(damage.to_string())))
        }
        Err(damage) => (file.len() as u64, Some(damage.to_string())),
    };
    let (mut batches, mut end) = (Vec::new(), 0);
    while end < trusted {
        let rest = &file[end as usize..trusted as usize];
        let header = match verify_crc(rest).and_then(|()| BatchHeader::parse(rest)) {
            Ok(header) => header,
            Err(error) => {
                fault.get_or_insert_with(|| error.to_string());
                break;
            }
        };
        let control = decode_control(&rest[..header.total_bytes()]).ok().map(|record| record.ctype);
        batches.push(ObjectBatch { position: end, header, control });
        end += header.total_bytes() as u64;
    }
    InspectedObject { index, batches, end, fault }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::batch::stamped_prefix;
    use flowstone_protocol::{Compression, LeaderEpoch, Offset, RecordBatchBuilder, Timestamp, TopicPartition};

    use super::*;
    use crate::object::ObjectWriter;

    /// Returns an object of three blocks, each with one batch, and the size of a batch.
    fn object() -> (Vec<u8>, usize) {
        let mut writer = ObjectWriter::new(TopicPartition::new(7_u128.into(), 0.into()), Offset::ZERO, 1);
        for offset in 0..3 {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            builder.append(Timestamp::new(1), None, Some(b"value"), []).expect("a small record");
            let mut batch = builder.build().to_vec();
            let prefix = stamped_prefix(&batch, Offset::new(offset), LeaderEpoch::new(1));
            batch[..prefix.len()].copy_from_slice(&prefix);
            writer.add(batch.into()).expect("the next batch");
        }
        let written = writer.finish().expect("an object");
        ([written.parts.concat(), written.encoded_index.to_vec()].concat(), written.parts[0].len())
    }

    #[test]
    fn any_changed_byte_or_cut_is_a_fault_after_the_intact_batches() {
        let (file, batch_bytes) = object();
        let whole = inspect(&file);
        assert_eq!((whole.batches.len(), whole.end, whole.fault), (3, 3 * batch_bytes as u64, None));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 0x41;
            for damaged in [&changed[..], &file[..at]] {
                let found = inspect(damaged);
                assert!(found.fault.is_some(), "byte {at}");
                assert_eq!(found.batches, whole.batches[..(at / batch_bytes).min(3)], "byte {at}");
            }
        }
    }
}
