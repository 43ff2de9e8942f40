//! Loads neighbouring blocks with one request. A bucket charges by the request, in time and in money.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};

use super::table::Load;
use crate::names;
use crate::read::{BlockPlace, ReadFault};
use crate::store::{Store, StoreError};

/// Maximum number of blocks in one request.
pub(super) const JOINED_MAX: usize = 4;

/// A request that the loads of several blocks share.
#[derive(Clone)]
pub(super) struct Joined<'a> {
    /// Position in the object at which the request begins.
    start: u64,
    bytes: Shared<BoxFuture<'a, Result<Bytes, StoreError>>>,
}

impl Joined<'_> {
    /// Returns a copy of the block at `place`. A slice would keep the others in memory.
    pub(super) async fn block(self, place: &BlockPlace) -> Result<Bytes, ReadFault> {
        let range = (place.range.start - self.start) as usize..(place.range.end - self.start) as usize;
        place.checked(Bytes::copy_from_slice(&self.bytes.await?[range]))
    }
}

/// Pairs each load with the request that it shares with its neighbours, if it has any.
pub(super) fn join<'a>(store: &'a dyn Store, loads: &[Load]) -> Vec<(Load, Option<Joined<'a>>)> {
    let is_next = |load: &Load, next: &Load| {
        let places = load.block.as_ref().zip(next.block.as_ref());
        load.object.name == next.object.name && places.is_some_and(|(place, next)| place.range.end == next.range.start)
    };
    let mut paired = Vec::with_capacity(loads.len());
    for run in loads.chunk_by(is_next).flat_map(|run| run.chunks(JOINED_MAX)) {
        let joined = match run {
            [Load { object, block: Some(first), .. }, .., Load { block: Some(last), .. }] => {
                let (key, start, end) = (names::object(&object.name), first.range.start, last.range.end);
                Some(Joined { start, bytes: async move { store.get_range(&key, start..end).await }.boxed().shared() })
            }
            _ => None,
        };
        paired.extend(run.iter().map(|load| (load.clone(), joined.clone())));
    }
    paired
}
