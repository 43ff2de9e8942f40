//! Moves large messages in slices while small writes come first, so that other connections get the thread in between.
//!
//! Tokio lets a task make 128 calls before the others run, whatever their size. One reader of old records would keep
//! its thread for milliseconds, and a small record needs that thread several times on its way.

use std::io::IoSlice;
use std::task::{Context, Poll};

use flowstone_storage::disk::small_writes_come_first;
use tokio::task::coop;

/// Number of bytes after which a task lets the others run.
const SLICE_BYTES: usize = 128 << 10;
/// Size from which a read or write counts.
const LARGE_BYTES: usize = 32 << 10;
/// Number of calls that Tokio allows a task in a row.
const BUDGET: usize = 128;

/// Returns whether a read or write of `bytes` must leave time for other connections.
pub(super) fn must_share(bytes: usize) -> bool {
    bytes >= LARGE_BYTES && small_writes_come_first()
}

/// Returns the parts that begin within the first [`SLICE_BYTES`], each cut to that size. A mapped part after a short
/// head thus stays large enough for `sendfile`.
pub(super) fn first_slice<'a>(parts: &'a [IoSlice<'_>]) -> Vec<IoSlice<'a>> {
    let (mut slice, mut bytes) = (Vec::new(), 0);
    for part in parts {
        slice.push(IoSlice::new(&part[..part.len().min(SLICE_BYTES)]));
        bytes += part.len();
        if bytes >= SLICE_BYTES {
            break;
        }
    }
    slice
}

/// Charges the running task for `bytes` that it has moved. Without budget its next call waits until the runtime has
/// run all other tasks, and has looked at the other sockets.
pub(super) fn spend_budget(cx: &mut Context<'_>, bytes: usize) {
    let calls = bytes / (SLICE_BYTES / BUDGET);
    for _ in (0..calls).take_while(|_| coop::has_budget_remaining()) {
        if let Poll::Ready(call) = coop::poll_proceed(cx) {
            call.made_progress();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[test]
    fn slice_is_the_beginning_of_the_parts() {
        let bytes: Vec<u8> = (0..2 * SLICE_BYTES).map(|number| (number % 251) as u8).collect();
        for (first, second, more) in [(0, 0, 0), (5, 5, 5), (5, SLICE_BYTES, 0), (SLICE_BYTES + 1, SLICE_BYTES + 2, 0)]
        {
            let parts = [&bytes[..first], &bytes[first..second], &bytes[second..]].map(IoSlice::new);
            let slice: Vec<u8> = first_slice(&parts).iter().flat_map(|part| part.to_vec()).collect();
            assert!(slice == bytes[..SLICE_BYTES + more], "parts that end at {first} and {second}");
        }
    }

    #[tokio::test]
    async fn one_slice_spends_the_budget_of_a_task() {
        let task = poll_fn(|cx| {
            Poll::Ready([(); 2].map(|()| {
                spend_budget(cx, SLICE_BYTES / 2);
                coop::has_budget_remaining()
            }))
        });
        assert_eq!(tokio::spawn(task).await.expect("no panic"), [true, false]);
    }
}
