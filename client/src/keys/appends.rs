//! Conditional appends: their ids, their outcome after a lost answer, and the pauses after conflicts.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::delay_after;
use flowstone_protocol::pb;
use flowstone_protocol::pb::key_request::{Append, Call};
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use tokio::time::Instant;

use super::calls::{Answer, Target, call};
use super::misplaced;
use super::reads::{current, newest};
use super::version::{Condition, Version};
use crate::consumer::ConsumerRecord;
use crate::error::{Error, ErrorCode, Result};

/// Name of the header in which the last record of an append has the append's id, as 32 hexadecimal digits.
pub const APPEND_ID_HEADER: &str = "flowstone-append-id";
/// Upper limits of the random pauses after conflicts.
const CONFLICT_DELAYS: RangeInclusive<Duration> = Duration::from_millis(4)..=Duration::from_millis(64);

/// A stored append.
#[derive(Clone, Copy, Debug)]
pub struct Appended {
    /// The version that it gave the key.
    pub version: Version,
    /// Whether its records are known to have the timestamps of this call's events.
    pub keeps_timestamps: bool,
}

/// Returns the id of the append whose last event is `record`; `None` for other records.
pub fn append_id(record: &ConsumerRecord) -> Option<[u8; 16]> {
    let (_, value) = record.headers.iter().rfind(|(name, _)| name == APPEND_ID_HEADER)?;
    let digits = std::str::from_utf8(value.as_ref()?).ok().filter(|digits| digits.len() == 32)?;
    u128::from_str_radix(digits, 16).ok().map(u128::to_be_bytes)
}

/// Appends `events` if `condition` holds.
#[inline(never)]
pub(super) fn append_if(
    target: &Target,
    key: Bytes,
    condition: Condition,
    events: Vec<pb::KeyEvent>,
) -> BoxFuture<'_, Result<Version>> {
    let last_offset = match condition {
        Condition::Unchanged(version) => {
            return append(target, key, version, events, None).map_ok(|it| it.version).boxed();
        }
        Condition::LastOffset(offset) => Some(offset),
        Condition::Any => None,
    };
    Box::pin(async move {
        // Without a condition, lost records and those in other partitions do not matter.
        let lenient = &Target {
            is_own_partition_only: target.is_own_partition_only || last_offset.is_none(),
            ignores_losses: target.ignores_losses || last_offset.is_none(),
            ..target.clone()
        };
        let deadline = Instant::now() + target.timeout;
        let mut conflicts = 0;
        loop {
            let mut read = newest(lenient, &key).await?;
            // An open transaction may hide the expected record, or a tombstone. No later record has a lower offset.
            let may_be_hidden = |expected: Option<i64>| expected.is_none_or(|offset| offset >= read.version().since());
            if last_offset.is_some_and(|expected| expected != read.version().last_offset() && may_be_hidden(expected)) {
                read = current(lenient, &key).await?;
            }
            let found = read.version().last_offset();
            if let Some(expected) = last_offset.filter(|expected| *expected != found) {
                return Err(other_last_offset(expected, found).at(&target.topic, read.partition()));
            }
            match append_in_partition(lenient, &key, read.version(), &events, None).await {
                // The condition may still hold, for example for a key that was written and deleted.
                Err(error) if error.code() == ErrorCode::KeyChanged => {
                    conflicts += 1;
                    pause_after_conflict(conflicts, deadline, error).await?;
                }
                result => return follow_deletion(target, &key, &events, result?.version).await,
            }
        }
    })
}

/// Appends `events` if the key still has `version`. All attempts have the same id, by which a broker recognizes an
/// earlier one that was stored. An `id` of the caller may have been sent before.
#[inline(never)]
pub(super) fn append(
    target: &Target,
    key: Bytes,
    version: Version,
    events: Vec<pb::KeyEvent>,
    id: Option<[u8; 16]>,
) -> BoxFuture<'_, Result<Appended>> {
    Box::pin(async move {
        let Answer { version, result, .. } = append_in_partition(target, &key, version, &events, id).await?;
        let version = follow_deletion(target, &key, &events, version).await?;
        Ok(Appended { version, keeps_timestamps: result.keeps_timestamps })
    })
}

/// Returns `version`, which `events` have given to the key. If they end with a tombstone, first deletes the key in the
/// other partitions.
async fn follow_deletion(target: &Target, key: &Bytes, events: &[pb::KeyEvent], version: Version) -> Result<Version> {
    if events.last().is_some_and(|event| event.value.is_none()) {
        Box::pin(misplaced::delete(target, key)).await?;
    }
    Ok(version)
}

async fn append_in_partition(
    target: &Target,
    key: &Bytes,
    version: Version,
    events: &[pb::KeyEvent],
    id: Option<[u8; 16]>,
) -> Result<Answer> {
    let append_id = Bytes::copy_from_slice(&id.unwrap_or_else(rand::random));
    let make = |topic_id: &[u8], in_doubt: bool| {
        let resent = in_doubt || id.is_some();
        if !version.is_of(topic_id) {
            return Err(other_topic(resent));
        }
        let (version, events, append_id) = (Some(version.to_pb()), events.to_vec(), append_id.clone());
        Ok(Call::Append(Append { version, events, append_id, resent }))
    };
    let mut in_doubt = false;
    match call(target, key, &mut in_doubt, &make).await {
        Err(error) if in_doubt && error.code() != ErrorCode::KeyChanged => Err(unknown_outcome(error)),
        answered => answered,
    }
}

/// Waits before the next round of a writer that has had this many `conflicts`. Returns `conflict` after `deadline`.
pub(super) async fn pause_after_conflict(conflicts: u32, deadline: Instant, conflict: Error) -> Result<()> {
    let pause = pause(conflicts, rand::random());
    if Instant::now() + pause >= deadline {
        return Err(conflict.adding(&format!("other writers were first {conflicts} times in a row")));
    }
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

/// Returns the pause after this many `conflicts`. `chance` is a random number in `0.0..1.0`.
///
/// Only every second conflict is followed by a pause. A conflict is answered when the winner's append is committed, so
/// a round that begins at once has the same chance as the winner's next one. A round that begins at a random time
/// mostly finds an append under way, and a writer that always paused could lose for ever.
fn pause(conflicts: u32, chance: f64) -> Duration {
    if conflicts % 2 == 1 { Duration::ZERO } else { delay_after(conflicts / 2, CONFLICT_DELAYS).mul_f64(chance) }
}

fn other_last_offset(expected: Option<i64>, found: Option<i64>) -> Error {
    let expected = expected.map_or("none".to_owned(), |offset| offset.to_string());
    let what = match found {
        Some(found) => format!("the key has changed: its last offset is {found}, not {expected}"),
        None => format!("the key has no record, or is deleted, but the condition names offset {expected}"),
    };
    Error::new(ErrorCode::KeyChanged, format!("{what}; nothing was stored: read the key, and decide again"))
}

/// Returns the error for a version from another topic. A `resent` append may be in a topic that was restored from it.
fn other_topic(resent: bool) -> Error {
    let message = "the version is from another topic, or from an earlier one of this name; read the key again";
    if resent {
        Error::new(ErrorCode::TimedOut, format!("the append may or may not be stored: {message}")).into_final()
    } else {
        Error::new(ErrorCode::KeyChanged, message)
    }
}

/// Turns the last error of an append into `TIMED_OUT`, because an earlier attempt may be stored.
fn unknown_outcome(last: Error) -> Error {
    if last.code() == ErrorCode::TimedOut && !last.is_retriable() {
        return last;
    }
    let message = format!(
        "the append may or may not be stored, now or later; repeat it only with the same version, so that at most one \
         is stored: {}",
        last.message()
    );
    let error =
        if last.is_unreachable() { Error::unreachable(message) } else { Error::new(ErrorCode::TimedOut, message) };
    match last.topic().zip(last.partition()) {
        Some((topic, partition)) => error.at(topic, partition),
        None => error,
    }
    .caused_by(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_second_conflict_has_a_pause_that_doubles() {
        let pauses: Vec<u128> = (1..=12).map(|conflicts| pause(conflicts, 0.5).as_millis()).collect();
        assert_eq!(pauses, [0, 2, 0, 4, 0, 8, 0, 16, 0, 32, 0, 32]);
    }
}
