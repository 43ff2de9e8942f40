//! Carries out a copier's reads of the mirror.
//!
//! After each connect, every partition reads its last records. So the reads that wait at the same time share their
//! requests and their connection. The queues have no limit of their own: a partition waits for the answer to its read.

use std::sync::Arc;

use flowstone_protocol::Error;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::join_all;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::destination_calls::{DestinationCalls, plain};
use super::finished;
use super::mirror_records::{Wanted, read, read_together};
use crate::requests::{MirrorRecords, RequestId};

/// Most partitions that are read together.
const TOGETHER_MAX: usize = 64;
/// Most connections to a broker for such reads, and likewise for those of single partitions. Further reads wait.
const READS_MAX: usize = 16;

type Read = (RequestId, Result<MirrorRecords, Error>);

pub(super) struct Reader {
    asked: mpsc::UnboundedSender<(RequestId, Wanted)>,
    answers: mpsc::UnboundedReceiver<Read>,
    task: JoinSet<()>,
}

struct Worker {
    destination: Arc<DestinationCalls>,
    single_reads: Semaphore,
    answers: mpsc::UnboundedSender<Read>,
}

impl Reader {
    pub(super) fn start(destination: Arc<DestinationCalls>) -> Self {
        let (asked, waiting) = mpsc::unbounded();
        let (answered, answers) = mpsc::unbounded();
        let worker = Arc::new(Worker { destination, single_reads: Semaphore::new(READS_MAX), answers: answered });
        let serve = move |reads| Arc::clone(&worker).serve(reads);
        let mut task = JoinSet::new();
        task.spawn(waiting.ready_chunks(TOGETHER_MAX).for_each_concurrent(READS_MAX, serve));
        Self { asked, answers, task }
    }

    pub(super) fn send(&self, id: RequestId, wanted: Wanted) {
        // If the task has panicked, `results` says so.
        drop(self.asked.unbounded_send((id, wanted)));
    }

    /// Waits for answers. Cancel-safe.
    pub(super) async fn results(&mut self) -> Vec<Read> {
        if let Some(reads) = self.answers.by_ref().ready_chunks(TOGETHER_MAX).next().await {
            return reads;
        }
        self.task.join_next().await.into_iter().for_each(finished);
        std::future::pending().await
    }
}

impl Worker {
    async fn serve(self: Arc<Self>, reads: Vec<(RequestId, Wanted)>) {
        let (mut open, wanted): (Vec<_>, Vec<_>) = reads.into_iter().map(|(id, wanted)| (Some(id), wanted)).unzip();
        if wanted.len() > 1
            && let Ok(client) = self.destination.client().await
        {
            let mut on_read = |index: usize, read: MirrorRecords| {
                if let Some(id) = open[index].take() {
                    self.answer(id, Ok(read));
                }
            };
            read_together(client, &wanted, &mut on_read).await;
        }

        let mut single_reads = Vec::new();
        for (id, wanted) in open.into_iter().zip(wanted) {
            single_reads.extend(id.map(|id| self.read_alone(id, wanted)));
        }
        join_all(single_reads).await;
    }

    async fn read_alone(&self, id: RequestId, Wanted { topic, partition, offsets }: Wanted) {
        let _turn = self.single_reads.acquire().await;
        let found = async { read(self.destination.client().await?, &topic, partition, offsets).await };
        self.answer(id, found.await.unwrap_or_else(|error| Err(plain(error))));
    }

    fn answer(&self, id: RequestId, read: Result<MirrorRecords, Error>) {
        // The copier may have ended.
        drop(self.answers.unbounded_send((id, read)));
    }
}
