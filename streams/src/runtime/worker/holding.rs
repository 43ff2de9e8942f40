//! Holds back the fetches of a partition until their schemas are looked up. To the task, that is a slow broker. The
//! worker goes on meanwhile: it runs its other tasks, commits, and obeys orders.

use flowstone_client::Fetched;
use tokio::sync::oneshot;

use super::{Answer, Worker};
use crate::engine::CORRECTION;
use crate::error::Result;
use crate::layout::TaskId;
use crate::runtime::slot::Slot;

/// The fetches of one input that wait. The partition is paused, so they are at most the reader's prefetch.
pub(super) struct Held {
    pub(super) id: TaskId,
    index: usize,
    /// The fetch whose ids are being looked up.
    first: Fetched,
    later: Vec<Fetched>,
    /// Dropping it ends the lookup.
    loaded: oneshot::Receiver<()>,
}

impl Worker {
    /// Returns the fetch, unless it has to wait.
    pub(super) fn hold(&mut self, id: TaskId, index: usize, fetched: Fetched) -> Option<Fetched> {
        if let Some(held) = self.held.iter_mut().find(|held| (held.id, held.index) == (id, index)) {
            held.later.push(fetched);
            return None;
        }
        let (plan, topic) = (&self.layout.plan, fetched.batch.topic());
        let ids = plan.catalog.missing(&fetched.batch, CORRECTION);
        if ids.is_empty() {
            return Some(fetched);
        }
        self.reader.pause(topic, id.number);
        let place = format!("partition {} of topic `{topic}` in app `{}`", id.number, plan.name);
        let (plan, client, (mut tell, loaded)) = (plan.clone(), self.equipment.client.clone(), oneshot::channel());
        self.calls.spawn(async move {
            tokio::select! {
                () = plan.catalog.wait_for(&client, &ids, &place) => tell.send(()).unwrap_or_default(),
                () = tell.closed() => {}
            }
            Answer::Schemas
        });
        self.held.push(Held { id, index, first: fetched, later: Vec::new(), loaded });
        self.allow_resume(id, index, false);
        None
    }

    /// Passes on the fetches whose lookups are done.
    pub(super) async fn release_held(&mut self) -> Result<()> {
        while let Some(at) = self.held.iter_mut().position(|held| held.loaded.try_recv().is_ok()) {
            let Held { id, index, first, later, .. } = self.held.swap_remove(at);
            self.allow_resume(id, index, true);
            self.pass_on(id, index, first).await?;
            for fetched in later {
                self.take_fetched(Ok(fetched)).await?;
            }
        }
        Ok(())
    }

    /// Sets whether `resume_reads` takes care of the paused partition.
    fn allow_resume(&mut self, id: TaskId, index: usize, is_allowed: bool) {
        if let Some(running) = self.slots.get_mut(&id).and_then(Slot::running) {
            running.is_paused[index] = is_allowed;
        }
    }
}
