//! Finds all that keeps a pipe from PostgreSQL from running, and the SQL that mends it. It changes nothing.

use std::time::Duration;

use flowstone_client::OffsetSpec;
use flowstone_postgres::{Connection, quote_name};

use super::catalog::{Catalog, Facts, joined};
use super::keys;
use super::layout::Draft;
use super::publication;
use super::rules::{Rules, reset_advice};
use super::settings::{Settings, topic_of};
use super::slot::{self, Identity, Slot};
use super::state::{Choices, State};
use super::topics::{self, Topic};
use super::types::Resolver;
use crate::error::{Error, Result};
use crate::finding::{Finding, Level};
use crate::own_topic;
use crate::pipe::Pipe;

const VERSION_MIN: u32 = 14;
pub(super) const RESET_ADVICE: &str =
    "`flowstone pipe reset FILE` starts over, and has all tables emptied and copied again";
/// A commit's markers take milliseconds. A transaction that stays open is that of a runner that was killed.
const SETTLING_LOOKS: usize = 10;
const SETTLING_PAUSE: Duration = Duration::from_millis(20);

pub(crate) async fn check(pipe: &Pipe, settings: &Settings) -> Result<Vec<Finding>> {
    let mut connection = Connection::open(&settings.sessions()).await?;
    let mut findings = Vec::new();
    if connection.server_version() < VERSION_MIN {
        return Ok(vec![Finding::refused(format!(
            "a pipe needs PostgreSQL {VERSION_MIN} or later; upgrade the server"
        ))]);
    }
    let server = Server::read(&mut connection).await?;
    findings.extend(server.findings(settings, connection.server_version()));
    if server.is_standby {
        return Ok(findings);
    }
    let mut replication = None;
    if server.is_logical && server.senders > 0 {
        match Connection::open_replication(&settings.sessions()).await {
            Ok(opened) => replication = Some(opened),
            Err(error) if error.code() == Some("42501") => {
                let user = quote_name(settings.target.user());
                let text = format!("{user} may not read changes; a cloud's database may have a role for that instead");
                findings.push(Finding::refused(text).mended_by(format!("alter role {user} replication;")));
            }
            Err(error) => return Err(error.into()),
        }
    }

    // A runner may be at work. Its tables are judged as they were before the survey, and its position as it is after.
    let (survey, state) = loop {
        let before = settled_state(pipe).await?;
        let survey = Survey::read(pipe, settings, &mut connection).await?;
        let after = if before.is_some() { settled_state(pipe).await? } else { None };
        let stage = |state: &State| state.position.as_ref().map(|position| position.lsn.is_some());
        match before.zip(after) {
            Some((before, after)) if stage(&before) != stage(&after) => {}
            both => break (survey, both.map(|(before, after)| State { tables: before.tables, ..after })),
        }
    };
    let identity = match replication {
        Some(mut replication) => {
            let identity = Identity::read(&mut replication).await?;
            replication.close().await;
            Some(identity)
        }
        None => None,
    };
    match &state {
        Some(state) => findings.extend(survey.findings(pipe, settings, state, identity.as_ref())),
        None => {
            findings.extend(survey.rules(pipe, settings).findings(&|_| true));
            findings.push(Finding::warning(
                "the last runner has left a transaction open; the next run checks the position",
            ));
        }
    }
    let held = survey.slot.as_ref().and_then(|slot| slot.held.as_ref());
    findings
        .extend(held.map(|held| Finding::ok(format!("the slot {} holds {held} of WAL", settings.slot(&pipe.name)))));
    findings.extend(server.lack_of_slots(survey.slot.is_some()));
    findings.extend(of_topics(pipe, settings, state.as_ref(), &survey.catalog, &mut connection).await?);
    connection.close().await;
    if findings.iter().all(|finding| finding.level != Level::Refused) {
        let topics = joined(settings.tables.iter().take(3).map(|table| topic_of(&pipe.name, table)));
        let more =
            if settings.tables.len() > 3 { format!(" and {} more", settings.tables.len() - 3) } else { String::new() };
        findings.push(Finding::ok(format!("the changes of all tables can be read, and go to {topics}{more}")));
    }
    Ok(findings)
}

/// The tables, the publication and the slot.
pub(super) struct Survey {
    pub(super) catalog: Catalog,
    pub(super) slot: Option<Slot>,
    may_create: bool,
    server_version: u32,
}

impl Survey {
    pub(super) async fn read(pipe: &Pipe, settings: &Settings, connection: &mut Connection) -> Result<Self> {
        Ok(Self {
            catalog: Catalog::now(connection, &settings.publication(&pipe.name), &settings.tables).await?,
            slot: Slot::read(connection, &settings.slot(&pipe.name)).await?,
            may_create: connection
                .query_one("select has_database_privilege(current_database(), 'create')")
                .await?
                .flag(0),
            server_version: connection.server_version(),
        })
    }

    pub(super) fn findings(
        &self,
        pipe: &Pipe,
        settings: &Settings,
        state: &State,
        identity: Option<&Identity>,
    ) -> Vec<Finding> {
        let mut findings = self.rules(pipe, settings).findings(&|table| state.following(table).is_some());
        if let Some(refusal) = self.of_slot(pipe, settings, state, identity) {
            // The rest would only tell the same again.
            findings.push(refusal);
            return findings;
        }
        let mut missing = Vec::new();
        for (table, facts) in self.catalog.tables.iter().filter(|(_, facts)| matches!(facts.root.kind, 'r' | 'p')) {
            match state.following(table).and_then(|known| known.shape.loss(facts)) {
                Some(why) => findings.push(Finding::refused(format!("{table} {why}; {}", reset_advice(table)))),
                None if facts.membership.is_none() => missing.push(facts),
                None => {}
            }
        }
        let (name, exists) = (settings.publication(&pipe.name), self.catalog.publication.is_some());
        let may_change = self.catalog.publication.as_ref().map_or(self.may_create, |publication| publication.is_ours);
        let obstacle = if missing.is_empty() {
            None
        } else if !exists && (self.slot.is_some() || state.position.as_ref().is_some_and(|it| it.lsn.is_some())) {
            let text =
                format!("the publication {name} does not exist, and the slot can use none that is younger than itself");
            findings.push(Finding::refused(format!("{text}; correct `publication`, or else {RESET_ADVICE}")));
            None
        } else if exists && !settings.owns_publication() {
            Some("the pipe does not change a publication that its file names")
        } else if !may_change || missing.iter().any(|facts| !facts.is_ours) {
            Some("that takes the owner of the tables and of the publication, or the right to create one")
        } else {
            None
        };
        findings.extend(obstacle.map(|obstacle| {
            let tables = joined(missing.iter().map(|facts| &facts.root.name));
            Finding::refused(format!("the publication {name} must get {tables}, and {obstacle}"))
                .mended_by(publication::addition(&name, exists, &missing, self.server_version))
        }));
        findings
    }

    fn rules<'a>(&'a self, pipe: &'a Pipe, settings: &'a Settings) -> Rules<'a> {
        Rules { pipe: &pipe.name, settings, catalog: &self.catalog, server_version: self.server_version }
    }

    fn of_slot(&self, pipe: &Pipe, settings: &Settings, state: &State, identity: Option<&Identity>) -> Option<Finding> {
        let choices = Choices::new(&pipe.name, settings);
        let name = &choices.slot;
        if let Some(position) = &state.position {
            if let Some((what, was)) = position.choices.difference(&choices) {
                return Some(Finding::refused(format!(
                    "the pipe has run with the {what} `{was}`; go back to that, or else {RESET_ADVICE}"
                )));
            }
            if let Some(gap) =
                identity.zip(position.lsn()).and_then(|(it, lsn)| it.gap(position, lsn, self.slot.as_ref()))
            {
                return Some(Finding::refused(format!("{gap}; {RESET_ADVICE}")));
            }
        }
        let is_new = state.position.is_none();
        match &self.slot {
            Some(slot) if !slot.is_usable => Some(Finding::refused(format!(
                "the slot {name} is of another database or plugin than `pgoutput`, or is temporary or two-phase; set another `slot`"
            ))),
            Some(_) if is_new && !settings.adopts_slot() => Some(
                Finding::refused(format!(
                    "the slot {name} exists, and this pipe has not made it; set another `slot`, or take it over with \
                     `slot`, `publication` and `snapshot = false`, or drop it if nothing needs it"
                ))
                .mended_by(slot::removal(name)),
            ),
            Some(slot) if slot.is_invalid => Some(
                Finding::refused(format!("PostgreSQL has invalidated the slot {name}")).mended_by(slot::removal(name)),
            ),
            Some(slot) if is_new && slot.is_active => {
                Some(Finding::refused(format!("another program reads the slot {name}; stop that first")))
            }
            None if is_new && settings.adopts_slot() => Some(
                Finding::refused(format!(
                    "the slot {name} does not exist; correct `slot`, or make it to begin at the present"
                ))
                .mended_by(slot::creation(name, self.server_version)),
            ),
            _ => None,
        }
    }
}

/// The server's settings.
struct Server {
    is_standby: bool,
    is_logical: bool,
    senders: u32,
    slots: u32,
    slots_used: u32,
    keeps_wal_for_ever: bool,
    waits_for_any_reader: bool,
}

impl Server {
    async fn read(connection: &mut Connection) -> Result<Self> {
        let sql = "select pg_is_in_recovery(),
            current_setting('wal_level') = 'logical',
            current_setting('max_wal_senders'), current_setting('max_replication_slots'),
            (select count(*) from pg_replication_slots where not temporary),
            current_setting('max_slot_wal_keep_size') = '-1', current_setting('synchronous_standby_names') like '%*%'";
        let row = connection.query_one(sql).await?;
        Ok(Self {
            is_standby: row.flag(0),
            is_logical: row.flag(1),
            senders: row.parse(2)?,
            slots: row.parse(3)?,
            slots_used: row.parse(4)?,
            keeps_wal_for_ever: row.flag(5),
            waits_for_any_reader: row.flag(6),
        })
    }

    fn findings(&self, settings: &Settings, version: u32) -> Vec<Finding> {
        let mut findings = vec![Finding::ok(format!("logged in to PostgreSQL {version} at {}", settings.target))];
        if self.is_standby {
            findings
                .push(Finding::refused("the server is a standby; name the primary, or both with a comma between them"));
        }
        if !self.is_logical {
            findings.push(after_restart("`wal_level` is not `logical`", "wal_level = logical"));
        }
        if self.senders < 2 {
            findings.push(after_restart("the stream and a copy need two of `max_wal_senders`", "max_wal_senders = 10"));
        }
        if self.keeps_wal_for_ever {
            let text =
                "while the pipe is stopped, its slot keeps WAL without a limit; choose one that the disk can hold";
            let limit = "alter system set max_slot_wal_keep_size = '50GB';\nselect pg_reload_conf();";
            findings.push(Finding::warning(text).mended_by(limit));
        }
        if self.waits_for_any_reader {
            findings.push(Finding::warning(
                "`synchronous_standby_names` has `*`, so the pipe may count as a standby, and commits may wait for it",
            ));
        }
        findings
    }

    /// A copy needs a temporary slot beside the pipe's own.
    fn lack_of_slots(&self, has_own: bool) -> Option<Finding> {
        let needed = self.slots_used + if has_own { 1 } else { 2 };
        let fault =
            format!("{} of {} replication slots are in use, and the pipe needs two", self.slots_used, self.slots);
        (needed > self.slots).then(|| after_restart(&fault, &format!("max_replication_slots = {}", needed + 8)))
    }
}

fn after_restart(fault: &str, setting: &str) -> Finding {
    Finding::refused(format!("{fault}; change the setting, and restart PostgreSQL"))
        .mended_by(format!("alter system set {setting};"))
}

/// Returns the stored state, unless an open transaction hides it. Only a runner may end that transaction.
async fn settled_state(pipe: &Pipe) -> Result<Option<State>> {
    let (admin, topic, mut end) = (pipe.client.admin(), pipe.topic(), None);
    for _ in 0..SETTLING_LOOKS {
        let offsets = match admin.list_offsets_linearizable(&[(topic.as_str(), 0, OffsetSpec::End)]).await {
            Err(error) if error.is_not_found() => return Ok(Some(State::default())),
            offsets => offsets?,
        };
        if offsets[0].last_stable_offset >= *end.get_or_insert(offsets[0].high_watermark) {
            return State::load(pipe).await.map(Some);
        }
        tokio::time::sleep(SETTLING_PAUSE).await;
    }
    Ok(None)
}

async fn of_topics(
    pipe: &Pipe,
    settings: &Settings,
    state: Option<&State>,
    catalog: &Catalog,
    connection: &mut Connection,
) -> Result<Vec<Finding>> {
    let resolver = Resolver::of_catalog(connection, settings, catalog).await?;
    let checks = Vec::from_iter(catalog.tables.values().map(|facts| of_topic(pipe, settings, state, facts, &resolver)));
    let findings = topics::concurrently(checks).await?;
    Ok(findings.into_iter().flatten().collect())
}

async fn of_topic(
    pipe: &Pipe,
    settings: &Settings,
    state: Option<&State>,
    facts: &Facts,
    resolver: &Resolver<'_>,
) -> Result<Vec<Finding>> {
    let (table, mut findings) = (&facts.root.name, Vec::new());
    let name = topic_of(&pipe.name, table);
    match Topic::find(&pipe.client, &name).await? {
        None => findings.extend(own_topic::check_creation(&pipe.client, topics::definition(&name)).await?),
        Some(topic) if topic.is_frozen => findings.push(Finding::refused(format!("the topic {name} is frozen"))),
        Some(topic) if topic.is_compacted && facts.key.is_empty() => findings.push(Finding::refused(format!(
            "the topic {name} is compacted, and {table} has no key; add a primary key, or change `cleanup.policy`"
        ))),
        Some(_) => {}
    }
    let draft = Draft::of_catalog(pipe, resolver, facts);
    let mut checked = draft.check(&pipe.client, settings.format).await;
    if let Some(state) = state.filter(|_| checked.is_ok()) {
        checked = keys::inherit(pipe, settings, state, facts, resolver).await.map(drop);
    }
    match checked {
        Err(Error::Stop(text)) => findings.push(Finding::refused(text)),
        checked => checked?,
    }
    Ok(findings)
}
