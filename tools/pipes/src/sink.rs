//! From topics to PostgreSQL, exactly once: a batch of records and its positions are one transaction.
//!
//! One task reads records and translates them into lines of `COPY`. Meanwhile another plans the last batch's statements,
//! and runs them. Whenever topics or tables change, both begin again from the stored positions.

mod batch;
mod changes;
mod json;
mod ledger;
mod plan;
mod reading;
mod routes;
mod schemas;
mod script;
mod settings;
mod table;
mod units;
mod values;
mod writing;

use flowstone_postgres::{Connection, TableName, quote_name, quote_text};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::ledger::{POSITIONS, REJECTED};
use self::reading::{Misfit, Reading};
use self::routes::Route;
pub(crate) use self::settings::Settings;
use self::table::Table;
use self::writing::{Writer, Written};
use crate::database;
use crate::error::{Error, Result};
use crate::finding::Finding;
use crate::inputs::{self, Progress};
use crate::pipe::{Pipe, Reset};
use crate::status::State;

/// The columns of rows that are yet to be written.
pub(crate) struct Layout {
    /// Each is a name, and the column's declaration in SQL.
    pub(crate) columns: Vec<(String, String)>,
    /// Empty if rows are only appended.
    pub(crate) key: Vec<String>,
}

pub(crate) async fn check(pipe: &Pipe, settings: &Settings) -> Result<Vec<Finding>> {
    let mut connection = Connection::open(&settings.target).await?;
    let inputs = inputs::list(pipe, &settings.topics).await?;
    let mut findings = inputs::check(pipe, &settings.topics, &inputs).await?;
    let refusals = ledger::check(&mut connection, settings.on_bad).await?;
    let positions =
        if refusals.is_empty() { Some(ledger::positions(&mut connection, &pipe.name).await?) } else { None };
    findings.extend(refusals);

    for Route { input, table, .. } in routes::load(&mut connection, settings, &inputs).await? {
        findings.push(match table {
            Ok(table) if table.key.is_empty() => {
                Finding::ok(format!("{} goes to {}, which has no primary key", input.name, table.name))
            }
            Ok(table) => Finding::ok(format!("{} goes to {}", input.name, table.name)),
            Err(refusal) => Finding { text: format!("{}: {}", input.name, refusal.text), ..refusal },
        });
    }
    let Some(positions) = positions else { return Ok(findings) };
    for bounds in inputs::bounds(pipe, &inputs).await? {
        let input = inputs.iter().find(|input| input.name == bounds.topic).expect("the bounds are those of the inputs");
        let gone = format!("partition {} of {} begins at offset {}", bounds.partition, input.name, bounds.log_start);
        findings.extend(match positions.get(&(bounds.topic, bounds.partition)) {
            Some(stored) if let Err(error) = reading::check_id(input, stored) => {
                Some(Finding::refused(error.to_string()))
            }
            Some(stored) if stored.next.offset < bounds.log_start => Some(Finding::refused(
                inputs::lost(&format!("{gone}, and the pipe is at {}", stored.next.offset)).to_string(),
            )),
            None if bounds.log_start > 0 => Some(Finding::warning(format!("{gone}, so the table gets no older rows"))),
            _ => None,
        });
    }
    findings.dedup();
    connection.close().await;
    Ok(findings)
}

/// Checks the database for `topic`, which need not exist yet.
pub(crate) async fn check_layout(settings: &Settings, topic: &str, layout: &Layout) -> Result<Vec<Finding>> {
    let connection = &mut Connection::open(&settings.target).await?;
    let mut findings = ledger::check(connection, settings.on_bad).await?;
    let (name, key) = (settings.table_of(topic), Vec::from_iter(layout.key.iter().map(|it| quote_name(it))).join(", "));
    let table = match Table::load(connection, &name).await? {
        Ok(table) => table,
        Err(refusal) if refusal.sql.is_some() || ledger::exists(connection, &name).await? => {
            findings.push(refusal);
            return Ok(findings);
        }
        Err(_) => {
            let mut parts = Vec::from_iter(layout.columns.iter().map(|(_, declaration)| declaration.clone()));
            parts.extend((!key.is_empty()).then(|| format!("PRIMARY KEY ({key})")));
            let refusal = Finding::refused(format!("there is no table {name}"));
            findings.push(refusal.mended_by(format!("CREATE TABLE {name} ({});", parts.join(", "))));
            return Ok(findings);
        }
    };
    for (column, declaration) in layout.columns.iter().filter(|(column, _)| table.place(column, 0).is_none()) {
        let refusal = Finding::refused(format!("{} lacks the column `{column}`", table.name));
        findings.push(refusal.mended_by(format!("ALTER TABLE {} ADD {declaration};", table.name)));
    }
    let is_of_key = |column: &String| table.place(column, 0).is_some_and(|at| table.key.contains(&at));
    if !key.is_empty() && (table.key.len() != layout.key.len() || !layout.key.iter().all(is_of_key)) {
        findings.push(table.needs_key(&key));
    }
    Ok(findings)
}

pub(crate) async fn run(pipe: &Pipe, settings: &Settings) -> Result<()> {
    let mut connection = Connection::open(&database::watched(settings.target.clone())).await?;
    if !database::lock(pipe, &mut connection).await? {
        return Ok(());
    }
    // Compiling a statement takes longer than running it on a batch.
    connection.execute("SET jit = off; SET client_min_messages = warning").await?;
    ledger::create(&mut connection, settings.on_bad).await?;
    let mut misfits = Vec::new();
    while !pipe.is_stopped() {
        let misfit = pump(pipe, settings, &mut connection, &mut misfits).await?;
        misfits.extend(misfit);
    }
    connection.close().await;
    Ok(())
}

/// Passes records on for as long as the topics and tables stay as they are. The topics of `misfits` wait until their
/// tables change.
async fn pump(
    pipe: &Pipe,
    settings: &Settings,
    connection: &mut Connection,
    misfits: &mut Vec<Misfit>,
) -> Result<Option<Misfit>> {
    // The temporary tables have the columns of their time.
    connection.execute("DISCARD TEMP").await?;
    let inputs = inputs::list(pipe, &settings.topics).await?;
    let mut routes = routes::load(connection, settings, &inputs).await?;
    misfits.retain(|misfit| {
        let mut of_topic = routes.iter_mut().filter(|route| route.input.name == misfit.topic);
        let route = of_topic.find(|route| route.table.as_ref() == Ok(&misfit.table));
        route.map(|route| route.table = Err(misfit.finding.clone())).is_some()
    });
    pipe.retain_obstacles(|part| inputs.iter().any(|input| input.name == part));
    for Route { input, table, .. } in &routes {
        let obstacle = table.as_ref().err().map(|finding| format!("{} waits: {finding}", input.name));
        pipe.obstacle(&input.name, obstacle.as_deref());
    }

    let (positions, progress) = (ledger::begin(pipe, connection, &inputs).await?, Progress::default());
    positions.iter().for_each(|((topic, partition), it)| progress.set(topic, *partition, it.next.offset));
    let reading = Reading::open(pipe, settings, &routes, &positions).await?;
    let (sender, batches) = mpsc::channel(1);
    // The set ends its task when it is dropped.
    let mut task = JoinSet::new();
    task.spawn(reading.run(settings.clone(), inputs, progress.clone(), sender));
    pipe.update(|status| status.state = State::Running);

    let has_rejected = ledger::exists(connection, REJECTED).await?;
    let writer =
        Writer { pipe, connection, on_bad: settings.on_bad, has_rejected, positions, progress, transactions: 0 };
    match writer.run(batches).await? {
        Written::Outdated => Ok(None),
        Written::All => task.join_all().await.pop().expect("one task was spawned"),
    }
}

/// Forgets positions. It changes no row of the user's, so it refuses where records would be inserted a second time.
pub(crate) async fn reset(pipe: &Pipe, settings: &Settings, what: &Reset) -> Result<Vec<String>> {
    let connection = &mut Connection::open(&settings.target).await?;
    database::lock_for_reset(pipe, connection).await?;
    let mut wanted = None;
    if let Some(name) = &what.table {
        let name = name.parse::<TableName>().map_err(Error::stop)?.quoted();
        wanted = Some(Table::load(connection, &name).await?.map_err(|refusal| Error::stop(refusal.to_string()))?.oid);
    }

    let mut topics =
        Vec::from_iter(ledger::positions(connection, &pipe.name).await?.into_keys().map(|(topic, _)| topic));
    topics.sort();
    topics.dedup();
    let mut forgotten = Vec::new();
    for topic in topics {
        let table = Table::load(connection, &settings.table_of(&topic)).await?.ok();
        if wanted.is_some() && wanted != table.as_ref().map(|table| table.oid) {
            continue;
        }
        if let Some(Table { name, .. }) = table.filter(|table| table.key.is_empty() && !what.remove)
            && !connection.query(&format!("SELECT FROM {name} LIMIT 1")).await?.is_empty()
        {
            let refusal =
                Finding::refused(format!("{name} has no primary key, so it would get its rows twice; empty it first"));
            return Err(Error::stop(refusal.mended_by(format!("TRUNCATE {name};")).to_string()));
        }
        forgotten.push(topic);
    }
    if forgotten.is_empty() {
        return Ok(vec!["the pipe has no position to forget".to_owned()]);
    }

    let topics = Vec::from_iter(forgotten.iter().map(|topic| quote_text(topic))).join(", ");
    connection
        .execute(&format!("DELETE FROM {POSITIONS} WHERE pipe = {} AND topic IN ({topics})", quote_text(&pipe.name)))
        .await?;
    let mut done = Vec::from_iter(forgotten.iter().map(|topic| format!("forgot the position in {topic}")));
    if !what.remove {
        done.push(
            "the tables keep their rows; empty one before the next run if its topic has lost deletions".to_owned(),
        );
    }
    Ok(done)
}
