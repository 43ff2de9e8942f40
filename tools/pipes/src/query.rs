//! A continuous query, as a stream app with the pipe's name. Its results go to a topic, and from there maybe to PostgreSQL.

mod erasures;

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_client::{NewTopic, Record};
use flowstone_notation::moment;
use flowstone_postgres::quote_name;
use flowstone_sql::{Column, Query};
use flowstone_streams::admin::{self, Access, Exit};
use flowstone_streams::{App, Counts, ErrorKind, Running};
use flowstone_tool_file::names::Names;
use flowstone_tool_file::{Table, paths};
use tokio::time::{sleep, timeout};

use crate::bad_records::{self, OnBad};
use crate::error::{Error, Result};
use crate::finding::Finding;
use crate::pipe::{Pipe, Reset};
use crate::status::State;
use crate::{election, inputs, own_topic, sink};

/// The key in the pipe's own topic of the columns that schemas gave at the first start.
const COLUMNS: &str = "columns";
const LOOK_EVERY: Duration = Duration::from_millis(500);
const DELAYS: RangeInclusive<Duration> = Duration::from_millis(200)..=Duration::from_secs(10);
/// An app that was stopped keeps its place in its group for its session timeout.
const RESET_WAIT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    text: String,
    grace: Duration,
    state_dir: Option<PathBuf>,
    on_bad: OnBad,
    /// The topic of the results. With `sink`, it belongs to the pipe.
    pub(crate) topic: String,
    pub(crate) sink: Option<sink::Settings>,
}

impl Settings {
    /// `name` is `None` after a mistake. `outer` are the keys of the top level.
    pub(crate) fn read(top: &Table<'_>, name: Option<&str>, on_bad: OnBad, outer: &[&str]) -> Option<Self> {
        if top.has("from") {
            top.note("from", "a query names its own topics; remove `from`");
        }
        let text = top.text("sql", |text| Ok(text.to_owned()));
        let grace = top.scalar("grace", moment::parse_span_with_unit).unwrap_or(flowstone_sql::GRACE);
        let state_dir = top.text("state_dir", |path| Ok(paths::resolve(top.folder(), path)));
        top.require("to", "to = { topic = \"results\" }");
        let to = top.table("to")?;
        let (topic, sink) = if to.has("postgres") {
            to.require("table", "table = \"public.results\"");
            let topic = format!("{}.results", name?);
            let topics = Names::parse(std::slice::from_ref(&topic)).ok();
            (topic, Some(sink::Settings::read(topics, &to, on_bad, outer)?))
        } else {
            to.allow(&["topic", "postgres"], outer);
            to.require("topic", "topic = \"results\"");
            let topic = |text: &str| flowstone_protocol::TopicName::new(text).map(|_| text.to_owned());
            (to.text("topic", |text| topic(text).map_err(|why| why.to_string()))?, None)
        };
        Some(Self { text: text?, grace, state_dir, on_bad, topic, sink })
    }

    /// Returns the topics that the pipe writes, as they are created.
    fn outputs(&self, pipe: &Pipe, query: &Query) -> Vec<(String, NewTopic)> {
        let results = match query.has_key() {
            // So the rows that an erasure has withdrawn are gone within a day.
            true => NewTopic::new(&self.topic)
                .config("cleanup.policy", "compact")
                .config("min.compaction.lag.ms", "0")
                .config("max.compaction.lag.ms", "86400000"),
            false => NewTopic::new(&self.topic).config("cleanup.policy", "delete"),
        };
        let letters =
            (self.on_bad == OnBad::Keep).then(|| (bad_records::topic(&pipe.name), bad_records::definition(&pipe.name)));
        std::iter::once((self.topic.clone(), results)).chain(letters).collect()
    }
}

pub(crate) async fn check(pipe: &Pipe, settings: &Settings) -> Result<Vec<Finding>> {
    let query = match compile(pipe, settings).await {
        Err(Error::Stop(refusal)) => return Ok(vec![Finding::refused(refusal)]),
        compiled => compiled?.0,
    };
    let list =
        |columns: &[Column]| Vec::from_iter(columns.iter().map(|it| format!("{} {}", it.name, it.kind))).join(", ");
    let mut findings = vec![
        Finding::ok(format!("the columns are {}", list(query.columns()))),
        Finding::ok(match query.key() {
            _ if !query.has_key() => "rows are only appended".to_owned(),
            [] => "a row replaces the earlier one".to_owned(),
            key => format!("a row replaces the earlier one with its key: {}", list(key)),
        }),
        Finding::ok(format!("the plan is\n{}", query.plan().join("\n"))),
    ];
    findings.extend(query.growing_state().into_iter().map(Finding::warning));
    if query.topics().contains(&settings.topic) {
        findings.push(Finding::refused(format!("the query would read its own results from {}", settings.topic)));
    }
    let sources = Names::parse(&query.topics()).map_err(Error::stop)?;
    findings.extend(inputs::check(pipe, &sources, &inputs::list(pipe, &sources).await?).await?);

    let existing = pipe.client.admin().list_topics().await?;
    for (name, topic) in settings.outputs(pipe, &query) {
        if !existing.iter().any(|it| it.name == name) {
            findings.extend(own_topic::check_creation(&pipe.client, topic).await?);
        }
    }
    if let Some(sink) = &settings.sink {
        let layout =
            sink::Layout { columns: columns(&query), key: query.key().iter().map(|it| it.name.clone()).collect() };
        findings.extend(match layout.key.is_empty() && query.has_key() {
            true => vec![Finding::refused("a total has no key by which to update its row; write it to a topic")],
            false => sink::check_layout(sink, &settings.topic, &layout).await?,
        });
    }
    Ok(findings)
}

pub(crate) async fn run(pipe: &Pipe, settings: &Settings) -> Result<()> {
    let work = async {
        let app = tokio::select! {
            app = start(pipe, settings) => app?,
            () = pipe.stopped() => return Ok(()),
        };
        pipe.update(|status| status.state = State::Running);
        let ended = tokio::select! {
            error = app.failed() => return Err(explain(&error)),
            never = watch(pipe, &app, settings.sink.is_some()) => match never {},
            ended = pass_on(pipe, settings) => ended,
        };
        ended.and(app.stop().await.map_err(|error| explain(&error)))
    };
    election::in_charge(pipe, work).await
}

pub(crate) async fn reset(pipe: &Pipe, settings: &Settings, what: &Reset) -> Result<Vec<String>> {
    election::delete_group(pipe, &pipe.topic()).await?;
    // The sink may refuse, so it comes before anything is lost. Its topic is the pipe's own, and has the old results.
    let mut done = Vec::new();
    if let Some(sink) = &settings.sink {
        done = sink::reset(pipe, sink, what).await?;
        done.extend(pipe.delete_topic(&settings.topic).await?);
    }
    let access = Access { client: pipe.client.clone(), timeout: RESET_WAIT, say: |_| {} };
    match admin::reset::reset(&access, &pipe.name, RESET_WAIT, false).await {
        Ok(reset) => {
            done.extend(reset.steps.iter().map(|step| format!("{} the {} {}", step.result, step.kind, step.name)))
        }
        Err(failure) if failure.exit == Exit::NotFound => done.push("the query has no state".to_owned()),
        Err(failure) => return Err(Error::stop(failure.message)),
    }
    if pipe.stored(COLUMNS).await?.is_some() {
        store_columns(pipe, None).await?;
    }
    if settings.sink.is_none() && !what.remove {
        done.push(format!("{} keeps the old results, and gets the new ones after them", settings.topic));
    }
    Ok(done)
}

/// Returns the query, and whether its columns are stored.
async fn compile(pipe: &Pipe, settings: &Settings) -> Result<(Query, bool)> {
    let stored = pipe.stored(COLUMNS).await?;
    let declarations = String::from_utf8_lossy(stored.as_deref().unwrap_or_default());
    Ok((flowstone_sql::compile_pipe(&pipe.client, &settings.text, &declarations).await?, stored.is_some()))
}

async fn store_columns(pipe: &Pipe, declarations: Option<String>) -> Result<()> {
    let (producer, topic) = (pipe.client.producer().build().await?, pipe.topic());
    producer.send(Record::to(&topic).key(COLUMNS).value(declarations)).await?.await?;
    Ok(())
}

async fn start(pipe: &Pipe, settings: &Settings) -> Result<Running> {
    let (query, are_stored) = compile(pipe, settings).await?;
    if !are_stored && !query.declarations().is_empty() {
        store_columns(pipe, Some(query.declarations())).await?;
    }
    let (names, topics): (Vec<_>, Vec<_>) = settings.outputs(pipe, &query).into_iter().unzip();
    let existing = pipe.client.admin().list_topics().await?;
    // The user may write to a topic that somebody else has created.
    for (_, topic) in names.iter().zip(topics).filter(|(name, _)| !existing.iter().any(|it| it.name == **name)) {
        pipe.create_topic(topic).await?;
    }
    pipe.update(|status| (status.from, status.topics) = (format!("a query of {}", query.topics().join(", ")), names));

    let mut app = App::new(&pipe.name);
    if settings.on_bad == OnBad::Keep {
        app = app.dead_letters(&bad_records::topic(&pipe.name));
    }
    if let Some(folder) = &settings.state_dir {
        app = app.state_dir(folder);
    }
    query.add_to(&app, &pipe.client, &settings.topic, settings.grace).await?;
    erasures::follow(&app, pipe, settings, &query);
    app.start(&pipe.client).await.map_err(|error| explain(&error))
}

/// Runs the sink, if there is one, until the runner is told to stop. The query goes on while the database is away.
async fn pass_on(pipe: &Pipe, settings: &Settings) -> Result<()> {
    let Some(sink) = &settings.sink else {
        pipe.stopped().await;
        return Ok(());
    };
    let mut backoff = Backoff::default();
    loop {
        match sink::run(pipe, sink).await {
            Err(Error::Passing(problem)) => pipe.obstacle("the database", Some(&problem)),
            ended => return ended,
        }
        pipe.update(|status| status.lag_offsets = None);
        if timeout(backoff.failed(DELAYS), pipe.stopped()).await.is_ok() {
            return Ok(());
        }
    }
}

/// Keeps the status current. A sink has its own share of the lag, and counts the records that reach its table.
async fn watch(pipe: &Pipe, app: &Running, has_sink: bool) -> Infallible {
    let mut before = Counts::default();
    loop {
        let (tasks, counts) = (app.status(), app.counts());
        pipe.set_query_lag(tasks.iter().map(|task| task.lag).sum::<Option<u64>>().filter(|_| !tasks.is_empty()));
        pipe.update(|status| {
            status.late_records += counts.late - before.late;
            status.bad_records += counts.bad - before.bad;
            if !has_sink {
                (status.records, status.lag_offsets) = (status.records + counts.written - before.written, Some(0));
            }
        });
        if before.late == 0 && counts.late > 0 {
            pipe.warn("records come later than `grace` allows, and are dropped; the status counts them");
        }
        if before.bad == 0 && counts.bad > 0 {
            pipe.warn(&format!("bad records are kept in {}; the status counts them", bad_records::topic(&pipe.name)));
        }
        before = counts;
        sleep(LOOK_EVERY).await;
    }
}

fn explain(error: &flowstone_streams::Error) -> Error {
    match error.kind() {
        ErrorKind::Denied => Error::Denied(error.to_string()),
        ErrorKind::Fenced => Error::passing(error.to_string()),
        ErrorKind::Changed => Error::stop(
            "the query or its `grace` has changed, and does not fit the stored state; change it back, or start over \
             with `flowstone pipe reset`",
        ),
        ErrorKind::BadRecord => Error::stop(format!("{error}; `bad_records = \"keep\"` sets bad records aside")),
        _ if error.is_retriable() => Error::passing(error.to_string()),
        _ => Error::stop(error.to_string()),
    }
}

/// Returns the columns of the results and of their key, each with its declaration in PostgreSQL.
fn columns(query: &Query) -> Vec<(String, String)> {
    let only_in_key = query.key().iter().filter(|key| !query.columns().iter().any(|it| it.name == key.name));
    let declared = |column: &Column| {
        let kind = match column.kind.to_string() {
            kind if kind.contains("STRUCT") || kind.contains("[][]") => "JSONB".to_owned(),
            kind => {
                [("HUGEINT", "NUMERIC"), ("DOUBLE", "DOUBLE PRECISION"), ("TIMESTAMP", "TIMESTAMPTZ"), ("NULL", "TEXT")]
                    .iter()
                    .fold(kind, |kind, (ours, theirs)| kind.replace(ours, theirs))
            }
        };
        (column.name.clone(), format!("{} {kind}", quote_name(&column.name)))
    };
    query.columns().iter().chain(only_in_key).map(declared).collect()
}
