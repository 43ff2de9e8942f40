//! The pipes' own tables in a target database: `flowstone_positions` and `flowstone_rejected`.

use std::collections::HashMap;

use flowstone_client::Cursor;
use flowstone_postgres::{Connection, quote_text};

use crate::bad_records::OnBad;
use crate::error::{Error, Result};
use crate::finding::Finding;
use crate::inputs::{self, Input};
use crate::pipe::Pipe;

pub(super) const POSITIONS: &str = "flowstone_positions";
pub(super) const REJECTED: &str = "flowstone_rejected";

/// The columns of a [`Position`].
const STORED: &str = "topic_id, next_offset, leader_epoch, swept_to, has_envelopes, has_other_keys";
const POSITIONS_COLUMNS: &str = "pipe text, topic text, partition integer, topic_id text NOT NULL, \
    next_offset bigint NOT NULL, leader_epoch integer NOT NULL, swept_to bigint NOT NULL, \
    has_envelopes boolean NOT NULL, has_other_keys boolean NOT NULL, PRIMARY KEY (pipe, topic, partition)";
const REJECTED_COLUMNS: &str = "pipe text NOT NULL, topic text NOT NULL, partition integer NOT NULL, \
    record_offset bigint NOT NULL, key bytea, value bytea, reason text NOT NULL, \
    rejected_at timestamptz NOT NULL DEFAULT now()";

/// Positions by topic and partition.
pub(super) type Positions = HashMap<(String, i32), Position>;

/// How much of a partition its table has.
#[derive(Clone, Debug)]
pub(super) struct Position {
    pub(super) topic_id: String,
    pub(super) next: Cursor,
    /// Compaction had removed the tombstones below this offset before the pipe read anything. The table misses nothing by
    /// that, since their keys' records were gone too. It is the highest number until the first fetch.
    pub(super) swept_to: i64,
    pub(super) habits: Habits,
}

/// What earlier records have shown about a topic. A tombstone has too little to tell that itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Habits {
    /// The last value was an envelope.
    pub(super) has_envelopes: bool,
    /// A plain key has differed from its row's primary key, so such a key must not delete by it.
    pub(super) has_other_keys: bool,
}

/// Returns the tables that a pipe needs, with their columns.
fn needed(on_bad: OnBad) -> &'static [(&'static str, &'static str)] {
    match on_bad {
        OnBad::Stop => &[(POSITIONS, POSITIONS_COLUMNS)],
        OnBad::Keep => &[(POSITIONS, POSITIONS_COLUMNS), (REJECTED, REJECTED_COLUMNS)],
    }
}

pub(super) async fn exists(connection: &mut Connection, table: &str) -> Result<bool> {
    Ok(!connection.query(&format!("SELECT WHERE to_regclass({}) IS NOT NULL", quote_text(table))).await?.is_empty())
}

pub(super) async fn check(connection: &mut Connection, on_bad: OnBad) -> Result<Vec<Finding>> {
    let rows = connection
        .query(
            "SELECT quote_ident(current_user), quote_ident(current_database()), \
                    has_database_privilege(current_database(), 'TEMPORARY'), \
                    has_schema_privilege(current_schema(), 'CREATE'), current_setting('transaction_read_only') = 'on'",
        )
        .await?;
    let (row, mut findings) = (&rows[0], Vec::new());
    let (user, database) = (row.text(0), row.text(1));
    if row.flag(4) {
        return Err(Error::passing(format!("the database {database} is read-only; is the server a standby?")));
    }
    if !row.flag(2) {
        let refusal = Finding::refused(format!("{user} may not create temporary tables"));
        findings.push(refusal.mended_by(format!("GRANT TEMPORARY ON DATABASE {database} TO {user};")));
    }
    for (table, columns) in needed(on_bad) {
        let grant = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {user};");
        if exists(connection, table).await? {
            let lacking = format!(
                "SELECT FROM unnest('{{SELECT,INSERT,UPDATE,DELETE}}'::text[]) p WHERE NOT has_table_privilege('{table}', p)"
            );
            if !connection.query(&lacking).await?.is_empty() {
                findings.push(Finding::refused(format!("{user} may not write {table}")).mended_by(grant));
            }
        } else if !row.flag(3) {
            let refusal = Finding::refused(format!("the pipe needs the table {table}, which {user} may not create"));
            findings.push(refusal.mended_by(format!("CREATE TABLE {table} ({columns});\n{grant}")));
        }
    }
    Ok(findings)
}

pub(super) async fn create(connection: &mut Connection, on_bad: OnBad) -> Result<()> {
    for (table, columns) in needed(on_bad) {
        // Even with IF NOT EXISTS, the statement needs the right to create. The lock is for pipes that start together.
        if !exists(connection, table).await? {
            let lock = format!("SELECT pg_advisory_xact_lock(hashtextextended('{table}', 0))");
            connection.execute(&format!("{lock}; CREATE TABLE IF NOT EXISTS {table} ({columns})")).await?;
        }
    }
    Ok(())
}

pub(super) async fn positions(connection: &mut Connection, pipe: &str) -> Result<Positions> {
    let mut positions = Positions::new();
    if !exists(connection, POSITIONS).await? {
        return Ok(positions);
    }
    let select = format!("SELECT topic, partition, {STORED} FROM {POSITIONS} WHERE pipe = {}", quote_text(pipe));
    for row in connection.query(&select).await? {
        let position = Position {
            topic_id: row.text(2).to_owned(),
            next: Cursor { offset: row.parse(3)?, leader_epoch: row.parse(4)? },
            swept_to: row.parse(5)?,
            habits: Habits { has_envelopes: row.flag(6), has_other_keys: row.flag(7) },
        };
        positions.insert((row.text(0).to_owned(), row.parse(1)?), position);
    }
    Ok(positions)
}

/// Gives the partitions that have no position one at their oldest record. So a later loss of records is noticed, even if
/// the pipe has not read any of them.
pub(super) async fn begin(pipe: &Pipe, connection: &mut Connection, inputs: &[Input]) -> Result<Positions> {
    let known = positions(connection, &pipe.name).await?;
    let is_new = |input: &&Input| (0..input.partitions).any(|at| !known.contains_key(&(input.name.clone(), at)));
    let new = Vec::from_iter(inputs.iter().filter(is_new).cloned());
    if new.is_empty() {
        return Ok(known);
    }
    let mut rows = Vec::new();
    for bounds in inputs::bounds(pipe, &new).await? {
        let input = new.iter().find(|input| input.name == bounds.topic).expect("the bounds are those of the inputs");
        let next = Cursor { offset: bounds.log_start, leader_epoch: -1 };
        let start = Position { topic_id: input.id.clone(), next, swept_to: i64::MAX, habits: Habits::default() };
        rows.push(format!("({}, {})", place(&pipe.name, &input.name, bounds.partition), stored(&start)));
    }
    let (columns, rows) = (format!("pipe, topic, partition, {STORED}"), rows.join(", "));
    connection.execute(&format!("INSERT INTO {POSITIONS} ({columns}) VALUES {rows} ON CONFLICT DO NOTHING")).await?;
    positions(connection, &pipe.name).await
}

/// Returns a statement that changes one row if the stored offset is `expected`, and otherwise none.
pub(super) fn moving(pipe: &str, (topic, partition): &(String, i32), expected: i64, to: &Position) -> String {
    let (place, values) = (place(pipe, topic, *partition), stored(to));
    format!(
        "UPDATE {POSITIONS} SET ({STORED}) = ({values}) \
         WHERE (pipe, topic, partition, next_offset) = ({place}, {expected})"
    )
}

fn place(pipe: &str, topic: &str, partition: i32) -> String {
    format!("{}, {}, {partition}", quote_text(pipe), quote_text(topic))
}

/// Returns the values for [`STORED`].
fn stored(Position { topic_id, next, swept_to, habits }: &Position) -> String {
    let (Cursor { offset, leader_epoch }, Habits { has_envelopes, has_other_keys }) = (next, habits);
    format!("{}, {offset}, {leader_epoch}, {swept_to}, {has_envelopes}, {has_other_keys}", quote_text(topic_id))
}
