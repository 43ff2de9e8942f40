//! What all calls to brokers share: their limits, and their errors.

use flowstone_client::internal::in_rounds;
use flowstone_client::{Client, Error, ErrorCode, Keys, Result};
use flowstone_protocol::{ErrorCode as Code, pb};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

/// Maximum number of keys in a call that erases or describes them.
pub(crate) const CALL_KEYS_MAX: usize = 10_000;
/// Number of partitions that are asked at once, and the least such number of topics.
const AT_ONCE: usize = 8;

pub(crate) fn error(code: Code, message: impl Into<String>) -> Error {
    flowstone_protocol::Error::new(code, message.into()).into()
}

pub(crate) fn unknown_topic(name: &str, message: String) -> Error {
    flowstone_protocol::Error::new(Code::UnknownTopic, message).with_topic(name).into()
}

/// Runs a few of `calls` at a time, and returns all results in their order.
pub(crate) async fn several<T>(calls: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    stream::iter(calls).buffered(AT_ONCE).collect().await
}

/// Runs a job that makes a few quick calls for each topic. Returns the results in their order.
pub(crate) async fn ask_each<T: Send>(jobs: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    in_rounds(jobs, AT_ONCE).collect().await
}

/// Like [`ask_each`], for jobs that may take long or much memory. These run side by side only while they are quick.
pub(crate) async fn work_on_each<T: Send>(jobs: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    in_rounds(jobs, 1).collect().await
}

/// Returns the topic with its replicas. The usual advice for a missing one, to create it, would not help here.
pub(crate) async fn metadata(topic: &Keys) -> Result<pb::TopicMetadata> {
    match topic.metadata().await {
        Err(error) if error.code() == ErrorCode::UnknownTopic => {
            let name = topic.topic();
            let why =
                format!("there is no topic `{name}`; backups of a deleted one keep its records until they expire");
            Err(unknown_topic(name, why))
        }
        other => other,
    }
}

/// Returns whether no living topic has the name `name`.
pub(crate) async fn is_free(client: &Client, name: &str) -> bool {
    client.keys(name).metadata().await.is_err_and(|error| error.code() == ErrorCode::UnknownTopic)
}
