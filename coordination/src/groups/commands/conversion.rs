//! Changes who assigns the partitions of a group that has members: its leader, or the coordinator.
//!
//! ```text
//!             a member of another protocol joins: `Conversion`
//!   classic  ------------------------------------------------->  mixed
//!            <-------------------------------------------------
//!                the last such member has left: `Reversion`
//! ```
//!
//! Each is one command, so its records are committed together. In both, every member keeps the partitions that it may
//! be reading, and the generation that it knows. The caller translates the bytes of Kafka's consumer protocol.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicPartition};

use super::draft::Draft;
use super::{
    Decided, GroupReply, Join, begin, check_new_group, check_room, id_of_classic_member, is_classic, join, take_over,
};
use crate::groups::records::{show_group, show_member};
use crate::groups::state::{Generation, Group, GroupTable, Member};
use crate::groups::tasks;

/// Kafka's protocol type of consumers. Groups of other types are never converted.
const CONSUMERS: &str = "consumer";

/// The first join of a member that is not classic, together with the classic members that it meets.
#[derive(Clone, Debug)]
pub struct Conversion {
    pub join: Join,
    /// Whether the joining member polls for its assignment with heartbeats.
    pub polls: bool,
    /// All current members. During a round, they differ from the stored ones.
    pub members: Vec<ConvertedMember>,
}

/// A member of a classic group that is being converted.
#[derive(Clone, Debug)]
pub struct ConvertedMember {
    pub id: Arc<str>,
    /// The member with its classic protocols, its topics, and its generation as its epoch. It has no partitions.
    pub member: Member,
    /// Partitions of the member's last assignment.
    pub assigned: Vec<TopicPartition>,
    /// Partitions that the member read when it last joined. A cooperative member may still read them, even if its
    /// assignment no longer has them.
    pub claimed: Vec<TopicPartition>,
}

/// Request to make a group classic again. Ignored unless all members are classic and hold exactly the given partitions.
#[derive(Clone, Debug)]
pub struct Reversion {
    pub group: Arc<str>,
    /// For each member, the partitions that it holds, as a sorted list and as a classic assignment.
    pub held: HashMap<Arc<str>, (Vec<TopicPartition>, Bytes)>,
}

impl Reversion {
    /// Prepares the command for `group`. `encode` turns a sorted list of partitions into a member's assignment.
    pub fn of(name: &Arc<str>, group: &Group, encode: impl Fn(&Member, &[TopicPartition]) -> Bytes) -> Self {
        let held = group.members.iter().map(|(id, member)| {
            let partitions = sorted_held(member);
            let assignment = encode(member, &partitions);
            (Arc::clone(id), (partitions, assignment))
        });
        Self { group: Arc::clone(name), held: held.collect() }
    }
}

fn sorted_held(member: &Member) -> Vec<TopicPartition> {
    let mut held: Vec<TopicPartition> = member.held().collect();
    held.sort_unstable();
    held
}

/// Returns the error for a member that cannot join the classic group `name`. `why` says what prevents the conversion.
pub fn not_convertible(name: &str, why: &str) -> Error {
    let mut error = is_classic(name);
    error.message = format!("{why}, so {}", error.message);
    error
}

pub(super) fn convert(table: &GroupTable, conversion: Conversion, now: Timestamp) -> Result<Decided, Error> {
    let Conversion { join: wanted, polls, members } = conversion;
    let base = table.group(&wanted.group);
    if base.is_some_and(Group::has_assigned_members) {
        // Another join was faster than the group's first generation, so the classic members have no partitions yet.
        return join(table, wanted, polls, now);
    }
    if wanted.assignor == tasks::NAME {
        return Err(not_convertible(&wanted.group, "classic members cannot use the assignor `tasks`"));
    }
    if members.iter().any(|classic| classic.id == wanted.member) {
        return Err(id_of_classic_member());
    }
    let is_replaced = |it: &&ConvertedMember| !wanted.instance.is_empty() && it.member.instance == wanted.instance;
    let place = members.iter().find(is_replaced).map(|classic| Arc::clone(&classic.id));
    if place.is_none() {
        check_room(table, &wanted.group, members.len())?;
    }
    if base.is_none() {
        check_new_group(table, &wanted.group)?;
    }
    let mut draft = Draft::of(table, &wanted.group, now);
    for id in base.into_iter().flat_map(|base| base.members.keys()) {
        draft.put(id, None);
    }
    for (id, member) in with_partitions(&wanted.group, members)? {
        draft.grow_past(member.epoch);
        draft.put(&id, Some(member));
    }
    let Some(place) = place else { return begin(draft, wanted, polls) };
    // The coordinator has never computed this group's targets, even if no subscription changes.
    draft.grow();
    take_over(draft, &place, wanted, polls)
}

/// Lets each member own its assignment, and give up what it claims beyond that. A claim of a partition that is
/// assigned to another member is outdated: assignors hand a partition on only after its owner has released it.
fn with_partitions(name: &str, members: Vec<ConvertedMember>) -> Result<Vec<(Arc<str>, Member)>, Error> {
    let mut taken = HashSet::new();
    if !members.iter().flat_map(|classic| &classic.assigned).all(|tp| taken.insert(*tp)) {
        return Err(not_convertible(name, "the group's assignor has assigned a partition twice"));
    }
    let members = members.into_iter().map(|ConvertedMember { id, member, assigned: mut owned, claimed }| {
        let mut revoking: Vec<TopicPartition> = claimed.into_iter().filter(|tp| taken.insert(*tp)).collect();
        owned.sort_unstable();
        revoking.sort_unstable();
        // Before the group's first generation, no member knows one. A stored 0 would mean "no epoch" in `revert`.
        let epoch = member.epoch.max(1);
        let (metadata, assignment) = (Bytes::new(), Bytes::new());
        (id, Member { epoch, target: owned.clone(), owned, revoking, metadata, assignment, ..member })
    });
    Ok(members.collect())
}

/// Stores a generation in which each member keeps its epoch. From those epochs, the group's state machine sees that it
/// has to begin a round.
pub(super) fn revert(table: &GroupTable, reversion: Reversion, now: Timestamp) -> Result<Decided, Error> {
    let Reversion { group: name, mut held } = reversion;
    let nothing = || Ok((Vec::new(), GroupReply::Done));
    let Some(base) = table.group(&name).filter(|base| base.is_due_to_revert()) else { return nothing() };
    let Some((leader, first)) = base.members.first_key_value() else { return nothing() };
    let is_common = |name: &&String| base.members.values().all(|member| member.offered(name).is_some());
    let Some(protocol) = first.classic_protocols.iter().map(|protocol| &protocol.name).find(is_common) else {
        let what = format!("the classic members of group `{name}` have no common protocol; report this bug");
        return Err(Error::new(ErrorCode::Internal, what));
    };
    let epoch = base.members.values().map(|member| member.epoch).fold(base.epoch, i32::max);
    let mut group = Group::new(&base.assignor, now);
    (group.epoch, group.assigned_epoch, group.empty_since) = (epoch, epoch, None);
    group.classic = Some(Generation {
        id: epoch,
        protocol_type: CONSUMERS.to_owned(),
        protocol: protocol.clone(),
        leader: Arc::clone(leader),
    });
    let mut records = vec![show_group(&name, Some(&group))];
    for (id, member) in &base.members {
        let Some((_, assignment)) = held.remove(id).filter(|(partitions, _)| *partitions == sorted_held(member)) else {
            return nothing();
        };
        let classic = Member {
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            epoch: member.epoch,
            metadata: member.offered(protocol).map(|offered| offered.metadata.clone()).unwrap_or_default(),
            assignment,
            ..Member::default()
        };
        records.push(show_member(&name, id, Some(&classic)));
    }
    Ok((records, GroupReply::Done))
}
