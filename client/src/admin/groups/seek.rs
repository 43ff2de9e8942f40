//! Plans to move a consumer group relative to committed offsets: its own, or those of another group.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::BoxFuture;

use super::MemberPartition;
use super::reset::{Boundary, OffsetChange, ResetTo, select};
use super::shift::{SHIFT_MAX, backwards, forwards};
use crate::admin::Admin;
use crate::consumer::ConsumerRecord;
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{OffsetInfo, OffsetSpec};
use crate::scan::Scan;

/// Number of partitions that one note names.
const NAMED_MAX: usize = 10;

/// Where a consumer group should continue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SeekTo {
    /// A position in each partition.
    Position(ResetTo),
    /// This many records after the committed offset of each partition, or before it if negative; a million at most.
    /// Only records that a reader of committed records gets are counted.
    Shift(i64),
    /// The committed offsets of this other group.
    Group(String),
}

/// What moving a consumer group would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeekPlan {
    /// The changes, sorted by topic and partition.
    pub changes: Vec<OffsetChange>,
    /// Partitions that stay as they are, because there is no committed offset to shift or to copy.
    pub untouched: Vec<MemberPartition>,
    /// The first ten records that a shift skips.
    pub skipped: Vec<ConsumerRecord>,
    /// Sentences that name the untouched partitions, those where the move stops early, and other surprises.
    pub notes: Vec<String>,
    /// Set if the group does not exist, and its name looks like a slip for this group's, which reads one of the topics.
    pub probably_meant: Option<String>,
}

/// Committed offsets by topic and partition.
type Committed = BTreeMap<(String, i32), i64>;

/// Returns whether `typed` is `name` with one slip of the finger. Siblings are no slips: they differ in a number, as
/// `worker-2` does, or in a word of one or two letters, as `billing-eu` does.
fn is_slip(typed: &str, name: &str) -> bool {
    let long_words = |text: &str| -> String {
        text.split(|letter: char| !letter.is_alphabetic()).filter(|word| word.chars().count() > 2).collect()
    };
    typed.eq_ignore_ascii_case(name)
        || (strsim::osa_distance(typed, name) == 1 && long_words(typed) != long_words(name))
}

impl Admin {
    /// Like [`plan_reset`](Self::plan_reset), but can also shift a group or copy the offsets of another one. Without
    /// `topics`, these cover the topics that have an offset to shift or to copy. A shift reads the records that it
    /// passes, for a minute at most.
    ///
    /// # Errors
    /// As [`plan_reset`](Self::plan_reset); `UNKNOWN_GROUP` if there is no offset to shift or to copy;
    /// `INVALID_REQUEST` for a shift that is too large.
    pub async fn plan_seek(&self, group: &str, to: &SeekTo, topics: &[String], partitions: &[i32]) -> Result<SeekPlan> {
        self.plan_seek_boxed(group, to, topics, partitions).await
    }

    #[inline(never)]
    fn plan_seek_boxed<'a>(
        &'a self,
        group: &'a str,
        to: &'a SeekTo,
        topics: &'a [String],
        partitions: &'a [i32],
    ) -> BoxFuture<'a, Result<SeekPlan>> {
        Box::pin(async move {
            let invalid = |message: String| Err(Error::new(ErrorCode::InvalidRequest, message));
            let (source, shift) = match to {
                SeekTo::Position(to) => {
                    let changes = self.plan_reset(group, *to, topics, partitions).await?;
                    let notes = self.position_notes(*to, &changes).await?;
                    let probably_meant = self.probably_meant(group, &changes).await?;
                    return Ok(SeekPlan { changes, notes, probably_meant, ..SeekPlan::default() });
                }
                SeekTo::Shift(by) if by.unsigned_abs() > SHIFT_MAX => {
                    return invalid(format!(
                        "a shift is {SHIFT_MAX} records at most; give an offset or a time instead"
                    ));
                }
                SeekTo::Group(other) if other == group => {
                    return invalid(format!("group {group} already has its own offsets; name another group"));
                }
                SeekTo::Shift(by) => (group, Some(*by)),
                SeekTo::Group(other) => (other.as_str(), None),
            };
            let (found, untouched) = self.offsets_of(source, topics, partitions).await?;
            let mut plan = SeekPlan { untouched, ..SeekPlan::default() };
            if let Some(by) = shift {
                let mut scan = Scan::new(&self.cluster)?;
                for (log, from) in &found {
                    plan.changes.push(match by {
                        ..0 => backwards(&mut scan, log, *from, -by).await?,
                        0.. => forwards(&mut scan, log, *from, by, &mut plan.skipped).await?,
                    });
                }
            } else {
                plan.changes = self.copies(group, &found).await?;
            }
            plan.notes = notes(&plan, source);
            Ok(plan)
        })
    }

    async fn probably_meant(&self, group: &str, changes: &[OffsetChange]) -> Result<Option<String>> {
        if changes.iter().any(|change| change.from.is_some()) {
            return Ok(None);
        }
        let known = self.survey_groups(None).await?.items;
        if known.iter().any(|it| it.group == group) {
            return Ok(None);
        }
        let topics: BTreeSet<&str> = changes.iter().map(|change| change.topic.as_str()).collect();
        let readers = known.into_iter().filter(|it| it.topics.iter().any(|read| topics.contains(read.topic.as_str())));
        Ok(readers.map(|it| it.group).find(|name| is_slip(group, name)))
    }

    /// Says where moving to a position does something that its user may not expect.
    async fn position_notes(&self, to: ResetTo, changes: &[OffsetChange]) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        // Eight digits are more likely a date.
        if let ResetTo::Timestamp(ms @ 10_000_000..100_000_000) = to {
            notes.push(format!("{ms} counts as milliseconds, and is in 1970; write a date as 2026-01-31T00:00:00Z"));
        }
        let queries: Vec<_> = changes.iter().map(|it| (it.topic.as_str(), it.partition, OffsetSpec::End)).collect();
        let logs = self.list_offsets_linearizable(&queries).await?;
        let passed = changes.iter().zip(&logs).filter(|(change, log)| change.to > log.last_stable_offset);
        let passed = named(passed.map(|(it, _)| format!("{}/{}", it.topic, it.partition)).collect());
        notes.extend(passed.map(|names| format!("the group skips records of an open transaction in {names}")));
        Ok(notes)
    }

    async fn committed_by(&self, group: &str) -> Result<Committed> {
        let offsets = self.describe_group(group).await?.offsets.into_iter();
        // A deleted topic has no name.
        Ok(offsets.filter(|it| !it.topic.is_empty()).map(|it| ((it.topic, it.partition), it.offset)).collect())
    }

    /// Returns the chosen partitions in which `group` has an offset, each with that offset, and the other chosen ones.
    async fn offsets_of(
        &self,
        group: &str,
        topics: &[String],
        partitions: &[i32],
    ) -> Result<(Vec<(OffsetInfo, i64)>, Vec<MemberPartition>)> {
        let committed = self.committed_by(group).await?;
        let mut names: BTreeSet<&str> = topics.iter().map(String::as_str).collect();
        if names.is_empty() {
            names.extend(committed.keys().map(|(topic, _)| topic.as_str()));
        }
        let mut places = BTreeSet::new();
        for topic in names {
            let count = self.cluster.ask_for_topic(topic).await?.partition_count();
            places.extend((0..count).map(|partition| (topic, partition)));
        }
        if !places.is_empty() {
            select(group, &mut places, partitions)?;
        }
        let (mut queries, mut offsets, mut untouched) = (Vec::new(), Vec::new(), Vec::new());
        for (topic, partition) in places {
            if let Some(offset) = committed.get(&(topic.to_owned(), partition)) {
                queries.push((topic, partition, OffsetSpec::End));
                offsets.push(*offset);
            } else {
                untouched.push(MemberPartition { topic: topic.to_owned(), partition });
            }
        }
        if queries.is_empty() {
            let message = format!("group {group} has no committed offset in the chosen partitions; give a position");
            return Err(Error::new(ErrorCode::UnknownGroup, message));
        }
        let logs = self.list_offsets_linearizable(&queries).await?;
        Ok((logs.into_iter().zip(offsets).collect(), untouched))
    }

    /// Returns the changes that give `group` these offsets, or the nearest ones that the partitions have.
    async fn copies(&self, group: &str, offsets: &[(OffsetInfo, i64)]) -> Result<Vec<OffsetChange>> {
        let own = match self.committed_by(group).await {
            // A reset creates the group.
            Err(error) if error.code() == ErrorCode::UnknownGroup => Committed::new(),
            own => own?,
        };
        let mut changes = Vec::new();
        for (log, offset) in offsets {
            let (to, stopped_at) = match *offset {
                offset if offset < log.log_start => (log.log_start, Some(Boundary::Start)),
                offset if offset > log.high_watermark => (log.high_watermark, Some(Boundary::End)),
                offset => (offset, None),
            };
            let from = own.get(&(log.topic.clone(), log.partition)).copied();
            changes.push(OffsetChange { stopped_at, ..OffsetChange::new(log, from, to) });
        }
        self.count_records(&mut changes).await?;
        Ok(changes)
    }
}

/// `source` is the group whose offsets are shifted or copied.
fn notes(plan: &SeekPlan, source: &str) -> Vec<String> {
    let mut notes = Vec::new();
    for (boundary, place, why) in [
        (Boundary::Start, "the start of", "there are no earlier records"),
        (Boundary::End, "the end of", "there are no more records"),
        (Boundary::OpenTransaction, "an open transaction in", "it is not known yet which records follow"),
    ] {
        let stopped = plan.changes.iter().filter(|it| it.stopped_at == Some(boundary));
        let stopped = named(stopped.map(|it| format!("{}/{}", it.topic, it.partition)).collect());
        notes.extend(stopped.map(|names| format!("the move stops at {place} {names}: {why}")));
    }
    let untouched = named(plan.untouched.iter().map(|it| format!("{}/{}", it.topic, it.partition)).collect());
    notes.extend(untouched.map(|names| format!("nothing changes in {names}: group {source} has no offset there")));
    notes
}

/// Joins the first names. Returns `None` if there are none.
fn named(names: Vec<String>) -> Option<String> {
    match names.len() {
        0 => None,
        1..=NAMED_MAX => Some(names.join(", ")),
        count => Some(format!("{} and {} more", names[..NAMED_MAX].join(", "), count - NAMED_MAX)),
    }
}
