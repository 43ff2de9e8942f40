//! Runs reads as tasks that end with their request, and searches on threads that give way to the broker's own.

use std::num::NonZero;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use flowstone_client::{Error, ErrorCode};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::runtime::{self, Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::memory::{Memory, READ_BYTES_MIN};
use crate::failure::Failure;

/// Size of the pieces of a streamed answer. One is being filled, one is queued, and the connection holds about two.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// Time after which a reader counts as slow. What the brokers send ahead then piles up, and counts as its memory.
const SLOW: Duration = Duration::from_millis(100);
/// Time after which a reader that takes nothing is given up.
const STALL_MAX: Duration = Duration::from_secs(30);
/// Added to the nice value. A search then gets a tenth of a core that the broker wants too. With less, it would hold
/// the locks that it shares with the broker's threads for too long.
const NICENESS: i32 = 10;

/// Threads for a quarter of the cores. They start with the first search. Nothing awaits under the lock.
#[derive(Default)]
pub(super) struct SearchThreads(Mutex<Option<Runtime>>);

impl SearchThreads {
    pub(super) fn handle(&self) -> Result<Handle, Failure> {
        let mut started = self.0.lock();
        if let Some(runtime) = &*started {
            return Ok(runtime.handle().clone());
        }
        let runtime = runtime::Builder::new_multi_thread()
            .worker_threads((std::thread::available_parallelism().map_or(1, NonZero::get) / 4).max(1))
            .thread_name("search")
            // Where this has no effect, searches are still limited in number.
            .on_thread_start(|| flowstone_platform::process::lower_thread_priority(NICENESS))
            .enable_all()
            .build()
            .map_err(|error| {
                Failure::new(ErrorCode::Overloaded, format!("cannot start a search: {error}; try again"))
            })?;
        Ok(started.insert(runtime).handle().clone())
    }
}

impl Drop for SearchThreads {
    fn drop(&mut self) {
        // Dropping a runtime would wait for its threads, which panics inside a task.
        if let Some(runtime) = self.0.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}

/// Work that stops when this handle is dropped.
pub(super) struct Task<T>(JoinHandle<Result<T, Failure>>);

impl<T: Send + 'static> Task<T> {
    pub(super) fn spawn(on: &Handle, work: impl Future<Output = Result<T, Failure>> + Send + 'static) -> Self {
        Self(on.spawn(work))
    }

    pub(super) async fn result(mut self) -> Result<T, Failure> {
        (&mut self.0).await.unwrap_or_else(|error| {
            let code = if error.is_panic() { ErrorCode::Internal } else { ErrorCode::ShuttingDown };
            Err(Failure::new(code, format!("reading ended early: {error}; read again from the last cursor")))
        })
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Where a read runs, and what ends it early.
pub(super) struct Runner {
    pub(super) threads: Handle,
    pub(super) revoked: BoxFuture<'static, Error>,
}

impl Runner {
    pub(super) fn run<T: Send + 'static>(
        self,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Task<T> {
        let Self { threads, revoked } = self;
        Task::spawn(&threads, async move {
            tokio::select! {
                biased;
                reason = revoked => Err(reason.into()),
                result = work => result,
            }
        })
    }

    /// Returns a body with what `work` sends. If the work fails, `last_words` gives the last piece; an error there
    /// breaks the connection.
    pub(super) fn stream<F: Future<Output = Result<(), Failure>> + Send + 'static>(
        self,
        memory: Memory,
        work: impl FnOnce(Chunks) -> F,
        last_words: fn(Failure) -> std::io::Result<Bytes>,
    ) -> Body {
        let (sender, mut receiver) = mpsc::channel(1);
        let task = self.run(work(Chunks { sender, memory }));
        let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
        let end =
            stream::once(task.result()).filter_map(move |result| std::future::ready(result.err().map(last_words)));
        Body::from_stream(chunks.chain(end))
    }
}

/// The writing end of a streamed answer.
pub(super) struct Chunks {
    sender: mpsc::Sender<Bytes>,
    memory: Memory,
}

impl Chunks {
    /// Waits until the reader has taken the chunk before this one.
    pub(super) async fn send(&self, chunk: Vec<u8>) -> Result<(), Failure> {
        let (mut memory, mut piled_up) = (self.memory.another(), self.memory.another());
        memory.resize(chunk.len())?;
        if timeout(SLOW, self.sender.reserve()).await.is_err() {
            piled_up.resize(READ_BYTES_MIN)?;
        }
        self.sender.send_timeout(Bytes::from_owner(memory.keep_with(chunk)), STALL_MAX).await.map_err(|_| {
            let message = format!("the reader took nothing for {STALL_MAX:?}; read again from the last cursor");
            Failure::new(ErrorCode::TimedOut, message)
        })
    }
}
