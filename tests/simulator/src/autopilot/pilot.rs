//! The controller's part: it feeds the real [`Autopilot`], and submits its actions.

use std::time::Instant;

use flowstone_autopilot::{Action, ActionKind, Autopilot, Report, Rule};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::upkeep;
use flowstone_coordination::metadata::usage::{DiskUsage, Usage};
use flowstone_protocol::{Error, Term};

use super::judge::{Judge, Told};
use super::state::Disk;
use crate::World;
use crate::broker::outbox::{Commanded, Out};
use crate::coordination::{Command, METADATA, MetadataView};
use crate::invariants::Held;
use crate::names::broker_id;

/// The autopilot of one controller in one term.
pub(crate) struct Pilot {
    term: Term,
    autopilot: Autopilot,
    usage: Usage,
    told: Told,
    /// Number of actions without a result. The next step waits for them.
    unanswered: usize,
}

impl Pilot {
    fn new(term: Term, now: Instant) -> Self {
        Self { term, autopilot: Autopilot::new(now), usage: Usage::default(), told: Told::default(), unanswered: 0 }
    }
}

impl World {
    /// Handles the figures of broker `from` that have arrived at broker `to`. Returns whether the report was accepted;
    /// `None` if there is no answer.
    pub(super) fn on_report(&mut self, to: usize, from: usize, disk: Disk, report: Option<Report>) -> Option<bool> {
        let it = &mut self.brokers[to];
        it.clock.set(self.now);
        let (now, is_paused, broker) = (it.clock.now(), it.is_paused, broker_id(from));
        let running = it.running.as_deref_mut().filter(|_| !is_paused)?;
        let (pilot, view) = (running.pilot.as_mut()?, running.view.as_ref()?);
        let (free_bytes, total_bytes) = (disk.free_bytes(), disk.total_bytes);
        pilot.usage.disks.insert(broker, DiskUsage { free_bytes, total_bytes, is_full: free_bytes == 0 });
        pilot.told.disks.insert(broker, disk);
        let report = report?;
        let is_accepted = view.published().with(|table| {
            let is_accepted = pilot.autopilot.report(table, broker, report.clone(), now);
            if is_accepted {
                pilot.told.note(table, broker, &report);
            }
            is_accepted
        });
        self.counts.autopilot_reports_refused += u64::from(!is_accepted);
        Some(is_accepted)
    }

    /// Lets the autopilot take a step on `broker`, which is the controller in `term` and has the metadata `view`.
    pub(crate) fn steer(&mut self, broker: usize, term: Term, view: &MetadataView) {
        if self.plan.autopilot.is_none() || self.piloting.is_over {
            return;
        }
        let it = &mut self.brokers[broker];
        let (now, wall) = (it.clock.now(), it.clock.wall());
        let Some(running) = it.running.as_deref_mut() else { return };
        running.pilot.take_if(|pilot| pilot.term != term);
        let pilot = running.pilot.get_or_insert_with(|| Pilot::new(term, now));
        if pilot.unanswered > 0 {
            return;
        }
        let (actions, verdicts, end_of_maintenance) = view.published().with(|table| {
            let actions = pilot.autopilot.step(table, &pilot.usage, now);
            pilot.told.has_seen_move |= table.changing().next().is_some();
            let judge = Judge { table, told: &pilot.told, truth: &self.piloting };
            self.counts.autopilot_braked_steps += u64::from(judge.brake().is_some());
            let verdicts: Vec<Held> = (0..actions.len()).map(|at| judge.action(&actions[at], &actions[..at])).collect();
            (actions, verdicts, upkeep::maintenance_due(table, wall))
        });
        pilot.told.has_seen_move |= !actions.is_empty();
        pilot.unanswered = actions.len();
        for (action, verdict) in actions.into_iter().zip(verdicts) {
            self.submit(broker, term, action, verdict);
        }
        if let Some(command) = end_of_maintenance {
            self.command(broker, Command::metadata(command));
        }
    }

    fn submit(&mut self, broker: usize, term: Term, action: Action, verdict: Held) {
        let numbers = [broker as u64, self.group_of(action.tp) as u64, action.kind as u64, action.rule as u64];
        self.note("autopilot", &numbers, || format!("broker {}: {action:?}", broker_id(broker)));
        self.piloting.busy_at = self.now;
        if action.kind == ActionKind::Move {
            self.piloting.own_moves.insert((action.tp, action.to.clone()));
        }
        let (command, it) = (Command::metadata(action.command(self.piloting.random.bits())), &self.brokers[broker]);
        let (Some(running), Some(handle)) = (&it.running, it.handle(METADATA)) else { return };
        let answered = move |result: Commanded| {
            let result = result.and_then(|answer| answer.map(drop));
            Out::Act(Box::new(move |world: &mut World| world.on_acted(broker, term, action, verdict, result)))
        };
        handle.command(command, running.outbox.reply(answered));
    }

    /// Handles the result of an action. The verdict counts only if the action was committed, because a deposed
    /// controller plans with outdated metadata.
    fn on_acted(&mut self, broker: usize, term: Term, action: Action, verdict: Held, result: Result<(), Error>) {
        self.note("acted", &[broker as u64, u64::from(result.is_ok())], || format!("{}: {result:?}", action.tp));
        match (&result, verdict) {
            (Ok(()), Ok(())) => self.count_action(&action),
            (Ok(()), Err(what)) => self.fail(&format!("autopilot: {what}: {action:?}")),
            (Err(_), _) => self.counts.autopilot_actions_refused += 1,
        }
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let (now, at) = (it.clock.now(), it.clock.wall());
        let pilot = it.running.as_mut().and_then(|running| running.pilot.as_mut());
        if let Some(pilot) = pilot.filter(|pilot| pilot.term == term) {
            pilot.unanswered = pilot.unanswered.saturating_sub(1);
            pilot.autopilot.done(action, result.as_ref().copied(), now, at);
        }
    }

    fn count_action(&mut self, action: &Action) {
        let counts = &mut self.counts;
        *match (action.kind, action.rule) {
            (ActionKind::Cancel, _) => &mut counts.autopilot_cancels,
            (ActionKind::GiveUp, _) => &mut counts.autopilot_give_ups,
            (_, Rule::Heal) => &mut counts.autopilot_heals,
            (_, Rule::Disks) => &mut counts.autopilot_disk_moves,
            (_, Rule::Racks) => &mut counts.autopilot_rack_moves,
            (_, Rule::Leaders) => &mut counts.autopilot_leader_changes,
            (_, Rule::Replicas) => &mut counts.autopilot_balance_moves,
        } += 1;
        counts.autopilot_metadata_moves += u64::from(action.tp == METADATA && action.kind == ActionKind::Move);
    }

    /// Takes the newest committed metadata. A pin may have been committed between a plan and its command, which the
    /// verdict cannot know, so pins are checked here too.
    pub(crate) fn on_autopilot_metadata(&mut self, view: &MetadataView) {
        let table = view.published().with(MetadataTable::clone);
        for (tp, entry) in table.changing() {
            let Some(rule) = entry.autopilot_rule() else { continue };
            if entry.is_pinned() && rule != Rule::Heal {
                self.fail(&format!("autopilot: pinned: {tp} is being moved by the rule {rule:?}"));
            }
            if self.plan.autopilot.as_ref().is_some_and(|plan| plan.has_stuck_copy) && tp != METADATA {
                self.piloting.stuck = self.piloting.stuck.or(entry.joining().next().map(|place| place.replica));
            }
        }
        self.piloting.table = view.is_founded().then_some(table);
    }
}
