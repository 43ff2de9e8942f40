//! Watching and promoting mirrors, and freezing topics. A mirror topic has the records of a topic in another cluster,
//! at the same offsets. `flowstone mirror run` fills it.
//!
//! ```no_run
//! # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
//! for mirror in client.mirrors().list().await? {
//!     println!("{} was synced {} ms ago", mirror.name, mirror.synced_age_ms);
//! }
//! # Ok(())
//! # }
//! ```

mod copying;
mod erasing;
mod status;
mod verdict;

use std::sync::Arc;

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use crate::cluster::Cluster;
use crate::error::Result;

#[doc(hidden)]
pub use copying::{AppendResults, AppendSender, Copying};
#[doc(hidden)]
pub use erasing::Erasing;
pub use status::{LeftOut, Mirror, MirrorOrigin, MirrorPartition, MirrorTopic};
pub use verdict::Verdict;

/// Lists and promotes the mirrors that fill this cluster, and freezes topics; made by
/// [`Client::mirrors`](crate::Client::mirrors).
///
/// Changes may be repeated. After `TIMED_OUT` a change may be
/// stored; it then takes effect in each partition as soon as that has a leader.
#[derive(Clone, Debug)]
pub struct Mirrors {
    cluster: Arc<Cluster>,
}

impl Mirrors {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }

    /// Returns all mirrors, sorted by name, with the topics that the caller may describe. The topics have no partitions.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list(&self) -> Result<Vec<Mirror>> {
        self.listed(pb::ListMirrorsRequest::default()).await
    }

    /// Returns the mirror with this name, and the partitions of its topics. `None` if the caller may describe no topic
    /// of such a mirror.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn describe(&self, name: &str) -> Result<Option<Mirror>> {
        let mirrors = self.listed(pb::ListMirrorsRequest { name: name.to_owned(), with_partitions: true }).await?;
        Ok(mirrors.into_iter().find(|mirror| mirror.name == name))
    }

    /// Promotes 1 to 1000 topics of a mirror at once, and waits until they take records from clients. **Records that the
    /// copier has not brought yet stay missing**, and this cannot be undone. `flowstone mirror promote` catches up first.
    ///
    /// # Errors
    /// `NOT_A_MIRROR` or `UNKNOWN_TOPIC` if a topic is no part of the mirror. No topic is promoted then.
    pub async fn end(&self, mirror: &str, topics: &[String], dry_run: bool) -> Result<()> {
        let (mirror, topics) = (mirror.to_owned(), topics.to_vec());
        self.copying().end(pb::EndMirrorRequest { mirror, topics, validate_only: dry_run }).await.map(drop)
    }

    /// Makes 1 to 1000 topics read-only, and waits until no partition takes records. Producers then get
    /// `TOPIC_READ_ONLY`. Open transactions can still end, and groups can still commit.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `INTERNAL_TOPIC`; `INVALID_REQUEST` for a mirror topic that is not promoted. No topic is frozen
    /// then.
    pub async fn freeze(&self, topics: &[String], dry_run: bool) -> Result<()> {
        self.set_frozen(pb::FreezeTopicsRequest { topics: topics.to_vec(), undo: false, validate_only: dry_run }).await
    }

    /// Makes frozen topics writable again, and waits until all partitions take records.
    ///
    /// # Errors
    /// As [`freeze`](Self::freeze).
    pub async fn unfreeze(&self, topics: &[String], dry_run: bool) -> Result<()> {
        self.set_frozen(pb::FreezeTopicsRequest { topics: topics.to_vec(), undo: true, validate_only: dry_run }).await
    }

    /// Makes this cluster forget a mirror that another one had of its `topics`, or of all topics if none are given. The
    /// status of an erasure then no longer waits for it. Returns the topics that had the mirror.
    ///
    /// # Errors
    /// `INVALID_REQUEST` without a `cluster_id`, if several clusters have a mirror of that name.
    pub async fn forget(
        &self,
        mirror: &str,
        cluster_id: Option<&str>,
        topics: &[String],
        dry_run: bool,
    ) -> Result<Vec<String>> {
        let (mirror, cluster_id) = (mirror.to_owned(), cluster_id.unwrap_or_default().to_owned());
        let request = pb::ForgetMirrorRequest { mirror, cluster_id, topics: topics.to_vec(), validate_only: dry_run };
        Ok(self.copying().forget(request).await?.topics)
    }

    /// Returns the calls of the copier. They take gRPC's types, and are no part of this crate's interface.
    #[doc(hidden)]
    pub fn copying(&self) -> Copying {
        Copying(self.clone())
    }

    #[inline(never)]
    fn listed(&self, request: pb::ListMirrorsRequest) -> BoxFuture<'_, Result<Vec<Mirror>>> {
        Box::pin(
            async move { Ok(self.copying().list(request).await?.mirrors.into_iter().map(Mirror::from_pb).collect()) },
        )
    }

    #[inline(never)]
    fn set_frozen(&self, request: pb::FreezeTopicsRequest) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.cluster.call_admin(&request).await.map(drop) })
    }
}
