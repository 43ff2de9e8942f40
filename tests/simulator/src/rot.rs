//! Flips bits in active segments, and compares the bytes of replicas.

use std::path::PathBuf;

use flowstone_protocol::{BatchHeader, Offset};
use flowstone_storage::Log;
use flowstone_storage::segment_name::SegmentName;

use crate::World;

impl World {
    /// Returns the active segments of a running broker that have committed and flushed batches, each with the size of
    /// these. Later bytes may still be cut off or overwritten.
    pub(crate) fn settled_active_segments(&self, broker: usize) -> Vec<(PathBuf, u64)> {
        let it = &self.brokers[broker];
        let settled = |log: &Log| {
            let names = log_files(&it.files(), log);
            let (name, path) = names.into_iter().max_by_key(|(name, _)| name.first_index)?;
            let last = log.committed_index().min(log.flushed_index());
            let bytes = it.disk.bytes(&path)?;
            let mut end = 0;
            for _ in name.first_index.get()..=last.get() {
                end += BatchHeader::parse(bytes.get(end..)?).ok()?.total_bytes();
            }
            (1..=bytes.len()).contains(&end).then_some((path, end as u64))
        };
        let replicas = it.running.iter().flat_map(|running| running.shards.replicas());
        replicas.filter_map(|replica| settled(&replica.log())).collect()
    }

    /// Flips a bit in the active segment of a broker's replica of the partition `group`. Returns false if that segment
    /// has no committed and flushed batch.
    pub fn flip_a_bit_in_the_active_segment(&mut self, broker: usize, group: usize) -> bool {
        let Some(running) = &self.brokers[broker].running else { return false };
        let dir = running.data_dir.replica_dir(self.groups[group].tp);
        let found = self.settled_active_segments(broker).into_iter().find(|(path, _)| path.starts_with(&dir));
        found.map(|(path, bytes)| self.flip_bit(broker, &path, bytes)).is_some()
    }

    /// Returns whether the running replicas of the partition `group` have the same bytes in their files, as far as all
    /// of them know these to be committed. The partition must be neither trimmed nor compacted.
    pub fn replicas_are_equal(&self, group: usize) -> bool {
        let (mut contents, mut committed) = (Vec::new(), Offset::new(i64::MAX));
        for broker in &self.brokers {
            let replicas = broker.running.iter().flat_map(|running| running.shards.replicas());
            for replica in replicas.filter(|replica| replica.config().tp == self.groups[group].tp) {
                let files = log_files(&broker.files(), &replica.log());
                let bytes = files.iter().flat_map(|(_, path)| broker.disk.bytes(path).unwrap_or_default());
                contents.push(bytes.collect::<Vec<u8>>());
                committed = committed.min(replica.log().high_watermark());
            }
        }
        // A damaged header ends this walk early, so the longest one counts.
        let end = contents.iter().map(|bytes| end_of_batches_below(bytes, committed)).max().unwrap_or(0);
        contents.windows(2).all(|pair| pair[0].get(..end) == pair[1].get(..end))
    }
}

/// Returns those of `files` that are segments of `log`.
fn log_files(files: &[PathBuf], log: &Log) -> Vec<(SegmentName, PathBuf)> {
    let own = files.iter().filter(|path| path.parent() == Some(&**log.dir()));
    own.filter_map(|path| Some((SegmentName::of_log_file(path.file_name()?.to_str()?)?, path.clone()))).collect()
}

/// Returns the size of the leading batches in `bytes` that begin below `offset`.
fn end_of_batches_below(bytes: &[u8], offset: Offset) -> usize {
    let mut end = 0;
    while let Some(Ok(header)) = bytes.get(end..).map(BatchHeader::parse)
        && header.base_offset < offset
    {
        end += header.total_bytes();
    }
    end
}
