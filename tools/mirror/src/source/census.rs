//! Asks one broker whether it is Flowstone, and what its cluster holds. See [`flowstone_inventory::census`].

use std::collections::{BTreeMap, BTreeSet};

use flowstone_inventory::census;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult};

use super::answers::{ErrorKind, Result, SourceError, Topic};
use super::link::Link;
use super::metadata::TOPIC_RESOURCE;

/// A setting that every topic of Flowstone has, and no topic of another product.
const MARK: &str = "flowstone.flush";
/// Number of topics that are asked for that setting. The copier's user may be unable to describe some.
const TRIED_MAX: usize = 20;

/// The entries of one or more brokers' census: the values by their name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Census(BTreeMap<String, BTreeSet<String>>);

impl Census {
    pub(crate) fn values(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }

    pub(crate) fn merge(&mut self, other: Census) {
        other.0.into_iter().for_each(|(name, values)| self.0.entry(name).or_default().extend(values));
    }

    pub(crate) fn remove(&mut self, name: &str, value: &str) {
        if let Some(values) = self.0.get_mut(name) {
            values.remove(value);
        }
    }

    pub(crate) fn insert(&mut self, name: &str, value: &str) {
        self.0.entry(name.to_owned()).or_default().insert(value.to_owned());
    }
}

impl Link {
    /// Returns whether the broker is Flowstone; `None` if it describes none of the `topics`.
    pub(super) async fn is_flowstone(&mut self, topics: &[Topic]) -> Result<Option<bool>> {
        if topics.is_empty() {
            return Ok(None);
        }
        let names = topics.iter().take(TRIED_MAX).map(|topic| &*topic.name).collect();
        let results = self.described(names, Some(MARK)).await?;
        let described = results.iter().find(|result| result.error_code == ErrorCode::NONE);
        Ok(described.map(|result| result.configs.iter().any(|config| config.name == MARK)))
    }

    /// Returns the broker's census; `None` if it takes the request for one about a topic.
    pub(crate) async fn census(&mut self) -> Result<Option<Census>> {
        let Some(result) = self.described(vec![census::TOPIC], None).await?.pop() else { return Ok(None) };
        if result.error_code != ErrorCode::NONE {
            let error = SourceError::refused(self.address(), result.error_code, "tell what it holds", "Describe");
            let is_about_topic = matches!(error.kind, ErrorKind::TopicGone | ErrorKind::Denied)
                || result.error_code == ErrorCode::INVALID_TOPIC_EXCEPTION;
            return if is_about_topic { Ok(None) } else { Err(error) };
        }
        let mut found = Census::default();
        result.configs.iter().for_each(|entry| found.insert(&entry.name, entry.value.as_deref().unwrap_or_default()));
        Ok(Some(found).filter(|found| found.has(census::SERVER)))
    }

    async fn described(&mut self, topics: Vec<&str>, key: Option<&str>) -> Result<Vec<DescribeConfigsResult>> {
        let mut request = DescribeConfigsRequest::default();
        request.resources.extend(topics.into_iter().map(|topic| DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: topic.into(),
            configuration_keys: key.map(|key| vec![key.into()]),
        }));
        Ok(self.ready().await?.call(&request).await?.results)
    }
}
