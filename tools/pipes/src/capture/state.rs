//! What the pipe remembers in its own topic, and the producer that commits it together with the records.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::{ErrorCode, Record, TransactionalProducer};
use flowstone_postgres::{Lsn, TableName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::drift::Shape;
use super::settings::Settings;
use crate::error::{Error, Result};
use crate::pipe::Pipe;

const POSITION_KEY: &str = "position";
const TABLES_KEY: &str = "tables";
/// The default of `transaction.max_timeout`, in seconds.
const USUAL_TIMEOUT: u64 = 900;
/// The protocol has 31 bits for a timeout's milliseconds.
const TIMEOUT_MAX: u64 = i32::MAX as u64 / 1000;
/// The producer's buffer, and so the largest record.
const BUFFER_BYTES: usize = 64 << 20;
/// No reader sees a record before its commit, which sends all batches. So they can grow until then.
const LINGER: Duration = Duration::from_secs(1);

/// Where the pipe is, and in which database. Every commit stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The topics have each transaction that has committed before this position. `None` before the slot is made: the
    /// record then only claims the slot, so that a runner knows it for its own after a crash.
    pub(super) lsn: Option<u64>,
    /// Whether a reset has made the claim. All tables are then emptied and copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_reset: bool,
    pub(super) system: String,
    pub(super) timeline: u32,
    pub(super) choices: Choices,
    #[serde(default)]
    pub(super) trail: Trail,
}

/// What the stream has brought before the position. A server that was put back from a copy of its disk keeps its
/// timeline, and writes other transactions at the same positions. Only this tells them apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trail {
    /// The position at which the stream has first begun.
    pub(super) from: u64,
    pub(super) last: Option<LastCommit>,
}

/// The commit of the last transaction that the stream has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastCommit {
    pub(super) lsn: u64,
    /// Time since 1970.
    pub(super) time_us: i64,
}

/// The part of the pipe's file that cannot change without a reset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Choices {
    pub(super) database: String,
    pub(super) slot: String,
    pub(super) publication: String,
    types: String,
    format: String,
}

/// The tables by their names, as those are shown.
pub(super) type Tables = BTreeMap<String, Known>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Known {
    pub(super) shape: Shape,
    /// The copy that is to be made, or is under way.
    pub(super) copy: Option<Copying>,
    /// The transaction that has truncated the table, until `shape` has the files that it has made.
    pub(super) truncated_by: Option<u32>,
    /// The schema in Connect's JSON that the topic's keys had when the table joined the pipe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) key_schema: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Copying {
    /// Whether the table's changes are dropped, because the copy will have them. False once it has begun.
    pub(super) is_first: bool,
    /// Whether the copy begins with a truncation. False once it has begun.
    pub(super) empties: bool,
    /// Key of the last row that was copied.
    pub(super) after: Vec<String>,
    pub(super) rows: u64,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) position: Option<Position>,
    pub(super) tables: Tables,
}

impl State {
    pub(super) async fn load(pipe: &Pipe) -> Result<Self> {
        let (position, tables) = tokio::try_join!(load(pipe, POSITION_KEY), load(pipe, TABLES_KEY))?;
        Ok(Self { position, tables: tables.unwrap_or_default() })
    }

    /// Returns the table, if the topic's readers rely on all of its changes.
    pub(super) fn following(&self, table: &TableName) -> Option<&Known> {
        self.tables.get(&table.to_string()).filter(|known| !known.awaits_first_copy())
    }
}

impl Position {
    pub(super) fn lsn(&self) -> Option<Lsn> {
        self.lsn.map(Lsn)
    }
}

impl Choices {
    pub(super) fn new(pipe: &str, settings: &Settings) -> Self {
        Self {
            database: settings.target.database().to_owned(),
            slot: settings.slot(pipe),
            publication: settings.publication(pipe),
            types: format!("{:?}", settings.types).to_lowercase(),
            format: format!("{:?}", settings.format).to_lowercase(),
        }
    }

    /// Returns what `other` has differently, and its value here.
    pub(super) fn difference(&self, other: &Self) -> Option<(&'static str, &str)> {
        let pairs = [
            ("database", &self.database, &other.database),
            ("slot", &self.slot, &other.slot),
            ("publication", &self.publication, &other.publication),
            ("types", &self.types, &other.types),
            ("format", &self.format, &other.format),
        ];
        pairs.into_iter().find(|(_, own, other)| own != other).map(|(what, own, _)| (what, own.as_str()))
    }
}

impl Known {
    pub(super) fn awaits_first_copy(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_first)
    }

    /// Returns whether the table has no key, and waits for a copy. Readers find such a row by all its values, and so
    /// could not apply a change of a row that they have in an older form.
    pub(super) fn awaits_keyless_copy(&self) -> bool {
        self.copy.is_some() && self.shape.key.is_empty()
    }

    /// Has the table copied from its first row. Without a key, no row can replace an older one, so it is emptied.
    pub(super) fn copy_again(&mut self, empties: bool) {
        let before = self.copy.take().unwrap_or_default();
        let empties = empties || before.empties || self.shape.key.is_empty();
        self.copy = Some(Copying { is_first: before.is_first, empties, ..Copying::default() });
    }
}

/// Returns the keys and values for the pipe's own topic.
pub(super) fn records(position: &Position, tables: Option<&Tables>) -> Vec<(&'static str, Vec<u8>)> {
    let tables = tables.map(|tables| (TABLES_KEY, serde_json::to_vec(tables)));
    let all = tables.into_iter().chain([(POSITION_KEY, serde_json::to_vec(position))]);
    all.map(|(key, value)| (key, value.expect("the state has only texts and numbers"))).collect()
}

/// The only producer of a pipe.
pub(super) struct Committer {
    pub(super) producer: TransactionalProducer,
    pub(super) topic: String,
    /// Time after which the cluster aborts a transaction.
    pub(super) timeout: Duration,
}

impl Committer {
    /// Fences the pipe's earlier producer, and ends its transaction. Only then is the stored state final.
    ///
    /// The producer gets the longest timeout that `transaction.max_timeout` allows. Reading that setting takes a
    /// permission for the cluster, so it is found by bisection. A refused request fences no producer.
    pub(super) async fn take_over(pipe: &Pipe) -> Result<Self> {
        // A key stays in one partition, and the search for it would hold up every deletion.
        let producer = pipe.client.producer().tombstones_follow_keys(false).linger(LINGER);
        let producer =
            producer.buffer_bytes(BUFFER_BYTES).record_bytes_max(BUFFER_BYTES).transactional_id(pipe.topic());
        let (mut newest, mut allowed, mut refused) = (None, 0_u64, TIMEOUT_MAX + 1);
        while allowed + 1 < refused {
            let likely = [USUAL_TIMEOUT, USUAL_TIMEOUT + 1].into_iter().find(|it| allowed < *it && *it < refused);
            let seconds = likely.unwrap_or(allowed.midpoint(refused));
            match producer.clone().transaction_timeout(Duration::from_secs(seconds)).build().await {
                Err(error) if error.code() == ErrorCode::InvalidTransactionTimeout && seconds > 1 => refused = seconds,
                built => (newest, allowed) = (Some(built?), seconds),
            }
        }
        let producer = newest.expect("a refusal of one second has returned");
        Ok(Self { producer, topic: pipe.topic(), timeout: Duration::from_secs(allowed) })
    }

    /// Commits the state alone.
    pub(super) async fn store(&mut self, position: &Position, tables: &Tables) -> Result<()> {
        let transaction = self.producer.begin().await?;
        for (key, value) in records(position, Some(tables)) {
            transaction.send(Record::to(&self.topic).key(key).value(value)).await?;
        }
        Ok(transaction.commit().await?)
    }
}

async fn load<T: DeserializeOwned>(pipe: &Pipe, key: &str) -> Result<Option<T>> {
    let unreadable = |error| {
        Error::stop(format!(
            "the record `{key}` in {} is not that of a pipe from PostgreSQL, or is of a later release ({error}); give \
             the pipe another `name`",
            pipe.topic()
        ))
    };
    pipe.stored(key).await?.map(|bytes| serde_json::from_slice(&bytes).map_err(unreadable)).transpose()
}
