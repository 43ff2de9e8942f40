//! Lists that are gathered from all brokers, and that name what is missing if a broker does not answer.

pub(super) mod coverage;

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_api::unary::Unary;
use flowstone_protocol::pb;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use serde::Serialize;

use super::{Admin, TopicDescription, description};
use crate::connection::any_call::AnyCall;
use crate::error::{Error, ErrorCode, Result};

/// Time that each broker gets to answer, unless the client's request timeout is shorter.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// A list that may be incomplete, because not every broker has answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Gathered<T> {
    /// What the brokers have returned.
    pub items: Vec<T>,
    /// Sentences for people that say what is missing. Empty if the list is complete.
    pub missing: Vec<String>,
}

/// Calls in flight, one to each broker. Each yields the broker's id and its answer.
type Calls<T> = FuturesUnordered<BoxFuture<'static, (i32, Result<T>)>>;

impl Admin {
    /// Returns all topics with their partitions, sorted by name, without their [configs](TopicDescription::configs).
    /// One broker collects the figures from the others, so the call works without a controller. A partition whose
    /// leader does not answer has an [error](super::PartitionDescription::error).
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn survey_topics(&self, include_internal: bool) -> Result<Gathered<TopicDescription>> {
        self.survey_topics_boxed(include_internal).await
    }

    #[inline(never)]
    fn survey_topics_boxed(&self, include_internal: bool) -> BoxFuture<'_, Result<Gathered<TopicDescription>>> {
        Box::pin(async move {
            let request = pb::ListPartitionsRequest { include_internal };
            let answer = self.cluster.call_admin(&request).await?;
            let mut items = answer.topics.into_iter().map(|it| description(Some(it))).collect::<Result<Vec<_>>>()?;
            items.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            // A silent broker's partitions may all have other leaders by now.
            let lacks_figures = |broker: &&i32| {
                let mut partitions = items.iter().flat_map(|topic| &topic.partitions);
                partitions.any(|partition| partition.error.is_some() && partition.replicas.contains(broker))
            };
            let missing = answer.silent_broker_ids.iter().filter(lacks_figures).map(|broker| {
                format!("broker {broker} does not answer: the figures of some of its partitions are old or missing")
            });
            Ok(Gathered { missing: missing.collect(), items })
        })
    }

    /// Sends one request to each broker, all at the same time and without retries.
    pub(super) async fn ask_each_broker<R: Unary>(&self, request: &R) -> Result<Calls<R::Response>> {
        self.cluster.reached().await?;
        let snapshot = self.cluster.snapshot();
        let patience = ANSWER_MAX.min(self.cluster.request_timeout());
        let call = AnyCall::of(request);
        let calls = snapshot.brokers.iter().map(|(&id, broker)| -> BoxFuture<'static, _> {
            let address = broker.address.clone();
            let attempt = self.cluster.connections().send(&address, &call);
            let answer = async move {
                match tokio::time::timeout(patience, attempt?).await {
                    Ok(Ok(answer)) => Ok(answer.answering::<R>()),
                    Ok(Err(status)) => Err(Error::from_status(&address, status)),
                    Err(_) => Err(Error::unreachable(format!("it did not answer in {patience:?}"))),
                }
            };
            Box::pin(async move { (id, answer.await) })
        });
        Ok(calls.collect())
    }
}

/// Waits for all `calls`. Returns the answers by broker id, and the sentences of [`missing`]. Fails like that function.
pub(super) async fn answers_of<T>(what: &str, mut calls: Calls<T>) -> Result<(BTreeMap<i32, T>, Vec<String>)> {
    let (mut answers, mut failed) = (BTreeMap::new(), Vec::new());
    while let Some((broker, answer)) = calls.next().await {
        match answer {
            Ok(answer) => drop(answers.insert(broker, answer)),
            Err(error) => failed.push((broker, error)),
        }
    }
    let missing = missing(what, failed, !answers.is_empty())?;
    Ok((answers, missing))
}

/// Returns a sentence for each broker in `failed`, which says that `what` of that broker is missing, and why.
///
/// # Errors
/// If no broker has answered, the most telling of their errors. `UNSUPPORTED` is none: it comes from a
/// broker whose history is turned off.
pub(super) fn missing(what: &str, mut failed: Vec<(i32, Error)>, has_answers: bool) -> Result<Vec<String>> {
    failed.sort_by_key(|(broker, _)| *broker);
    let errors = failed.iter().map(|(_, error)| error);
    // A refusal says more than a broker that is down.
    let decisive = errors.min_by_key(|error| (error.is_retriable(), error.code() == ErrorCode::Unsupported));
    if let Some(error) = decisive.filter(|error| !has_answers && error.code() != ErrorCode::Unsupported) {
        return Err(error.clone());
    }
    Ok(failed.iter().map(|(broker, error)| format!("{what} of broker {broker} cannot be read: {error}")).collect())
}
