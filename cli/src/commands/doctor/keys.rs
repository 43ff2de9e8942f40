//! Samples the keys of a bounded number of topics, to find those whose records do not follow their partitioner.

use crate::failure::chain;
use flowstone_client::placement::Placement;
use flowstone_client::{Admin, ErrorCode};
use futures::{StreamExt, stream};
use std::time::Duration;

const TOPICS_MAX: usize = 100;
const TOPICS_AT_ONCE: usize = 4;
/// Number of denials after which no further topic is tried. Brokers audit each.
const DENIALS_MAX: usize = 3;

/// The samples of the topics that have several partitions.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    /// Sorted by name.
    pub(crate) topics: Vec<Sampled>,
    /// Number of topics without a sample, and the first error.
    pub(crate) left_out: usize,
    pub(crate) error: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Sampled {
    pub(crate) name: String,
    pub(crate) has_key_index: bool,
    pub(crate) placement: Placement,
}

/// Samples topics until `timeout`; first those with the key index.
pub(super) async fn sample(admin: &Admin, timeout: Duration) -> Samples {
    let time_is_up = tokio::time::sleep(timeout);
    let mut topics = match admin.list_topics().await {
        Ok(topics) => topics,
        Err(error) => return Samples { error: Some(chain(&error)), ..Samples::default() },
    };
    topics.retain(|topic| topic.partitions > 1 && !topic.internal);
    topics.sort_by_key(|topic| !topic.key_index);
    let mut samples = Samples { left_out: topics.len(), ..Samples::default() };
    let found = stream::iter(topics).take(TOPICS_MAX).map(|topic| async move {
        let placement = admin.placement(&topic.name).await?;
        Ok::<_, flowstone_client::Error>(Sampled { name: topic.name, has_key_index: topic.key_index, placement })
    });
    let (mut found, mut denials) = (std::pin::pin!(found.buffer_unordered(TOPICS_AT_ONCE).take_until(time_is_up)), 0);
    while denials < DENIALS_MAX
        && let Some(result) = found.next().await
    {
        match result {
            Ok(sampled) => samples.topics.push(sampled),
            Err(error) => {
                denials += usize::from(error.code() == ErrorCode::PermissionDenied);
                samples.error.get_or_insert_with(|| chain(&error));
            }
        }
    }
    samples.left_out -= samples.topics.len();
    samples.topics.sort_by(|a, b| a.name.cmp(&b.name));
    samples
}
