//! Compiles a text into a query, and runs that.

use std::sync::Arc;
use std::time::Duration;

use flowstone_client::Client;
use flowstone_registry::{Part, Registry, Remote};
use flowstone_streams::{App, Timestamp};
use futures::future::BoxFuture;

use crate::bind::Binder;
use crate::error::{Error, ErrorKind};
use crate::output;
use crate::plan::{Mode, Plan};
use crate::rows::{Limits, Rows};
use crate::source::catalog;
use crate::source::topic::Source;
use crate::syntax::{self, Declaration, STACK_BYTES};
use crate::value::time::MILLISECOND;
use crate::value::types::Column;

/// A query that has been accepted. It is cheap to clone.
#[derive(Clone)]
pub struct Query {
    pub(crate) plan: Arc<Plan>,
    /// `None` stands for the cluster's registry.
    pub(crate) registry: Option<Remote>,
}

/// The result of one attempt to bind a text.
pub(crate) enum Bound {
    Plan(Box<Plan>),
    /// The columns of this table are needed first.
    Needs(Declaration),
}

/// Parses and checks a text. It reads only schemas and samples of records, and creates nothing.
///
/// # Errors
/// The text is refused, a topic does not exist or may not be read, or the cluster does not answer.
pub fn compile<'a>(client: &'a Client, text: &'a str, mode: Mode) -> BoxFuture<'a, Result<Query, Error>> {
    compile_with(client, None, text, mode)
}

/// As [`compile`], and takes schemas from another registry than the cluster's.
///
/// # Errors
/// As [`compile`].
pub fn compile_with<'a>(
    client: &'a Client,
    registry: Option<Remote>,
    text: &'a str,
    mode: Mode,
) -> BoxFuture<'a, Result<Query, Error>> {
    Box::pin(compiled(client, registry, text, mode, ""))
}

/// As [`compile`] with [`Mode::Pipe`]. `stored` are the [declarations](Query::declarations) of the pipe's first start,
/// or empty. With them, a new version of a schema changes no column.
///
/// # Errors
/// As [`compile`].
pub fn compile_pipe<'a>(client: &'a Client, text: &'a str, stored: &'a str) -> BoxFuture<'a, Result<Query, Error>> {
    Box::pin(compiled(client, None, text, Mode::Pipe, stored))
}

async fn compiled(
    client: &Client,
    remote: Option<Remote>,
    text: &str,
    mode: Mode,
    stored: &str,
) -> Result<Query, Error> {
    let text: Arc<str> = flowstone_basics::text::unmarked(text).into();
    let stored = stored.to_owned();
    let stored = on_large_stack(move || syntax::parse_stored(&stored)).await?.map_err(|refusal| {
        Error::new(
            ErrorKind::Failed,
            format!("the pipe's stored columns cannot be read: {}; reset it", refusal.message),
        )
    })?;
    let (registry, mut sources) = (registry_of(client, remote.as_ref()), Vec::new());
    loop {
        let (own, known) = (text.clone(), sources.clone());
        match on_large_stack(move || bind(&own, mode, known)).await?? {
            Bound::Plan(plan) => return Ok(Query { plan: plan.into(), registry: remote }),
            Bound::Needs(table) => {
                let stored = stored.iter().find(|stored| stored.name == table.name);
                sources.push(catalog::source(client, &registry, table, stored, mode, &text).await?);
            }
        }
    }
}

fn registry_of(client: &Client, remote: Option<&Remote>) -> Registry {
    remote.cloned().map_or_else(|| Registry::of(client), Registry::remote)
}

/// Binds a text as far as `sources` allow. It needs a stack of [`STACK_BYTES`].
pub(crate) fn bind(text: &str, mode: Mode, sources: Vec<Source>) -> Result<Bound, Error> {
    let script = syntax::parse(text).map_err(|refusal| refusal.in_text(text))?;
    let mut binder = Binder::new(mode, &script.declarations, sources, Timestamp::now().0 * MILLISECOND);
    match (binder.plan(&script), binder.wanted) {
        (_, Some(table)) => Ok(Bound::Needs(table)),
        (plan, None) => plan.map(|plan| Bound::Plan(Box::new(plan))).map_err(|refusal| refusal.in_text(text)),
    }
}

async fn on_large_stack<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let failed = |why: String| Error::new(ErrorKind::Failed, format!("cannot compile the query: {why}"));
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().name("sql".to_owned()).stack_size(STACK_BYTES);
    thread.spawn(move || drop(sender.send(work()))).map_err(|error| failed(error.to_string()))?;
    receiver.await.map_err(|_| failed("the compiler has panicked".to_owned()))
}

impl Query {
    /// Returns the columns of the results. No two have the same name.
    pub fn columns(&self) -> &[Column] {
        &self.plan.columns
    }

    /// Returns whether a result replaces the earlier one with its [key](Self::key). If not, results are only appended.
    pub fn has_key(&self) -> bool {
        self.plan.key.is_some()
    }

    /// Returns the fields of a result's key. An aggregate without groups has a key without fields.
    pub fn key(&self) -> &[Column] {
        self.plan.key.as_deref().unwrap_or_default()
    }

    /// Returns the topics that the query reads.
    pub fn topics(&self) -> Vec<String> {
        let topics: std::collections::BTreeSet<_> =
            self.plan.sources.iter().map(|source| source.topic.clone()).collect();
        topics.into_iter().collect()
    }

    /// Returns whether the query reads a topic as a stream, whose rows no tombstone takes back.
    pub fn reads_as_stream(&self, topic: &str) -> bool {
        self.plan.sources.iter().any(|source| source.topic == topic && !source.is_table())
    }

    /// Returns one line for each step, in their order.
    pub fn plan(&self) -> Vec<String> {
        self.plan.lines()
    }

    /// Returns a sentence for each state that time does not free.
    pub fn growing_state(&self) -> Vec<String> {
        self.plan.growing_state()
    }

    /// Returns a `CREATE TABLE` for each topic whose columns are not in the text, each in one line.
    pub fn declarations(&self) -> String {
        let found = self.plan.sources.iter().filter(|source| !source.is_declared && source.has_fields());
        found.map(|source| source.declaration() + "\n").collect()
    }

    /// Starts a query that was compiled for [`Mode::Once`] or [`Mode::Follow`].
    ///
    /// # Errors
    /// A topic is gone or may not be read, or the cluster does not answer.
    pub fn rows<'a>(&self, client: &'a Client, limits: Limits) -> BoxFuture<'a, Result<Rows, Error>> {
        Box::pin(Rows::start(self.plan.clone(), self.registry.clone(), client, limits))
    }

    /// Adds the steps of a pipe to an app, and gives that the query's fingerprint. It changes nothing in the cluster.
    ///
    /// Results go to `topic`: as JSON, or in the latest schema of its subject. Their keys are JSON objects, and a row that
    /// is withdrawn gets a tombstone. Windows and joins drop and count records that are later than `grace`.
    ///
    /// # Errors
    /// The results do not fit the topic, or the registry does not answer.
    ///
    /// # Panics
    /// If the query was compiled for [`Mode::Once`].
    pub async fn add_to(&self, app: &App, client: &Client, topic: &str, grace: Duration) -> Result<(), Error> {
        assert!(self.plan.mode != Mode::Once, "a query that runs once is no pipe");
        let schema = catalog::latest(&registry_of(client, self.registry.as_ref()), topic, Part::Value).await?;
        output::add(app, &self.plan, topic, schema, grace)
    }
}
