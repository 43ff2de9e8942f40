//! Applies changed settings to a replica. Writes a marker file if the new settings let the replica acknowledge
//! unflushed data.

use std::path::Path;
use std::sync::Arc;

use flowstone_storage::Disk;

use super::Shard;
use super::state::slot::State;
use crate::effects::Event;
use crate::opening::note_relaxed;
use crate::port::{Message, RelaxedNote, SlotKey};
use crate::request::{FlushMode, Reconfigure};
use crate::state_machine::Machine;
use crate::workers::JobKind;

impl<M: Machine> Shard<M> {
    /// Passes the current settings to a running replica.
    ///
    /// In the relaxed flush mode, a replica acknowledges entries before it flushes them. A marker file in the replica's
    /// directory records this mode. The mode takes effect only after that file is durable.
    pub(super) fn reconfigure(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        if !matches!(slot.state, State::Running(_)) || slot.closing.is_some() {
            return;
        }
        let is_noted = slot.relaxed == RelaxedNote::There;
        let must_note = slot.spec.flush == FlushMode::Relaxed && slot.relaxed == RelaxedNote::Not;
        slot.events.push(Event::Reconfigure(Reconfigure {
            log: slot.spec.log.clone(),
            retention: slot.spec.retention,
            flush: if is_noted { slot.spec.flush } else { FlushMode::Quorum },
            max_message_bytes: slot.spec.max_message_bytes,
        }));
        if must_note {
            let boot_id = self.shared.config.boot_id.clone();
            self.note_relaxed(index, RelaxedNote::There, move |disk, dir| note_relaxed(disk, dir, &boot_id));
        }
        self.touch(index);
    }

    /// Submits a background job that creates or removes a replica's marker file. The file shows that the replica may
    /// acknowledge unflushed data. `change` creates or removes the file, and `then` is the file's state once `change`
    /// has succeeded.
    pub(super) fn note_relaxed(
        &mut self,
        index: u32,
        then: RelaxedNote,
        change: impl FnOnce(&Arc<dyn Disk>, &Path) -> std::io::Result<()> + Send + 'static,
    ) {
        let key = self.key(index);
        let slot = &mut self.slots[index as usize];
        slot.relaxed = RelaxedNote::Changing;
        slot.jobs += 1;
        let (port, disk, dir) = (Arc::clone(&self.port), Arc::clone(&self.disk), slot.spec.dir.clone());
        self.shared.workers.submit(
            JobKind::Work,
            Box::new(move || {
                let noted = change(&disk, &dir);
                if let Err(error) = &noted {
                    tracing::warn!(
                        dir = %dir.display(), %error,
                        "cannot record the flush mode of a replica: it flushes every write until it is reopened"
                    );
                }
                let relaxed = if noted.is_ok() { then } else { RelaxedNote::Unknown };
                drop(port.inbox.report(Message::Noted { slot: key, relaxed }));
            }),
        );
    }

    pub(super) fn on_noted(&mut self, key: SlotKey, relaxed: RelaxedNote) {
        let slot = &mut self.slots[key.index as usize];
        assert_eq!(slot.life, key.life, "a slot is not reused while a job of its replica is in flight");
        slot.jobs -= 1;
        slot.relaxed = relaxed;
        if matches!(slot.state, State::Running(_)) {
            // The setting may have changed meanwhile.
            self.reconfigure(key.index);
        }
        self.close_if_idle(key.index);
        self.drive_transfer(key.index);
    }
}
