//! The members of the share groups that a broker coordinates. Time is an argument.
//!
//! Every member gets all partitions of its topics, so no member waits for another, and nothing is stored. A new
//! coordinator knows no member, and the members join again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::limits::{Detail, Limit, LimitUse};
use flowstone_protocol::{Term, TopicId};

/// Member epoch with which a heartbeat joins the group.
pub(crate) const JOINS: i32 = 0;
/// Memory of a member without its rack and topics. It covers the ids and the group's name.
const MEMBER_BYTES: usize = 1 << 10;
/// Memory of a subscribed topic without its name.
const TOPIC_BYTES: usize = 64;
/// Shortest time between two searches for silent members.
const EXPIRY_STEP: Duration = Duration::from_millis(100);

/// The topics of a member, each with its number of partitions.
pub(crate) type Assignment = Vec<(TopicId, usize)>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Time without a heartbeat after which a member is removed.
    pub(crate) timeout: Duration,
    /// Maximum number of members of one group.
    pub(crate) members_max: usize,
    /// Maximum memory of all members.
    pub(crate) bytes_max: usize,
}

/// A group that this broker coordinates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Coordinated<'a> {
    pub(crate) name: &'a str,
    /// Term of the coordinator's partition. Members of other terms are forgotten, because another broker may have
    /// been the coordinator since.
    pub(crate) term: Term,
}

#[derive(Debug)]
pub(crate) struct Heartbeat<'a> {
    pub(crate) member: &'a str,
    pub(crate) epoch: i32,
    /// `None` if unchanged, as is `topics`.
    pub(crate) rack: Option<&'a str>,
    pub(crate) topics: Option<Arc<[String]>>,
    pub(crate) client_id: String,
    pub(crate) host: String,
}

/// Why a heartbeat is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    UnknownMember,
    /// The heartbeat has neither the member's epoch nor that of its previous heartbeat.
    OtherEpoch,
    GroupFull,
    MemoryFull,
}

/// A group with at least one member.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    term: Term,
    /// Grows when a member joins or leaves, or its topics or partitions change.
    pub(crate) epoch: i32,
    pub(crate) members: BTreeMap<String, Member>,
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    /// The group's epoch at the last response to the member.
    pub(crate) epoch: i32,
    pub(crate) rack: Option<String>,
    pub(crate) client_id: String,
    pub(crate) host: String,
    pub(crate) topics: Arc<[String]>,
    pub(crate) assignment: Assignment,
    /// Epoch in the member's last heartbeat. It comes again if the response was lost.
    confirmed_epoch: i32,
    /// The member's first epoch with `assignment`.
    assigned_epoch: i32,
    expires_at: Instant,
}

#[derive(Debug)]
pub(crate) struct Members {
    limits: Limits,
    groups: HashMap<String, Group>,
    bytes: usize,
    /// No member expires before this time.
    expiry_at: Option<Instant>,
}

impl Members {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, groups: HashMap::new(), bytes: 0, expiry_at: None }
    }

    /// Changes the limits. Members above a lower limit stay.
    pub(crate) fn allow(&mut self, members_max: usize, bytes_max: usize) {
        self.limits = Limits { members_max, bytes_max, ..self.limits };
    }

    pub(crate) fn uses(&mut self, detail: Detail, now: Instant) -> [LimitUse; 2] {
        self.expire(now);
        let groups = || self.groups.iter().map(|(name, group)| (name.as_str(), &group.members));
        let counts = groups().map(|(name, members)| (name, members.len()));
        let bytes = groups().map(|(name, members)| (name, members.values().map(Member::bytes).sum()));
        [
            LimitUse::of_parts(Limit::GroupMembers, self.limits.members_max, detail, counts),
            LimitUse::new(Limit::ShareMemberBytes, self.bytes, self.limits.bytes_max).by(detail, bytes),
        ]
    }

    /// Returns a group; `None` if it has no members.
    pub(crate) fn group(&mut self, at: Coordinated<'_>, now: Instant) -> Option<&Group> {
        self.expire(now);
        if self.groups.get(at.name).is_some_and(|group| group.term != at.term) {
            let members = self.groups.remove(at.name).into_iter().flat_map(|group| group.members.into_values());
            self.bytes -= members.map(|member| member.bytes()).sum::<usize>();
        }
        self.groups.get(at.name)
    }

    /// Adds a member, or extends its time. Returns its topics, for [`Self::assign`]. A refusal changes nothing.
    pub(crate) fn heartbeat(
        &mut self,
        at: Coordinated<'_>,
        beat: Heartbeat<'_>,
        now: Instant,
    ) -> Result<Arc<[String]>, Refusal> {
        let Limits { timeout, members_max, bytes_max } = self.limits;
        let group = self.group(at, now);
        let known = group.and_then(|group| group.members.get(beat.member));
        match known {
            None if beat.epoch != JOINS => return Err(Refusal::UnknownMember),
            None if group.is_some_and(|group| group.members.len() >= members_max) => return Err(Refusal::GroupFull),
            Some(known) if ![JOINS, known.epoch, known.confirmed_epoch].contains(&beat.epoch) => {
                return Err(Refusal::OtherEpoch);
            }
            _ => {}
        }
        let member = Member {
            epoch: known.map_or(JOINS, |known| known.epoch),
            rack: beat.rack.map(str::to_owned).or_else(|| known?.rack.clone()),
            client_id: beat.client_id,
            host: beat.host,
            topics: beat.topics.or_else(|| Some(Arc::clone(&known?.topics))).unwrap_or_default(),
            assignment: known.map(|known| known.assignment.clone()).unwrap_or_default(),
            confirmed_epoch: beat.epoch,
            assigned_epoch: known.map_or(JOINS + 1, |known| known.assigned_epoch),
            expires_at: now + timeout,
        };
        let is_changed = known.is_none_or(|known| known.topics != member.topics);
        let freed = known.map_or(0, Member::bytes);
        let bytes = self.bytes - freed + member.bytes();
        if bytes > bytes_max.max(self.bytes) {
            return Err(Refusal::MemoryFull);
        }
        self.bytes = bytes;
        self.expiry_at.get_or_insert(member.expires_at);
        let new = || Group { term: at.term, epoch: 0, members: BTreeMap::new() };
        let (group, topics) = (self.groups.entry(at.name.to_owned()).or_insert_with(new), Arc::clone(&member.topics));
        group.members.insert(beat.member.to_owned(), member);
        group.epoch = group.epoch.saturating_add(is_changed.into());
        Ok(topics)
    }

    /// Gives a member its partitions. Returns its epoch, and whether it may not know these partitions.
    pub(crate) fn assign(&mut self, group: &str, id: &str, assignment: &Assignment) -> Result<(i32, bool), Refusal> {
        let group = self.groups.get_mut(group).ok_or(Refusal::UnknownMember)?;
        let member = group.members.get_mut(id).ok_or(Refusal::UnknownMember)?;
        let is_changed = member.assignment != *assignment;
        if is_changed {
            group.epoch = group.epoch.max(member.epoch.saturating_add(1));
            (member.assignment, member.assigned_epoch) = (assignment.clone(), group.epoch);
        }
        member.epoch = group.epoch;
        Ok((member.epoch, is_changed || member.confirmed_epoch < member.assigned_epoch))
    }

    pub(crate) fn leave(&mut self, at: Coordinated<'_>, id: &str, now: Instant) -> Result<(), Refusal> {
        self.group(at, now);
        let group = self.groups.get_mut(at.name).ok_or(Refusal::UnknownMember)?;
        self.bytes -= group.members.remove(id).ok_or(Refusal::UnknownMember)?.bytes();
        group.epoch = group.epoch.saturating_add(1);
        if group.members.is_empty() {
            self.groups.remove(at.name);
        }
        Ok(())
    }

    /// Removes the silent members of all groups.
    fn expire(&mut self, now: Instant) {
        if self.expiry_at.is_none_or(|at| at > now) {
            return;
        }
        self.groups.retain(|_, group| {
            for (_, member) in group.members.extract_if(.., |_, member| member.expires_at <= now) {
                self.bytes -= member.bytes();
                group.epoch = group.epoch.saturating_add(1);
            }
            !group.members.is_empty()
        });
        let members = self.groups.values().flat_map(|group| group.members.values());
        self.expiry_at = members.map(|member| member.expires_at).min().map(|at| at.max(now + EXPIRY_STEP));
    }
}

impl Member {
    fn bytes(&self) -> usize {
        let topics: usize = self.topics.iter().map(|name| TOPIC_BYTES + name.len()).sum();
        MEMBER_BYTES + self.rack.as_ref().map_or(0, String::len) + topics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAIL: Coordinated<'_> = Coordinated { name: "mail", term: Term::new(1) };
    const TIMEOUT: Duration = Duration::from_secs(45);

    fn members(members_max: usize, bytes_max: usize) -> Members {
        Members::new(Limits { timeout: TIMEOUT, members_max, bytes_max })
    }

    fn beat(member: &str, epoch: i32) -> Heartbeat<'_> {
        let topics = (epoch == JOINS).then(|| ["jobs".to_owned()].into());
        Heartbeat { member, epoch, rack: None, topics, client_id: String::new(), host: String::new() }
    }

    /// Handles a heartbeat while the topic has this many partitions.
    fn told(
        members: &mut Members,
        id: &str,
        epoch: i32,
        partitions: usize,
        now: Instant,
    ) -> Result<(i32, bool), Refusal> {
        assert_eq!(*members.heartbeat(MAIL, beat(id, epoch), now)?, ["jobs"]);
        members.assign(MAIL.name, id, &vec![(TopicId::from_bytes([1; 16]), partitions)])
    }

    #[test]
    fn partitions_are_told_until_a_heartbeat_confirms_them() {
        let (mut members, now) = (members(10, usize::MAX), Instant::now());
        assert_eq!(told(&mut members, "a", JOINS, 1, now), Ok((1, true)));
        assert_eq!(told(&mut members, "a", 1, 1, now), Ok((1, false)));
        assert_eq!(told(&mut members, "a", 1, 2, now), Ok((2, true)));
        // That response is lost, and so is the next one.
        assert_eq!(told(&mut members, "b", JOINS, 2, now), Ok((3, true)));
        assert_eq!(told(&mut members, "a", 1, 2, now), Ok((3, true)));
        assert_eq!(told(&mut members, "a", 1, 2, now), Ok((3, true)));
        assert_eq!(told(&mut members, "a", 3, 2, now), Ok((3, false)));
        for epoch in [1, 2, 4] {
            assert_eq!(told(&mut members, "a", epoch, 2, now), Err(Refusal::OtherEpoch));
        }
        assert_eq!(told(&mut members, "a", JOINS, 2, now), Ok((3, true)));
    }

    #[test]
    fn silent_member_is_removed_after_the_timeout() {
        let (mut members, start) = (members(10, usize::MAX), Instant::now());
        assert!(["a", "b"].iter().all(|id| told(&mut members, id, JOINS, 1, start).is_ok()));
        assert_eq!(told(&mut members, "b", 2, 1, start + TIMEOUT / 2), Ok((2, false)));
        assert_eq!(told(&mut members, "a", 1, 1, start + TIMEOUT), Err(Refusal::UnknownMember));
        assert_eq!(told(&mut members, "b", 2, 1, start + TIMEOUT), Ok((3, false)));
        assert!(members.group(MAIL, start + 2 * TIMEOUT).is_none());
        assert_eq!((members.bytes, members.expiry_at), (0, None));
    }

    #[test]
    fn members_of_an_earlier_leadership_are_unknown() {
        let (mut members, now) = (members(10, usize::MAX), Instant::now());
        assert!(told(&mut members, "a", JOINS, 1, now).is_ok());
        let later = Coordinated { term: Term::new(3), ..MAIL };
        assert_eq!(members.heartbeat(later, beat("a", 1), now), Err(Refusal::UnknownMember));
        assert_eq!(members.bytes, 0);
    }

    #[test]
    fn full_group_or_memory_refuses_only_new_members() {
        for (mut members, refusal) in
            [(members(1, usize::MAX), Refusal::GroupFull), (members(10, 2 * MEMBER_BYTES), Refusal::MemoryFull)]
        {
            let now = Instant::now();
            assert!(told(&mut members, "a", JOINS, 1, now).is_ok());
            assert_eq!(told(&mut members, "b", JOINS, 1, now), Err(refusal));
            assert!(told(&mut members, "a", JOINS, 1, now).is_ok());
            assert_eq!(members.leave(MAIL, "b", now), Err(Refusal::UnknownMember));
            assert_eq!(members.leave(MAIL, "a", now), Ok(()));
            assert!(told(&mut members, "b", JOINS, 1, now).is_ok());
        }
    }
}
