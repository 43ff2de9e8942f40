//! [`Reply`] delivers a request's result to the caller. [`Permit`] limits the memory used by requests in progress.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Callback or channel that delivers a request's result. It is called at most once, on a shard thread or a pool thread,
/// and must not block.
///
/// A `Reply` that is dropped without being called means that the shard threads stopped before the request completed.
pub struct Reply<T>(Way<T>);

enum Way<T> {
    Call(Box<dyn FnOnce(T) + Send>),
    CallWhile(Weak<dyn Any + Send + Sync>, Box<dyn FnOnce(T) + Send>),
    Channel(oneshot::Sender<T>),
    Nowhere,
}

impl<T> Reply<T> {
    /// Creates a `Reply` that passes the request's result to the callback `then`.
    pub fn new(then: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Way::Call(Box::new(then)))
    }

    /// Creates a `Reply` that passes the request's result to `then` if `asker` (a connection, for example) still
    /// exists. Once `asker` is dropped, the request counts as abandoned and may be discarded.
    pub fn while_alive<A: Any + Send + Sync>(asker: &Arc<A>, then: impl FnOnce(T) + Send + 'static) -> Self {
        let asker: Weak<A> = Arc::downgrade(asker);
        Self(Way::CallWhile(asker, Box::new(then)))
    }

    /// Creates a `Reply` that discards the request's result.
    pub fn nowhere() -> Self {
        Self(Way::Nowhere)
    }

    /// Delivers `answer` to the caller that made the request.
    pub fn send(self, answer: T) {
        match self.0 {
            Way::Call(then) => then(answer),
            Way::CallWhile(asker, then) => {
                if asker.strong_count() > 0 {
                    then(answer);
                }
            }
            // The receiver is gone, so the answer is dropped.
            Way::Channel(sender) => drop(sender.send(answer)),
            Way::Nowhere => {}
        }
    }

    /// Returns whether the caller has stopped waiting for the request's result.
    pub fn is_abandoned(&self) -> bool {
        match &self.0 {
            Way::Call(_) => false,
            Way::CallWhile(asker, _) => asker.strong_count() == 0,
            Way::Channel(sender) => sender.is_closed(),
            Way::Nowhere => true,
        }
    }
}

impl<T: Send + 'static> Reply<T> {
    /// Returns a reply that delivers `answer` once it is sent itself.
    pub(crate) fn with(self, answer: T) -> Reply<()> {
        Reply::new(move |()| self.send(answer))
    }
}

impl<T> From<oneshot::Sender<T>> for Reply<T> {
    fn from(sender: oneshot::Sender<T>) -> Self {
        Self(Way::Channel(sender))
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_abandoned() { "Reply(abandoned)" } else { "Reply" })
    }
}

/// Bytes that one request has reserved from a shard thread's memory budget. Dropping the permit releases them.
#[derive(Debug)]
pub struct Permit {
    // Kept only for its `Drop`.
    _held: Option<OwnedSemaphorePermit>,
}

impl Permit {
    /// Creates a permit that reserves nothing from the memory budget. Used for data that the broker itself appends,
    /// whose size is limited elsewhere.
    pub const fn unbounded() -> Self {
        Self { _held: None }
    }
}

/// Limit on the total bytes of produce requests in progress on one shard thread.
#[derive(Debug, Clone)]
pub(crate) struct ByteBudget {
    semaphore: Arc<Semaphore>,
    bytes_max: u32,
}

impl ByteBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
        Self { semaphore: Arc::new(Semaphore::new(bytes_max as usize)), bytes_max }
    }

    /// Waits until the memory budget has `bytes` bytes free, and reserves them. Callers are served in order. A request
    /// that exceeds the whole budget reserves all of it, and so runs alone.
    pub(crate) async fn reserve(&self, bytes: usize) -> Permit {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max);
        // The semaphore is never closed, so this cannot fail. If it did, the shard would be gone and would refuse the
        // request.
        Permit { _held: Arc::clone(&self.semaphore).acquire_many_owned(bytes).await.ok() }
    }

    pub(crate) fn free(&self) -> usize {
        self.semaphore.available_permits()
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Permit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max);
        Arc::clone(&self.semaphore).try_acquire_many_owned(bytes).ok().map(|held| Permit { _held: Some(held) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_without_receiver_is_abandoned() {
        let (sender, receiver) = oneshot::channel::<u8>();
        let reply = Reply::from(sender);
        assert!(!reply.is_abandoned());
        drop(receiver);
        assert!(reply.is_abandoned());

        let asker = Arc::new(());
        let (said, heard) = std::sync::mpsc::channel();
        let reply = Reply::while_alive(&asker, move |answer: u8| said.send(answer).unwrap());
        assert!(!reply.is_abandoned());
        drop(asker);
        assert!(reply.is_abandoned());
        reply.send(1);
        assert!(heard.recv().is_err(), "an abandoned reply is not called");
    }

    #[test]
    fn dropped_permit_returns_its_bytes() {
        let budget = ByteBudget::new(100);
        let first = budget.try_reserve(60).expect("60 of 100 bytes fit");
        assert!(budget.try_reserve(60).is_none());
        drop(first);
        // More than the whole budget takes all of it.
        let all = budget.try_reserve(1_000).expect("all of it");
        assert!(budget.try_reserve(1).is_none());
        drop(all);
        assert!(budget.try_reserve(1).is_some());
    }
}
