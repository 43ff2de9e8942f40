//! The faults of a run with the autopilot, and the operator who sets it up, pins, pauses and maintains.

use std::time::Duration;

use flowstone_autopilot::Mode;
use flowstone_coordination::access::Authority;
use flowstone_coordination::config::autopilot::{DEAD_AFTER, DISK_MAX, MODE, Settings, WINDOW};
use flowstone_coordination::metadata::commands::{AlterClusterConfig, AutopilotCommand, MetadataCommand};
use flowstone_storage::sim_disk::Crash;

use super::state::{LOAD_UNIT, WEIGHTS};
use crate::World;
use crate::groups::DRIVE_EVERY;
use crate::messages::Call;
use crate::names::{Kind, broker_id, broker_index};
use crate::network::Node;
use crate::plan::Fault;

/// Time between the restarts of two brokers in [`Fault::Roll`].
const ROLL_GAP: Duration = Duration::from_millis(700);

impl World {
    /// Causes one of [`Fault::OF_AUTOPILOT`], with this broker or this partition.
    pub(crate) fn inject_into_autopilot(&mut self, fault: Fault, broker: usize, group: usize) {
        let (tp, piloting) = (self.groups[group].tp, &mut self.piloting);
        let Some(table) = &piloting.table else { return };
        match fault {
            Fault::LoseBroker => self.lose_broker(broker),
            Fault::Join => {
                let is_new = |it: &usize| self.brokers[*it].is_away && !piloting.machines[*it].is_lost;
                if let Some(new) = (0..self.brokers.len()).find(is_new) {
                    self.brokers[new].is_away = false;
                    self.counts.autopilot_brokers_joined += 1;
                    self.start_broker(new);
                }
            }
            Fault::CutRack => {
                let is_beside = |it: &usize| piloting.machines[*it].rack == piloting.machines[broker].rack;
                let rack: Vec<usize> = (0..self.brokers.len()).filter(is_beside).collect();
                self.cut_off(&rack);
            }
            Fault::GrowDisk => {
                let disk = &mut piloting.machines[broker].disk;
                disk.foreign_bytes += disk.free_bytes().min(disk.total_bytes * piloting.random.below(40) / 100);
            }
            Fault::ShiftLoad => {
                if let Some(weight) = piloting.weights.get_mut(&tp).filter(|weight| weight.leader_load > 0) {
                    weight.leader_load = piloting.random.one_of(&WEIGHTS) * piloting.random.one_of(&[1, 3]) * LOAD_UNIT;
                }
            }
            Fault::Pin if table.partition(tp).is_some_and(|entry| entry.is_pinned()) => {
                let topic = Kind::of(tp.topic).topic().to_owned();
                self.ask_autopilot(AutopilotCommand::Unpin { topic, partition: None, validate_only: false });
            }
            Fault::Pin => self.call(Node::Clients, Call::Move { group, brokers: self.wanted_brokers_of(group) }),
            Fault::PauseAutopilot => {
                piloting.paused_until = self.now + piloting.random.millis(500, 4_000);
                match piloting.random.one_of(&[Mode::On, Mode::On, Mode::Advise, Mode::Off]) {
                    Mode::On => self.ask_autopilot(AutopilotCommand::Pause { is_paused: true }),
                    mode => self.configure(vec![(MODE, mode.to_string())]),
                }
            }
            Fault::Maintain => {
                let (time, stops) = (piloting.random.millis(1_000, 7_000), piloting.random.one_in(2));
                let (id, duration) = (broker_id(broker), Some(time));
                self.ask_autopilot(AutopilotCommand::Maintain { broker: id, duration, validate_only: false });
                if stops && self.brokers[broker].running.is_some() {
                    self.kill(broker, Crash::Process, time);
                }
            }
            Fault::Roll => {
                for broker in 0..self.brokers.len() {
                    self.later(ROLL_GAP * broker as u32, move |world| {
                        world.piloting.machines[broker].version += 1;
                        world.stop(broker);
                    });
                }
            }
            _ => unreachable!("{fault:?} is no fault of the autopilot"),
        }
    }

    /// Destroys a broker, if three others remain and no other copy of any data is missing. The first loss may come in
    /// the middle of moves.
    fn lose_broker(&mut self, broker: usize) {
        let machines = &self.piloting.machines;
        let is_member = |it: &usize| {
            let is_known = self.piloting.table.as_ref().is_some_and(|table| table.broker(broker_id(*it)).is_some());
            is_known && *it != broker && !machines[*it].is_lost
        };
        let is_first = machines.iter().all(|machine| !machine.is_lost);
        let is_whole = self.damaged.is_empty() && self.groups.iter().all(|group| group.version > 0);
        if (0..machines.len()).filter(is_member).count() < 3 || !(is_first && is_whole || self.may_damage(broker)) {
            return;
        }
        if self.brokers[broker].running.is_some() {
            self.die(broker, Crash::Power);
        }
        (self.brokers[broker].is_away, self.piloting.machines[broker].is_lost) = (true, true);
        self.counts.autopilot_brokers_lost += 1;
        // An observer is never replaced, and no majority needs it.
        for who in self.places_on(broker) {
            if self.groups[self.metadata()].observers.iter().all(|place| place.replica != who.replica) {
                self.damage(who);
            }
        }
    }

    /// Gives the autopilot its settings, and resumes it after a pause. Once the faults have ended, also does what only a
    /// person can.
    pub(crate) fn operate_autopilot(&mut self) {
        let (Some(plan), Some(table)) = (&self.plan.autopilot, &self.piloting.table) else { return };
        for broker in table.brokers().filter(|broker| broker.fenced) {
            self.piloting.machines[broker_index(broker.id)].fenced_for += DRIVE_EVERY;
        }
        if self.now < self.piloting.paused_until && !self.is_healing {
            return;
        }
        let (dead_after, disk_max_percent, window) = (plan.dead_after, plan.disk_max_percent, plan.window);
        let is_set = table.autopilot_settings() == Settings { mode: Mode::On, dead_after, disk_max_percent, window };
        let is_paused = table.autopilot().is_paused;
        if !is_set {
            let seconds = |time: Duration| format!("{}s", time.as_secs());
            self.configure(vec![
                (MODE, Mode::On.to_string()),
                (DEAD_AFTER, seconds(dead_after)),
                (DISK_MAX, format!("{disk_max_percent}%")),
                (WINDOW, seconds(window)),
            ]);
        }
        if is_paused {
            self.ask_autopilot(AutopilotCommand::Pause { is_paused: false });
        }
        if !is_set || is_paused {
            self.piloting.busy_at = self.now;
        }
        if self.is_healing {
            self.clean_up();
        }
    }

    /// Ends maintenances, cancels people's moves that wait for a lost broker, and enlarges full disks.
    fn clean_up(&mut self) {
        let Some(table) = &self.piloting.table else { return };
        let maintained: Vec<_> = table.autopilot().maintained.keys().copied().collect();
        let hopeless = table.changing().filter(|(_, entry)| {
            let waits = entry.replicas().iter().any(|place| self.piloting.machines[broker_index(place.broker)].is_lost);
            waits && entry.autopilot_rule().is_none() && !entry.may_remove()
        });
        let hopeless: Vec<usize> = hopeless.map(|(tp, _)| self.group_of(tp)).collect();
        for broker in maintained {
            self.piloting.busy_at = self.now;
            self.ask_autopilot(AutopilotCommand::Maintain { broker, duration: None, validate_only: false });
        }
        for group in hopeless {
            self.cancel_move(group);
        }
        for machine in self.piloting.machines.iter_mut().filter(|machine| machine.disk.free_bytes() == 0) {
            machine.disk.total_bytes += machine.disk.total_bytes / 4;
        }
    }

    fn ask_autopilot(&mut self, command: AutopilotCommand) {
        self.call(Node::Clients, Call::Command(MetadataCommand::Autopilot(command)));
    }

    fn configure(&mut self, settings: Vec<(&str, String)>) {
        let set = settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        let alter = AlterClusterConfig { set, unset: Vec::new(), authority: Authority::Admin, validate_only: false };
        self.call(Node::Clients, Call::Command(MetadataCommand::AlterClusterConfig(alter)));
    }
}
