//! The registry that an import reads, and whether it hides subjects from the import's user.

use std::collections::BTreeSet;

use flowstone_client::schemas::GetSchema;
use futures::future::join_all;
use serde_json::Value;

use super::cluster::OtherCluster;
use super::source::{self, AT_ONCE, Version};
use crate::error::{Error, ErrorKind};
use crate::remote::Remote;

/// Number of unlisted ids that are asked for, if a registry does not tell whether it hides subjects.
const PROBES_MAX: usize = 2 * AT_ONCE;

#[derive(Debug)]
pub(super) enum Origin {
    Url(Box<Remote>),
    Cluster(Box<OtherCluster>),
}

impl Origin {
    /// Returns the highest id that the registry has given out, if it tells that. `known` is one of its ids.
    pub(super) async fn highest_id(&self, known: i32) -> Option<i32> {
        match self {
            Self::Url(remote) => source::highest_id(remote, known).await,
            Self::Cluster(cluster) => Some(cluster.schemas.get(GetSchema::by_id(known)).await.ok()?.id_max),
        }
    }

    /// Returns true if the registry is known to have subjects that are hidden, and so are not `listed`.
    pub(super) async fn hides_subjects(&self, listed: &[Version], id_max: Option<i32>) -> bool {
        let told = match self {
            Self::Url(remote) => {
                remote.get::<Value>("/v1/metadata/visibility").await.unwrap_or_default()["hasHiddenSubjects"].as_bool()
            }
            Self::Cluster(cluster) => cluster.has_hidden(),
        };
        if let Some(told) = told {
            return told;
        }
        let ids: BTreeSet<i32> = listed.iter().map(|it| it.id).collect();
        let id_max = id_max.unwrap_or(ids.last().unwrap_or(&0).saturating_add(AT_ONCE as i32));
        let unlisted: Vec<i32> = (1..=id_max).rev().filter(|id| !ids.contains(id)).take(PROBES_MAX).collect();
        let asked: Vec<_> = unlisted.into_iter().map(|id| self.denies(id)).collect();
        // A registry may also deny the ids that it does not have.
        join_all(asked).await.contains(&true) && !self.denies(i32::MAX).await
    }

    async fn denies(&self, id: i32) -> bool {
        let error = match self {
            Self::Url(remote) => remote.get::<Value>(&format!("/schemas/ids/{id}")).await.err(),
            Self::Cluster(cluster) => cluster.schemas.get(GetSchema::by_id(id)).await.err().map(Error::from),
        };
        error.is_some_and(|error| error.kind() == ErrorKind::Denied)
    }
}
