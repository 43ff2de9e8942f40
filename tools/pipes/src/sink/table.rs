//! A target table, as the catalog describes it.

use std::collections::HashMap;

use flowstone_postgres::{Connection, Row, quote_name, quote_text};

use crate::error::Result;
use crate::finding::Finding;

const INSUFFICIENT_PRIVILEGE: &str = "42501";
/// PostgreSQL cuts a longer name.
const NAME_BYTES_MAX: usize = 63;
const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Table {
    pub(super) oid: u32,
    /// With its schema, and quoted where SQL needs it.
    pub(super) name: String,
    pub(super) columns: Vec<Column>,
    /// Places in `columns` of the primary key, ascending. Empty for a table without one.
    pub(super) key: Vec<usize>,
    /// What [`fingerprint`] gave when the columns were read.
    pub(super) fingerprint: String,
    places: HashMap<String, usize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) quoted: String,
    /// The type of the values, or of an array's elements, without domains.
    pub(super) kind: Kind,
    /// The length or precision in the type's declaration; -1 without one.
    pub(super) modifier: i32,
    pub(super) is_array: bool,
    /// Whether the database computes it.
    pub(super) is_generated: bool,
    /// Whether an update may set it. That is not so for an identity that is always generated.
    pub(super) can_change: bool,
}

/// The types whose form in JSON may differ from their text in PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bits,
    Box,
    Bytes,
    Date,
    Hstore,
    Interval,
    Json,
    /// An integer or a float.
    Number,
    Numeric,
    Point,
    Time,
    Timestamp,
    VaryingBits,
    Other,
}

impl Table {
    /// Reads the table `name`, which is quoted. The inner error says why a pipe cannot write to it.
    pub(super) async fn load(connection: &mut Connection, name: &str) -> Result<Result<Self, Finding>> {
        let rows = match connection.query(&describing(name)).await {
            Err(error) if error.code() == Some(INSUFFICIENT_PRIVILEGE) => {
                return Ok(Err(Finding::refused(format!("{name} cannot be used: {error}; grant USAGE on its schema"))));
            }
            rows => rows?,
        };
        let Some(head) = rows.first() else {
            let remedy = "create it, as from `pg_dump --schema-only`, or name another in `to.tables`";
            return Ok(Err(Finding::refused(format!("there is no table {name}; {remedy}"))));
        };
        if let Some(refusal) = refusal(head) {
            return Ok(Err(refusal));
        }

        let oid = head.parse(0)?;
        let rows = connection.query(&describing_columns(oid)).await?;
        let key_numbers = Vec::from_iter(head.text(2).split(' '));
        let key = Vec::from_iter((0..rows.len()).filter(|at| key_numbers.contains(&rows[*at].text(0))));
        let columns = rows.iter().map(Column::of).collect::<Result<Vec<_>>>()?;
        let places = columns.iter().enumerate().map(|(at, column)| (column.name.clone(), at)).collect();
        Ok(Ok(Self { oid, name: head.text(1).to_owned(), columns, key, fingerprint: head.text(3).to_owned(), places }))
    }

    /// Returns the place of the column `name`. Fields mostly come in the columns' order, so `likely` is tried first.
    #[inline]
    pub(super) fn place(&self, name: &str, likely: usize) -> Option<usize> {
        match self.columns.get(likely) {
            Some(column) if column.name == name => Some(likely),
            _ => self.places.get(name).copied(),
        }
    }

    /// Returns the refusal for records whose key has these quoted `columns`, which are not the primary key.
    pub(super) fn needs_key(&self, columns: &str) -> Finding {
        let name = &self.name;
        let refusal =
            Finding::refused(format!("the records have the key ({columns}), so {name} needs that primary key"));
        match self.key.is_empty() {
            true => refusal.mended_by(format!("ALTER TABLE {name} ADD PRIMARY KEY ({columns});")),
            false => refusal,
        }
    }

    /// Joins what `form` makes of each quoted name of these columns.
    pub(super) fn list(&self, places: &[usize], form: impl Fn(&str) -> String, separator: &str) -> String {
        Vec::from_iter(places.iter().map(|at| form(&self.columns[*at].quoted))).join(separator)
    }
}

impl Column {
    fn of(row: &Row) -> Result<Self> {
        let kind = match row.text(2) {
            "bit" => Kind::Bits,
            "varbit" => Kind::VaryingBits,
            "box" => Kind::Box,
            "bytea" => Kind::Bytes,
            "date" => Kind::Date,
            "hstore" => Kind::Hstore,
            "interval" => Kind::Interval,
            "json" | "jsonb" => Kind::Json,
            "int2" | "int4" | "int8" | "float4" | "float8" => Kind::Number,
            "money" | "numeric" => Kind::Numeric,
            "point" => Kind::Point,
            "time" | "timetz" => Kind::Time,
            "timestamp" | "timestamptz" => Kind::Timestamp,
            _ => Kind::Other,
        };
        let (name, quoted) = (row.text(1).to_owned(), quote_name(row.text(1)));
        let (is_array, is_generated, can_change) = (row.flag(4), row.flag(5), row.flag(6));
        Ok(Self { name, quoted, kind, modifier: row.parse(3)?, is_array, is_generated, can_change })
    }
}

/// Fails if no column can be added for the field `name`, so that waiting for one would not end.
pub(super) fn check_column_name(name: &str) -> std::result::Result<(), String> {
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("a column's name has at most {NAME_BYTES_MAX} bytes, unlike its field {name:?}"));
    }
    if name.is_empty() || name.contains('\0') || SYSTEM_COLUMNS.contains(&name) {
        return Err(format!("no column can be named after its field {name:?}"));
    }
    Ok(())
}

/// Returns an expression whose value changes with the names and types of the columns of the table `oid`.
pub(super) fn fingerprint(oid: &str) -> String {
    format!(
        "(SELECT string_agg(concat_ws(' ', attnum, attname, atttypid, atttypmod), ',' ORDER BY attnum) \
         FROM pg_attribute WHERE attrelid = {oid} AND attnum > 0)"
    )
}

/// Returns the foreign keys between `tables`, each as the table that has it and a refusal.
pub(super) async fn foreign_keys(connection: &mut Connection, tables: &[u32]) -> Result<Vec<(u32, Finding)>> {
    let oids = Vec::from_iter(tables.iter().map(u32::to_string)).join(",");
    let rows = connection
        .query(&format!(
            "SELECT conrelid, conrelid::regclass, confrelid::regclass, quote_ident(conname) FROM pg_constraint \
             WHERE contype = 'f' AND ARRAY[conrelid, confrelid] <@ '{{{oids}}}'::oid[] ORDER BY 1, conname"
        ))
        .await?;
    let refusal = |row: &Row| {
        let (table, other) = (row.text(1), row.text(2));
        let text =
            format!("{table} has a foreign key to {other}, but a row may arrive before the one that it refers to");
        Ok((
            row.parse(0)?,
            Finding::refused(text).mended_by(format!("ALTER TABLE {table} DROP CONSTRAINT {};", row.text(3))),
        ))
    };
    rows.iter().map(refusal).collect()
}

fn describing(name: &str) -> String {
    format!(
        "SELECT c.oid, format('%I.%I', n.nspname, c.relname), \
                array_to_string((i.indkey::int2[])[0:i.indnkeyatts - 1], ' '), {}, \
                c.relkind NOT IN ('r', 'p'), NOT i.indimmediate, row_security_active(c.oid), quote_ident(current_user), \
                (SELECT string_agg(p, ', ') FROM unnest('{{SELECT,INSERT,UPDATE,DELETE}}'::text[]) p \
                 WHERE NOT has_table_privilege(c.oid, p)), c.relpersistence = 'u' \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         LEFT JOIN LATERAL (SELECT * FROM pg_index WHERE indrelid = c.oid AND (indisprimary OR indisreplident) \
                            ORDER BY indisprimary DESC LIMIT 1) i ON true \
         WHERE c.oid = to_regclass({})",
        fingerprint("c.oid"),
        quote_text(name)
    )
}

/// `head` is the row of [`describing`].
fn refusal(head: &Row) -> Option<Finding> {
    let (name, user) = (head.text(1), head.text(7));
    if head.flag(4) {
        Some(Finding::refused(format!("{name} is no table; name a table in `to.tables`")))
    } else if head.flag(5) {
        Some(Finding::refused(format!(
            "an upsert cannot use the deferrable primary key of {name}; create it anew without"
        )))
    } else if let Some(missing) = head.get(8) {
        let refusal = Finding::refused(format!("{user} may not write {name}"));
        Some(refusal.mended_by(format!("GRANT {missing} ON {name} TO {user};")))
    } else if head.flag(9) {
        let refusal =
            Finding::refused(format!("{name} is unlogged, so a crash would empty it while its position stays"));
        Some(refusal.mended_by(format!("ALTER TABLE {name} SET LOGGED;")))
    } else if head.flag(6) {
        let refusal = Finding::refused(format!("row security would hide rows of {name} from the pipe's deletions"));
        Some(refusal.mended_by(format!("ALTER ROLE {user} BYPASSRLS;")))
    } else {
        None
    }
}

/// Follows each column's type through domains and arrays.
fn describing_columns(oid: u32) -> String {
    const IS_WRAPPER: &str =
        "(t.typtype = 'd' OR t.typcategory = 'A' AND t.typname NOT IN ('int2vector', 'oidvector'))";
    format!(
        "WITH RECURSIVE r (attnum, type, modifier, is_array) AS ( \
           SELECT attnum, atttypid, atttypmod, false FROM pg_attribute \
           WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped \
           UNION ALL \
           SELECT r.attnum, CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END, \
                  CASE t.typtype WHEN 'd' THEN t.typtypmod ELSE r.modifier END, r.is_array OR t.typtype <> 'd' \
           FROM r JOIN pg_type t ON t.oid = r.type WHERE {IS_WRAPPER}) \
         SELECT a.attnum, a.attname, t.typname, r.modifier, r.is_array, a.attgenerated <> '', a.attidentity <> 'a' \
         FROM r JOIN pg_type t ON t.oid = r.type JOIN pg_attribute a ON a.attrelid = {oid} AND a.attnum = r.attnum \
         WHERE NOT {IS_WRAPPER} ORDER BY a.attnum"
    )
}
