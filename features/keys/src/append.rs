//! The conditional append.
//!
//! 1. Wait until the index has reached the version's `since`, and evaluate the condition there.
//! 2. Submit the batch. The replica appends it only if the key has no record from the index's end on.
//! 3. If the replica refuses, wait until the index has moved, and repeat.
//! 4. After a conflict, look for the append's id. If an earlier attempt was stored, it is the key's first batch from
//!    `since` on, because its condition held.

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, ErrorKind, Offset, Record};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::future::BoxFuture;

use crate::entry::{Entry, KeyHash, OFFSET_MAX, Wanted};
use crate::lookup::{Call, Found, Version};
use crate::requests::APPEND_ID_HEADER;
use crate::shared::Shared;

/// Why the outcome of an earlier attempt may be unknown.
const REMOVED: &str = "retention or compaction has removed records since its version";

/// Sends the append's batch to the replica, on the condition that the key has no record from the given offset on.
/// Returns the offset of its last record, or `INDEX_NOT_READY` if the replica cannot confirm the condition.
pub type Submit<'a> = dyn Fn(Offset) -> BoxFuture<'a, Result<Offset, Error>> + Sync + 'a;

/// What the index must know of an append.
#[derive(Clone, Copy, Debug)]
pub struct Append<'a> {
    /// The key of all its records.
    pub key: &'a [u8],
    /// The version that the key must still have.
    pub version: Version,
    /// Value of the header [`APPEND_ID_HEADER`]; empty if there is none.
    pub id: &'a [u8],
    /// Whether an earlier attempt may have been stored. A conflict is then reported only if that is ruled out.
    pub is_resent: bool,
    /// Whether the last record is a tombstone.
    pub deletes: bool,
    /// Whether a key without a record counts as absent, even if its records may be lost.
    pub ignores_losses: bool,
}

/// A stored append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the last record.
    pub last_offset: Offset,
    /// The key's version right after the append.
    pub version: Version,
    /// Whether an earlier attempt was stored, and not this one.
    pub is_duplicate: bool,
}

/// What the index says about a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Holds,
    /// The key has a record from `since` on. That is final, even on a deposed leader.
    Written(Offset),
    /// The key did not have this version at `since`.
    NeverHeld,
    /// Retention or compaction has removed the version's record, or may have removed later ones.
    Forgotten,
}

impl Verdict {
    /// Judges `version` by a search for the key's newest entry.
    fn of(version: Version, found: &Found, log_start: Offset) -> Self {
        let log_start = log_start.max(found.span.start);
        let newest = found.entries.first().map(|entry| entry.offset());
        let is_same = found.live(log_start).map(Entry::offset) == version.last;
        // A key that has kept its record has not been deleted since. An absent key may have been written and deleted.
        let is_known = version.last.is_some() || version.since >= found.span.start.max(found.span.dropped_to);
        match newest {
            _ if is_same && is_injected(Bug::NoSince) => Self::Holds,
            Some(offset) if offset >= version.since => Self::Written(offset),
            _ if is_same && is_known => Self::Holds,
            Some(offset) if !is_same && offset >= log_start => Self::NeverHeld,
            _ => Self::Forgotten,
        }
    }
}

/// Stores an append through `submit` if its condition holds.
pub(crate) async fn append(shared: &Shared, append: Append<'_>, submit: &Submit<'_>) -> Result<Appended, Error> {
    let Version { last, since } = append.version;
    if since < Offset::ZERO || last.is_some_and(|last| last < Offset::ZERO || last >= since) {
        let message = "the version is impossible: its last offset must be below `since`, and neither may be negative; \
                       take it from a read of the key";
        return Err(shared.error(ErrorCode::InvalidRequest, message));
    }
    let mut call = Call::on_leader(shared).await?;
    if since > call.status()?.high_watermark {
        let end = call.confirm().await?;
        if since > end {
            let message =
                format!("the version names offset {since}, but the partition ends at {end}; read the key again");
            return Err(shared.error(ErrorCode::OffsetOutOfRange, message));
        }
    }
    let wanted = Wanted::newest(KeyHash::of(append.key));
    let is_hasty = is_injected(Bug::ConflictBeforeSince);
    let (mut to, mut is_confirmed) = (if is_hasty { Offset::ZERO } else { since }, is_hasty);
    loop {
        let log_start = call.status()?.log_start;
        let found = call.find(to, &wanted).await?;
        let erased_to = shared.erased_to(wanted.hash);
        if since < erased_to {
            return Err(erased(shared, &append));
        }
        let start = log_start.max(erased_to);
        let verdict = Verdict::of(append.version, &found, start);
        if verdict == Verdict::Holds && last.is_none() && !append.ignores_losses {
            found.losses(shared, start).check_absent()?;
        }
        match verdict {
            Verdict::Holds => match submit(found.span.to).await {
                Err(error) if error.code == ErrorCode::IndexNotReady => {
                    to = found.span.to.next();
                    call.time_left(to)?;
                }
                stored => return stored.map(|last_offset| append.stored(last_offset, false)),
            },
            Verdict::Written(newest) => return after_conflict(&mut call, &append, wanted.hash, newest).await,
            // These rest on the absence of records, which only a current index shows.
            Verdict::NeverHeld | Verdict::Forgotten if !is_confirmed => {
                let high_watermark = call.confirm().await?;
                (to, is_confirmed) = (call.confirmed(high_watermark)?.max(to), true);
            }
            Verdict::NeverHeld => return Err(changed(shared, "the key's newest record is not the version's")),
            Verdict::Forgotten => {
                let why = "the version belongs to another key, or retention or compaction has removed records since it \
                           was read";
                return Err(if append.is_in_doubt() { unknown(shared, REMOVED) } else { changed(shared, why) });
            }
        }
    }
}

/// Tells an append that was stored from one that has lost. The key's newest record is at `newest`.
async fn after_conflict(
    call: &mut Call<'_>,
    append: &Append<'_>,
    hash: KeyHash,
    newest: Offset,
) -> Result<Appended, Error> {
    let (shared, since) = (call.shared, append.version.since);
    let conflict = || changed(shared, &format!("the key has changed: it has a record at offset {newest}"));
    if append.id.is_empty() || is_injected(Bug::NoAppendId) {
        return Err(conflict());
    }
    let found = call.find(newest.next(), &Wanted::first_in(hash, since..OFFSET_MAX)).await?;
    let mut first = None;
    if let Some(&entry) = found.entries.first() {
        let (key, offset) = (Bytes::copy_from_slice(append.key), entry.offset());
        let picked = call.pick(shared.read_batch(offset), &key, entry, offset..offset.next()).await?;
        first = picked.and_then(|mut picked| picked.records.pop());
    }
    match first {
        Some(record) if append.has_written(&record) => Ok(append.stored(record.offset, true)),
        _ if since < shared.erased_to(hash) => Err(erased(shared, append)),
        Some(_) if since >= found.span.complete_from() => Err(conflict()),
        _ => Err(if append.is_in_doubt() { unknown(shared, REMOVED) } else { conflict() }),
    }
}

impl Append<'_> {
    fn stored(&self, last_offset: Offset, is_duplicate: bool) -> Appended {
        let version = Version { last: (!self.deletes).then_some(last_offset), since: last_offset.next() };
        Appended { last_offset, version, is_duplicate }
    }

    fn has_written(&self, record: &Record) -> bool {
        record.headers.iter().any(|(name, value)| name == APPEND_ID_HEADER && value.as_deref() == Some(self.id))
    }

    fn is_in_doubt(&self) -> bool {
        self.is_resent && !is_injected(Bug::TrustIncompleteHistory)
    }
}

fn changed(shared: &Shared, why: &str) -> Error {
    shared.error(ErrorCode::KeyChanged, format!("{why}; nothing was appended: read the key, and decide again"))
}

/// Returns the error for a version from before the key's erasure, which has also removed any earlier attempt.
fn erased(shared: &Shared, append: &Append<'_>) -> Error {
    let why = "the key was erased after its version was read";
    if append.is_in_doubt() { unknown(shared, why) } else { changed(shared, why) }
}

fn unknown(shared: &Shared, why: &str) -> Error {
    let message = format!(
        "it is unknown whether an earlier attempt of this append was stored, because {why}; read the key before you \
         append again"
    );
    let mut error = shared.error(ErrorCode::TimedOut, message);
    // Another attempt would get the same answer.
    error.kind = ErrorKind::Fatal;
    error
}
