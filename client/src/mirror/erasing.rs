//! The calls by which an erasure reaches a cluster's mirrors, and asks how far they are. `copies.proto` describes them.

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::Mirrors;
use crate::copies::{Copies, ErasedPartition, PlaceKind, PlaceState};
use crate::error::Result;

/// The limits for the keys of one request. A broker takes 1 MiB by default.
const KEYS_MAX: usize = 10_000;
const KEY_BYTES_MAX: usize = 512 << 10;

/// An erasure's calls about mirrors. They are no part of this crate's interface.
#[derive(Clone, Debug)]
pub struct Erasing(Mirrors);

impl Mirrors {
    /// Returns the calls of an erasure.
    #[doc(hidden)]
    pub fn erasing(&self) -> Erasing {
        Erasing(self.clone())
    }
}

impl Erasing {
    /// Returns the topics that this cluster no longer has, and of which a mirror has a copy.
    #[inline(never)]
    pub fn gone_topics(&self) -> BoxFuture<'_, Result<Vec<pb::GoneTopic>>> {
        Box::pin(async move { Ok(self.unlisted_topics(Vec::new()).await?.topics) })
    }

    /// Like [`Self::gone_topics`]. It also returns those of `prefixes` with which a hidden topic may begin.
    #[inline(never)]
    pub fn unlisted_topics(&self, prefixes: Vec<String>) -> BoxFuture<'_, Result<pb::ListGoneTopicsResponse>> {
        Box::pin(async move { self.0.cluster.call_admin(&pb::ListGoneTopicsRequest { prefixes }).await })
    }

    /// Orders the mirrors of the gone topic `name` to erase `keys`.
    #[inline(never)]
    pub fn order<'a>(&'a self, name: &'a str, keys: &'a [Bytes], validate_only: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            for keys in split(keys) {
                let request = pb::OrderErasureRequest { gone_topic: name.to_owned(), keys, validate_only };
                self.0.cluster.call_admin(&request).await?;
            }
            Ok(())
        })
    }

    /// Returns the backups, holds and mirrors that may still have records of `keys` from the living topic `topic`.
    #[inline(never)]
    pub fn copies<'a>(
        &'a self,
        topic: &'a str,
        erased: &'a [ErasedPartition],
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Copies>> {
        Box::pin(async move {
            let request = Copies::request(&self.0.cluster, topic, erased).await?;
            self.describe(request, keys).await
        })
    }

    /// Returns the mirrors of the gone topic `name`, with how far they have erased `keys`.
    #[inline(never)]
    pub fn copies_of_gone<'a>(&'a self, name: &'a str, keys: &'a [Bytes]) -> BoxFuture<'a, Result<Copies>> {
        let request = pb::DescribeCopiesRequest { gone_topic: name.to_owned(), ..Default::default() };
        Box::pin(self.describe(request, keys))
    }

    /// If the keys need several requests, a mirror gets a further row for each other state that is not done.
    async fn describe(&self, mut request: pb::DescribeCopiesRequest, keys: &[Bytes]) -> Result<Copies> {
        let mut parts = split(keys).into_iter();
        request.keys = parts.next().unwrap_or_default();
        let mut copies = Copies::described(&self.0.cluster, &request).await?;

        for part in parts {
            request.keys = part;
            let further = Copies::described(&self.0.cluster, &request).await?;
            copies.is_ordered |= further.is_ordered;
            for place in further.places {
                if place.kind == PlaceKind::Mirror && place.all != PlaceState::Done && !copies.places.contains(&place) {
                    copies.places.push(place);
                }
            }
        }
        Ok(copies)
    }
}

/// Splits `keys` into parts that each fit into a request.
fn split(keys: &[Bytes]) -> Vec<Vec<Bytes>> {
    let mut parts: Vec<Vec<Bytes>> = Vec::new();
    let mut bytes = 0;
    for key in keys {
        match parts.last_mut() {
            Some(part) if part.len() < KEYS_MAX && bytes + key.len() <= KEY_BYTES_MAX => {
                part.push(key.clone());
                bytes += key.len();
            }
            _ => {
                parts.push(vec![key.clone()]);
                bytes = key.len();
            }
        }
    }
    parts
}
