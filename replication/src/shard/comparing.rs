//! Compares the replicas of a shard with the other voters of their groups, in the background and at a limited rate.
//!
//! ```text
//!   one step:   read an excerpt -> send its sum to a voter -> that reads the same offsets -> judge its answer
//! ```
//! A replica judges only itself, by the rules of [`crate::comparison`]. If it is outvoted, it stops, and its files are
//! set aside. The controller then replaces it like any lost replica.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::levels::gates;
use flowstone_protocol::{Error, Offset};
use flowstone_storage::{Excerpt, ExcerptTicket, Fingerprints, ReadError};

use super::Shard;
use super::scrub::{NEXT_REPLICAS_AFTER, REPLICAS_AT_ONCE};
use super::state::comparing::{Stage, Sweep, Turn};
use super::state::slot::State;
use crate::comparison::{Comparison, Finding, Progress, Standing, Verdict};
use crate::effects::Ended;
use crate::port::Message;
use crate::replica::Replica;
use crate::reply::Reply;
use crate::state_machine::Machine;
use crate::status_cell::Compared;
use crate::transport::{PullAnswer, PullRequest, PullWhat};
use crate::workers::JobKind;

/// Number of bytes after which a comparison ends if it can, so that a long log does not keep the others waiting.
const TURN_BYTES: u64 = 16 << 20;
/// Pause before a step is repeated, because one of the two replicas was behind.
const STALLED_PAUSE: Duration = Duration::from_millis(100);
/// Number of such repetitions after which the next voter is asked.
const STALLS_MAX: u32 = 5;

impl<M: Machine> Shard<M> {
    /// Takes the next step of the current turn, or looks for a replica with records to compare, once the timer has
    /// expired.
    pub(super) fn compare_if_due(&mut self) {
        if self.comparing.at.take_if(|at| *at <= self.now).is_none() || self.stopping.is_some() {
            return;
        }
        if let Some(turn) = self.comparing.turn.take() {
            return self.read_own_excerpt(turn);
        }
        for _ in 0..REPLICAS_AT_ONCE {
            if self.comparing.slot as usize >= self.slots.len() {
                return self.comparing.end_round(self.now);
            }
            if let Some(turn) = self.begin_turn().and_then(|turn| self.unless_decided(turn)) {
                return self.read_own_excerpt(turn);
            }
            self.comparing.slot += 1;
        }
        self.comparing.at = Some(self.now + NEXT_REPLICAS_AFTER);
    }

    /// Forgets how far the replica at `index` was compared. Its files may have changed while it was not open.
    pub(super) fn forget_comparisons(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.sweep = Sweep::default();
        slot.status.set_compared(Compared::default());
    }

    /// Begins the turn of the next replica; `None` if it has nothing to compare, or cannot do so now.
    fn begin_turn(&mut self) -> Option<Box<Turn>> {
        let slot = &mut self.slots[self.comparing.slot as usize];
        let State::Running(replica) = &slot.state else { return None };
        let may_ask = gates::COMPARED_REPLICAS.is_open_at(self.shared.feature_level.load(Ordering::Relaxed));
        // Without a leader, a replica does not know how much of its log is committed.
        if slot.closing.is_some() || replica.leader().is_none() || !(may_ask || replica.is_only_voter()) {
            return None;
        }
        let (end, compared) = (replica.status().last_stable_offset, slot.status.compared());
        if slot.sweep.goal.is_none() && self.comparing.is_sweep_due(compared.at, self.now) {
            slot.sweep = Sweep { next: Offset::ZERO, goal: Some((self.now, end)) };
        }
        if slot.sweep.goal.is_none() && slot.sweep.next >= end {
            return None;
        }
        let own = slot.spec.replica;
        let mut voters: Vec<_> = replica.membership().all_voters().collect();
        // Each replica begins with its successor, which spreads the reads evenly.
        voters.sort_unstable_by_key(|voter| (*voter < own, *voter));
        let is_voter = voters.contains(&own);
        let others = voters.iter().filter(|voter| **voter != own);
        let offsets = slot.sweep.next..end;
        Some(Box::new(Turn {
            began: self.now,
            standing: Standing { voters: voters.len(), is_voter, was_disputed: compared.disputed.is_some() },
            others: others.filter_map(|&voter| Some((slot.places.broker_of(voter)?, voter))).collect(),
            findings: Vec::new(),
            comparison: Comparison::of(offsets.clone()),
            offsets,
            bytes: 0,
            stalls: 0,
        }))
    }

    /// Returns the replica whose turn it is, unless it has stopped or was opened again since the turn began.
    fn replica_of(&self, turn: &Turn) -> Option<&Replica<M>> {
        let slot = &self.slots[self.comparing.slot as usize];
        let State::Running(replica) = &slot.state else { return None };
        (slot.running_since < turn.began && slot.closing.is_none() && self.stopping.is_none()).then_some(&**replica)
    }

    fn read_own_excerpt(&mut self, turn: Box<Turn>) {
        let (wanted, max_bytes) = (turn.comparison.wanted(), self.comparing.piece_bytes());
        let ticket = self.replica_of(&turn).map(|replica| excerpt_of(replica, wanted, max_bytes));
        let Some(Ok(ticket)) = ticket else { return self.end_step(None, Duration::ZERO) };
        let reply = self.report_stage(turn, Stage::Read);
        self.read_on_pool(self.comparing.slot, || ticket.run().map(Box::new), reply);
    }

    /// Returns a reply that gives the turn back to this shard, with the result of a stage.
    fn report_stage<T: 'static>(&self, turn: Box<Turn>, stage: impl FnOnce(T) -> Stage + Send + 'static) -> Reply<T> {
        let port = Arc::clone(&self.port);
        Reply::new(move |result| drop(port.inbox.report(Message::Compared { turn, stage: stage(result) })))
    }

    pub(super) fn on_compared(&mut self, turn: Box<Turn>, stage: Stage) {
        if self.replica_of(&turn).is_none() {
            return self.end_step(None, Duration::ZERO);
        }
        match stage {
            Stage::Read(Ok(own)) => self.ask_voter(turn, own),
            // Damage is being repaired. The next round tries again.
            Stage::Read(Err(_)) => self.end_step(None, Duration::ZERO),
            Stage::Answered(own, answer) => self.on_fingerprints(turn, own, answer),
            Stage::Judged { progress, is_disputed, bytes } => self.on_judged(turn, progress, is_disputed, bytes),
        }
    }

    fn ask_voter(&mut self, turn: Box<Turn>, own: Box<Excerpt>) {
        let slot = &mut self.slots[self.comparing.slot as usize];
        if let State::Running(replica) = &mut slot.state {
            // The segment may have been replaced while it was read.
            replica.remove_replaced();
        }
        let (tp, (broker, of)) = (slot.spec.tp, turn.others[turn.findings.len()]);
        let Range { start: from, end: to } = own.offsets();
        let what = PullWhat::Fingerprints { from, to, max_bytes: self.comparing.piece_bytes(), sum: own.sum() };
        let reply = self.report_stage(turn, |answer| Stage::Answered(own, answer));
        self.shared.transport.pull(broker, PullRequest { tp, of, what }, reply);
    }

    fn on_fingerprints(&mut self, mut turn: Box<Turn>, own: Box<Excerpt>, answer: Result<PullAnswer, Error>) {
        let Ok(PullAnswer::Fingerprints { bytes, is_disputed }) = answer else {
            turn.add(Finding::Unknown);
            return self.end_step(Some(turn), self.comparing.pause_after(own.bytes()));
        };
        let port = Arc::clone(&self.port);
        let judge = move || {
            let other = Fingerprints::decode(&bytes);
            let progress = other.map_or(Progress::Stalled, |other| turn.judge(&own, &other));
            let stage = Stage::Judged { progress, is_disputed, bytes: own.bytes() };
            drop(port.inbox.report(Message::Compared { turn, stage }));
        };
        self.shared.workers.submit(JobKind::Read, Box::new(judge));
    }

    fn on_judged(&mut self, mut turn: Box<Turn>, progress: Progress, is_disputed: bool, bytes: u64) {
        self.port.counters.compared_bytes.fetch_add(bytes, Ordering::Relaxed);
        let (mut pause, reached) = (self.comparing.pause_after(bytes), turn.comparison.wanted().start);
        turn.bytes += bytes;
        match progress {
            Progress::Advanced if turn.bytes < TURN_BYTES || turn.comparison.has_unexplained() => turn.stalls = 0,
            Progress::Advanced | Progress::Equal => turn.add(Finding::EqualTo(reached)),
            Progress::Stalled if turn.stalls < STALLS_MAX => {
                turn.stalls += 1;
                pause += STALLED_PAUSE;
            }
            Progress::Stalled => turn.add(Finding::Unknown),
            Progress::Differs(difference) => {
                let (tp, (broker, _)) =
                    (self.slots[self.comparing.slot as usize].spec.tp, turn.others[turn.findings.len()]);
                tracing::warn!(%tp, offset = %difference.offset, %broker, "the replica of another broker has other records");
                self.port.counters.differences.fetch_add(1, Ordering::Relaxed);
                turn.add(Finding::Differs { difference, is_disputed });
            }
        }
        self.end_step(Some(turn), pause);
    }

    /// Schedules the next step of `turn` after `pause`, or that of the next replica if the turn is over.
    fn end_step(&mut self, turn: Option<Box<Turn>>, pause: Duration) {
        self.comparing.turn = turn.and_then(|turn| self.unless_decided(turn));
        self.comparing.slot += u32::from(self.comparing.turn.is_none());
        self.comparing.at = Some(self.now + pause);
    }

    /// Acts on the verdict of `turn`, or returns the turn if a further voter can change that verdict.
    fn unless_decided(&mut self, turn: Box<Turn>) -> Option<Box<Turn>> {
        let index = self.comparing.slot;
        let verdict = match turn.offsets.is_empty() {
            true => Verdict::ConfirmedTo(turn.offsets.end),
            false => turn.standing.verdict(&turn.findings, turn.offsets.end),
        };
        match verdict {
            Verdict::ConfirmedTo(to) => self.on_confirmed(index, &turn, to),
            Verdict::Outvoted(offset) => self.give_up_replica(index, offset),
            _ if turn.findings.len() < turn.others.len() => return Some(turn),
            Verdict::Disputed(offset) => {
                let slot = &self.slots[index as usize];
                let (disputed, serves_anyway) = (Some(offset), slot.spec.internal);
                slot.status.set_compared(Compared { disputed, serves_anyway, ..slot.status.compared() });
                self.comparing.is_again_soon |= !turn.standing.was_disputed;
            }
            Verdict::Unknown => {}
        }
        None
    }

    fn on_confirmed(&mut self, index: u32, turn: &Turn, to: Offset) {
        let slot = &mut self.slots[index as usize];
        // Another replica may have asked for a comparison from further back meanwhile.
        if slot.sweep.next == turn.offsets.start {
            slot.sweep.next = slot.sweep.next.max(to);
        }
        let (next, mut compared) = (slot.sweep.next, slot.status.compared());
        compared.disputed = compared.disputed.filter(|offset| *offset >= next);
        if let Some((began, _)) = slot.sweep.goal.take_if(|(_, end)| *end <= next) {
            compared.at = Some(began);
        }
        slot.status.set_compared(compared);
        self.comparing.is_again_soon |= slot.sweep.goal.is_some();
        for (&(broker, of), finding) in turn.others.iter().zip(&turn.findings) {
            if let Finding::Differs { difference, .. } = finding {
                let request = PullRequest { tp: slot.spec.tp, of, what: PullWhat::Recheck { from: difference.offset } };
                // If the request is lost, that replica's next sweep finds the difference.
                self.shared.transport.pull(broker, request, Reply::new(drop));
            }
        }
    }

    fn give_up_replica(&mut self, index: u32, offset: Offset) {
        self.apply_skipped_heartbeats(index);
        self.stop_in_doubt(index, Ended::Outvoted { offset });
    }

    /// Makes the replica at `index` compare its records from `from` on again, because a majority may have others.
    pub(super) fn serve_recheck(&mut self, index: u32, from: Offset, reply: Reply<Result<PullAnswer, Error>>) {
        let slot = &mut self.slots[index as usize];
        slot.sweep.next = slot.sweep.next.min(from);
        let is_disputed = slot.status.compared().disputed.is_some();
        reply.send(Ok(PullAnswer::Fingerprints { bytes: Bytes::new(), is_disputed }));
    }

    /// Answers another replica whose batches at `offsets` have the sum `sum`.
    pub(super) fn serve_fingerprints(
        &self,
        index: u32,
        (offsets, max_bytes, sum): (Range<Offset>, u32, u64),
        reply: Reply<Result<PullAnswer, Error>>,
    ) {
        let slot = &self.slots[index as usize];
        let State::Running(replica) = &slot.state else { return reply.send(Err(super::gone())) };
        let (ticket, is_disputed) =
            (excerpt_of(replica, offsets, max_bytes), slot.status.compared().disputed.is_some());
        let read = move || {
            let excerpt = ticket?.run()?;
            let answer = if excerpt.sum() == sum { excerpt.without_records() } else { excerpt.fingerprints() };
            Ok(PullAnswer::Fingerprints { bytes: answer.encode(), is_disputed })
        };
        self.read_on_pool(index, read, reply);
    }
}

fn excerpt_of<M: Machine>(
    replica: &Replica<M>,
    offsets: Range<Offset>,
    max_bytes: u32,
) -> Result<ExcerptTicket, ReadError> {
    let stable_end = replica.status().last_stable_offset;
    let aborted =
        |offsets: Range<Offset>| replica.machine().aborted_transactions(offsets.start, offsets.end, usize::MAX);
    replica.log().excerpt(offsets, max_bytes as usize, stable_end, aborted)
}
