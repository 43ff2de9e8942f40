//! The statements of one transaction with their data, which go to the database in one round trip.

use super::table::{self, Table};

/// Below this many rows, deleting is cheaper than `TRUNCATE`, which makes a new file.
const TRUNCATE_ROWS_MIN: u64 = 1000;

/// What it means if a statement has not counted the expected number of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Miss {
    /// Another runner has moved a position.
    Position,
    /// A table is no longer as it was described.
    Definition,
    /// A record is bad, for this reason.
    Record(&'static str),
}

#[derive(Default)]
pub(super) struct Script {
    pub(super) sql: String,
    /// The data of each `COPY`.
    pub(super) data: Vec<Vec<u8>>,
    /// One for each statement.
    expected: Vec<Option<(u64, Miss)>>,
    /// Whether to free the dead rows of temporary tables, which no vacuum does.
    tidies: bool,
}

/// Lines of `COPY` that have the same columns.
#[derive(Default)]
pub(super) struct Rows {
    text: Vec<u8>,
    count: u64,
}

impl Rows {
    pub(super) fn push(&mut self, line: &[u8]) {
        self.text.extend_from_slice(line);
        self.count += 1;
    }
}

impl Script {
    pub(super) fn new(tidies: bool) -> Self {
        let mut script = Self { tidies, ..Self::default() };
        script.run("BEGIN");
        script
    }

    /// Returns the gravest miss, given the rows that each statement has counted.
    pub(super) fn miss(&self, counts: &[u64]) -> Option<Miss> {
        assert_eq!(counts.len(), self.expected.len(), "each statement has one count");
        let missed = self.expected.iter().zip(counts).filter_map(|(it, count)| it.filter(|(rows, _)| rows != count));
        missed.map(|(_, miss)| miss).min_by_key(|miss| matches!(miss, Miss::Record(_)))
    }

    pub(super) fn run(&mut self, statement: &str) {
        self.sql.extend([statement, ";\n"]);
        self.expected.push(None);
    }

    pub(super) fn expect(&mut self, statement: &str, rows: u64, miss: Miss) {
        self.sql.extend([statement, ";\n"]);
        self.expected.push(Some((rows, miss)));
    }

    pub(super) fn copy(&mut self, table: &str, columns: &str, rows: Rows) {
        self.run(&format!("COPY {table} ({columns}) FROM STDIN"));
        self.data.push(rows.text);
    }

    /// Notices an `ALTER TABLE`, after which the temporary table could round or refuse what the table takes. It follows
    /// the writes, whose lock keeps further changes away.
    pub(super) fn check_definition(&mut self, table: &Table) {
        let (present, known) =
            (table::fingerprint(&table.oid.to_string()), flowstone_postgres::quote_text(&table.fingerprint));
        self.expect(&format!("SELECT WHERE {present} = {known}"), 1, Miss::Definition);
    }

    pub(super) fn insert(&mut self, table: &Table, shape: &[usize], rows: Rows) {
        self.copy(&table.name, &table.list(shape, str::to_owned, ", "), rows);
    }

    pub(super) fn upsert(&mut self, table: &Table, shape: &[usize], rows: Rows) {
        let (columns, key) = (table.list(shape, str::to_owned, ", "), table.list(&table.key, str::to_owned, ", "));
        let action =
            assignments(table, shape, "excluded").map_or("NOTHING".to_owned(), |set| format!("UPDATE SET {set}"));
        self.staging(table, shape, rows, |script, staged| {
            script.run(&format!(
                "INSERT INTO {} AS t ({columns}) OVERRIDING SYSTEM VALUE SELECT {columns} FROM {staged} \
                 ON CONFLICT ({key}) DO {action}",
                table.name
            ));
        });
    }

    /// Sets some columns of rows that must exist.
    pub(super) fn update(&mut self, table: &Table, shape: &[usize], rows: Rows) {
        const MISSING: Miss = Miss::Record("it has a placeholder for a large value, and the table lacks its row");
        let (name, same) = (&table.name, same_key(table));
        self.staging(table, shape, rows, |script, staged| {
            script.by_index(|script| {
                let missing =
                    format!("SELECT FROM {staged} s WHERE NOT EXISTS (SELECT FROM {name} t WHERE {same}) LIMIT 1");
                script.expect(&missing, 0, MISSING);
                if let Some(set) = assignments(table, shape, "s") {
                    script.run(&format!("UPDATE {name} t SET {set} FROM {staged} s WHERE {same}"));
                }
            });
        });
    }

    pub(super) fn delete(&mut self, table: &Table, keys: Rows) {
        self.staging(table, &table.key, keys, |script, staged| {
            let delete = format!("DELETE FROM {} t USING {staged} s WHERE {}", table.name, same_key(table));
            script.by_index(|script| script.run(&delete));
        });
    }

    /// Notices if two of `keys`, whose texts differ, are one key for the database, such as `1` and `1.0`.
    pub(super) fn check_distinct(&mut self, table: &Table, keys: Rows) {
        const SAME: Miss = Miss::Record("another record spells its key differently");
        let key = table.list(&table.key, str::to_owned, ", ");
        self.staging(table, &table.key, keys, |script, staged| {
            script.expect(&format!("SELECT FROM {staged} GROUP BY {key} HAVING count(*) > 1 LIMIT 1"), 0, SAME);
        });
    }

    /// Deletes all rows that have these values.
    pub(super) fn purge(&mut self, table: &Table, shape: &[usize], rows: Rows) {
        let same = table.list(shape, |it| format!("(t.{it} = s.{it} OR t.{it} IS NULL AND s.{it} IS NULL)"), " AND ");
        self.staging(table, shape, rows, |script, staged| {
            script.run(&format!("DELETE FROM {} t USING {staged} s WHERE {same}", table.name));
        });
    }

    /// Deletes one equal row for each of `rows`, in one scan. They are compared as text, since some types have no `=`.
    pub(super) fn delete_equal(&mut self, table: &Table, shape: &[usize], rows: Rows) {
        const MISSING: Miss = Miss::Record("the table has no key, and no row that equals its `before`");
        let (name, count) = (&table.name, rows.count);
        let [of_table, of_staged] = ["t", "s"].map(|side| table.list(shape, |it| format!("{side}.{it}"), ", "));
        self.staging(table, shape, rows, |script, staged| {
            let delete = format!(
                "DELETE FROM {name} d USING ( \
                   SELECT t.tableoid AS part, t.ctid AS place, w.wanted, row_number() OVER (PARTITION BY w.line) AS nth \
                   FROM {name} t \
                   JOIN (SELECT ROW({of_staged})::text AS line, count(*) AS wanted FROM {staged} s GROUP BY 1) w \
                   ON ROW({of_table})::text = w.line) e \
                 WHERE e.nth <= e.wanted AND d.tableoid = e.part AND d.ctid = e.place"
            );
            script.expect(&delete, count, MISSING);
        });
    }

    /// Puts `rows` into the session's temporary table for `table`, for the statements that `apply` adds.
    fn staging(&mut self, table: &Table, shape: &[usize], rows: Rows, apply: impl FnOnce(&mut Self, &str)) {
        let staged = format!("pg_temp.flowstone_staged_{}", table.oid);
        let clear = if self.tidies || rows.count >= TRUNCATE_ROWS_MIN { "TRUNCATE" } else { "DELETE FROM" };
        self.run(&format!("CREATE TABLE IF NOT EXISTS {staged} AS TABLE {} WITH NO DATA", table.name));
        self.copy(&staged, &table.list(shape, str::to_owned, ", "), rows);
        apply(self, &staged);
        self.run(&format!("{clear} {staged}"));
    }

    /// The planner takes a temporary table for one of thousands of rows, and would scan the whole target for a few.
    fn by_index(&mut self, apply: impl FnOnce(&mut Self)) {
        const JOINS: [&str; 2] = ["enable_hashjoin", "enable_mergejoin"];
        JOINS.iter().for_each(|join| self.run(&format!("SET LOCAL {join} = off")));
        apply(self);
        JOINS.iter().for_each(|join| self.run(&format!("SET LOCAL {join} TO DEFAULT")));
    }
}

fn same_key(table: &Table) -> String {
    table.list(&table.key, |column| format!("t.{column} = s.{column}"), " AND ")
}

/// Returns what follows `SET`; `None` if `shape` has nothing to set.
fn assignments(table: &Table, shape: &[usize], source: &str) -> Option<String> {
    let places =
        Vec::from_iter(shape.iter().copied().filter(|at| !table.key.contains(at) && table.columns[*at].can_change));
    (!places.is_empty()).then(|| table.list(&places, |column| format!("{column} = {source}.{column}"), ", "))
}
