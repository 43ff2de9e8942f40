//! One attempt of a runner: it takes the pipe over, makes what is missing, and then streams and copies.

use std::convert::Infallible;
use std::time::Duration;

use flowstone_postgres::{Connection, Lsn, TableName, quote_name, quote_text};
use tokio::time::{Instant, timeout};

use super::catalog::Catalog;
use super::check::{RESET_ADVICE, Survey};
use super::drift::Shape;
use super::keys;
use super::publication;
use super::rules::enforce;
use super::settings::{Settings, topic_of};
use super::slot::{self, Identity, Slot};
use super::snapshot::{self, Tally};
use super::state::{Choices, Committer, Copying, Known, Position, State};
use super::stream::{self, Started, Stream};
use super::table::Table;
use super::topics::{self, Topic};
use super::types::Resolver;
use crate::error::{Error, Result};
use crate::finding::Finding;
use crate::pipe::Pipe;
use crate::{database, status};

/// After this much silence, PostgreSQL ends the replication's session. That frees the slot and the pipe's lock.
const SENDER_TIMEOUT: &str = "30s";
/// Time in which only the stream runs, between two rounds of a copy.
const ROUND_GAP: Duration = Duration::from_millis(500);
const FINISH_MAX: Duration = Duration::from_secs(8);

pub(crate) async fn run(pipe: &Pipe, settings: &Settings) -> Result<()> {
    let started = tokio::select! {
        started = Box::pin(start(pipe, settings)) => started?,
        () = pipe.stopped() => None,
    };
    let Some(started) = started else { return Ok(()) };
    let mut stream = Stream::new(pipe, settings, started);
    let ended = tokio::select! {
        Err(error) = work(&mut stream) => Err(error),
        () = pipe.stopped() => Ok(()),
    };
    let late = |_| Err(Error::passing("the last records were not committed in time; the next run sends them again"));
    let finished = timeout(FINISH_MAX, stream.finish()).await.unwrap_or_else(late);
    ended.and(finished)
}

async fn work(stream: &mut Stream<'_>) -> Result<Infallible> {
    let (mut tally, mut next_round) = (Tally::default(), Instant::now());
    if !snapshot::is_needed(stream) {
        stream.pipe.update(|status| status.state = status::State::Running);
    }
    loop {
        if stream.is_between_transactions() && snapshot::is_needed(stream) && Instant::now() >= next_round {
            Box::pin(snapshot::round(stream, &mut tally)).await?;
            next_round = Instant::now() + ROUND_GAP;
        }
        stream.step(Lsn(u64::MAX)).await?;
    }
}

/// Returns `None` if the runner is told to stop while it stands by.
async fn start(pipe: &Pipe, settings: &Settings) -> Result<Option<Started>> {
    let target = settings.sessions();
    let mut replication =
        Connection::open_replication(&target.clone().setting("wal_sender_timeout", SENDER_TIMEOUT)).await?;
    if !database::lock(pipe, &mut replication).await? {
        return Ok(None);
    }
    let mut committer = Committer::take_over(pipe).await?;
    let state = State::load(pipe).await?;
    let mut connection = Connection::open(&target).await?;
    let survey = Survey::read(pipe, settings, &mut connection).await?;
    let identity = Identity::read(&mut replication).await?;
    let findings = survey.findings(pipe, settings, &state, Some(&identity));
    enforce(&findings)?;

    if let Some((position, slot)) = state.position.as_ref().zip(survey.slot.as_ref())
        && slot.has_other_past(&mut connection, position).await?
    {
        return Err(Error::stop(format!(
            "the server has other changes before the pipe's position than the topics have, as after a restore from a \
             copy of its disk; {RESET_ADVICE}"
        )));
    }

    let (lsn, is_reset, trail) = state.position.as_ref().map(|it| (it.lsn, it.is_reset, it.trail)).unwrap_or_default();
    let choices = Choices::new(&pipe.name, settings);
    let mut position = Position { lsn, is_reset, system: identity.system, timeline: identity.timeline, choices, trail };
    if state.position.is_none() {
        committer.store(&position, &state.tables).await?;
    }
    // A slot cannot use a publication that is younger than itself.
    publish(&mut connection, settings, &position.choices.publication, &survey.catalog, &state).await?;
    let slot = &position.choices.slot;
    match &survey.slot {
        None => {
            pipe.note(&format!("making the slot {slot}; PostgreSQL waits for the transactions that are open"));
            // The session with the lock makes it, so that no other runner finds it half made.
            replication.execute(&slot::creation(slot, replication.server_version())).await?;
        }
        Some(Slot { lacks_failover: true, .. }) => {
            replication.execute(&format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", quote_name(slot))).await?;
        }
        Some(_) => {}
    }
    let lsn = match position.lsn() {
        Some(lsn) => lsn,
        None => {
            let confirmed = Slot::read(&mut connection, slot).await?.and_then(|slot| slot.confirmed);
            let lsn = confirmed.ok_or_else(|| Error::passing(format!("the slot {slot} is not ready")))?;
            position.trail.from = lsn.0;
            lsn
        }
    };

    let catalog = Catalog::now(&mut connection, &position.choices.publication, &settings.tables).await?;
    let resolver = Resolver::of_catalog(&mut connection, settings, &catalog).await?;
    let admissions = Vec::from_iter(
        settings
            .tables
            .iter()
            .map(|name| admit(pipe, settings, name, &catalog, &state, survey.slot.as_ref(), &resolver)),
    );
    let tables = topics::concurrently(admissions).await?;
    let publication = quote_text(&quote_name(&position.choices.publication));
    let options = format!("proto_version '1', publication_names {publication}");
    replication.start_copy(&format!("START_REPLICATION SLOT {} LOGICAL {lsn} ({options})", quote_name(slot))).await?;
    // The slot is ours only now. Another program may have read it since the survey.
    if Slot::read(&mut connection, slot).await?.and_then(|slot| slot.confirmed).is_none_or(|confirmed| confirmed > lsn)
    {
        return Err(Error::passing(format!("the slot {slot} has moved during the start")));
    }
    (position.lsn, position.is_reset) = (Some(lsn.0), false);
    committer.store(&position, &stream::stored(&tables)).await?;

    pipe.update(|status| status.topics = settings.tables.iter().map(|table| topic_of(&pipe.name, table)).collect());
    let warned = findings.iter().map(Finding::to_string).collect();
    Ok(Some(Started { replication, connection, committer, position, tables, warned }))
}

/// Puts the file's tables into the publication, and takes out those that the file no longer has.
async fn publish(
    connection: &mut Connection,
    settings: &Settings,
    name: &str,
    catalog: &Catalog,
    state: &State,
) -> Result<()> {
    let missing = Vec::from_iter(catalog.tables.values().filter(|facts| facts.membership.is_none()));
    if !missing.is_empty() {
        let sql = publication::addition(name, catalog.publication.is_some(), &missing, connection.server_version());
        connection.execute(&sql).await?;
    }
    let stored = state.tables.keys().filter_map(|table| table.parse::<TableName>().ok());
    let removed = Vec::from_iter(stored.filter(|table| !settings.tables.contains(table)));
    if !removed.is_empty() && settings.owns_publication() && catalog.publication.as_ref().is_some_and(|it| it.is_ours) {
        for facts in Catalog::now(connection, name, &removed).await?.tables.values() {
            match connection.execute(&publication::subtraction(name, facts)).await {
                // The publication does not list it.
                Err(error) if matches!(error.code(), Some("42704" | "55000")) => {}
                dropped => drop(dropped?),
            }
        }
    }
    Ok(())
}

/// Makes the table's topic if it is missing, decides whether the table is copied, and prepares its records.
///
/// `slot` is `None` if this start has made it.
async fn admit(
    pipe: &Pipe,
    settings: &Settings,
    name: &TableName,
    catalog: &Catalog,
    state: &State,
    slot: Option<&Slot>,
    resolver: &Resolver<'_>,
) -> Result<Table> {
    let is_reset = state.position.as_ref().is_some_and(|position| position.is_reset);
    let facts = catalog.tables.get(name).ok_or_else(|| Error::passing(format!("{name} has gone during the start")))?;
    let topic_name = topic_of(&pipe.name, name);
    let found = Topic::find(&pipe.client, &topic_name).await?;
    let first_copy = |empties| Some(Copying { is_first: true, empties, ..Copying::default() });
    let stored = state.tables.get(&name.to_string());
    let known = match stored {
        Some(known) if known.awaits_first_copy() => Known { shape: Shape::of(facts), ..known.clone() },
        Some(known) if found.is_none() => {
            pipe.warn(&format!("the topic {topic_name} is gone, so {name} is copied again"));
            let mut known = known.clone();
            known.copy_again(false);
            known
        }
        Some(known) => known.clone(),
        None => {
            let copy = match (is_reset, settings.snapshot) {
                (true, _) => first_copy(true),
                // Rows that were deleted since the topic's last record must not survive.
                (false, true) => first_copy(found.is_some() && topics::has_records(&pipe.client, &topic_name).await?),
                (false, false) => None,
            };
            let key_schema = keys::inherit(pipe, settings, state, facts, resolver).await?;
            Known { shape: Shape::of(facts), copy, truncated_by: None, key_schema }
        }
    };
    let topic = match found {
        Some(topic) => topic,
        None => Topic::create(&pipe.client, &topic_name).await?,
    };
    // A subject must get its versions in the stream's order, because readers take the last one for the present.
    let is_catalog_ahead = match (stored, &known.copy) {
        (None, None) => slot.and_then(|slot| slot.oldest_xid).is_some_and(|xid| catalog.is_altered_since(facts, xid)),
        _ => known.shape.followed_by(facts) != known.shape,
    };
    let mut table = Table::new(name.clone(), known, topic);
    if !is_catalog_ahead {
        table.foresee(pipe, settings, resolver, facts).await?;
    }
    Ok(table)
}
