//! Keeps the erasure of a key in one topic from succeeding while a dead letter has a copy of its record.

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::calls::Target;
use super::erasure::call_leader;
use crate::error::{Error, ErrorCode, Result};

/// Fails if a dead-letter topic of the topic's queues has a record of `key`, or cannot be searched.
#[inline(never)]
pub(super) fn check_none(target: &Target, key: Bytes) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let topic = target.cluster.ask_for_topic(&target.topic).await?;
        let own = topic.partitioner.partition(&key, topic.partition_count().max(1));
        let request = pb::DescribeErasuresRequest { topic_id: topic.id.clone(), keys: Vec::new() };

        for name in call_leader(target, own, &request).await?.dead_letter_topics {
            if name.is_empty() {
                let message = "a dead-letter topic that this user may not describe may keep records of the key; erase \
                               as an administrator";
                return Err(Error::new(ErrorCode::PermissionDenied, message.to_owned()));
            }
            let letters = Target { topic: name.as_str().into(), ..target.clone() };
            let unknown = format!("the dead-letter topic `{name}` may keep records of the key");
            if has_key(&letters, &key).await.map_err(|error| error.adding(&unknown))? {
                let message = format!(
                    "the dead-letter topic `{name}` has records of the key, which this call does not erase; erase it \
                     from `{}` with `flowstone key erase`, `POST erasures` or the crate `flowstone-erasure`",
                    target.topic
                );
                return Err(Error::new(ErrorCode::InvalidRequest, message));
            }
        }
        Ok(())
    })
}

async fn has_key(target: &Target, key: &Bytes) -> Result<bool> {
    let topic = target.cluster.ask_for_topic(&target.topic).await?;
    for partition in 0..topic.partition_count() {
        let mut request = pb::FindKeysRequest {
            topic_id: topic.id.clone(),
            partition,
            keys: vec![key.clone()],
            ..Default::default()
        };
        loop {
            let page = call_leader(target, partition, &request).await?;
            if !page.keys.is_empty() {
                return Ok(true);
            }
            if page.next >= page.end {
                break;
            }
            (request.from, request.end) = (page.next, Some(page.end));
        }
    }
    Ok(false)
}
