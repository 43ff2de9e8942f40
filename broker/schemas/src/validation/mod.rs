//! Checks produced records against the registry, for topics that demand it.
//!
//! ```text
//!   batch --> walk --> all pass, or some fail
//!              ^  \--> questions --> pace --> lookup at the coordinator --> cache --+
//!              +--------------------------------------------------------------------+
//! ```
//!
//! The connection's later batches wait meanwhile, which keeps their order. If the coordinator does not answer, the batch
//! neither passes nor fails: it gets a retriable error.

mod cache;
mod lookup;
mod metrics;
pub(crate) mod name_taken;
mod pace;
mod walk;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::batch_rules::check_aside;
use flowstone_broker_node::records::schema_rules::{Failing, SchemaCheck, Unchecked};
use flowstone_coordination::config::validation::Validation;
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, Error, ErrorCode, RecordIter};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use self::cache::{Answer, Cache, Question, REFRESH_EVERY};
use self::metrics::Counters;
use self::pace::Pace;
use self::walk::{Outcome, QUESTIONS_MAX, Walk};
use crate::broker_calls::{self, ResolveSchemas};
use crate::parser::Parser;

/// Time after which a batch begins no further lookup. The answers stay cached for its retry.
const LOOKUPS_MAX: Duration = Duration::from_secs(5);

/// The validation's state in one broker. Nothing waits while it holds one of the locks.
pub(crate) struct Validator {
    node: Arc<Node>,
    parser: Arc<Parser>,
    cache: Mutex<Cache>,
    pace: Mutex<Pace>,
    counters: Arc<Counters>,
}

impl Validator {
    pub(crate) fn start(node: &Arc<Node>, parser: Arc<Parser>) -> Arc<Self> {
        let (cache, pace, counters) = (Mutex::default(), Mutex::default(), Counters::watch(node));
        let validator = Arc::new(Self { node: Arc::clone(node), parser, cache, pace, counters });
        node.schema_check.get_or_init(|| Arc::downgrade(&validator) as Weak<dyn SchemaCheck>);
        node.feature_calls.add(&validator, broker_calls::table());
        validator
    }

    /// Asks the cached questions again, so that a deleted schema stops passing. Without an answer, the old one stays.
    /// Also logs when a user's topic has the registry's name.
    pub(crate) async fn refresh_for_ever(self: Arc<Self>) {
        let mut was_taken = false;
        loop {
            tokio::time::sleep(REFRESH_EVERY).await;
            let is_taken = self.node.table.with(name_taken::is_so);
            if is_taken && !was_taken {
                tracing::warn!("{}; {}", name_taken::WHAT, name_taken::remedy());
            }
            was_taken = is_taken;
            self.pace.lock().prune(Instant::now());
            let due = self.cache.lock().due(Instant::now());
            let mut rest = &due[..];
            while !rest.is_empty() {
                let Ok(answered) = self.look_up(&rest[..rest.len().min(QUESTIONS_MAX)]).await else { break };
                rest = &rest[answered..];
            }
        }
    }

    async fn check(self: Arc<Self>, batch: Arc<Unchecked>) -> Result<Vec<Failing>, Error> {
        let (mut passed, mut first_lookup) = (Vec::new(), None);
        loop {
            let (validator, walked) = (Arc::clone(&self), Arc::clone(&batch));
            let walk = move || (validator.walk(&walked, &mut passed), passed);
            let outcome;
            (outcome, passed) = check_aside(&self.node, walk).await?;
            let Outcome { failing, questions } = outcome?;
            if !failing.is_empty() || questions.is_empty() {
                self.counters.refused(batch.topic_id, &batch.topic, &failing);
                return Ok(failing.into_iter().map(|(_, failing)| failing).collect());
            }
            if first_lookup.get_or_insert_with(Instant::now).elapsed() > LOOKUPS_MAX {
                return Err(unchecked("they name too many schemas that are not cached yet"));
            }
            let questions = Vec::from_iter(questions);
            self.look_up_for(batch.client, &questions).await.map_err(|cause| unchecked(&cause.message))?;
        }
    }

    /// Walks over a batch. This may decompress and decode it, so it runs on a checking thread.
    fn walk(&self, batch: &Unchecked, passed: &mut Vec<bool>) -> Result<Outcome, BatchError> {
        let records = records(batch.batch.clone(), self.node.config.limits.decompressed_bytes)?;
        let cached = |question: &Question| self.cache.lock().get(question, batch.received);
        Walk::new(&batch.topic, batch.validation, batch.received, &cached).run(records, passed)
    }

    async fn look_up_for(&self, client: Option<SocketAddr>, questions: &[Question]) -> Result<(), Error> {
        let wait = self.pace.lock().turn(client, Instant::now())?;
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        let began = Instant::now();
        let answered = self.look_up(questions).await;
        answered.map(drop).inspect_err(|cause| self.pace.lock().failed(cause, began, Instant::now()))
    }

    /// Caches the coordinator's answers to the first questions, and returns their number, which is at least one.
    fn look_up<'a>(&'a self, questions: &'a [Question]) -> BoxFuture<'a, Result<usize, Error>> {
        Box::pin(async move {
            let known: Vec<_> = questions.iter().map(|question| self.cache.lock().found(question)).collect();
            let asked = Instant::now();
            let facts = lookup::ask(&self.node, &self.parser, questions, known).await;
            self.counters.looked_up(facts.is_ok());
            let (facts, mut cache) = (facts?, self.cache.lock());
            let answered = facts.len();
            for (question, fact) in questions.iter().zip(facts) {
                cache.insert(question.clone(), Answer { asked, fact });
            }
            Ok(answered)
        })
    }
}

/// Returns the error for a batch that neither passes nor fails. After its code, producers retry at the same broker, and
/// Kafka's know that nothing was stored.
fn unchecked(cause: &str) -> Error {
    let text = format!("cannot check the records against the schema registry now, so send them again: {cause}");
    Error::new(ErrorCode::Overloaded, text)
}

impl SchemaCheck for Validator {
    fn passes_at_once(&self, topic: &str, validation: Validation, records: RecordIter) -> bool {
        let now = Instant::now();
        Walk::new(topic, validation, now, &|question| self.cache.lock().get(question, now)).passes(records)
    }

    fn failing(self: Arc<Self>, batch: Unchecked) -> BoxFuture<'static, Result<Vec<Failing>, Error>> {
        Box::pin(self.check(Arc::new(batch)))
    }
}

impl Runs<ResolveSchemas> for Validator {
    fn run<'a>(&'a self, _caller: &'a Caller, call: ResolveSchemas) -> Running<'a, ResolveSchemas> {
        Box::pin(lookup::answer(&self.node, call.0))
    }
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Validator")
    }
}
