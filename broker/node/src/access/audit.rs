//! The audit log: logins, denials and changes, as JSON.
//!
//! ```text
//!   event --> merge repeats --> broker log (target `audit`)
//!                           \-> queue --writer--> topic `__audit`
//! ```
//!
//! Identical logins or denials in quick succession are merged into one event with a count. Events go to the broker's
//! own log and to a queue, from which the background task `writer` appends them to the topic.
//!
//! A request never waits for the topic, and never fails because of it. If the queue is full, events are dropped and
//! counted.

mod denials;
mod detail;
mod event;
mod outcome;
mod repeats;
pub mod writer;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Instant;

use bytes::Bytes;
use flowstone_coordination::access::{Acl, Operation, Resource};
use flowstone_protocol::{BrokerId, pb};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Notify;

use self::denials::RecentDenials;
use self::detail::Detail;
pub use self::event::Outcome;
use self::event::{Action, Change, Client, Event, shortened};
use self::repeats::{Occurrence, Repeats};
use crate::clock;
use crate::metrics::Metrics;

/// Maximum number of audit events that wait to be written to the topic `__audit`.
const QUEUE_MAX: usize = 10_000;

/// Collects the audit events of one broker.
pub struct Audit {
    broker: BrokerId,
    /// Recent successful logins, tracked so that repeats are merged into one audit event. The number of distinct
    /// tracked events is limited. Failed logins and denied requests are tracked separately, so a flood of them cannot
    /// hide successful logins.
    logins: Mutex<Repeats>,
    failed_logins: Mutex<Repeats>,
    denials: Mutex<Repeats>,
    recent_denials: Mutex<RecentDenials>,
    /// Audit events that have not been written to the topic `__audit` yet, oldest first.
    queue: Mutex<VecDeque<Bytes>>,
    /// Notified when an event was added to `queue`.
    queued: Notify,
    dropped: Counter,
}

impl std::fmt::Debug for Audit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Audit").field("broker", &self.broker).finish_non_exhaustive()
    }
}

impl Audit {
    pub fn new(broker: BrokerId) -> Self {
        Self {
            broker,
            logins: Mutex::default(),
            failed_logins: Mutex::default(),
            denials: Mutex::default(),
            recent_denials: Mutex::default(),
            queue: Mutex::default(),
            queued: Notify::new(),
            dropped: Counter::default(),
        }
    }

    /// Adds the counter of dropped events to the broker's metrics.
    pub fn register(&self, metrics: &Metrics) {
        let help = "Audit events that were not written to the topic `__audit`, because there were too many";
        metrics.register(|registry| registry.register("audit_events_dropped", help, self.dropped.clone()));
    }

    /// Records a login attempt in the audit log. `failure` is the reason if the login was refused.
    pub fn login(&self, principal: &str, address: Option<IpAddr>, method: &str, failure: Option<&str>) {
        let repeats = if failure.is_some() { &self.failed_logins } else { &self.logins };
        let client = Client::new(principal, address);
        self.merge(repeats, &Event::Login { client, method: shortened(method), failure: failure.map(shortened) });
    }

    /// Records in the audit log that a request lacked a permission. `acl` is the ACL that denies the request, if there
    /// is one. `is_enforced` is false if the request was served anyway.
    pub(crate) fn denied(
        &self,
        principal: &str,
        address: Option<IpAddr>,
        operation: Operation,
        resource: Resource<'_>,
        acl: Option<&Acl>,
        is_enforced: bool,
    ) {
        let (client, action) = (Client::new(principal, address), Action::new(operation, resource));
        self.recent_denials.lock().note(client.clone(), action.clone(), clock::now());
        self.merge(&self.denials, &Event::Denial { client, action, acl: acl.map(Acl::to_string), is_enforced });
    }

    /// Records in the audit log that a permitted request changed `resource`. Unlike logins, repeated changes are never
    /// merged into one event. `detail` is a sentence, or the `Debug` text of the request.
    pub fn changed(
        &self,
        principal: &str,
        address: Option<IpAddr>,
        operation: Operation,
        resource: Resource<'_>,
        detail: Option<String>,
    ) {
        let (client, action) = (Client::new(principal, address), Action::new(operation, resource));
        self.report_with_outcome(Change { client, action, detail: detail.as_deref().map(Detail::of) });
    }

    /// Returns the most recent requests that lacked a permission, oldest first and without duplicates. Includes
    /// requests that were served anyway, because permissions were not enforced.
    pub(crate) fn denials(&self) -> Vec<pb::Denial> {
        self.recent_denials.lock().to_pb()
    }

    /// Writes an event to the audit log, unless an identical one was written recently. `repeats` tracks the recent
    /// events and counts their repeats, which are logged together later.
    fn merge(&self, repeats: &Mutex<Repeats>, event: &Event) {
        let occurrence = repeats.lock().note(event, Instant::now());
        match occurrence {
            Occurrence::First => self.report(event, 1),
            Occurrence::Repeated => {}
            Occurrence::TooMany => {
                self.dropped.inc();
            }
        }
    }

    /// Writes repeated logins and repeated denials to the audit log. The broker counts the repeats of each event over
    /// an interval. If that interval has ended by `now`, the event is written once, with its count.
    fn report_repeats(&self, now: Instant) {
        for repeats in [&self.logins, &self.failed_logins, &self.denials] {
            let due = repeats.lock().take_due(now);
            due.iter().for_each(|(event, count)| self.report(event, *count));
        }
    }

    fn report(&self, event: &Event, count: u64) {
        let json = event.to_json(clock::now(), self.broker, count);
        tracing::info!(target: "audit", event = %json, "audit");
        let mut queue = self.queue.lock();
        if queue.len() >= QUEUE_MAX {
            self.dropped.inc();
            return;
        }
        queue.push_back(json.into());
        self.queued.notify_one();
    }

    /// Waits until the queue has an audit event, and returns the oldest events, up to about `bytes_max` bytes. They
    /// stay in the queue until [`Self::remove_written`] is called.
    async fn oldest(&self, bytes_max: usize) -> Vec<Bytes> {
        while self.queue.lock().is_empty() {
            self.queued.notified().await;
        }
        let mut bytes = 0;
        let queue = self.queue.lock();
        let fitting = queue.iter().take_while(|event| {
            let has_space = bytes < bytes_max;
            bytes += event.len();
            has_space
        });
        fitting.cloned().collect()
    }

    /// Removes the `count` oldest events from the queue.
    fn remove_written(&self, count: usize) {
        self.queue.lock().drain(..count);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::repeats::{DIFFERENT_MAX, INTERVAL};
    use super::*;
    use crate::access::recent::RECENT_MAX;

    fn deny(audit: &Audit, topic: &str) {
        audit.denied("User:ann", None, Operation::Write, Resource::Topic(topic), None, true);
    }

    /// Empties the queue of audit events, and returns the JSON fields `operation` and `count` of each event as text.
    fn taken(audit: &Audit) -> Vec<String> {
        let events = std::mem::take(&mut *audit.queue.lock());
        let events = events.iter().map(|event| serde_json::from_slice::<Value>(event).expect("JSON"));
        events.map(|event| format!("{} {}", event["operation"].as_str().expect("a text"), event["count"])).collect()
    }

    #[test]
    fn first_event_is_reported_at_once_and_repeats_once_per_interval() {
        let (start, audit) = (Instant::now(), Audit::new(BrokerId::new(1)));
        for _ in 0..4 {
            deny(&audit, "orders");
            audit.login("User:ann", None, "PLAIN", None);
        }
        audit.report_repeats(start + INTERVAL / 2);
        assert_eq!(taken(&audit), ["Write 1", "Login 1"]);
        let later = Instant::now() + INTERVAL;
        audit.report_repeats(later);
        assert_eq!(taken(&audit), ["Login 3", "Write 3"]);

        deny(&audit, "orders");
        assert!(taken(&audit).is_empty(), "the next interval has begun");
        audit.report_repeats(later + INTERVAL);
        assert_eq!(taken(&audit), ["Write 1"]);
        audit.login("User:ann", None, "PLAIN", None);
        assert_eq!(taken(&audit), ["Login 1"], "it was not repeated for a whole interval");
    }

    #[test]
    fn changes_are_not_merged_and_a_full_queue_drops_the_newest() {
        let audit = Audit::new(BrokerId::new(1));
        for _ in 0..QUEUE_MAX {
            audit.changed("User:ann", None, Operation::Alter, Resource::Cluster, None);
        }
        deny(&audit, "orders");
        let events = taken(&audit);
        assert_eq!((events.len(), audit.dropped.get()), (QUEUE_MAX, 1));
        assert!(events.iter().all(|event| event == "Alter 1"));
    }

    #[test]
    fn flood_of_different_denials_is_bounded_and_hides_no_login() {
        let audit = Audit::new(BrokerId::new(1));
        for number in 0..DIFFERENT_MAX + 5 {
            deny(&audit, "repeated");
            deny(&audit, &number.to_string());
        }
        assert_eq!((taken(&audit).len(), audit.dropped.get()), (DIFFERENT_MAX, 6));
        audit.login("User:ann", None, "PLAIN", Some("wrong password"));
        assert_eq!(taken(&audit), ["Login 1"]);

        let denials = audit.denials();
        assert_eq!((denials.len(), denials[0].name.as_str()), (RECENT_MAX, "6"));
        let repeated = &denials[RECENT_MAX - 2];
        assert_eq!((repeated.name.as_str(), repeated.count), ("repeated", DIFFERENT_MAX as u64 + 5));
    }
}
