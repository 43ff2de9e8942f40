//! `flowstone consume -g`: reads as a member of a consumer group. Commits only records that were printed.

use super::ends::{Ends, Goal};
use super::{ConsumeArgs, LOOK_EVERY, PATIENCE, Printing, places, shorter_than, start_at};
use crate::command_line::args::{Common, FlagSource};
use crate::failure::{Exit, Failure, Outcome, chain};
use crate::output::shell;
use crate::output::stdio::{remark, stdout_closed};
use crate::signals::StopSignals;
use crate::values::moment;
use crate::values::position::From;
use crate::values::topics::Topics;
use flowstone_client::{
    Admin, Client, Error, ErrorCode, GroupConsumer, GroupEvent, GroupEvents, Position, RecordBatch, Revocation,
};
use futures::FutureExt;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// Time between two commits while records arrive.
const COMMIT_EVERY: Duration = Duration::from_secs(1);
/// Interval at which this consumer checks how far the other group members have read.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Time allowed for the group to reassign a dead member's partitions after its session has expired.
const REASSIGNMENT: Duration = Duration::from_secs(5);
/// Maximum number of partitions that a message lists by name.
const NAMED_MAX: usize = 10;

pub(super) async fn run(
    client: &Client,
    args: &ConsumeArgs,
    group: &str,
    topics: &Topics,
    printing: Printing,
    common: &Common,
) -> Outcome {
    if !args.partitions.is_empty() {
        return Err(Failure::usage(
            "-p cannot be used with -g, because the group assigns the partitions; leave -p out",
        ));
    }
    // From here on, a signal makes the command commit the printed records and leave the group.
    let mut signals = StopSignals::new()?;
    let joined = async {
        // Fail at once if a topic does not exist, instead of waiting for it.
        let places = places(client, args, &topics.resolve(client).await?).await?;
        // An offset that no partition reaches is not an error here, because it is not used if the group has committed
        // offsets.
        let shorter = match args.from {
            From::Offset(offset) => shorter_than(client, offset, &places).await?.unwrap_or_default(),
            _ => Vec::new(),
        };
        let ends = Ends::look_up(client, args, places).await?;
        let mut member = client.group(group).topics(topics.names());
        if let Some(pattern) = topics.pattern() {
            member = member.pattern(pattern);
        }
        member = member.start_at(start_at(args.from)).isolation(args.isolation.to_client());
        if let Some(rack) = &args.rack {
            member = member.rack(rack);
        }
        Ok::<_, Failure>((member.commit_manually().join().await?, ends, shorter))
    };
    let (group, ends, shorter) = tokio::select! {
        biased;
        joined = joined => joined?,
        // Nothing was printed yet. Dropping the member leaves the group.
        () = signals.next() => return stopped(args),
    };
    let mut reading = Reading {
        patience: patience(common, group.session_timeout()),
        events: group.events(),
        group,
        printing,
        unprinted: None,
        ends,
        from: args.from,
        shorter,
        timeout: common.timeout,
        waiting_since: None,
        is_wait_reported: false,
        asked: None,
        admin: client.admin(),
        committed: Vec::new(),
        committed_starts: Vec::new(),
        progress_at: Instant::now(),
    };
    let done = tokio::select! {
        biased;
        () = signals.next() => stopped(args),
        () = stdout_closed() => Err(Failure::OutputClosed),
        done = reading.print_all() => done,
    };
    let decoded = reading.printing.undecoded.outcome();
    reading.finish(done, common.timeout).await.and(decoded)
}

/// Returns how long the consumer group may make no progress before the command fails: the command's timeout plus
/// `REASSIGNMENT`. If the user did not set `--timeout`, the timeout is at least `session_timeout`, so that the group
/// has time to notice a dead member and reassign its partitions.
fn patience(common: &Common, session_timeout: Duration) -> Duration {
    let timeout = match common.given.timeout {
        FlagSource::Unset => common.timeout.max(session_timeout),
        FlagSource::Variable | FlagSource::Flag => common.timeout,
    };
    timeout.saturating_add(REASSIGNMENT)
}

/// Returns the command's result after a stop signal such as Ctrl-C. With `-n`, `-e` or `--until`, the result is a
/// failure, because the command did not reach the requested end. Otherwise the result is success.
fn stopped(args: &ConsumeArgs) -> Outcome {
    match (args.count, Goal::new(args)) {
        (None, Goal::Never) => Ok(()),
        _ => Err(Failure::failed("interrupted before the end")),
    }
}

/// Formats partitions for a message: the first few by name, the rest as a count.
fn named(positions: &[&Position]) -> String {
    let names: Vec<_> =
        positions.iter().take(NAMED_MAX).map(|position| format!("{}/{}", position.topic, position.partition)).collect();
    match positions.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

struct Reading {
    /// Queue of rebalance events. Declared before `group` so that it is dropped before this member leaves the group: a
    /// queued `Revocation` holds up the rebalance until it is dropped.
    events: GroupEvents,
    group: GroupConsumer,
    printing: Printing,
    /// The batch whose schemas are being loaded. If the command ends meanwhile, it must not be committed.
    unprinted: Option<RecordBatch>,
    ends: Ends,
    /// Where to begin in partitions without a committed offset.
    from: From,
    /// End offsets of the partitions that end before the offset given with `--from`.
    shorter: Vec<Position>,
    timeout: Duration,
    /// How long the whole consumer group may make no progress before the command fails.
    patience: Duration,
    /// Start of the wait for the next record; `None` while records arrive.
    waiting_since: Option<Instant>,
    /// Whether the command has printed what it is waiting for.
    is_wait_reported: bool,
    /// When the command last checked the group's progress, and which stop offsets (from `-e` or `--until`) the group
    /// had not reached at that time.
    asked: Option<(Instant, Vec<Position>)>,
    admin: Admin,
    /// The group's committed offsets at the last check, for the partitions that it has not finished reading. If these
    /// offsets change, the group has made progress.
    committed: Vec<i64>,
    /// Positions that this member last committed because `--from OFFSET` was given. Remembered to avoid committing the
    /// same start offsets again.
    committed_starts: Vec<Position>,
    /// When any member of the group last made progress.
    progress_at: Instant,
}

impl Reading {
    /// Prints records until a stop condition is met. Stops after the number of records given with `-n`, or when the
    /// whole consumer group has reached the end position given with `-e` or `--until`.
    async fn print_all(&mut self) -> Outcome {
        let mut commit_at = tokio::time::Instant::now() + COMMIT_EVERY;
        while self.printing.left != Some(0) {
            self.release_revoked()?;
            let batch = match self.group.next_batch().now_or_never() {
                Some(batch) => batch,
                None => {
                    self.commit_printed()?;
                    commit_at = tokio::time::Instant::now() + COMMIT_EVERY;
                    if self.is_done().await {
                        return Ok(());
                    }
                    self.report_wait()?;
                    self.check_progress().await?;
                    match tokio::time::timeout(LOOK_EVERY, self.group.next_batch()).await {
                        Ok(batch) => batch,
                        Err(_) => continue,
                    }
                }
            };
            self.waiting_since = None;
            let Some(batch) = batch else { return Ok(()) };
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) if self.begins_at_end(&error) => continue,
                Err(error) => return Err(self.commit_printed().err().unwrap_or_else(|| Failure::from(error))),
            };
            self.printing.load_schemas(self.unprinted.insert(batch)).await?;
            if let Some(batch) = self.unprinted.take() {
                self.take(&batch)?;
            }
            if tokio::time::Instant::now() >= commit_at {
                self.commit_printed()?;
                commit_at = tokio::time::Instant::now() + COMMIT_EVERY;
            }
        }
        Ok(())
    }

    /// Seeks to the end of a partition if `error` says that the `--from` offset lies beyond that end. Returns whether
    /// the error was handled in this way.
    fn begins_at_end(&mut self, error: &Error) -> bool {
        let (Some(topic), Some(partition), From::Offset(offset)) = (error.topic(), error.partition(), self.from) else {
            return false;
        };
        let end = self.shorter.iter().find(|end| &*end.topic == topic && end.partition == partition);
        let is_beginning = self.group.position(topic, partition).is_ok_and(|position| position == offset);
        match end {
            Some(end) if is_beginning && error.code() == ErrorCode::OffsetOutOfRange => {
                self.group.seek(topic, partition, end.offset).is_ok()
            }
            _ => false,
        }
    }

    /// Prints a batch's records until a limit given with `-n`, `-e` or `--until` is reached. If records remain, seeks
    /// back to the first of them, so that the consumer does not commit past unprinted records.
    fn take(&mut self, batch: &RecordBatch) -> Outcome {
        let until = self.ends.until(batch.topic(), batch.partition());
        if let Some(next) = self.printing.take_until(batch, until)? {
            self.group.seek(batch.topic(), batch.partition(), next)?;
            if next >= until {
                self.group.pause(batch.topic(), batch.partition())?;
            }
        }
        Ok(())
    }

    /// Writes the buffered output, then commits the offsets of the printed records.
    fn commit_printed(&mut self) -> Outcome {
        self.printing.flush()?;
        // The result is ignored. If this commit fails, the last commit reports the error, or the partition belongs to
        // another member by then.
        drop(self.group.commit_async());
        Ok(())
    }

    /// Gives up the partitions that a rebalance has revoked, after committing the offsets of the records printed so
    /// far.
    fn release_revoked(&mut self) -> Outcome {
        let mut going: Vec<Revocation> = Vec::new();
        while let Some(Some(event)) = self.events.next().now_or_never() {
            if let GroupEvent::Revoking(revocation) = event {
                going.push(revocation);
            }
        }
        // The revocations are released when `going` is dropped, after the commit was sent.
        if going.is_empty() { Ok(()) } else { self.commit_printed() }
    }

    /// Returns whether the consumer group has reached the stop offset in every partition, including the partitions of
    /// other members. The partitions of a dead member stay unread until its session expires.
    async fn is_done(&mut self) -> bool {
        let Some(ends) = self.ends.positions() else { return false };
        if !self.group.is_settled() {
            return false;
        }
        let is_unread =
            |end: &Position| self.group.position(&end.topic, end.partition).is_ok_and(|position| position < end.offset);
        if ends.iter().any(is_unread) {
            return false;
        }
        if self.asked.as_ref().is_some_and(|(at, _)| at.elapsed() < ASK_EVERY) {
            return false;
        }
        // If the request fails, it is repeated later.
        let Ok(unread) = self.group.not_reached(&ends).await else { return false };
        if unread.is_empty() && self.awaits_reader(&ends).await {
            return false;
        }
        if !unread.is_empty() {
            self.commit_start(&ends).await;
            self.note_progress(&unread).await;
        }
        let is_done = unread.is_empty();
        self.asked = Some((Instant::now(), unread));
        is_done
    }

    /// Returns whether a partition that no member reads yet has a committed offset below its end. If the records in
    /// between were deleted, the end counts as reached, and only the member that reads from that offset learns of the
    /// loss. A member's first assignment may be empty.
    async fn awaits_reader(&mut self, ends: &[Position]) -> bool {
        let is_foreign = |end: &&Position| self.group.position(&end.topic, end.partition).is_err();
        let mut unowned: HashMap<(&str, i32), i64> =
            ends.iter().filter(is_foreign).map(|end| ((&*end.topic, end.partition), end.offset)).collect();
        if unowned.is_empty() {
            return false;
        }
        // If the request fails, it is repeated later.
        let Ok(described) = self.admin.describe_group(&self.group.group()).await else { return true };
        let own_id = self.group.member_id();
        for owned in described.members.iter().filter(|it| it.member_id != own_id).flat_map(|it| &it.owned) {
            unowned.remove(&(owned.topic.as_str(), owned.partition));
        }
        let mut offsets = described.offsets.iter();
        offsets.any(|it| unowned.get(&(it.topic.as_str(), it.partition)).is_some_and(|end| it.offset < *end))
    }

    /// Commits this member's current positions if `--from OFFSET` was given. Covers only the partitions that appear in
    /// `ends` and are assigned to this member.
    ///
    /// If a partition has no records after the `--from` offset, nothing is printed, so nothing else commits an offset
    /// for it. Without this commit, the other members would keep waiting for progress in that partition.
    async fn commit_start(&mut self, ends: &[Position]) {
        let own = |end: &Position| {
            let position = self.group.position(&end.topic, end.partition).ok()?;
            Some(Position::new(&end.topic, end.partition, position))
        };
        let own: Vec<Position> = ends.iter().filter_map(own).collect();
        if !matches!(self.from, From::Offset(_)) || own == self.committed_starts {
            return;
        }
        // If the commit fails, it is repeated after the next request for the positions of the other members.
        if let Ok(Ok(())) = tokio::time::timeout(PATIENCE, self.group.commit_positions(&own)).await {
            self.committed_starts = own;
        }
    }

    /// Sets the time of the last progress to now if the group has finished a partition or committed new offsets since
    /// the last check. `unread` lists the stop offsets (from `-e` or `--until`) that the group has not reached.
    async fn note_progress(&mut self, unread: &[Position]) {
        let Ok(described) = self.admin.describe_group(&self.group.group()).await else { return };
        let places: HashSet<(&str, i32)> = unread.iter().map(|end| (&*end.topic, end.partition)).collect();
        let offsets = described.offsets.iter().filter(|it| places.contains(&(it.topic.as_str(), it.partition)));
        let committed: Vec<i64> = offsets.map(|it| it.offset).collect();
        let is_same = self.asked.as_ref().is_some_and(|(_, before)| before == unread) && self.committed == committed;
        if !is_same {
            self.committed = committed;
            self.progress_at = Instant::now();
        }
    }

    /// Fails if the group has gone too long without advancing towards the stop offsets of `-e` or `--until`.
    async fn check_progress(&mut self) -> Outcome {
        let silence = self.waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        let silence = silence.min(self.progress_at.elapsed());
        if silence < self.patience {
            return Ok(());
        }
        let Some(ends) = self.ends.positions() else { return Ok(()) };
        let is_unread = |end: &&Position| match self.group.position(&end.topic, end.partition) {
            Ok(position) => position < end.offset,
            Err(_) => self.asked.as_ref().is_none_or(|(_, unread)| unread.contains(end)),
        };
        let unread: Vec<&Position> = ends.iter().filter(is_unread).collect();
        let group = self.group.group();
        let what = if unread.is_empty() {
            "has not confirmed its positions".to_owned()
        } else {
            format!("has not read {} to the end", named(&unread))
        };
        Err(Failure::new(
            Exit::Unreachable,
            format!(
                "group {group} {what}, and nothing has changed for {}; `flowstone group describe {}` shows which member \
                 is stuck, `flowstone doctor` which broker is down; --timeout waits longer",
                moment::span(i64::try_from(silence.as_millis()).unwrap_or(i64::MAX)),
                shell::quoted(&group)
            ),
        ))
    }

    /// Prints what the command is waiting for, after a second without records. Fails if an open transaction blocks
    /// reading for longer than the timeout.
    fn report_wait(&mut self) -> Outcome {
        let silence = self.waiting_since.get_or_insert_with(Instant::now).elapsed();
        // Other errors, such as a partition without a leader, are temporary.
        if let Some((error, since)) = self.group.delayed_by()
            && error.code() == ErrorCode::UnstableOffsets
            && silence.min(since.elapsed()) >= self.timeout
        {
            return Err(Failure::new(Exit::Unreachable, format!("{}; --timeout waits longer", chain(&error))));
        }
        // The client itself reports why partitions cannot be read, or are not assigned to this member yet.
        if silence < PATIENCE || self.is_wait_reported || !self.group.is_settled() || self.group.delayed_by().is_some()
        {
            return Ok(());
        }
        self.is_wait_reported = true;
        match &self.asked {
            Some((_, unread)) if !unread.is_empty() => {
                let places: Vec<_> = unread.iter().map(|end| format!("{}/{}", end.topic, end.partition)).collect();
                let group = self.group.group();
                remark(format_args!("waiting for other members of group {group} to read {}", places.join(", ")));
            }
            _ => remark(format_args!("waiting for {}", self.ends.waited_for(self.printing.left))),
        }
        Ok(())
    }

    /// Commits the offsets of the printed records and leaves the group. `done` is the result of consuming. If `done` is
    /// an error, returns that error even if committing or leaving fails too.
    async fn finish(mut self, done: Outcome, timeout: Duration) -> Outcome {
        // Records that could not be written to stdout are not committed.
        let mut printed = self.printing.flush();
        if let Some(first) = self.unprinted.as_ref().and_then(|batch| batch.get(0)) {
            printed =
                printed.and(self.group.seek(first.topic(), first.partition(), first.offset()).map_err(Failure::from));
        }
        let committed = match (&done, &printed) {
            (Err(Failure::OutputClosed), _) | (_, Err(_)) => Ok(()),
            _ => tokio::time::timeout(timeout, self.group.commit()).await.unwrap_or_else(|_| Ok(())),
        };
        let closed = self.group.close(timeout).await;
        done?;
        printed?;
        committed
            .map_err(|error| Failure::from(error).context("cannot commit the offsets of the last printed records"))?;
        closed?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    #[test]
    fn patience_covers_a_session_unless_timeout_is_given() {
        let mut common = Common::new("h:1", Duration::from_secs(10), Format::Table);
        assert_eq!(patience(&common, Duration::from_secs(45)), Duration::from_secs(50));
        assert_eq!(patience(&common, Duration::from_secs(6)), Duration::from_secs(15));
        common.given.timeout = FlagSource::Flag;
        assert_eq!(patience(&common, Duration::from_secs(45)), Duration::from_secs(15));
    }
}
