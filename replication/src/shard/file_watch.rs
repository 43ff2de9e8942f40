//! Stops the replicas whose files another program has deleted, moved or replaced.
//!
//! A thread pool looks at the folders, so no write waits for that. A stopped replica is reopened like any failed one,
//! after its open files are saved. See `docs/internals/vanished-files.md`.

use std::sync::Arc;

use flowstone_protocol::Timestamp;
use flowstone_storage::Log;
use flowstone_storage::data_dir::Occasion;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::Shard;
use super::state::slot::State;
use crate::effects::Ended;
use crate::hard_state_writer::HardStateWriter;
use crate::port::{Message, RelaxedNote};
use crate::state_machine::Machine;
use crate::vanished::{LookJob, Looked, Rescue};
use crate::workers::JobKind;

/// Maximum number of replicas in one look. It bounds the work of an idle shard; more replicas take turns.
const REPLICAS_AT_ONCE: usize = 1_024;

impl<M: Machine> Shard<M> {
    pub(super) fn look_at_files_if_due(&mut self) {
        let watch = &mut self.file_watch;
        if watch.at.take_if(|at| *at <= self.now).is_none() || self.stopping.is_some() {
            return;
        }
        watch.is_looking = true;
        watch.seen.resize(self.slots.len(), Default::default());
        let turn = watch.next..self.slots.len().min(watch.next + REPLICAS_AT_ONCE);
        watch.next = if turn.end < self.slots.len() { turn.end } else { 0 };
        let replicas = turn.filter_map(|index| match &self.slots[index].state {
            State::Running(replica) => Some((index as u32, replica.log().look(watch.seen[index]))),
            _ => None,
        });
        let job = LookJob {
            data_dir: Arc::clone(&self.shared.data_dir),
            boot_id: self.shared.config.boot_id.clone(),
            hard_states: self.hard_states.values().filter_map(HardStateWriter::open_file).collect(),
            replicas: replicas.collect(),
            now: self.now,
        };
        let port = Arc::clone(&self.port);
        // The pool for general work may be busy with saving other replicas.
        self.shared
            .workers
            .submit(JobKind::Read, Box::new(move || drop(port.inbox.report(Message::Looked(job.run())))));
    }

    pub(super) fn on_looked(&mut self, looked: Result<Looked, String>) {
        self.file_watch.is_looking = false;
        if self.stopping.is_some() {
            return;
        }
        self.file_watch.at = self.shared.config.watch_files_every.map(|every| self.now + every);
        match looked {
            Ok(looked) => self.on_directory_in_place(looked),
            Err(advice) => {
                for index in 0..self.slots.len() as u32 {
                    self.stop_without_files(index, &advice);
                }
                self.file_watch.away = Some(advice);
            }
        }
    }

    fn on_directory_in_place(&mut self, looked: Looked) {
        if self.file_watch.away.take().is_some() {
            for slot in &mut self.slots {
                if let State::Failed { reopen_at, .. } = &mut slot.state {
                    *reopen_at = self.now;
                }
            }
        }
        if looked.has_nameless_hard_states {
            self.replace_nameless_hard_states();
        }
        for (index, listing) in looked.listings {
            // Another replica may have this position by now. That does no harm, since the log checks each finding.
            let slot = &self.slots[index as usize];
            let State::Running(replica) = &slot.state else { continue };
            let missing = replica.log().missing_file(&listing, slot.relaxed == RelaxedNote::There);
            match missing {
                None => self.file_watch.seen[index as usize] = listing.seen,
                Some(path) => {
                    let why = format!(
                        "{} was deleted, moved or replaced; do not kill the broker, which saves it",
                        path.display()
                    );
                    self.stop_without_files(index, &why);
                    // The replicas that wait for their turn have probably lost files too.
                    if self.file_watch.next > 0 {
                        self.file_watch.at = Some(self.now);
                    }
                }
            }
        }
    }

    fn replace_nameless_hard_states(&mut self) {
        for path in self.hard_states.values_mut().filter_map(HardStateWriter::replace_if_nameless) {
            self.shared.data_dir.note_vanished(&path, self.now);
        }
    }

    fn stop_without_files(&mut self, index: u32, why: &str) {
        let slot = &mut self.slots[index as usize];
        let State::Running(replica) = &mut slot.state else { return };
        if slot.closing.is_some() || is_injected(Bug::WriteToNamelessFiles) {
            return;
        }
        // The pause after earlier failures must not delay the saving.
        slot.ends = 0;
        let mut fx = replica.fail(Ended::Vanished(why.to_owned()));
        // Events that waited for a step get the same error.
        fx.answers.append(&mut replica.step(std::mem::take(&mut slot.events), Timestamp::NONE).answers);
        self.perform(index, fx);
        if let Some(rescue) = self.file_watch.rescues.get(&index) {
            rescue.set_pending();
        }
    }

    /// Keeps the files of a replica open that fails or is closed. A deletion may have come before the next look.
    pub(super) fn hold_files(&mut self, index: u32, log: &Log) {
        if self.shared.config.watch_files_every.is_some() {
            let rescue = Rescue::of(log, &self.slots[index as usize].spec, &self.shared.data_dir);
            self.file_watch.rescues.insert(index, rescue);
        }
    }

    /// Writes the vanished files of the data directory again before a shutdown. Blocks on disk I/O.
    pub(super) fn look_at_files_before_stop(&mut self) {
        if self.shared.config.watch_files_every.is_none() {
            return;
        }
        if let Err(reason) = self.shared.data_dir.restore(Occasion::Stopping, self.now) {
            tracing::error!(reason, "the broker stops without its data directory");
            return;
        }
        self.replace_nameless_hard_states();
        for number in self.hard_states.keys().copied().collect::<Vec<_>>() {
            // A file may have failed for lack of its directory. The shutdown reports one that stays failed.
            drop(self.reopen_hard_states(number));
        }
    }
}
