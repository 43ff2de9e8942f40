//! The simulated cluster with its clients and faults. It handles events from a queue, and everything depends only on
//! the seed.

mod crashes;
pub(crate) mod queue;
pub(crate) mod transfers;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{Duration, Instant};

use flowstone_basics::random::{Random, mix};
use flowstone_checker::History;
use flowstone_protocol::{ControlType, ErrorCode, Offset, RaftIndex, TopicPartition};
use flowstone_replication::{GroupMessage, JobKind, Machine, PeerBody, Role};
use flowstone_storage::LogStart;
use flowstone_storage::sim_disk::Crash;

use crate::coordination::{METADATA, MetadataView};

use self::queue::{Event, Queue};
use super::archive::Archive;
use super::autopilot::Piloting;
use super::broker::{Running, SimBroker};
use super::clients::{Client, Operation};
use super::combined::ledger::Effects;
use super::counts::Counts;
use super::erasures::ledger::ErasureLedger;
use super::faults::Strikes;
use super::index::KeyLog;
use super::invariants::{self, Assigned, Cut, Glance, Invariant, Seen, Sight};
use super::machine::{CommittedBody, CommittedEntry, Heard, Listener};
use super::mirror::Mirroring;
use super::network::{Network, Node};
use super::parcels::state::Parcels;
use super::plan::Plan;
use super::queues::Queueing;
use super::time::{LocalClock, RATE_ONE};
use super::trace::Trace;
use super::transcript::Transcripts;
use super::undeletion::Undeletion;
use crate::World;
use crate::archive::archiver::Archiver;
use crate::broker::host::Hosting;
use crate::broker::outbox::{Answer, Out};
use crate::clients::callers::Callers;
use crate::clients::keyed::KeyedLog;
use crate::clients::members::Ownership;
use crate::clients::transactors::Fences;
use crate::groups::group::Group;
use crate::names::{Kind, broker_id, broker_index};
use crate::wrong_clocks::state::Ages;

/// Maximum time until the cluster must be healthy after all faults have ended.
const WELL_WITHIN: Duration = Duration::from_secs(90);
/// Prefix of the panic message that the `raft` crate produces when a read of the log fails.
const UNREADABLE: &str = "unexpected error: Store(Other(";

/// Result of a simulator run.
#[derive(Debug, Clone)]
pub struct Report {
    /// Seed of the simulator run.
    pub seed: u64,
    /// Hash of the sequence of events in the simulator run. It is the same whenever the same seed runs on the same
    /// code.
    pub hash: u64,
    /// Numbers of events by kind.
    pub counts: Counts,
    /// Description of the guarantee that was violated. `None` if all guarantees held.
    pub broken: Option<String>,
}

impl World {
    /// Creates a cluster whose brokers have not started yet.
    pub fn new(plan: Plan) -> Self {
        let base = Instant::now();
        let mut random = Random::for_purpose(plan.seed, 2);
        let brokers = (0..plan.brokers)
            .map(|index| {
                let rate = if plan.clock_drift { RATE_ONE * (900 + random.below(201)) / 1_000 } else { RATE_ONE };
                SimBroker::new(index, &plan, LocalClock::new(base, rate))
            })
            .collect();
        let network = Network::new(Random::for_purpose(plan.seed, 3), plan.weather);
        let mut world = Self {
            now: Duration::ZERO,
            queue: Queue::default(),
            numbers: 0,
            random,
            brokers,
            network,
            throttled_flush: None,
            groups: Vec::new(),
            table_at: Offset::new(-1),
            registered: 0,
            feature_level: 0,
            recovering: Vec::new(),
            clients: Vec::new(),
            turns: Vec::new(),
            operations: BTreeMap::new(),
            asked: BTreeMap::new(),
            held: (0..plan.brokers).map(|_| Vec::new()).collect(),
            history: History::new(),
            logs: Vec::new(),
            invariants: invariants::all(),
            lives: 0,
            elected: BTreeMap::new(),
            last_index: BTreeMap::new(),
            committed: vec![Vec::new(); plan.partitions()],
            with_records: vec![BTreeMap::new(); plan.partitions()],
            damaged: Vec::new(),
            has_forged: false,
            differences_found: 0,
            ages: Ages::default(),
            fences: Fences::default(),
            ownership: Ownership::default(),
            keyed: KeyedLog::default(),
            archive: Archive::new(&plan),
            callers: Callers::default(),
            transcripts: Transcripts::default(),
            mirroring: Mirroring::default(),
            key_log: KeyLog::default(),
            piloting: Piloting::new(&plan),
            queueing: Queueing::default(),
            erasure_ledger: ErasureLedger::default(),
            undeletion: Undeletion::default(),
            parcels: Parcels::default(),
            effects: Effects::default(),
            strikes: Strikes::default(),
            behind: None,
            copies: None,
            settled_at: vec![0; plan.partitions()],
            is_healing: false,
            stops_sending: false,
            counts: Counts::default(),
            trace: Trace::new(plan.prints),
            broken: None,
            plan,
        };
        take_panic();
        world.set_wrong_clocks();
        world.make_groups();
        if !world.plan.is_restored() {
            world.make_clients();
        }
        for broker in 0..world.brokers.len() {
            world.schedule(Duration::from_millis(1), Event::Start { broker, life: 0 });
        }
        world.schedule(Duration::from_millis(200), Event::Drive);
        if world.plan.upgrades {
            // The brokers are upgraded one after the other, while faults happen.
            let mut at =
                Duration::from_secs(2) + world.random.millis(0, 1 + world.plan.faulty_for.as_millis() as u64 / 3);
            for broker in 0..world.brokers.len() {
                world.schedule(at, Event::Upgrade { broker });
                at += world.random.millis(100, 1_500);
            }
        }
        world
    }

    /// Runs the simulation to its end. Causes faults, ends them, and then checks all data.
    pub fn run(mut self) -> Report {
        if let Some(parcels) = self.plan.parcels {
            self.play_parcels(parcels);
            return self.finish();
        }
        if !self.plan.faults.is_empty() {
            let first = Duration::from_millis(match self.plan.autopilot {
                Some(_) => 2_500,
                None if self.plan.has_features() => 1_000,
                None => 1_500,
            });
            self.schedule(first, Event::Fault);
        }
        if let Some(claims) = self.plan.mixed_groups {
            self.start_mixed_group(claims);
        }
        if self.plan.has_move {
            self.play_move();
        } else if let Some(slowness) = self.plan.slowness {
            self.play_slowness(slowness);
        } else {
            self.run_for(Duration::from_secs(1) + self.plan.faulty_for);
        }
        self.finish()
    }

    /// Continues the simulation for this simulated time.
    pub fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        self.run_until(until, |_| false);
    }

    /// Continues the simulation until `is_so` returns true, or until the simulated time `until`. Returns whether
    /// `is_so` is true.
    pub(crate) fn run_until(&mut self, until: Duration, is_so: impl Fn(&Self) -> bool) -> bool {
        while self.broken.is_none() {
            if is_so(self) {
                return true;
            }
            let Some((at, event)) = self.queue.pop_until(until) else { break };
            self.now = at;
            self.counts.events += 1;
            self.happen(event);
        }
        if self.broken.is_none() {
            self.now = self.now.max(until);
        }
        is_so(self)
    }

    /// Ends all faults, waits until the cluster is healthy, and reads all records. Then checks everything that clients
    /// sent and received for anomalies.
    pub fn finish(mut self) -> Report {
        self.heal();
        self.finish_autopilot();
        let until = self.now + WELL_WITHIN;
        if !self.run_until(until, Self::is_well) && self.broken.is_none() {
            let groups: Vec<_> = (0..self.groups.len()).map(|group| self.describe(group)).collect();
            let clients: Vec<_> = self.clients.iter().filter(|it| !it.is_done()).map(Client::describe).collect();
            self.fail(&format!("stuck {WELL_WITHIN:?} after healing: {}\nclients: {clients:?}", groups.join("\n")));
        }
        if self.plan.mixed_groups.is_some() {
            self.wait_for_callers("the mixed group does not settle");
        }
        self.history.sending_ended(self.now);
        self.look_at_machines();
        self.check_equality();
        // A run with mirrors or an index spends its time on reading those.
        if self.broken.is_none() && !self.plan.has_features() {
            self.read_everything();
            self.judge_pipeline();
        }
        if let Some(parcels) = self.plan.parcels {
            self.finish_parcels(parcels);
        }
        if self.plan.has_features() {
            self.finish_features();
        } else if self.broken.is_none() && self.plan.archive.is_some() && self.finish_archive().is_none() {
            self.fail("the archive was not judged");
        }
        if self.broken.is_none() && !self.plan.has_features() {
            let logs = self.logs.clone();
            for log in logs {
                self.history.fully_read(log);
            }
        }
        let verdict = std::mem::take(&mut self.history).judge();
        self.counts.reads += verdict.reads;
        if let Some(anomaly) = verdict.anomalies.first() {
            let all = verdict.anomalies.iter().take(5).map(ToString::to_string).collect::<Vec<_>>().join("\n");
            if self.broken.is_none() {
                self.fail(&format!("{}: {all}", anomaly.kind));
            }
        }
        for broker in 0..self.brokers.len() {
            self.count(broker);
        }
        if self.differences_found > 0 && !self.has_forged {
            self.fail("a comparison of replicas has found a difference, and none was made");
        }
        for broker in &self.brokers {
            let disk = broker.disk.counts();
            self.counts.torn_files += disk.torn_files;
            self.counts.sectors_lost += disk.sectors_lost;
            self.counts.disk_faults += disk.faults;
            let numbers = [disk.operations, disk.crashes, disk.sectors_lost, disk.sectors_kept, disk.names_lost];
            self.trace.note(self.now, "disk", &numbers, || format!("{disk:?}"));
        }
        self.counts.simulated_millis = self.now.as_millis() as u64;
        Report { seed: self.plan.seed, hash: self.trace.hash(), counts: self.counts, broken: self.broken }
    }

    /// Compares the state of every replica's state machine with the state that replaying its log produces. On leaders,
    /// the comparison includes entries that are not committed yet.
    fn look_at_machines(&mut self) {
        for broker in 0..self.brokers.len() {
            let Some(running) = self.brokers[broker].running.take() else { continue };
            for replica in running.shards.replicas() {
                let who = Listener { tp: replica.config().tp, replica: replica.config().replica };
                let status = replica.status();
                let sight = Sight { who, replica, status: &status, life: 0, is_relaxed: self.plan.is_relaxed(who.tp) };
                self.counts.replays += 1;
                self.check(|invariant| invariant.at_rest(&sight));
            }
            self.brokers[broker].running = Some(running);
        }
    }

    pub(crate) fn note<D: Display>(&mut self, kind: &'static str, numbers: &[u64], text: impl FnOnce() -> D) {
        self.trace.note(self.now, kind, numbers, text);
    }

    /// Ends the run, because the guarantee that `what` describes was violated.
    pub(crate) fn fail(&mut self, what: &str) {
        if self.broken.is_none() {
            self.broken = Some(format!("seed {} at {:.6} s: {what}", self.plan.seed, self.now.as_secs_f64()));
        }
    }

    /// Returns the description of the violated guarantee. `None` if all guarantees have held so far.
    pub fn broken(&self) -> Option<&str> {
        self.broken.as_deref()
    }

    pub(crate) fn check(&mut self, look: impl Fn(&mut dyn Invariant) -> Result<(), String>) {
        let mut broken = None;
        for (name, invariant) in &mut self.invariants {
            if let Err(what) = look(&mut **invariant) {
                broken = Some(format!("{name}: {what}"));
            }
        }
        if let Some(broken) = broken {
            self.fail(&broken);
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Round { broker, life } => {
                let it = &self.brokers[broker];
                let due = it.running.as_ref().is_some_and(|it| it.round_at == Some(self.now));
                if it.life == life && due && !self.is_held(broker, || Event::Round { broker, life }) {
                    self.round(broker);
                }
            }
            Event::Job { broker, life, job } => {
                if self.brokers[broker].life == life && !self.is_held(broker, || Event::Job { broker, life, job }) {
                    self.job(broker, job);
                }
            }
            Event::Deliver { from, to, messages } => self.deliver(from, to, messages),
            Event::PeerGone { broker, gone } => {
                if let Some(running) = &self.brokers[broker].running {
                    running.shards.shards().peer_gone(broker_id(gone));
                    self.after(broker);
                }
            }
            Event::PullAsked { from, question, request } => self.pull_asked(from, question, request),
            Event::PullAnswered { question, answer } => self.pull_answered(question, answer),
            Event::Request { broker, operation, request } => self.on_request(broker, operation, request),
            Event::Answer { operation, answer } => self.on_answer(operation, answer),
            Event::Client { client } => {
                if self.turns[client] == Some(self.now) {
                    self.turns[client] = None;
                    self.on_client(client);
                }
            }
            Event::Start { broker, life } => {
                let it = &self.brokers[broker];
                if it.life == life && it.running.is_none() && !it.is_away {
                    self.start(broker);
                }
            }
            Event::Resume { broker } => self.resume(broker),
            Event::Table { broker } => {
                if !self.is_held(broker, || Event::Table { broker }) {
                    self.on_table(broker);
                }
            }
            Event::Drive => self.drive(),
            Event::Call { to, call } => self.on_call(to, call),
            Event::Heartbeat { to, from, incarnation, lost } => self.on_heartbeat(to, from, incarnation, lost),
            Event::Lost { replica } => self.on_lost(replica),
            Event::MayRemove { version } => self.on_may_remove(version),
            Event::Removed { removed } => self.on_removed(&removed),
            Event::Fault => self.on_fault(),
            Event::Strike { broker, life } => self.on_strike(broker, life),
            Event::MoveBehind => self.on_move_behind(),
            Event::ErrandBegins { broker, life, number } => self.on_errand_begins(broker, life, number),
            Event::Errand { to, from, life, number, errand } => self.on_errand(to, from, life, number, errand),
            Event::ErrandDone { broker, life, number, result } => self.on_errand_done(broker, life, number, result),
            Event::Coordinate { broker, life } => {
                let is_due = self.brokers[broker].life == life && self.brokers[broker].running.is_some();
                if is_due && !self.is_held(broker, || Event::Coordinate { broker, life }) {
                    self.coordinate(broker, false);
                    self.after(broker);
                }
            }
            Event::Undo(undo) => self.on_undo(undo),
            Event::Act(act) => act(self),
            Event::Upgrade { broker } => {
                self.note("upgrade", &[broker as u64], || format!("broker {}", broker_id(broker)));
                self.counts.upgrades += 1;
                self.brokers[broker].upgrade();
                self.stop(broker);
            }
        }
    }

    /// Schedules the next step of a client, unless it is already scheduled for an earlier time.
    pub(crate) fn turn_after(&mut self, client: usize, after: Duration) {
        let at = self.now + after;
        if self.turns[client].is_none_or(|turn| at < turn) {
            self.turns[client] = Some(at);
            self.schedule_at(at, Event::Client { client });
        }
    }

    /// Returns the next number for a request, job or call. Each number is used only once.
    pub(crate) fn new_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Returns whether a broker is paused. If so, also queues the given event, to be handled when the broker resumes.
    pub(crate) fn is_held(&mut self, broker: usize, event: impl FnOnce() -> Event) -> bool {
        let is_paused = self.brokers[broker].is_paused;
        if is_paused {
            self.held[broker].push(event());
        }
        is_paused
    }

    fn round(&mut self, broker: usize) {
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let now = it.clock.now();
        if let Some(running) = &mut it.running {
            running.round_at = None;
            running.shards.round(now);
        }
        self.note("round", &[broker as u64], || format!("broker {}", broker_id(broker)));
        self.look(broker);
        self.note_group_offsets(broker);
        self.after(broker);
    }

    fn job(&mut self, broker: usize, number: u64) {
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let Some((kind, job, ordered_at)) = it.running.as_mut().and_then(|running| running.jobs.remove(&number)) else {
            return;
        };
        self.note("job", &[broker as u64, kind as u64], || format!("broker {}: {kind:?}", broker_id(broker)));
        // A flush covers only data that was written before the flush was submitted.
        let disk = self.brokers[broker].disk.clone();
        disk.set_flush_horizon(
            matches!(kind, JobKind::Flush | JobKind::HardState | JobKind::LargeFlush).then_some(ordered_at),
        );
        job();
        disk.set_flush_horizon(None);
        self.after(broker);
    }

    /// Checks the invariants for every replica of a broker.
    fn look(&mut self, broker: usize) {
        if let Some(panic) = take_panic()
            && !self.could_not_read(broker, &panic)
        {
            self.fail(&format!("broker {}: the consensus core panicked: {panic}", broker_id(broker)));
        }
        if self.brokers[broker].disk.is_crashed() {
            return;
        }
        let Some(mut running) = self.brokers[broker].running.take() else { return };
        if !self.recovering.is_empty() {
            self.look_for_recovered(&running);
        }
        let (mut has_news, mut leads) = (false, false);
        for (who, what) in running.ears.take() {
            // A recovered replica replays its log while it is opened. Its entries are checked later, when the point is
            // known up to which earlier entries still count.
            if self.recovering.iter().any(|(recovering, _)| *recovering == who) {
                running.ears.hear(who, what);
                continue;
            }
            self.check(|invariant| invariant.heard(who, &what));
            match what {
                Heard::State { .. } => self.counts.states_compared += 1,
                Heard::Committed(entry) => {
                    has_news |= who.tp == METADATA;
                    self.on_committed(who.tp, &entry);
                }
                Heard::Leads => leads = true,
            }
        }
        if let Some(view) = running.view.clone().filter(|_| has_news) {
            self.on_metadata(broker, &view);
        }
        // An observer may get all that it lacks by a copy, without a later entry. That wakes a real broker too.
        if !self.plan.assigns(METADATA) {
            let viewed_at = running.view.as_ref().map(MetadataView::applied);
            if std::mem::replace(&mut running.viewed_at, viewed_at) != viewed_at && !has_news {
                self.schedule(Duration::from_millis(1), Event::Table { broker });
            }
        }
        let mut there = 0;
        for replica in running.shards.replicas() {
            there += 1;
            let config = replica.config();
            let who = Listener { tp: config.tp, replica: config.replica };
            let seen = running.seen.entry(who).or_insert_with(|| {
                self.lives += 1;
                Seen { life: self.lives, glance: None }
            });
            let (status, life) = (replica.status(), seen.life);
            let glance = Some(Glance::of(replica, &status));
            if std::mem::replace(&mut seen.glance, glance) == glance {
                continue;
            }
            let sight = Sight { who, replica, status: &status, life, is_relaxed: self.plan.is_relaxed(who.tp) };
            self.check(|invariant| invariant.replica(&sight));
            if self.plan.archive.is_some() {
                self.look_at_catalog(&sight);
            }
            self.look_at_mirror(who.tp, &status);
            let group = self.group_of(who.tp);
            if matches!(status.role, Role::Elected | Role::Leader)
                && self.elected.insert((group, status.term.get()), who.replica).is_none()
            {
                self.counts.elections += 1;
                let term = status.term.get();
                self.trace.note(self.now, "elected", &[broker as u64, group as u64, term], || {
                    format!("broker {} leads group {group} in term {term}", broker_id(broker))
                });
            }
            let last = replica.log().last_index().get();
            if self.last_index.insert(who, last).is_some_and(|before| before > last) {
                self.counts.truncations += 1;
            }
        }
        if there < running.seen.len() {
            let is_there = |who: &Listener| {
                running.shards.replicas().any(|it| (it.config().tp, it.config().replica) == (who.tp, who.replica))
            };
            let ended: Vec<_> = running.seen.keys().copied().filter(|who| !is_there(who)).collect();
            for who in ended {
                running.seen.remove(&who);
                self.check(|invariant| {
                    invariant.ended(who);
                    Ok(())
                });
            }
        }
        // Each replica has persisted its flushed index by now.
        let has_opened = |who: &Listener| running.seen.contains_key(who);
        if self.brokers[broker].crashed && self.places_on(broker).iter().all(has_opened) {
            self.brokers[broker].crashed = false;
        }
        self.brokers[broker].running = Some(running);
        if leads {
            self.drive_queue_server(broker);
        }
    }

    /// Handles an entry that a replica reports as committed. Another replica may have reported it before.
    fn on_committed(&mut self, tp: TopicPartition, entry: &CommittedEntry) {
        let group = self.group_of(tp);
        let (index, known) = (entry.index.get() as usize, &mut self.committed[group]);
        if self.plan.archive.is_some() {
            let has_gap = !known.is_empty() && index > known.len() && !self.groups[group].was_recovered;
            self.archive.ledger.note(tp, entry, self.now, has_gap);
        }
        if self.plan.has_features() {
            self.transcripts.note(tp, entry, self.now);
            self.mirroring.has_new_offsets |= Kind::of(tp.topic) == Kind::Groups;
        }
        if known.len() <= index {
            known.resize(index + 1, None);
            known[index] = Some((entry.term, entry.next_offset()));
            if entry.header.data_records() > 0 {
                self.with_records[group].insert(entry.base_offset, entry.next_offset());
                self.note_age(group, entry.base_offset, entry.header.max_timestamp);
            }
        }
        if self.plan.queue.is_some() {
            self.on_committed_for_queue(tp, entry);
        }
        self.counts.controls_without_offset += u64::from(!entry.header.takes_offsets());
        // No reader of any replica can read records that retention has deleted. This is derived from the committed
        // entry, because the state of the replica may be unavailable: the replica may have ended in this round, after
        // it had already refused a reader.
        if let CommittedBody::Control(ControlType::LogStart, payload) = &entry.body
            && let Ok(LogStart { offset: log_start, .. }) = LogStart::decode(payload)
            && group < self.plan.record_groups()
            && log_start.get() > self.groups[group].trimmed_to
        {
            self.judge_retention(group, log_start);
            self.counts.retained += 1;
            let last = self.with_records[group].last_key_value();
            self.counts.emptied += u64::from(last.is_none_or(|(_, end)| *end <= log_start));
            self.groups[group].trimmed_to = log_start.get();
            self.history.trimmed(self.logs[group], log_start);
        }
    }

    /// Returns whether the panic message `panic` comes from a failed log read in the `raft` crate, and an injected disk
    /// fault can explain the failure. Such a panic is expected: the crate has no other way to report the error, and the
    /// shard reopens the replica.
    fn could_not_read(&self, broker: usize, panic: &str) -> bool {
        let it = &self.brokers[broker];
        let may_fail = it.disk.is_crashed() || it.rots || it.disk.counts().faults > 0;
        may_fail && panic.contains(UNREADABLE)
    }

    /// Looks for replicas on this broker that have just opened to recover a partition after the loss of its majority.
    /// For each one, tells the invariant checks and the clients which log entries were lost: all entries after the last
    /// committed entry that this replica still has.
    fn look_for_recovered(&mut self, running: &Running) {
        for replica in running.shards.replicas() {
            let who = Listener { tp: replica.config().tp, replica: replica.config().replica };
            let Some(at) = self.recovering.iter().position(|(recovering, _)| *recovering == who) else { continue };
            let (_, from) = self.recovering.swap_remove(at);
            let log = replica.log();
            let group = self.group_of(who.tp);
            // Up to this index, the log has the committed entries. Later entries may come from a different leader.
            let known = &self.committed[group];
            let end = known.len().min(log.last_index().get() as usize + 1);
            let agrees = |index: &usize| {
                known[*index].is_some_and(|(term, _)| log.term_at(RaftIndex::new(*index as u64)) == Some(term))
            };
            // Retention may have left the log only entries that were never committed.
            let differs = |index: &usize| {
                known[*index].is_some() && log.term_at(RaftIndex::new(*index as u64)).is_some() && !agrees(index)
            };
            let cut = match (0..end).rev().find(agrees).or_else(|| (1..end).find(differs).map(|index| index - 1)) {
                // A log that continues a backup skips one index.
                _ if from == who.replica => {
                    Cut { index: log.checkpoint().applied.get() - 1, offset: log.checkpoint().end_offset_at_applied }
                }
                Some(index) => Cut { index: index as u64, offset: known[index].map_or(Offset::ZERO, |(_, next)| next) },
                // The beginning of the log was deleted, and its content is in the replica's checkpoint.
                None => Cut { index: log.checkpoint().applied.get(), offset: log.end_offset() },
            };
            self.note("recovered", &[group as u64, cut.index], || format!("group {group} goes on from {cut:?}"));
            self.check(|invariant| {
                invariant.recovered(who.tp, cut);
                Ok(())
            });
            let is_from_backup = from == who.replica;
            self.counts.combined_recoveries_from_backups += u64::from(is_from_backup && self.plan.combined.is_some());
            self.transcripts.recovered(who.tp, cut.index, is_from_backup);
            self.on_recovered_for_queue(who.tp, cut.index, is_from_backup.then(|| replica.machine().checkpoint()));
            self.committed[group].truncate(cut.index as usize + 1);
            self.with_records[group].split_off(&cut.offset);
            if let Some(log) = self.logs.get(group) {
                self.history.recovered(*log, cut.offset);
            }
            self.on_recovered(group, cut.offset);
        }
    }

    /// Adds the metrics of a broker's shards to the simulator run's totals ([`Counts`]). Called before the broker's
    /// process ends.
    pub(crate) fn count(&mut self, broker: usize) {
        let Some(running) = &self.brokers[broker].running else { return };
        running.host.iter().for_each(|hosting| hosting.host.indexes.count(&mut self.counts));
        let journal = running.shards.shards().journal_metrics();
        self.counts.journal_entries += journal.entries;
        self.counts.journal_overlaps += journal.overlaps;
        self.counts.journal_refusals += journal.refusals;
        self.counts.journal_failures += journal.failures;
        self.counts.journal_reuses += journal.reuses;
        self.counts.journal_replays += journal.replayed;
        for shard in running.shards.shards().metrics() {
            self.counts.reopened += shard.replicas_ended;
            self.counts.scrubbed_bytes += shard.scrubbed_bytes;
            self.counts.compared_bytes += shard.compared_bytes;
            self.differences_found += shard.differences;
            self.counts.repairs += shard.repaired_ranges;
            self.counts.compactions += shard.compactions;
            self.counts.compacted_away_bytes += shard.compaction_freed_bytes;
        }
    }

    /// Finishes a broker's simulation step: sends its queued Raft messages and responses, and schedules its further
    /// work. Restarts the broker if it crashed or stopped during the step.
    pub(crate) fn after(&mut self, broker: usize) {
        self.run_tasks(broker);
        if self.brokers[broker].disk.is_crashed() {
            // The broker crashed in the middle of this step, so its messages are lost.
            self.counts.crashes_in_operation += 1;
            let power = self.brokers[broker].random.one_in(2) && self.may_lose_power(broker);
            self.interrupt(broker);
            self.die(broker, if power { Crash::Power } else { Crash::Process });
            let after = self.random.millis(50, 2_000);
            self.restart_after(broker, after);
            return;
        }
        loop {
            let Some(running) = &mut self.brokers[broker].running else { return };
            let outs = running.outbox.take();
            if outs.is_empty() {
                break;
            }
            for out in outs {
                self.send_out(broker, out);
            }
            self.run_tasks(broker);
        }
        self.take_jobs(broker);
        let Some(running) = &mut self.brokers[broker].running else { return };
        if running.is_stopping && running.shards.stopped().is_some() {
            self.note("stopped", &[broker as u64], || format!("broker {}", broker_id(broker)));
            let crashed = self.brokers[broker].crashed;
            self.die(broker, Crash::Process);
            self.brokers[broker].crashed = crashed;
            let after = self.random.millis(50, 1_000);
            self.restart_after(broker, after);
            return;
        }
        self.wake(broker);
    }

    /// Lets a broker's tasks run until all of them wait, unless the broker is paused.
    fn run_tasks(&mut self, broker: usize) {
        let it = &mut self.brokers[broker];
        let Some(Running { archiver, host, .. }) = it.running.as_deref_mut().filter(|_| !it.is_paused) else { return };
        if archiver.is_some() || host.is_some() {
            it.clock.set(self.now);
            // The tasks of one wake those of the other.
            while archiver.as_mut().is_some_and(Archiver::run_tasks) | host.as_mut().is_some_and(Hosting::run_tasks) {}
        }
    }

    /// Schedules the next iteration of the event loop of a broker's shards.
    fn wake(&mut self, broker: usize) {
        let jitter = self.random.micros(5, 120);
        let it = &mut self.brokers[broker];
        let Some(running) = &mut it.running else { return };
        let at = if running.shards.is_waiting() || (running.is_stopping && running.round_at.is_none()) {
            Some(self.now + jitter)
        } else {
            running.shards.next_deadline().map(|deadline| it.clock.moment_of(deadline).max(self.now))
        };
        let Some(at) = at else { return };
        if running.round_at.is_none_or(|planned| at < planned || planned < self.now) {
            running.round_at = Some(at);
            let life = it.life;
            self.schedule_at(at, Event::Round { broker, life });
        }
    }

    fn take_jobs(&mut self, broker: usize) {
        let it = &mut self.brokers[broker];
        let Some(running) = &mut it.running else { return };
        let mut ends = Vec::new();
        for (kind, job, at) in running.workers.take() {
            let takes = match kind {
                // A thread wakes up a little late.
                _ if at.is_some() => it.random.micros(1, 100),
                JobKind::Flush | JobKind::HardState | JobKind::LargeFlush | JobKind::Journal => match it.slow_flushes {
                    Some(slow) => slow,
                    None if it.random.one_in(50) => it.random.millis(5, 60),
                    None => it.random.micros(100, 2_000),
                },
                JobKind::Read => it.random.micros(50, 5_000),
                JobKind::Work | JobKind::Clean => it.random.micros(100, 10_000),
            };
            // Checkpoints, new segments and compaction flush too.
            let flushes = at.is_none() && !matches!(kind, JobKind::Read);
            let takes = takes + self.throttled_flush.filter(|_| flushes).unwrap_or_default();
            self.numbers += 1;
            running.jobs.insert(self.numbers, (kind, job, it.disk.counts().operations));
            let waits = at.map_or(Duration::ZERO, |at| at.saturating_duration_since(it.clock.now()));
            ends.push((waits + takes, self.numbers));
        }
        let life = it.life;
        for (takes, job) in ends {
            self.schedule(takes, Event::Job { broker, life, job });
        }
    }

    fn send_out(&mut self, broker: usize, out: Out) {
        match out {
            Out::Opened { tp, handle } => {
                let Some(running) = &mut self.brokers[broker].running else { return };
                match handle {
                    Ok(handle) => {
                        if let Some(local) = running.replicas.get_mut(&tp) {
                            local.handle = Some(handle);
                        }
                        running.show_replicas();
                    }
                    Err(error) if error.code == ErrorCode::ShuttingDown => {}
                    Err(error) => self.fail(&format!("broker {} does not open {tp}: {error}", broker_id(broker))),
                }
            }
            Out::Closed { tp } => {
                let Some(running) = &mut self.brokers[broker].running else { return };
                running.replicas.remove(&tp);
                running.show_replicas();
                self.schedule(Duration::from_millis(1), Event::Table { broker });
            }
            Out::Sent { to, messages } => self.send_messages(broker, broker_index(to), messages),
            Out::Pull { from, request, reply } => self.pull(broker, broker_index(from), request, reply),
            Out::Pulled { question, answer } => {
                let Some(asked) = self.asked.get(&question) else { return };
                let at = self.network.deliveries(Node::Broker(broker), Node::Broker(asked.broker), self.now).once();
                if let Some(at) = at {
                    let answer = self.perhaps_damaged(answer);
                    self.schedule_at(at, Event::PullAnswered { question, answer });
                }
            }
            Out::Act(act) => act(self),
            Out::Answered { operation, answer: Answer::Read(Ok(answer)) } if answer.archived.is_some() => {
                self.read_archived(broker, operation, answer);
            }
            Out::Answered { operation, answer } => {
                self.check_answer(operation, &answer);
                if let Some(at) = self.network.deliveries(Node::Broker(broker), Node::Clients, self.now).once() {
                    self.schedule_at(at, Event::Answer { operation, answer });
                }
            }
            Out::Commanded { result } => {
                let ok = matches!(result, Ok(Ok(_)));
                self.counts.commanded += u64::from(ok);
                self.note("commanded", &[broker as u64, u64::from(ok)], || match &result {
                    Ok(Ok(answer)) => answer.describe(),
                    Ok(Err(error)) | Err(error) => error.to_string(),
                });
            }
            Out::Transacted { operation, of, result } => self.on_appended(broker, operation, of, result),
            Out::NextBegun { tp, marker } => self.on_next_begun(broker, tp, &marker),
            Out::ErrandDone { to, life, number, result } => self.send_errand_done(broker, to, life, number, result),
            Out::EndPending { to, life, number, marker, result } => {
                self.on_end_pending(broker, to, life, number, &marker, result);
            }
            Out::Written { turn, is_written } => self.on_written(broker, turn, is_written),
            Out::Reported { operation, member, result } => self.on_reported(broker, operation, &member, result),
            Out::Confirmed { operation, of, result } => self.on_confirmed(broker, operation, of, result),
            Out::Asked { operation, result } => self.on_asked(broker, operation, result),
            Out::Status { group, status } => {
                if let Ok(status) = status {
                    self.on_status(broker, group, &status);
                }
            }
            Out::Changed { group, what, result } => {
                let ok = u64::from(result.is_ok());
                self.note("changed", &[broker as u64, group as u64, ok], || {
                    format!("broker {}, group {group}: {what}: {result:?}", broker_id(broker))
                });
                if result.is_ok() {
                    if what == "transfer" {
                        self.counts.transfers += 1;
                    } else {
                        self.counts.membership_changes += 1;
                        self.counts.joint_changes += u64::from(what == "enter");
                        self.members_changed(group, what);
                    }
                }
            }
        }
    }

    fn send_messages(&mut self, from: usize, to: usize, messages: Vec<GroupMessage>) {
        for message in &messages {
            self.check(|invariant| invariant.sent(message.tp, &message.message));
            let it = &message.message;
            let numbers = [from as u64, to as u64, it.term.get(), kind_of(&it.body)];
            self.trace.note(self.now, "send", &numbers, || {
                format!("broker {} to {}: {} {it:?}", broker_id(from), broker_id(to), message.tp)
            });
        }
        // The message is for an earlier replica on the same broker, which no longer exists.
        if from == to {
            return;
        }
        if let Some(copies) = &mut self.copies {
            let is_copied = |message: &&GroupMessage| match &message.message.body {
                PeerBody::Append { entries, .. } => !entries.is_empty(),
                PeerBody::Vote { pre, .. } => !pre,
                _ => false,
            };
            copies.extend(messages.iter().filter(is_copied).map(|message| (from, to, message.clone())));
        }
        if self.strikes.are_armed && self.is_struck(from, to, &messages) {
            return;
        }
        let referred = self.refer(from, to, &messages);
        let count = messages.len() as u64;
        let deliveries = self.network.deliveries(Node::Broker(from), Node::Broker(to), self.now);
        let mut arrivals: Vec<_> = deliveries.all().collect();
        let Some(last) = arrivals.pop() else {
            self.counts.lost += count;
            // The sender notices a broken connection only sometimes.
            if self.random.one_in(4)
                && let Some(running) = &self.brokers[from].running
            {
                running.shards.shards().unreachable(broker_id(to));
            }
            return;
        };
        for at in arrivals {
            self.schedule_at(at, Self::arrival(from, to, messages.clone(), referred.clone()));
        }
        self.schedule_at(last, Self::arrival(from, to, messages, referred));
    }

    pub(crate) fn deliver(&mut self, from: usize, to: usize, messages: Vec<GroupMessage>) {
        if self.brokers[to].is_paused {
            self.held[to].push(Event::Deliver { from, to, messages });
            return;
        }
        let Some(running) = &self.brokers[to].running else { return };
        self.counts.delivered += messages.len() as u64;
        running.shards.shards().deliver(broker_id(from), messages);
        self.after(to);
    }

    fn check_answer(&mut self, operation: u64, answer: &Answer) {
        let Answer::Produced(Ok(produced)) = answer else { return };
        let Some(Operation { group, next_of: Some(records), .. }) = self.operations.get(&operation) else { return };
        let (tp, next) = (self.groups[*group].tp, produced.base_offset.plus(*records as i64));
        self.check(|invariant| invariant.acknowledged(tp, next));
    }

    /// Records that a partition's Raft membership matches its assignment in the metadata, and that all replicas are in
    /// sync.
    pub(crate) fn on_settled(&mut self, group: usize) {
        if std::mem::replace(&mut self.settled_at[group], self.groups[group].version) != self.groups[group].version {
            self.assigned(group, &Assigned::Voters(Group::ids(&self.groups[group].wanted)));
        }
        let places: Vec<_> = self.groups[group].places().map(|place| place.replica).collect();
        let tp = self.groups[group].tp;
        self.damaged.retain(|who| who.tp != tp || places.contains(&who.replica));
    }

    /// Returns whether the cluster is healthy. Every broker must run, every partition must have the replicas that the
    /// metadata assigns to it, every replica must be up to date, and every client must have finished.
    pub(crate) fn is_well(&self) -> bool {
        if self.brokers.iter().any(|broker| (broker.running.is_none() && !broker.is_away) || broker.is_paused) {
            return false;
        }
        let is_group_well = |number: usize| {
            let group = &self.groups[number];
            let Some(leader) = self.leader_of(number) else { return false };
            let Some(leader) = self.brokers[leader].handle(group.tp).map(|handle| handle.status()) else {
                return false;
            };
            group.version > 0
                && group.leaving.is_empty()
                && self.settled_at[number] == group.version
                && group.wanted.iter().all(|place| {
                    let handle = self.brokers[place.broker].handle(group.tp);
                    handle.is_some_and(|handle| {
                        let status = handle.status();
                        status.high_watermark == leader.end_offset && status.end_offset == leader.end_offset
                    })
                })
        };
        (0..self.groups.len()).filter(|&group| !self.groups[group].is_absent()).all(is_group_well)
            && self.undeletion.is_over()
            && self.clients.iter().all(Client::is_done)
    }
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a panic hook that records panics instead of printing them. If a replica catches the panic, the simulator
/// run continues. Any other panic ends the run.
pub fn hear_panics() {
    std::panic::set_hook(Box::new(|panic| {
        PANIC.with(|heard| *heard.borrow_mut() = Some(panic.to_string()));
    }));
}

/// Removes and returns the last recorded panic of this thread.
pub fn take_panic() -> Option<String> {
    PANIC.with(|heard| heard.borrow_mut().take())
}

/// Returns a hash of a Raft message's kind and main fields, for the trace of the run.
fn kind_of(body: &PeerBody) -> u64 {
    let of = |numbers: [u64; 3]| numbers.into_iter().fold(7_u64, |hash, number| mix(hash.wrapping_mul(31) ^ number));
    match body {
        PeerBody::Append { previous_index, commit, entries, .. } => {
            of([previous_index.get(), commit.get(), entries.len() as u64])
        }
        PeerBody::AppendResponse { index, reject, .. } => of([1, index.get(), u64::from(*reject)]),
        PeerBody::Vote { pre, last_index, .. } => of([2, u64::from(*pre), last_index.get()]),
        PeerBody::VoteResponse { pre, reject, .. } => of([3, u64::from(*pre), u64::from(*reject)]),
        PeerBody::Heartbeat { commit } => of([4, 0, commit.get()]),
        PeerBody::HeartbeatResponse { commit, lane } => of([5, u64::from(*lane), commit.get()]),
        PeerBody::GroupHeartbeat(heartbeat) => of([14, heartbeat.number, heartbeat.sum]),
        PeerBody::GroupHeartbeatAnswer(answer) => of([15, u64::from(answer.is_known), answer.number]),
        PeerBody::SnapshotOffer { index, .. } => of([6, 0, index.get()]),
        PeerBody::SnapshotAnswer { index, failed } => of([7, u64::from(*failed), index.get()]),
        _ => 9,
    }
}
