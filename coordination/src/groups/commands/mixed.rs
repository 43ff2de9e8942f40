//! `JoinGroup` in a mixed group: one whose partitions the coordinator assigns, although some members are classic.
//!
//! A classic member can report and learn its partitions only by joining. So it gives up and takes partitions only then,
//! and its epoch, which it knows as its generation, grows with each join and at no other time:
//!
//! ```text
//!   member c   owned 0 1   revoking 2        Heartbeat: join again
//!   an eager member drops all, claims none   JoinGroup releases 2    SyncGroup: 0 1
//!   a cooperative member claims 0 1 2        JoinGroup               SyncGroup: 0 1
//!     and drops 2, then claims 0 1           JoinGroup releases 2    SyncGroup: 0 1
//! ```

use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicPartition};

use super::draft::Draft;
use super::{Decided, GroupReply, both, check_room, fenced_instance, unknown_member};
use crate::groups::state::{Group, GroupTable, Member};
use crate::groups::tasks;

/// A classic member's request to join a mixed group.
#[derive(Clone, Debug)]
pub struct ClassicJoin {
    pub group: Arc<str>,
    pub id: Arc<str>,
    /// Whether the request had no member id, so that `id` is new. Only then can the member replace a static one.
    pub is_new: bool,
    /// The member as its request describes it, with at least one classic protocol, and without epoch and partitions.
    pub member: Member,
    /// Partitions that the member still reads, according to its subscription.
    pub claimed: Vec<TopicPartition>,
}

/// The end of a [`ClassicJoin`] that has not been answered yet. Ignored if the member has joined again since.
#[derive(Clone, Debug)]
pub struct JoinEnd {
    pub group: Arc<str>,
    pub id: Arc<str>,
    /// Epoch that the join has given to the member.
    pub epoch: i32,
    pub claimed: Vec<TopicPartition>,
}

/// Checks that a classic member may join `group`. Returns the id under which it has a place there, if it has one.
///
/// # Errors
/// - `INVALID_GROUP` if it has no protocol in common with the other classic members, or if the group uses `tasks`;
/// - `UNKNOWN_MEMBER` or `FENCED_INSTANCE` if its ids are not its own;
/// - `GROUP_FULL`.
pub fn admit(table: &GroupTable, group: &Group, wanted: &ClassicJoin) -> Result<Option<Arc<str>>, Error> {
    let instance = &wanted.member.instance;
    let place = match (group.instance(instance), group.members.get(&wanted.id)) {
        (Some(holder), _) if wanted.is_new => Some(holder),
        (Some(holder), _) if *holder != wanted.id => return Err(fenced_instance()),
        (_, Some(known)) if known.is_classic() && (instance.is_empty() || known.instance == *instance) => {
            Some(&wanted.id)
        }
        // The id of a dynamic member is not stored when it is handed out, so any unused one counts as such.
        (None, None) if wanted.is_new || instance.is_empty() => None,
        _ => return Err(unknown_member(&wanted.group)),
    };
    let others = || group.members.iter().filter(|(id, _)| Some(*id) != place).map(|(_, member)| member);
    // Without a common protocol, the group could not become classic again.
    let is_common = |name: &str| others().all(|other| !other.is_classic() || other.offered(name).is_some());
    let has_common = wanted.member.classic_protocols.iter().any(|protocol| is_common(&protocol.name));
    if !has_common || others().any(|other| other.assignor == tasks::NAME) {
        let what = format!(
            "the members of group `{}` use none of this member's assignors; offer one of theirs, or join another group",
            wanted.group
        );
        return Err(Error::new(ErrorCode::InvalidGroup, what));
    }
    if place.is_none() {
        check_room(table, &wanted.group, group.members.len())?;
    }
    Ok(place.cloned())
}

pub(super) fn join(table: &GroupTable, wanted: ClassicJoin, now: Timestamp) -> Result<Decided, Error> {
    let Some(group) = table.group(&wanted.group).filter(|group| group.has_assigned_members()) else {
        return Ok((Vec::new(), GroupReply::More));
    };
    let place = admit(table, group, &wanted)?;
    let ClassicJoin { group: name, id, mut member, claimed, .. } = wanted;
    let before = place.as_ref().and_then(|place| group.members.get(place));
    let displaced = place.filter(|place| *place != id);
    let mut draft = Draft::of(table, &name, now);
    let is_same = before.is_some_and(|before| {
        before.topics == member.topics
            && before.rack == member.rack
            && before.pattern.is_empty()
            && before.assignor.is_empty()
    });
    if before.is_none() {
        draft.grow_past_displaced();
    }
    if !is_same {
        draft.grow();
    }
    member.epoch = draft.epoch();
    if let Some(before) = before {
        member.instance.clone_from(&before.instance);
        member.target.clone_from(&before.target);
        member.owned.clone_from(&before.owned);
        (member.previous_epoch, member.epoch) = (before.epoch, member.epoch.max(before.epoch + 1));
        // What a replaced static member had to give up becomes free.
        if displaced.is_none() {
            member.revoking = both(&before.revoking, &claimed);
        }
    }
    if let Some(displaced) = &displaced {
        draft.put(displaced, None);
    }
    let (epoch, session_timeout_ms) = (member.epoch, member.session_timeout_ms);
    draft.put(&id, Some(member));
    draft.check_words()?;
    draft.elect();
    if is_same && group.is_assigned() {
        take_free(&mut draft, &id);
    }
    draft.give();
    Ok((draft.into_records(), GroupReply::Joined { epoch, session_timeout_ms, displaced }))
}

/// Spares a member whose join has changed the targets a second join. Its epoch stays, because it does not know it yet.
pub(super) fn end_join(table: &GroupTable, end: &JoinEnd, now: Timestamp) -> Decided {
    let known = table.group(&end.group).filter(|group| group.is_assigned()).and_then(|it| it.members.get(&end.id));
    let Some(known) = known.filter(|known| known.is_classic() && known.epoch == end.epoch) else {
        return (Vec::new(), GroupReply::Done);
    };
    let mut draft = Draft::of(table, &end.group, now);
    draft.put(&end.id, Some(Member { revoking: both(&known.revoking, &end.claimed), ..Member::clone(known) }));
    take_free(&mut draft, &end.id);
    draft.give();
    (draft.into_records(), GroupReply::Done)
}

/// Gives the classic member `id` the partitions of its target that nobody holds.
fn take_free(draft: &mut Draft<'_>, id: &Arc<str>) {
    let Some(mut member) = draft.member(id).cloned() else { return };
    member.owned.extend(member.target.iter().filter(|tp| draft.holder(**tp).is_none()));
    member.owned.sort_unstable();
    draft.put(id, Some(member));
}
