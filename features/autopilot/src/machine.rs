//! The state machine that the controller keeps in memory: it collects the planner's input, and decides when to plan.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::config::autopilot::{Mode, Settings};
use flowstone_coordination::metadata::change::{PartitionEntry, Rule};
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_coordination::metadata::past_actions::{HISTORY_MAX, Outcome};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::usage::{Measured, Usage};
use flowstone_protocol::{BrokerId, Error, Offset, Timestamp, TopicPartition};

use crate::action::{Action, Obstacle, ObstacleKind, brokers};
use crate::loads::{Loads, Report};
use crate::plan::{self, Facts, Plan, Rebalance};
use crate::shares::{self, Share};
use crate::status::{BrokerStatus, MoveStatus, PastAction, Status};
use crate::times::Times;
use crate::watch::Watch;

/// Shortest time between two plans, unless the report interval is shorter. A plan reads every partition.
const REPLAN_AFTER: Duration = Duration::from_secs(1);
/// Longest time between two plans while a lost broker has replicas. Healing may wait for a size, a leader or a disk.
const REPLAN_HEALING_AFTER: Duration = Duration::from_secs(5);

/// The autopilot of one controller. Create it when the broker becomes the controller, and drop it when that ends.
#[derive(Clone, Debug)]
pub struct Autopilot {
    loads: Loads,
    watch: Watch,
    /// The time and the circumstances of the last plan.
    planned: Option<(Instant, Circumstances)>,
    /// Whether a move has begun or ended since the last plan, or a first report has come.
    has_news: bool,
    advice: Vec<Action>,
    obstacles: Vec<Obstacle>,
    /// Empty if a live broker had sent no recent report at the last plan.
    shares: BTreeMap<BrokerId, Share>,
    measured: Arc<Measured>,
    /// The refused actions that the metadata lacks, the oldest first.
    history: VecDeque<PastAction>,
}

/// The facts whose change calls for a plan before the next report interval.
#[derive(Clone, Debug, PartialEq)]
struct Circumstances {
    settings: Settings,
    is_paused: bool,
    maintained: usize,
    brokers_changed_at: Offset,
    overdue: usize,
}

impl Autopilot {
    /// Returns the autopilot of a controller that has just begun to lead.
    pub fn new(now: Instant) -> Self {
        Self {
            loads: Loads::new(now),
            watch: Watch::new(now),
            planned: None,
            has_news: false,
            advice: Vec::new(),
            obstacles: Vec::new(),
            shares: BTreeMap::new(),
            measured: Arc::default(),
            history: VecDeque::new(),
        }
    }

    /// Takes a report of `broker`. Returns false if it was not accepted: the broker must then send a complete one at
    /// once. Partitions of which the broker has no replica are ignored.
    #[must_use]
    pub fn report(&mut self, table: &MetadataTable, broker: BrokerId, report: Report, now: Instant) -> bool {
        self.has_news |= self.loads.heard(broker).is_none();
        self.loads.report(table, broker, report, now)
    }

    /// Notes that a person has transferred the leadership of `tp`. The autopilot leaves it alone for a window.
    pub fn leader_transferred(&mut self, tp: TopicPartition, now: Instant) {
        self.watch.led.insert(tp, now);
    }

    /// Returns the actions to carry out now, the most urgent first. There are none unless the mode is `on` and the
    /// autopilot is not paused. Pass the result of each to [`Self::done`] before the next step, whose `table` must
    /// contain them.
    ///
    /// Call this in every mode, several times a second. Most calls are cheap. One that plans reads every partition, so
    /// pass a copy of the table instead of holding its lock.
    #[must_use]
    pub fn step(&mut self, table: &MetadataTable, usage: &Usage, now: Instant) -> Vec<Action> {
        let (settings, times) = (table.autopilot_settings(), Times::of(table));
        self.loads.forget_removed_copies(table);
        self.loads.sample(table, &times, now);
        self.has_news |= self.watch.observe(table, &usage.unfit, &self.loads, &times, now);
        if !self.is_plan_due(table, &times, now) {
            return Vec::new();
        }
        let (shares, measured) = shares::sum_up(table, &self.loads);
        self.shares = if self.loads.silent(table, &times, now).is_none() { shares } else { BTreeMap::new() };
        self.measured = Arc::new(measured);

        let Plan { actions, obstacles, is_balancing, weighs_bytes } = match settings.mode {
            Mode::Off => Plan::default(),
            Mode::On | Mode::Advise => plan::plan(&self.facts(table, usage, now)),
        };
        self.obstacles = obstacles;
        self.watch.weighs_bytes = weighs_bytes.unwrap_or(self.watch.weighs_bytes);
        if settings.mode != Mode::On || table.autopilot().is_paused {
            self.advice = actions;
            return Vec::new();
        }
        self.advice.clear();
        if let Some(is_balancing) = is_balancing {
            (self.watch.is_balancing, self.watch.has_new_broker) = (is_balancing, false);
        }
        actions
    }

    fn is_plan_due(&mut self, table: &MetadataTable, times: &Times, now: Instant) -> bool {
        let until_overdue = self.watch.until_overdue(table, now);
        let is_healing = until_overdue.keys().any(|broker| table.load(*broker).replicas > 0);
        let pause_max = if is_healing { times.report.min(REPLAN_HEALING_AFTER) } else { times.report };
        let circumstances = Circumstances {
            settings: table.autopilot_settings(),
            is_paused: table.autopilot().is_paused,
            maintained: table.autopilot().maintained.len(),
            brokers_changed_at: table.brokers_changed_at(),
            overdue: until_overdue.values().filter(|left| left.is_zero()).count(),
        };
        let is_due = self.planned.as_ref().is_none_or(|(at, before)| {
            let (elapsed, has_news) = (now.saturating_duration_since(*at), self.has_news || *before != circumstances);
            elapsed >= pause_max || (has_news && elapsed >= REPLAN_AFTER)
        });
        if is_due {
            (self.planned, self.has_news) = (Some((now, circumstances)), false);
        }
        is_due
    }

    fn facts<'a>(&'a self, table: &'a MetadataTable, usage: &'a Usage, now: Instant) -> Facts<'a> {
        let (settings, times) = (table.autopilot_settings(), Times::of(table));
        Facts { table, usage, loads: &self.loads, watch: &self.watch, settings, times, now }
    }

    /// Takes the result of [`Action::command`]. `at` is the time of day for the history.
    pub fn done(&mut self, action: Action, result: Result<(), &Error>, now: Instant, at: Timestamp) {
        let Err(error) = result else {
            self.watch.carried_out(&action, now);
            self.has_news = true;
            return;
        };
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(PastAction { at, action, outcome: Outcome::Refused(error.message.clone()) });
    }

    /// Returns the command that stores the actions that the metadata lacks, and forgets them. Returns `None` if there
    /// are none. Submit it before the actions of the same step.
    #[must_use]
    pub fn take_unstored(&mut self) -> Option<MetadataCommand> {
        let is_due = !self.history.is_empty();
        is_due.then(|| MetadataCommand::NoteActions(self.history.drain(..).map(|past| past.to_stored()).collect()))
    }

    /// Plans `partition rebalance`, in any mode. `sizes` has the present size of each
    /// partition. The plan adds at most `copies_max` replicas, and none if `leaders_only` is set.
    ///
    /// A person has asked, so this plan knows no band, rest or brake, and moves pinned partitions too. It skips
    /// partitions that are being moved, or have a replica on a broker that is down or in maintenance.
    pub fn rebalance(
        &self,
        table: &MetadataTable,
        usage: &Usage,
        sizes: &HashMap<TopicPartition, u64>,
        copies_max: usize,
        leaders_only: bool,
        now: Instant,
    ) -> Rebalance {
        plan::rebalance(&self.facts(table, usage, now), sizes, (!leaders_only).then_some(copies_max))
    }

    /// Returns the sizes and the busy brokers for [`Usage::measured`], as of the last plan.
    pub fn measured(&self) -> Arc<Measured> {
        Arc::clone(&self.measured)
    }

    /// Returns what the autopilot shows to people. It does not plan, and is cheap.
    pub fn status(&self, table: &MetadataTable, usage: &Usage, now: Instant) -> Status {
        let (settings, is_paused) = (table.autopilot_settings(), table.autopilot().is_paused);
        let brokers = table.brokers().map(|broker| {
            let share = self.shares.get(&broker.id).filter(|_| !broker.fenced);
            BrokerStatus {
                broker: broker.id,
                cores: self.loads.heard(broker.id).map(|heard| heard.cores),
                load: share.map(|share| share.load as u64),
                bytes: share.map(|share| share.bytes as u64),
                disk: usage.disks.get(&broker.id).copied(),
                dead_for: self.watch.dead_for(broker.id, now),
                maintained_until: table.autopilot().maintained.get(&broker.id).copied(),
            }
        });
        let advises = settings.mode == Mode::Advise || (settings.mode == Mode::On && is_paused);
        let stored = table.past_actions().iter().rev().filter_map(PastAction::from_stored);
        let history: Vec<_> = self.history.iter().rev().cloned().chain(stored).take(HISTORY_MAX).collect();
        Status {
            settings,
            is_paused,
            plan_age: self.planned.as_ref().map(|(at, _)| now.saturating_duration_since(*at)),
            brokers: brokers.collect(),
            moves: table.changing().filter_map(|(tp, entry)| self.own_move(table, tp, entry, &history)).collect(),
            advice: if advises { self.advice.clone() } else { Vec::new() },
            obstacles: self.shown_obstacles(table, now),
            history,
        }
    }

    /// Returns the obstacles of the last plan. The plan assumes that the autopilot acts, so its waits announce what
    /// comes afterwards. They are left out or reworded while it does not act.
    fn shown_obstacles(&self, table: &MetadataTable, now: Instant) -> Vec<Obstacle> {
        let is_paused = table.autopilot().is_paused;
        let why = match table.autopilot_settings().mode {
            Mode::Off => return Vec::new(),
            Mode::On if !is_paused => return self.obstacles.clone(),
            Mode::On => "is paused",
            Mode::Advise => "only advises",
        };
        let mut to_heal = self.watch.until_overdue(table, now);
        let (waits, mut shown): (Vec<_>, Vec<_>) =
            self.obstacles.iter().cloned().partition(|obstacle| obstacle.kind == ObstacleKind::Waiting);
        let is_about_healing = |wait: &Obstacle| wait.broker.is_some_and(|broker| to_heal.contains_key(&broker));
        let others = waits.into_iter().filter(|wait| !is_paused && !is_about_healing(wait));
        shown.extend(others.map(|wait| Obstacle { text: format!("the advice is incomplete: {}", wait.text), ..wait }));
        if is_paused {
            let text = "no move begins until `flowstone autopilot resume`".to_owned();
            shown.push(Obstacle { kind: ObstacleKind::Waiting, broker: None, text });
        }
        to_heal.retain(|broker, _| table.load(*broker).replicas > 0);
        shown.extend(to_heal.into_keys().map(|broker| Obstacle {
            kind: ObstacleKind::Waiting,
            broker: Some(broker),
            text: format!("{}; it is not healed while the autopilot {why}", self.watch.describe_loss(broker, now)),
        }));
        shown
    }

    fn own_move(
        &self,
        table: &MetadataTable,
        tp: TopicPartition,
        entry: &PartitionEntry,
        history: &[PastAction],
    ) -> Option<MoveStatus> {
        let rule = entry.autopilot_rule()?;
        let begun = history.iter().find(|past| past.action.tp == tp && past.outcome == Outcome::UnderWay);
        let general = match rule {
            Rule::Heal => "a broker or its disk was out of service for too long",
            Rule::Disks => "a disk was too full",
            Rule::Racks => "too many of its replicas were in one rack",
            Rule::Leaders | Rule::Replicas => "the brokers were out of balance",
        };
        Some(MoveStatus {
            topic: table.topic(tp.topic)?.name.clone(),
            tp,
            rule,
            from: brokers(&entry.voters()),
            to: brokers(entry.replicas()),
            bytes_done: entry.joining().map(|place| self.loads.copied(place.broker, tp)).fold(0, u64::saturating_add),
            bytes_total: self.loads.bytes(tp).map(|bytes| bytes.saturating_mul(entry.joining().count() as u64)),
            reason: begun.map_or(general, |past| past.action.reason.as_str()).to_owned(),
        })
    }
}
