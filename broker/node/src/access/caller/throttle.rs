//! Charges a caller's requests to its quotas, and to the rates of spaces.

use std::future::ready;
use std::time::{Duration, Instant};

use flowstone_coordination::access::{AccessRules, Operation, Resource};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Error, ErrorCode};
use futures::future::BoxFuture;

use super::{Caller, Client};
use crate::access::quotas::{Brake, Charged, Load, Quotas, Slot, THROTTLE_MAX, TopicRef, Usage};
use crate::clock;

/// The client id of every copier.
const COPIER_ID: &str = "flowstone-mirror";

impl Client {
    /// Calls `ask` with this client's quotas. Returns the default if none can apply to `load`.
    fn with_quotas<T: Default>(&self, load: &Load, ask: impl FnOnce(&Quotas, &AccessRules, Charged<'_>) -> T) -> T {
        if self.is_local() || !(self.policy.has_quotas() || load.has_spaces()) {
            return T::default();
        }
        ask(&self.policy.quotas, &self.policy.rules(), self.charged())
    }

    fn charged(&self) -> Charged<'_> {
        Charged { user: self.identity.principal(), client_id: &self.id, address: self.origin.ip() }
    }

    /// Counts a load in the metrics of the user, who has to wait for `wait` because of it.
    fn count(&self, load: &Load, wait: Duration) {
        if matches!(load.usage, Usage::BytesIn | Usage::BytesOut) || !wait.is_zero() {
            let counters = self.counters.get_or_init(|| self.policy.users.counters(self.identity.principal()));
            counters.count(load.usage, load.amount, wait, Instant::now);
        }
        if load.has_spaces() {
            self.policy.quotas.measure(load, Instant::now());
        }
        if !wait.is_zero()
            && let Some(brake) = self.brake(load)
        {
            let event = (self.identity.principal().to_owned(), brake);
            self.policy.slowdowns.lock().note(event, wait.as_millis() as u64, clock::now());
        }
    }

    fn brake(&self, load: &Load) -> Option<Brake> {
        self.with_quotas(load, |quotas, rules, who| quotas.brake(rules, who, load, Instant::now()))
    }
}

impl Caller {
    /// Returns whether the caller is a mirror's copier. Anybody can send its client id, so that alone is not enough.
    pub fn is_copier(&self) -> bool {
        self.as_client().is_some_and(|client| client.id == COPIER_ID)
            && self.may(Operation::Describe, Resource::Cluster)
    }

    /// Returns the lowest limit that the caller's own quotas have for `usage`.
    pub fn limit(&self, usage: Usage) -> Option<u64> {
        self.as_client()?.with_quotas(&Load::new(usage, 0), |_, rules, charged| charged.limit(rules, usage))
    }

    /// Returns the load of writing or reading `bytes`. `topics` has the bytes of each topic, and is read only if the
    /// cluster has spaces.
    ///
    /// A topic counts only if the caller may use it, so that no stranger uses up a space's rate.
    pub fn load<'a>(
        &self,
        table: &Published<MetadataTable>,
        usage: Usage,
        bytes: usize,
        topics: impl IntoIterator<Item = (TopicRef<'a>, usize)>,
    ) -> Load {
        let mut load = Load::new(usage, bytes);
        table.with(|table| {
            if table.spaces().is_empty() || (usage == Usage::BytesOut && self.is_copier()) {
                return;
            }
            for (topic, bytes) in topics {
                let topic = match topic {
                    TopicRef::Id(id) => table.topic(id),
                    TopicRef::Name(name) => table.topic_named(name),
                };
                let Some(topic) = topic else { continue };
                let Some(space) = table.space_of_topic(&topic.name) else { continue };
                let (operation, rate) = match usage {
                    Usage::BytesIn => (Operation::Write, space.limits.in_bytes_per_second),
                    _ => (Operation::Read, space.limits.out_bytes_per_second),
                };
                if let Some(rate) = rate.filter(|_| self.may(operation, Resource::Topic(&topic.name))) {
                    load.add_space(&space.name, rate, bytes);
                }
            }
        });
        load
    }

    /// Charges `amount` to the caller's own quotas. Returns how long the caller has to wait afterwards.
    pub fn throttle(&self, usage: Usage, amount: usize) -> Duration {
        self.charge(&Load::new(usage, amount))
    }

    /// Charges a load that is served at once. Returns how long the caller has to wait afterwards.
    pub fn charge(&self, load: &Load) -> Duration {
        let Some(client) = self.as_client() else { return Duration::ZERO };
        let wait = client.with_quotas(load, |quotas, rules, who| quotas.charge(rules, who, load, Instant::now()));
        client.count(load, wait);
        wait
    }

    /// Takes back the charge for a request that has failed.
    pub(crate) fn refund(&self, load: &Load) {
        if let Some(client) = self.as_client() {
            client.with_quotas(load, |quotas, rules, who| quotas.refund(rules, who, load, Instant::now()));
        }
    }

    /// Returns the time until no quota of `load` is in debt. Charges nothing.
    pub fn owed(&self, load: &Load) -> Duration {
        let Some(client) = self.as_client() else { return Duration::ZERO };
        client.with_quotas(load, |quotas, rules, who| quotas.owed(rules, who, load, Instant::now()))
    }

    /// Names the limit that pauses the caller longest for `load`, for people. Returns an empty text if it has none.
    pub fn slowed_by(&self, load: &Load) -> String {
        self.as_client().and_then(|client| client.brake(load)).map(|brake| brake.to_string()).unwrap_or_default()
    }

    /// Lets a request wait until the debt of its quotas is paid, and charges `load`. The future gives the time for
    /// which the caller has to wait after the request has started. The request should hold no buffer space meanwhile.
    ///
    /// A write that is not answered is never refused, because its client would not send it again. If too many requests
    /// wait, it is charged and starts at once.
    ///
    /// # Errors
    /// `OVERLOADED` if too many requests wait. The future fails likewise if the line stays full for [`THROTTLE_MAX`].
    pub fn line_up(&self, load: Load, is_answered: bool) -> Result<BoxFuture<'static, Result<Duration, Error>>, Error> {
        let place = self.as_client().map(|client| client.policy.quotas.room.enter(self.principal(), load.amount));
        if matches!(place, Some(None)) {
            if is_answered {
                return Err(crowded());
            }
            return Ok(Box::pin(ready(Ok(self.charge(&load)))));
        }
        let (caller, began) = (self.clone(), Instant::now());
        Ok(Box::pin(async move {
            let _place = place;
            loop {
                match caller.slot(&load) {
                    Slot::Taken { starts_in, pause } => {
                        tokio::time::sleep(starts_in).await;
                        return Ok(pause);
                    }
                    Slot::NoneFor(_) if is_answered && began.elapsed() >= THROTTLE_MAX => return Err(crowded()),
                    Slot::NoneFor(wait) => tokio::time::sleep(wait).await,
                }
            }
        }))
    }

    fn slot(&self, load: &Load) -> Slot {
        let Some(client) = self.as_client() else { return Slot::default() };
        let slot = client.with_quotas(load, |quotas, rules, who| quotas.line_up(rules, who, load, Instant::now()));
        if let Slot::Taken { starts_in, pause } = slot {
            client.count(load, starts_in + pause);
        }
        slot
    }
}

fn crowded() -> Error {
    let message = "too many writes wait for a quota or for the rate of a space, and this one was not written; keep one \
                   connection open in place of opening many, or raise the rate";
    Error::new(ErrorCode::Overloaded, message)
}
