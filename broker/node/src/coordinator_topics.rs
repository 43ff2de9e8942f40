//! Creates the internal topics of the coordinators, of the audit log and of the history of use when they are first needed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_coordination::internal_topics::{AUDIT_TOPIC, InternalTopic, USAGE_TOPIC};
use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataReply};
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};
use futures::future::BoxFuture;

use crate::access::Caller;
use crate::admin::describe::described;
use crate::admin::odd_answer;
use crate::admin::topics::{fresh_id, reached};
use crate::cluster::broker_calls::{EnsureInternalTopic, Runs};
use crate::cluster::report::Reports;
use crate::coordinator_routing::{Known, known};
use crate::node::Node;

/// Maximum time that a call waits until a newly created internal topic is available on this broker. After that, the
/// client has to try again.
const FIRST_USE_MAX: Duration = Duration::from_secs(10);

/// Returns the id and number of partitions of an internal topic. Asks the controller to create the topic if it does not
/// exist yet.
pub async fn ensured(node: &Arc<Node>, kind: InternalTopic) -> Result<Known, Error> {
    if let Some(known) = known(node, kind) {
        return Ok(known);
    }
    create_internal(node, kind.name()).await?;
    known(node, kind).ok_or_else(|| {
        let what = "the internal topic was just created and is not known to this broker yet; try again";
        Error::new(ErrorCode::LeaderNotReady, what).with_topic(kind.name())
    })
}

/// Asks the controller to create an internal topic, and waits for a while until the topic is available on this broker.
pub async fn create_internal(node: &Node, name: &str) -> Result<(), Error> {
    let request = pb::CreateTopicRequest { name: name.to_owned(), ..Default::default() };
    let made = node.control.run(node, &Caller::broker(node.id), EnsureInternalTopic(request)).await?;
    let id = made.topic.as_ref().and_then(|topic| TopicId::from_slice(&topic.topic_id)).ok_or_else(odd_answer)?;
    let partitions = made.topic.map_or(0, |topic| topic.partitions.len());
    // If the topic is not available here in time, the caller has to try again. The topic exists nevertheless.
    drop(tokio::time::timeout(node.control.prolonged(FIRST_USE_MAX), reached(node, id, partitions)).await);
    Ok(())
}

/// Returns the id and number of partitions of an internal topic. Unlike [`ensured`], creates a missing topic in the
/// background instead of waiting for it.
///
/// # Errors
/// `NO_LEADER` until this broker knows the topic.
pub fn known_or_requested(node: &Arc<Node>, kind: InternalTopic) -> Result<Known, Error> {
    if let Some(known) = known(node, kind) {
        return Ok(known);
    }
    if !node.creations.is_running(kind).swap(true, Ordering::Relaxed) {
        let node = Arc::clone(node);
        tokio::spawn(async move {
            tokio::select! {
                created = ensured(&node, kind) => if let Err(error) = created {
                    tracing::debug!(%error, topic = kind.name(), "cannot create an internal topic yet");
                },
                () = node.drained() => {}
            }
            node.creations.is_running(kind).store(false, Ordering::Relaxed);
        });
    }
    Err(Error::new(ErrorCode::NoLeader, "the coordinator's topic is being created; try again in a moment"))
}

/// Handles `EnsureInternalTopic` on the controller: creates the requested internal topic if it does not exist.
impl Runs<EnsureInternalTopic> for Node {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        EnsureInternalTopic(request): EnsureInternalTopic,
    ) -> BoxFuture<'a, Result<pb::CreateTopicResponse, Error>> {
        Box::pin(async move {
            let (topic_id, seed) = (fresh_id(), rand::random());
            let command = match InternalTopic::named(&request.name) {
                Some(topic) => MetadataCommand::EnsureInternalTopic { topic, topic_id, seed },
                None if request.name == AUDIT_TOPIC => MetadataCommand::EnsureAuditTopic { topic_id, seed },
                None if request.name == USAGE_TOPIC => MetadataCommand::EnsureUsageTopic { topic_id, seed },
                None => {
                    let what =
                        "there is no internal topic with this name; run the same version of Flowstone on all brokers";
                    return Err(Error::new(ErrorCode::Unsupported, what));
                }
            };
            let MetadataReply::Topic(topic) = self.control.command(command).await? else { return Err(odd_answer()) };
            Ok(pb::CreateTopicResponse { topic: Some(described(self, &topic, &Reports::default())) })
        })
    }
}
