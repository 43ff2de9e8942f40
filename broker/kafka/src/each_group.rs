//! Handles the groups of a request that names several.

use std::collections::HashSet;

use bytestring::ByteString;
use futures::StreamExt;
use futures::stream::FuturesOrdered;

/// Maximum number of groups of one request that are handled at the same time.
const AT_ONCE: usize = 16;

/// Calls `handle` for each group that a request lists, and returns the results in the request's order. `name`
/// returns a group's id. A repeated group is handled once and gets only one result, so that a small request cannot
/// cause a huge response.
pub(super) async fn each_group<T, F: Future>(
    mut groups: Vec<T>,
    name: fn(&T) -> ByteString,
    handle: impl Fn(T) -> F,
) -> Vec<F::Output> {
    let mut seen = HashSet::new();
    groups.retain(|group| seen.insert(name(group)));
    let (mut running, mut results) = (FuturesOrdered::new(), Vec::with_capacity(groups.len()));
    for group in groups {
        if running.len() == AT_ONCE {
            results.extend(running.next().await);
        }
        running.push_back(handle(group));
    }
    results.extend(running.collect::<Vec<_>>().await);
    results
}
