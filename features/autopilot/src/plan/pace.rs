//! Decides how much of a plan begins now. Few moves at a time end sooner, and the next plan sees newer loads.

use std::collections::BTreeMap;

use flowstone_coordination::metadata::change::Rule;
use flowstone_coordination::metadata::commands::waits_for_archive;
use flowstone_protocol::BrokerId;

use super::Facts;
use super::model::Model;
use crate::action::{Action, ActionKind};
use crate::watch::is_up;

/// Number of copies to one broker at a time.
const COPIES_MAX: usize = 4;
/// Higher limit while the copies to a broker have at most [`SMALL_BYTES`] together. Small moves mostly wait for Raft.
const SMALL_COPIES_MAX: usize = 32;
const SMALL_BYTES: u64 = 64 << 20;
/// Number of moves in the whole cluster at a time.
const MOVES_MAX: usize = 100;
/// Number of preferred leaders that one plan changes. Each change delays the partition's clients for a moment.
const LEADS_MAX: usize = 20;

/// A move under way that can make progress.
#[derive(Debug)]
pub(super) struct Running {
    /// `None` if somebody else has begun it.
    pub(super) rule: Option<Rule>,
    targets: Vec<BrokerId>,
    bytes: u64,
}

pub(super) fn running(facts: &Facts<'_>) -> Vec<Running> {
    let table = facts.table;
    let running = table.changing().filter(|(tp, entry)| {
        entry.replicas().iter().all(|place| is_up(table, &facts.usage.unfit, place))
            && !facts.watch.is_stalled(*tp, &facts.times, facts.now)
            && !waits_for_archive(table, *tp, entry)
    });
    let running = running.map(|(tp, entry)| Running {
        rule: entry.autopilot_rule(),
        targets: entry.joining().map(|place| place.broker).collect(),
        bytes: facts.loads.bytes(tp).unwrap_or(0),
    });
    running.collect()
}

/// The copies to each broker: their number and their bytes.
#[derive(Debug, Default)]
struct Slots(BTreeMap<BrokerId, (usize, u64)>);

impl Slots {
    fn is_free(&self, broker: BrokerId, bytes: u64) -> bool {
        let (copies, taken) = self.0.get(&broker).copied().unwrap_or_default();
        copies < COPIES_MAX || (copies < SMALL_COPIES_MAX && taken.saturating_add(bytes) <= SMALL_BYTES)
    }

    fn take(&mut self, targets: &[BrokerId], bytes: u64) {
        for broker in targets {
            let (copies, taken) = self.0.entry(*broker).or_default();
            (*copies, *taken) = (*copies + 1, taken.saturating_add(bytes));
        }
    }
}

/// Returns the actions of the plan that begin now.
pub(super) fn admitted(model: &Model<'_>, running: &[Running]) -> Vec<Action> {
    // Healing does not wait behind less urgent moves.
    let heals = model.drafts.iter().any(|draft| draft.rule == Rule::Heal);
    let (mut slots, mut moves, mut leads) = (Slots::default(), 0, 0);
    for run in running.iter().filter(|run| !heals || run.rule == Some(Rule::Heal)) {
        slots.take(&run.targets, run.bytes);
        moves += 1;
    }
    let mut admitted = Vec::new();
    for draft in model.drafts.iter().filter(|draft| !heals || draft.rule == Rule::Heal) {
        let Some(action) = model.action(draft) else { continue };
        let bytes = model.parts[draft.part].bytes as u64;
        let targets: Vec<BrokerId> = action.to.iter().copied().filter(|to| !action.from.contains(to)).collect();
        match action.kind {
            ActionKind::Lead if leads < LEADS_MAX => leads += 1,
            ActionKind::Move if moves < MOVES_MAX && targets.iter().all(|target| slots.is_free(*target, bytes)) => {
                slots.take(&targets, bytes);
                moves += 1;
            }
            _ => continue,
        }
        admitted.push(action);
    }
    admitted.sort_by_key(|action| action.rule);
    admitted
}
