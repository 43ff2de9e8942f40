//! What a broker must know of a key before it erases the key.

use flowstone_protocol::{Error, Offset};

use crate::entry::{KeyHash, Wanted};
use crate::lookup::Call;
use crate::shared::Shared;

/// Number of entries that one search for a tombstone returns.
const SEARCH_ENTRIES: usize = 4096;

/// The records of a key that no erasure hides yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remains {
    /// Whether the key has a record below `end`, or may have a later one that an open transaction hides.
    pub has_records: bool,
    /// Offset of the key's newest tombstone.
    pub tombstone: Option<Offset>,
    /// Offset up to which the index has read the log.
    pub end: Offset,
}

/// Returns what remains of `key`, as of a moment during the call.
pub(crate) async fn remains(shared: &Shared, key: &[u8]) -> Result<Remains, Error> {
    let (mut call, hash) = (Call::on_leader(shared).await?, KeyHash::of(key));
    let (high_watermark, log_start) = (call.confirm().await?, call.status()?.log_start);
    let to = call.confirmed(high_watermark)?;
    let newest = call.find(to, &Wanted::newest(hash)).await?;
    let (start, end) = (log_start.max(shared.erased_to(hash)), newest.span.to);
    let has_records = newest.entries.first().is_some_and(|entry| entry.offset() >= start)
        || call.may_hide(key, to, high_watermark).await?;
    let mut wanted = Wanted { offsets: start..end, count_max: SEARCH_ENTRIES, ..Wanted::newest(hash) };
    loop {
        let entries = call.find(end, &wanted).await?.entries;
        let tombstone = entries.iter().find(|entry| entry.is_tombstone()).map(|entry| entry.offset());
        match entries.last() {
            Some(oldest) if tombstone.is_none() => wanted.offsets.end = oldest.offset(),
            _ => return Ok(Remains { has_records, tombstone, end }),
        }
    }
}
