//! Answers `Heartbeat` and `SyncGroup` in a mixed group, whose partitions the coordinator assigns. Neither changes the
//! group. For `JoinGroup`, see [`commands::mixed`](crate::groups::commands::mixed).

use super::{Refusal, Sender};
use crate::groups::state::{Group, Member};

/// Returns the classic member of `group` that has sent a request.
///
/// # Errors
/// The reason why the sender has to join again. `Rebalancing` if the group has become classic meanwhile: it then
/// begins with a round.
pub fn sender<'a>(group: Option<&'a Group>, sender: Sender<'_>) -> Result<(&'a Group, &'a Member), Refusal> {
    let group = group.ok_or(Refusal::UnknownMember)?;
    if group.has_classic_members() {
        return Err(Refusal::Rebalancing);
    }
    if !sender.instance.is_empty() && **group.instance(sender.instance).ok_or(Refusal::UnknownMember)? != *sender.member
    {
        return Err(Refusal::FencedInstance);
    }
    let member = group.members.get(sender.member).filter(|member| member.is_classic()).ok_or(Refusal::UnknownMember)?;
    if member.epoch == sender.generation { Ok((group, &**member)) } else { Err(Refusal::OtherGeneration) }
}

/// Returns whether a classic member has to join again, to give up partitions or to take free ones. A member whose
/// partitions stay is not disturbed.
pub fn must_rejoin(group: &Group, member: &Member) -> bool {
    let can_take = || group.is_assigned() && member.target.iter().any(|tp| group.holder(*tp).is_none());
    !member.revoking.is_empty() || (member.owned.len() < member.target.len() && can_take())
}
