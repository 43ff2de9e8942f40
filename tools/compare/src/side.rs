//! One of the two clusters.

use flowstone_client::Client;
use flowstone_mirror::source::{Source, SourceError};
use flowstone_registry::Remote;

/// A cluster with its login.
#[derive(Clone, Debug)]
pub struct Side {
    pub(crate) api: Api,
    pub(crate) cluster_id: String,
    pub(crate) registry: Option<Remote>,
}

#[derive(Clone, Debug)]
pub(crate) enum Api {
    Flowstone(Client),
    Kafka(Source),
}

impl Side {
    /// Reads a Flowstone cluster. A `registry` takes the place of the cluster's own.
    pub fn flowstone(client: Client, registry: Option<Remote>) -> Self {
        Self { cluster_id: client.cluster_id(), api: Api::Flowstone(client), registry }
    }

    /// Reads a cluster with Kafka's protocol. `cluster_id` is the one that its metadata has.
    pub fn kafka(source: Source, cluster_id: String, registry: Option<Remote>) -> Self {
        Self { api: Api::Kafka(source), cluster_id, registry }
    }

    pub(crate) fn is_kafka(&self) -> bool {
        matches!(self.api, Api::Kafka(_))
    }
}

/// Returns the message of an error of Kafka's client, which is worded for a copier.
pub(crate) fn reworded(error: SourceError) -> String {
    error.message.replace("the source at", "the broker at").replace("the copier's user", "this user")
}
