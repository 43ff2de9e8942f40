//! `Draft`: working copy of a consumer group. A coordinator command edits the draft, which then yields the log records
//! for those edits. Only changed members are copied, so changing one member is cheap even in a group of a thousand.
//!
//! The result of a draft is always a group whose partitions the coordinator assigns. Only a conversion drafts a classic
//! group that has members.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicPartition};

use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::super::records::{GroupLogRecord, show_group, show_member};
use super::super::state::{Group, GroupTable, Member};
use super::elected;

/// Maximum total size of the metadata of a group's members, mainly topic names, in bytes. The limit exists because one
/// command may rewrite the log records of all members, and the size of a command's records is limited.
const WORD_BYTES_MAX: usize = 8 << 20;

pub(super) struct Draft<'a> {
    name: Arc<str>,
    /// Assignor of groups whose members request none.
    default_assignor: &'a str,
    /// The group before the command; `None` if the group is new.
    base: Option<&'a Group>,
    /// The consumer group's state with the edits of this draft applied. Edits to members are in the field `members`.
    group: Group,
    /// Changed members by id; `None` for removed ones.
    members: BTreeMap<Arc<str>, Option<Member>>,
    /// New owner of each partition whose owner changed in this working copy of the consumer group. The value is a
    /// member id, or `None` if the partition now has no owner. The field `targets` stores changes to the target
    /// assignment in the same form.
    holders: HashMap<TopicPartition, Option<Arc<str>>>,
    targets: HashMap<TopicPartition, Option<Arc<str>>>,
    /// Partitions that may have no owner after the edits to this working copy of the consumer group. If such a
    /// partition has no owner, the method `give` assigns it according to the target assignment.
    loose: Vec<TopicPartition>,
    count: usize,
    /// Total size in bytes of all members' strings, such as client ids and topic names.
    word_bytes: usize,
    now: Timestamp,
}

impl<'a> Draft<'a> {
    /// Starts a draft of the group `name`, which may be new.
    pub(super) fn of(table: &'a GroupTable, name: &Arc<str>, now: Timestamp) -> Self {
        let (base, default_assignor) = (table.group(name), table.rules().assignor.as_str());
        let mut group = Group::new(base.map_or(default_assignor, |base| &base.assignor), now);
        if let Some(base) = base {
            (group.epoch, group.assigned_epoch) = (base.epoch, base.assigned_epoch);
            (group.empty_since, group.changed_at) = (base.empty_since, base.changed_at);
        }
        Self {
            name: Arc::clone(name),
            default_assignor,
            base,
            group,
            members: BTreeMap::new(),
            holders: HashMap::new(),
            targets: HashMap::new(),
            loose: Vec::new(),
            count: base.map_or(0, |base| base.members.len()),
            word_bytes: base.map_or(0, Group::word_bytes),
            now,
        }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.group.epoch
    }

    /// Increments the group epoch, because members or subscriptions have changed.
    pub(super) fn grow(&mut self) {
        self.group.epoch += 1;
    }

    /// Raises the group epoch to at least `epoch`, the last epoch of a removed member. This ensures that the member
    /// gets an unused epoch if it rejoins under its old id.
    pub(super) fn grow_past(&mut self, epoch: i32) {
        self.group.epoch = self.group.epoch.max(epoch);
    }

    /// Raises the group epoch to at least the highest member epoch of all static members. A joining member starts at
    /// the next group epoch. So a fenced static member that rejoins never gets an epoch that it had before.
    ///
    /// A static member's epoch can exceed the group epoch: the member epoch is bumped whenever a new member takes over
    /// the instance id.
    pub(super) fn grow_past_displaced(&mut self) {
        let members = self.base.into_iter().flat_map(|base| base.members.values());
        let highest = members.filter(|member| !member.instance.is_empty()).map(|member| member.epoch).max();
        self.grow_past(highest.unwrap_or_default());
    }

    /// Checks the total size of the group members' metadata, such as client ids and subscribed topic names.
    ///
    /// # Errors
    /// `GROUP_FULL` if the metadata exceeds the limit, and this draft has made it larger.
    pub(super) fn check_words(&self) -> Result<(), Error> {
        let before = self.base.map_or(0, Group::word_bytes);
        if self.word_bytes <= WORD_BYTES_MAX || self.word_bytes <= before {
            return Ok(());
        }
        let what = format!(
            "the subscriptions and member metadata of group `{}` exceed the limit of {WORD_BYTES_MAX} bytes; \
             subscribe by a pattern, or run fewer consumers",
            self.name
        );
        Err(Error::new(ErrorCode::GroupFull, what))
    }

    /// Records that the members' target assignments are up to date for the current group epoch.
    pub(super) fn assigned(&mut self) {
        self.group.assigned_epoch = self.group.epoch;
    }

    pub(super) fn member(&self, id: &str) -> Option<&Member> {
        match self.members.get(id) {
            Some(changed) => changed.as_ref(),
            None => self.base?.members.get(id).map(|member| &**member),
        }
    }

    pub(super) fn holder(&self, tp: TopicPartition) -> Option<&Arc<str>> {
        match self.holders.get(&tp) {
            Some(changed) => changed.as_ref(),
            None => self.base?.holder(tp),
        }
    }

    fn target(&self, tp: TopicPartition) -> Option<&Arc<str>> {
        match self.targets.get(&tp) {
            Some(changed) => changed.as_ref(),
            None => self.base?.target(tp),
        }
    }

    /// Sets the state of the group member `id` to `after`, or removes the member if `after` is `None`.
    pub(super) fn put(&mut self, id: &Arc<str>, after: Option<Member>) {
        let before = self.member(id).cloned();
        if let Some(before) = &before {
            for tp in before.owned.iter().chain(&before.revoking) {
                if self.holder(*tp).is_some_and(|holder| holder == id) {
                    self.holders.insert(*tp, None);
                    self.loose.push(*tp);
                }
            }
            for tp in &before.target {
                if self.target(*tp).is_some_and(|target| target == id) {
                    self.targets.insert(*tp, None);
                }
            }
        }
        if let Some(after) = &after {
            for tp in after.owned.iter().chain(&after.revoking) {
                self.holders.insert(*tp, Some(Arc::clone(id)));
            }
            for tp in &after.target {
                self.targets.insert(*tp, Some(Arc::clone(id)));
                self.loose.push(*tp);
            }
        }
        self.word_bytes += after.as_ref().map_or(0, Member::word_bytes);
        self.word_bytes -= before.as_ref().map_or(0, Member::word_bytes);
        self.count = self.count + usize::from(after.is_some()) - usize::from(before.is_some());
        self.group.empty_since = match (self.count, self.group.empty_since) {
            (0, None) => Some(self.now),
            (0, since) => since,
            _ => None,
        };
        self.members.insert(Arc::clone(id), after);
    }

    /// Assigns each unowned partition to the group member whose target assignment contains it. A classic member gets
    /// nothing here: a new epoch would fence it, so it takes its partitions when it joins.
    pub(super) fn give(&mut self) {
        let mut gifts: BTreeMap<Arc<str>, Vec<TopicPartition>> = BTreeMap::new();
        let mut loose = std::mem::take(&mut self.loose);
        loose.sort_unstable();
        loose.dedup();
        for tp in loose {
            let is_free =
                self.holder(tp).is_none() || (is_injected(Bug::GiveTwice) && self.holder(tp) != self.target(tp));
            if is_free
                && let Some(target) = self.target(tp).cloned()
                && !self.member(&target).is_some_and(Member::is_classic)
            {
                self.holders.insert(tp, Some(Arc::clone(&target)));
                gifts.entry(target).or_default().push(tp);
            }
        }
        for (id, gift) in gifts {
            let Some(mut member) = self.member(&id).cloned() else { continue };
            member.owned.extend(&gift);
            member.owned.sort_unstable();
            member.previous_epoch = member.epoch;
            member.epoch = (member.epoch + 1).max(self.group.epoch);
            if let Some(given_at) = &mut member.given_at {
                given_at.extend(gift.into_iter().map(|tp| (tp, member.epoch)));
            }
            self.members.insert(id, Some(member));
        }
    }

    /// Sets the group's assignor to the one that most members request now.
    pub(super) fn elect(&mut self) {
        let unchanged = self.base.into_iter().flat_map(|base| &base.members);
        let unchanged = unchanged.filter(|(id, _)| !self.members.contains_key(*id)).map(|(_, member)| &**member);
        let changed = self.members.values().flatten();
        match elected(unchanged.chain(changed), &self.group.assignor) {
            Some(assignor) => self.group.assignor = assignor.to_owned(),
            // Members that do not request `tasks` report no readiness, so no task would ever move.
            None if self.group.has_tasks() && self.count > 0 => self.group.assignor = self.default_assignor.to_owned(),
            None => {}
        }
    }

    /// Returns the log records that store the pending changes to the consumer group. The record for the group comes
    /// before the records for its members.
    pub(super) fn into_records(self) -> Vec<GroupLogRecord> {
        let group = &self.group;
        let is_as_before = self.base.is_some_and(|base| {
            (base.epoch, base.assigned_epoch, &base.assignor, base.empty_since, &base.classic)
                == (group.epoch, group.assigned_epoch, &group.assignor, group.empty_since, &group.classic)
        });
        let mut records = Vec::with_capacity(self.members.len() + 1);
        if !is_as_before {
            records.push(show_group(&self.name, Some(group)));
        }
        for (id, member) in &self.members {
            let base = self.base.and_then(|base| base.members.get(id)).map(|base| &**base);
            if base != member.as_ref() {
                records.push(show_member(&self.name, id, member.as_ref()));
            }
        }
        records
    }
}
