//! Carries out what operators ask for single jobs. A request stays here while it needs records that are being read.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_deliveries::OpenRecord;
use flowstone_protocol::{Error, ErrorCode, Offset};

use super::open::Open;
use super::{Context, Partition};
use crate::effects::Effect;
use crate::handling::{Action, Handling, TARGETS_MAX, Target, Verdict};
use crate::rules::Rules;
use crate::settlement::short_reason;
use crate::status::JobState;

/// Maximum number of a partition's requests that wait for reads. Further ones are refused.
const REQUESTS_MAX: usize = 64;
/// Time without progress after which a request stops waiting for its records.
const READ_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: u64,
    pub(super) deadline: Duration,
    handling: Handling,
    /// One for each target; `None` until it is decided.
    verdicts: Vec<Option<Verdict>>,
}

impl Partition {
    pub(crate) fn handle(&mut self, id: u64, handling: Handling, context: &mut Context<'_>) {
        if let Err(error) = self.check_request(&handling, context.rules) {
            context.effects.push(Effect::Handled { request: id, result: Err(error) });
            return;
        }
        let verdicts = vec![None; handling.targets.len()];
        self.requests.push(Request { id, deadline: context.now.monotonic + READ_WAIT, handling, verdicts });
    }

    fn check_request(&self, handling: &Handling, rules: &Rules) -> Result<(), Error> {
        if handling.targets.len() > TARGETS_MAX {
            let text = "the request names too many jobs; send them in several requests";
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        if self.requests.len() >= REQUESTS_MAX {
            return Err(Error::new(
                ErrorCode::Overloaded,
                "too many changes of jobs wait for their records; try again",
            ));
        }
        if matches!(handling.action, Action::DeadLetter(_)) && !rules.has_dead_letters {
            let text = "the queue has no dead-letter topic; give it one, or drop the job";
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        Ok(())
    }

    /// Decides all targets whose records are at hand, and asks for the others.
    pub(super) fn advance_requests(&mut self, context: &mut Context<'_>) {
        for mut request in std::mem::take(&mut self.requests) {
            let wanted = self.decide_targets(&mut request, context);
            if request.verdicts.contains(&None) && context.now.monotonic < request.deadline {
                // Only its side effect is needed: it asks for a missing block.
                self.blocks.choose(&wanted, context.random);
                self.requests.push(request);
                continue;
            }
            let late = || Error::new(ErrorCode::TimedOut, "the read takes too long; try again");
            let unreadable = || Verdict::Unreadable(self.blocks.error().cloned().unwrap_or_else(late));
            let verdicts = request.verdicts.into_iter().map(|verdict| verdict.unwrap_or_else(unreadable)).collect();
            self.rounds.handled(request.id, verdicts);
        }
    }

    /// Gives a verdict to each target whose record is at hand. Returns the offsets below `next` that must be read first.
    fn decide_targets(&mut self, request: &mut Request, context: &mut Context<'_>) -> BTreeSet<Offset> {
        let Request { handling, verdicts, deadline, .. } = request;
        let mut wanted = BTreeSet::new();
        for (target, verdict) in handling.targets.iter().zip(verdicts).filter(|(_, verdict)| verdict.is_none()) {
            *verdict = match handling.action {
                Action::SendBack => self.send_back(*target, handling.is_dry_run, context),
                _ => self.change_job(target.offset, handling, context),
            };
            if verdict.is_some() {
                *deadline = context.now.monotonic + READ_WAIT;
            } else if target.offset < self.next {
                wanted.insert(target.offset);
            }
        }
        wanted
    }

    /// Changes an unfinished job. Returns `None` while the queue reads up to it.
    fn change_job(&mut self, offset: Offset, handling: &Handling, context: &mut Context<'_>) -> Option<Verdict> {
        if !self.open_through(offset, context) {
            return (!self.has_room()).then_some(Verdict::Full);
        }
        let Some(open) = self.open.get(offset) else { return Some(Verdict::Finished) };
        let state = self.open.state(offset, open);
        let is_kept = state == JobState::Dying && context.rules.keeps_failed() && !self.letters.is_writing(offset);
        match &handling.action {
            _ if open.record.phase.transaction().is_some() => return Some(Verdict::InTransaction),
            Action::RunNow if state != JobState::Waiting && !is_kept => return Some(Verdict::Unchanged(state)),
            Action::DeadLetter(_) if state == JobState::Dying => return Some(Verdict::Unchanged(state)),
            _ if handling.is_dry_run => {}
            Action::Drop => {
                self.rounds.withdraw(|job| job.offset() == offset, context.workers);
                self.blocks.forget_errors(offset..offset.next());
                self.finish(offset, context);
                self.rounds.counts().discarded += 1;
            }
            Action::DeadLetter(reason) => {
                self.rounds.withdraw(|job| job.offset() == offset, context.workers);
                self.give_up(offset, Some(short_reason(reason)), context);
            }
            Action::RunNow if is_kept => self.revive(offset, context),
            Action::RunNow => self.change(offset, context, Open::make_available),
            Action::SendBack => unreachable!("a job that is sent back is not unfinished"),
        }
        Some(Verdict::Done(Some(state)))
    }

    /// Opens the record of a dead letter again. Returns `None` while it is being read.
    fn send_back(&mut self, target: Target, is_dry_run: bool, context: &mut Context<'_>) -> Option<Verdict> {
        let offset = target.offset;
        match self.open.get(offset) {
            // The caller has seen the letter before its write was confirmed.
            Some(_) if self.letters.is_writing(offset) => return None,
            _ if self.returned.contains(offset) && !self.returned.is_forgotten(offset) => {
                return Some(Verdict::AlreadySent);
            }
            Some(open) => return Some(Verdict::Unchanged(self.open.state(offset, open))),
            None if offset >= self.next => return Some(Verdict::Unchanged(JobState::Available)),
            None if offset < self.log_start => return Some(Verdict::Gone),
            None if self.returned.is_forgotten(offset) => return Some(Verdict::Forgotten),
            None if !self.has_room() && !is_dry_run => return Some(Verdict::Full),
            None if self.blocks.cached(offset).is_none() => return None,
            None => {}
        }
        let Some(place) = self.blocks.place(offset).filter(|place| !self.is_erasure(place)) else {
            return Some(Verdict::Gone);
        };
        if target.fingerprint.is_some_and(|fingerprint| !fingerprint.fits(&place.record())) {
            return Some(Verdict::Differs);
        }
        if !is_dry_run {
            let record = OpenRecord { key: place.entry().key, ..OpenRecord::default() };
            self.open.insert(offset, Open::new(record), context.rules);
            self.returned.set(offset..offset.next(), true);
            self.rounds.changed(offset);
            self.rounds.counts().sent_back += 1;
        }
        Some(Verdict::Done(None))
    }
}
