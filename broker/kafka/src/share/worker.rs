//! A share session as a worker of its queue. It has credit only while a fetch waits.
//!
//! ```text
//!   Settle, Credit --> wait for records --> Revoke --> wait for `Settled` and `Revoked` --> response
//! ```
//!
//! Acknowledgements and credit are sent together, so that they share one flush.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::Caller;
use flowstone_broker_queues::Queues;
use flowstone_broker_queues::work::{Join, Request, WorkerLink, join};
use flowstone_protocol::{Error, TopicPartition};
use flowstone_queues::{Delivery, Departure, Reach, Settlement, WorkerKind};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

pub(crate) use super::mail::Collected;
use super::mail::Mail;

/// Longest wait for a commit, which may follow another one on slow disks. Clients give a request up after 30 s.
const COMMIT_WAIT: Duration = Duration::from_secs(15);
/// Longest time for which the records of one partition wait for the commit of another partition's locks.
const LAGGARD_WAIT: Duration = Duration::from_secs(1);

/// What a fetch asks for.
pub(crate) struct Wanted {
    pub(crate) partitions: BTreeSet<TopicPartition>,
    /// At least 1.
    pub(crate) records: u32,
    pub(crate) bytes_min: usize,
    pub(crate) bytes_max: usize,
    /// The queue's lock time.
    pub(crate) lock: Duration,
    /// End of the wait for records.
    pub(crate) until: Instant,
    /// Ends that wait earlier.
    pub(crate) stop: BoxFuture<'static, ()>,
}

/// Dropping a worker ends its locks as those of a lost connection.
pub(crate) struct Worker {
    /// `None` only after [`Self::close`].
    link: Option<WorkerLink>,
    mailbox: Arc<Mailbox>,
    reach: BTreeSet<TopicPartition>,
}

#[derive(Default)]
struct Mailbox {
    /// Locked by the queue's task and by the request, only for one call.
    mail: Mutex<Mail>,
    changed: Notify,
}

impl Worker {
    pub(crate) async fn join(queues: &Arc<Queues>, caller: &Caller, queue: &str, member: &str) -> Result<Self, Error> {
        let (mailbox, reach) = (Arc::new(Mailbox::default()), Reach::Partitions(BTreeSet::new()));
        let receiver = Arc::clone(&mailbox);
        let sink = Box::new(move |notice| {
            receiver.mail.lock().receive(notice, Instant::now());
            receiver.changed.notify_one();
        });
        let asked =
            Join { queue: queue.to_owned(), name: member.to_owned(), kind: WorkerKind::Kafka, reach, bytes_max: 0 };
        Ok(Self { link: Some(join(queues, caller, asked, sink).await?), mailbox, reach: BTreeSet::new() })
    }

    /// Returns whether the queue was deleted, or the broker stops.
    pub(crate) fn has_ended(&self) -> bool {
        self.mailbox.mail.lock().ended.is_some()
    }

    /// Settles records, and waits for further ones if they are `wanted`. Drop the worker if this is cancelled.
    pub(crate) async fn exchange(
        &mut self,
        acknowledged: Vec<(TopicPartition, Vec<Settlement>)>,
        wanted: Option<Wanted>,
    ) -> Collected {
        let mut requests = self.mail(Mail::give_back);
        self.mail(|mail| {
            requests.extend(acknowledged.into_iter().map(|(tp, settlements)| mail.settle(tp, settlements)))
        });
        match wanted {
            Some(wanted) => self.fetch(requests, wanted).await,
            None => {
                self.send(requests);
                self.wait(Instant::now() + COMMIT_WAIT, &Mail::is_settled).await;
            }
        }
        let (collected, unwanted) = self.mail(|mail| (mail.collect(), mail.give_back()));
        self.send(unwanted);
        collected
    }

    /// Ends the locks of records that the client will not get. Their delivery does not count.
    pub(crate) fn give_back(&self, delivery: &Delivery) {
        self.mail(|mail| mail.withhold(delivery));
        self.send(self.mail(Mail::give_back));
    }

    /// Ends the locks of a client that has closed its session.
    pub(crate) fn close(mut self) {
        self.leave(Departure::Closed);
    }

    async fn fetch(&mut self, mut requests: Vec<Request>, wanted: Wanted) {
        let Wanted { partitions, records, bytes_min, bytes_max, lock, until, mut stop } = wanted;
        if partitions != self.reach {
            self.mail(|mail| mail.troubles.retain(|tp, _| partitions.contains(tp)));
            self.reach.clone_from(&partitions);
            requests.push(Request::Reach(Reach::Partitions(partitions)));
        }
        // An earlier fetch has not waited for a slow commit. The queue ignores credit until that has ended.
        if self.mail(|mail| mail.is_revoking) {
            self.send(std::mem::take(&mut requests));
            let is_stopped = tokio::select! {
                () = self.wait(until, &|mail| !mail.is_revoking) => false,
                () = &mut stop => true,
            };
            if is_stopped || self.mail(|mail| mail.is_revoking) {
                return self.wait(Instant::now() + COMMIT_WAIT, &Mail::is_settled).await;
            }
            requests = self.mail(Mail::give_back);
        }
        requests.extend(self.mail(|mail| mail.ask(records, bytes_max)));
        self.send(requests);
        tokio::select! {
            () = self.gather(bytes_min.min(bytes_max), lock, until) => {}
            () = stop => {}
        }
        self.revoke(lock).await;
    }

    /// Waits for records. Their locks run while they wait for more, so that wait is short.
    async fn gather(&self, bytes_min: usize, lock: Duration, until: Instant) {
        self.wait(until, &|mail| mail.held_since.is_some() || mail.has_failure()).await;
        if let Some(since) = self.mail(|mail| mail.held_since) {
            let is_full = |mail: &Mail| mail.held_bytes >= bytes_min || mail.credit == 0 || mail.has_lone_record;
            self.wait(until.min(since + lock / 10), &|mail| is_full(mail) || mail.has_failure()).await;
        }
    }

    /// Ends the credit. Waits for the acknowledgements, and for the locks that are being committed.
    async fn revoke(&self, lock: Duration) {
        let has_credit = self.mail(|mail| {
            mail.is_revoking = mail.credit > 0;
            mail.is_revoking
        });
        if has_credit {
            self.send(vec![Request::Revoke]);
        }
        let can_respond = |mail: &Mail| mail.is_settled() && (!mail.is_revoking || mail.held_since.is_some());
        self.wait(Instant::now() + COMMIT_WAIT, &can_respond).await;
        if let Some(since) = self.mail(|mail| mail.held_since) {
            self.wait(since + LAGGARD_WAIT.min(lock / 4), &|mail| !mail.is_revoking).await;
            // The client counts the lock time from the response.
            if since.elapsed() > lock / 2 {
                self.mail(Mail::withhold_all);
            }
        }
    }

    /// Waits until `is_done` holds, the queue has ended the worker, or the time is over.
    async fn wait(&self, until: Instant, is_done: &(dyn Fn(&Mail) -> bool + Sync)) {
        while !self.mail(|mail| mail.ended.is_some() || is_done(mail)) {
            if timeout_at(until, self.mailbox.changed.notified()).await.is_err() {
                return;
            }
        }
    }

    fn mail<T>(&self, act: impl FnOnce(&mut Mail) -> T) -> T {
        act(&mut self.mailbox.mail.lock())
    }

    fn send(&self, requests: Vec<Request>) {
        if let Some(link) = self.link.as_ref().filter(|_| !requests.is_empty()) {
            link.send(requests);
        }
    }

    fn leave(&mut self, departure: Departure) {
        self.mail(Mail::withhold_all);
        self.send(self.mail(Mail::give_back));
        if let Some(link) = self.link.take() {
            link.leave(departure);
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.leave(Departure::Lost);
    }
}
