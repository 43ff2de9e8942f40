//! Submits the join of a member that needs the coordinator to assign its partitions. If the group is classic, the same
//! command converts it.
//!
//! The members of a classic group are read from its state machine, because the log lacks those that came or left during
//! a round. From then until the command is decided, the state machine takes no request that could change them.

use std::collections::BTreeSet;
use std::sync::Arc;

use flowstone_coordination::groups::commands::conversion::{Conversion, ConvertedMember, not_convertible};
use flowstone_coordination::groups::commands::{GroupCommand, Join, unknown_member};
use flowstone_coordination::groups::state::Group;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_protocol::{Error, ErrorCode};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::classic::Machine;
use super::consumer_protocol::Decoder;
use super::led::LedGroups;
use crate::coordinator_routing::submit_owned;
use crate::node::Node;

/// How often a join is tried while the group or the metadata change under it. Then the client has to try again.
const ATTEMPTS_MAX: usize = 4;

type Decision = BoxFuture<'static, Result<PartitionReply, Error>>;

enum Attempt {
    Joining(Decision),
    Converting(Decision),
    /// Nothing was submitted, because the members name partitions of these topics that this broker does not know.
    Unknown(BTreeSet<String>),
}

impl LedGroups {
    /// Adds a member to its group. `polls` is true if the member uses Kafka's `ConsumerGroupHeartbeat`.
    ///
    /// # Errors
    /// The coordinator's refusal; `INVALID_GROUP` if the group is classic and cannot be converted.
    pub(super) async fn admit(
        self: &Arc<Self>,
        node: &Arc<Node>,
        join: Join,
        polls: bool,
    ) -> Result<PartitionReply, Error> {
        let name = Arc::clone(&join.group);
        let mut deleted = BTreeSet::new();
        for _ in 0..ATTEMPTS_MAX {
            let attempt = self.between_conversions(&name, |machines, _| {
                match machines.get(&name).filter(|machine| machine.has_members()) {
                    Some(machine) => self.convert(node, machine, &join, polls, &deleted),
                    None if polls => Ok(Attempt::Joining(self.submit(node, GroupCommand::JoinPolling(join.clone())))),
                    None => Ok(Attempt::Joining(self.submit(node, GroupCommand::Join(join.clone())))),
                }
            });
            let attempt = attempt.await?.inspect_err(|error| log_refusal(&name, error))?;
            match attempt {
                Attempt::Converting(decision) => return decision.await.inspect_err(|error| log_refusal(&name, error)),
                Attempt::Joining(decision) => {
                    let decided = decision.await;
                    let has_become_classic = decided.as_ref().is_err_and(|it| it.code == ErrorCode::InvalidGroup)
                        && self.view.with(|table| table.group(&name).is_some_and(Group::has_classic_members));
                    if !has_become_classic {
                        return decided;
                    }
                }
                Attempt::Unknown(topics) => {
                    node.control.caught_up().await?;
                    deleted.extend(topics);
                }
            }
        }
        Err(Error::new(ErrorCode::LeaderNotReady, format!("group `{name}` is changing; try again in a moment")))
    }

    /// Submits the conversion of the group of `machine`, whose lock the caller holds. `deleted` lists the topics that
    /// were unknown before this broker caught up with the metadata.
    fn convert(
        self: &Arc<Self>,
        node: &Arc<Node>,
        machine: &Machine,
        join: &Join,
        polls: bool,
        deleted: &BTreeSet<String>,
    ) -> Result<Attempt, Error> {
        let name = Arc::clone(&join.group);
        if join.epoch != 0 {
            // The member was removed, and the group has become classic since.
            return Err(unknown_member(&name));
        }
        let (generation, mut decoder) = (machine.generation(), Decoder::new(node));
        let members = machine.members_to_convert().into_iter();
        let members: Result<Vec<ConvertedMember>, &str> =
            members.map(|(id, member)| decoder.converted(&generation, id, member)).collect();
        let members = members.map_err(|why| not_convertible(&name, why))?;
        if !decoder.unknown.is_subset(deleted) {
            return Ok(Attempt::Unknown(decoder.unknown));
        }
        self.classic.converting.lock().insert(Arc::clone(&name));
        let conversion = Conversion { join: join.clone(), polls, members };
        let decision = self.submit(node, GroupCommand::Convert(Box::new(conversion)));
        let led = Arc::clone(self);
        // A task, so that the group does not stay blocked if the client disconnects.
        let ended = tokio::spawn(async move {
            let decided = decision.await;
            if decided.is_ok() {
                tracing::info!(group = &*name, "a member of another protocol has joined a classic group");
            }
            led.classic.end_conversion(&name, decided.is_ok());
            decided
        });
        Ok(Attempt::Converting(ended.map(|ended| ended.unwrap_or_else(|_| Err(Error::shutting_down()))).boxed()))
    }

    fn submit(&self, node: &Arc<Node>, command: GroupCommand) -> Decision {
        let command = PartitionCommand::Groups(command);
        submit_owned(Arc::clone(node), InternalTopic::Groups, Arc::clone(&self.partition), command).boxed()
    }
}

/// Logs why a group stays classic. Kafka's clients report that only as a group that does not exist.
fn log_refusal(group: &str, error: &Error) {
    if error.code == ErrorCode::InvalidGroup {
        tracing::info!(group, why = error.message.as_str(), "refusing a member of another protocol in a classic group");
    }
}
