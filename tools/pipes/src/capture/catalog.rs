//! Reads what PostgreSQL's catalog says about the pipe's tables and its publication. It locks no table.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use flowstone_postgres::{Connection, Error, Lsn, Row, TableName, quote_text};

use super::pgoutput::Attribute;

/// How often, and with which pauses, the catalog is read until it shows a commit. There is a limit, because a commit
/// may wait for a standby, and the pipe may count as one.
const SHOWING_LOOKS: usize = 50;
const SHOWING_PAUSE: Duration = Duration::from_millis(20);

/// The catalog at one moment.
#[derive(Debug)]
pub(super) struct Catalog {
    /// A table that does not exist is missing.
    pub(super) tables: BTreeMap<TableName, Facts>,
    pub(super) publication: Option<Publication>,
    /// The first transaction that had not begun, without its epoch.
    pub(super) next_xid: u32,
    running: Vec<u32>,
    /// Every transaction that the catalog shows has committed before this position.
    pub(super) lsn: Lsn,
}

#[derive(Debug)]
pub(super) struct Publication {
    pub(super) has_all_operations: bool,
    /// Whether changes of partitions are sent as those of their table.
    pub(super) is_via_root: bool,
    pub(super) has_generated_columns: bool,
    pub(super) is_ours: bool,
}

#[derive(Debug)]
pub(super) struct Facts {
    /// The table itself.
    pub(super) root: Relation,
    /// The relations that have the rows: the table itself, or its partitions.
    pub(super) parts: Vec<Relation>,
    pub(super) is_partition: bool,
    /// Whether other tables inherit from it, or are its partitions.
    pub(super) has_children: bool,
    pub(super) may_read: bool,
    pub(super) is_ours: bool,
    /// Whether row security applies to the pipe's user.
    pub(super) hides_rows: bool,
    /// Id of the catalog's row that puts the table into the publication.
    pub(super) membership: Option<u32>,
    /// The publication's owner, and the transaction that has last changed that or its options.
    pub(super) publication_version: Option<(u32, u32)>,
    /// Whether the publication has only some of its rows or columns.
    pub(super) is_filtered: bool,
    /// All columns by their number, also the dropped ones.
    pub(super) columns: Vec<Column>,
    /// Indexes in `columns`: of the replica identity's index, or else of the primary key.
    pub(super) key: Vec<usize>,
    pub(super) is_key_deferrable: bool,
    /// The schemas with the key's operators, quoted, and each after a comma.
    pub(super) key_schemas: String,
}

#[derive(Clone, Debug)]
pub(super) struct Relation {
    pub(super) oid: u32,
    pub(super) name: TableName,
    /// `relkind`.
    pub(super) kind: char,
    /// `relfilenode`, which every rewrite and every `TRUNCATE` changes.
    pub(super) file: u32,
    pub(super) is_logged: bool,
    pub(super) is_identity_full: bool,
    /// Whether an index is the replica identity.
    pub(super) has_identity_index: bool,
    pub(super) has_toast: bool,
    pub(super) rows_estimated: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Column {
    pub(super) attribute: Attribute,
    /// The type in SQL.
    pub(super) type_name: String,
    pub(super) is_dropped: bool,
    /// `attgenerated`.
    pub(super) generated: Option<char>,
    pub(super) is_required: bool,
    /// The transaction that has last changed the column's definition.
    pub(super) version: u32,
    /// Whether older rows lack the column, and read as its default.
    pub(super) has_missing_value: bool,
    /// Id and hash of each label, if the column has an enum, also within arrays and domains. The ids ascend.
    pub(super) labels: Vec<(u32, u32)>,
}

impl Catalog {
    /// Reads the present catalog.
    pub(super) async fn now(
        connection: &mut Connection,
        publication: &str,
        names: &[TableName],
    ) -> Result<Self, Error> {
        connection.execute("begin read only isolation level repeatable read").await?;
        let catalog = Self::in_snapshot(connection, publication, names).await?;
        connection.execute("commit").await?;
        Ok(catalog)
    }

    /// Reads the catalog as soon as it [shows](Self::shows) the committed transaction `xid`.
    pub(super) async fn showing(
        connection: &mut Connection,
        publication: &str,
        names: &[TableName],
        xid: u32,
    ) -> Result<Self, Error> {
        for _ in 1..SHOWING_LOOKS {
            let catalog = Self::now(connection, publication, names).await?;
            if catalog.shows(xid) {
                return Ok(catalog);
            }
            tokio::time::sleep(SHOWING_PAUSE).await;
        }
        Self::now(connection, publication, names).await
    }

    /// Reads the catalog in the connection's open transaction.
    pub(super) async fn in_snapshot(
        connection: &mut Connection,
        publication: &str,
        names: &[TableName],
    ) -> Result<Self, Error> {
        let publication = quote_text(publication);
        // `to_jsonb` reads the columns that older versions lack.
        let sql = format!(
            "select pg_current_snapshot(), pg_current_wal_insert_lsn(), p.oid,
                pubinsert and pubupdate and pubdelete and pubtruncate, pubviaroot, to_jsonb(p)->>'pubgencols' = 's',
                pg_has_role(pubowner, 'usage')
            from (select) one left join pg_publication p on pubname = {publication}"
        );
        let row = connection.query_one(&sql).await?;
        let xids = row.text(0).split([':', ',']).skip(1).filter_map(|xid| xid.parse::<u64>().ok());
        let mut xids = xids.map(|xid| xid as u32);
        let mut tables = read_tables(connection, &publication, names).await?;
        read_parts(connection, &mut tables).await?;
        read_columns(connection, &mut tables).await?;
        read_labels(connection, &mut tables).await?;
        read_keys(connection, &mut tables).await?;
        Ok(Self {
            tables: tables.into_values().map(|facts| (facts.root.name.clone(), facts)).collect(),
            publication: row.get(2).map(|_| Publication {
                has_all_operations: row.flag(3),
                is_via_root: row.flag(4),
                has_generated_columns: row.flag(5),
                is_ours: row.flag(6),
            }),
            next_xid: xids.next().unwrap_or_default(),
            running: xids.collect(),
            lsn: row.parse(1)?,
        })
    }

    /// Returns whether the catalog shows what a recent, committed transaction has done. The stream can be faster.
    pub(super) fn shows(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.next_xid).cast_signed() < 0 && !self.running.contains(&xid)
    }

    /// Returns whether the transaction `xid`, or a later one, has changed a column of the table.
    pub(super) fn is_altered_since(&self, facts: &Facts, xid: u32) -> bool {
        facts.columns.iter().any(|column| column.version.wrapping_sub(xid) < self.next_xid.wrapping_sub(xid))
    }
}

impl Facts {
    pub(super) fn is_partitioned(&self) -> bool {
        self.root.kind == 'p'
    }

    /// Returns the table as `FROM` and `LOCK` take it: with its partitions, but without tables that inherit.
    pub(super) fn scope(&self) -> String {
        format!("{}{}", if self.is_partitioned() { "" } else { "only " }, self.root.name.quoted())
    }

    pub(super) fn key_columns(&self) -> impl Iterator<Item = &Column> {
        self.key.iter().map(|at| &self.columns[*at])
    }

    /// Returns the columns that records have.
    pub(super) fn captured_columns(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| column.is_captured())
    }

    /// Returns the names and types of the columns that records have.
    pub(super) fn attributes(&self) -> Vec<Attribute> {
        self.captured_columns().map(|column| column.attribute.clone()).collect()
    }

    /// Returns the column that has this name now.
    pub(super) fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| !column.is_dropped && column.attribute.name == name)
    }

    pub(super) fn rows_estimated(&self) -> Option<u64> {
        self.parts.iter().map(|part| part.rows_estimated).sum()
    }
}

impl Column {
    pub(super) fn is_captured(&self) -> bool {
        !self.is_dropped && self.generated.is_none()
    }
}

/// Returns whether a partition has a row that is older than its place in the table, and so was never sent.
pub(super) async fn was_attached_with_rows(
    connection: &mut Connection,
    table: &Facts,
    part: u32,
) -> Result<bool, Error> {
    // The query goes through the table, because the user may lack the right to read a partition by its name.
    let bounds =
        connection.query_one(&format!("select coalesce(pg_get_partition_constraintdef({part}), 'true')")).await?;
    let sql = format!(
        "select from {} t where ({}) and t.tableoid = {part} and age(t.xmin) not between 0 and
            (select min(age(i.xmin)) - 1 from pg_inherits i where i.inhrelid in (select pg_partition_ancestors({part})))
        limit 1",
        table.scope(),
        bounds.text(0)
    );
    Ok(!connection.query(&sql).await?.is_empty())
}

/// The first 10 columns of a query, for [`relation`]. `c` is in `pg_class`, and `n` in `pg_namespace`.
const RELATION: &str = "c.oid, n.nspname, c.relname, c.relkind, c.relfilenode, c.relpersistence = 'p', c.relreplident,
    exists(select from pg_index where indrelid = c.oid and indisvalid and indimmediate
        and case c.relreplident when 'i' then indisreplident when 'd' then indisprimary end),
    c.reltoastrelid <> 0, c.reltuples::bigint";

fn relation(row: &Row) -> Result<Relation, Error> {
    Ok(Relation {
        oid: row.parse(0)?,
        name: TableName { schema: row.text(1).to_owned(), name: row.text(2).to_owned() },
        kind: row.parse(3)?,
        file: row.parse(4)?,
        is_logged: row.flag(5),
        is_identity_full: row.text(6) == "f",
        has_identity_index: row.flag(7),
        has_toast: row.flag(8),
        rows_estimated: row.parse(9).ok(),
    })
}

type ByOid = BTreeMap<u32, Facts>;

async fn read_tables(connection: &mut Connection, publication: &str, names: &[TableName]) -> Result<ByOid, Error> {
    let names = joined(names.iter().map(|it| format!("({}, {})", quote_text(&it.schema), quote_text(&it.name))));
    let by_schema = match connection.server_version() {
        15.. => "(select s.oid from pg_publication_namespace s where pnpubid = p.oid and pnnspid = n.oid)",
        _ => "null",
    };
    let sql = format!(
        "select {RELATION}, c.relispartition, exists(select from pg_inherits where inhparent = c.oid),
            has_table_privilege(c.oid, 'select') and has_schema_privilege(n.oid, 'usage'),
            pg_has_role(c.relowner, 'usage'), row_security_active(c.oid),
            coalesce(case when p.puballtables then p.oid end, {by_schema}, r.oid),
            coalesce(to_jsonb(r)->>'prqual', to_jsonb(r)->>'prattrs') is not null, p.pubowner, p.xmin
        from (values {names}) named (schema_name, table_name)
        join pg_namespace n on n.nspname = schema_name
        join pg_class c on c.relnamespace = n.oid and c.relname = table_name
        left join pg_publication p on p.pubname = {publication}
        left join pg_publication_rel r on r.prpubid = p.oid and r.prrelid = c.oid"
    );
    let facts = |row: &Row| {
        let facts = Facts {
            root: relation(row)?,
            parts: Vec::new(),
            is_partition: row.flag(10),
            has_children: row.flag(11),
            may_read: row.flag(12),
            is_ours: row.flag(13),
            hides_rows: row.flag(14),
            membership: row.parse(15).ok(),
            publication_version: row.parse(17).ok().zip(row.parse(18).ok()),
            is_filtered: row.flag(16),
            columns: Vec::new(),
            key: Vec::new(),
            is_key_deferrable: false,
            key_schemas: String::new(),
        };
        Ok((facts.root.oid, facts))
    };
    connection.query(&sql).await?.iter().map(facts).collect()
}

async fn read_parts(connection: &mut Connection, tables: &mut ByOid) -> Result<(), Error> {
    for facts in tables.values_mut().filter(|facts| !facts.is_partitioned()) {
        facts.parts.push(facts.root.clone());
    }
    let roots = joined(tables.values().filter(|facts| facts.is_partitioned()).map(|facts| facts.root.oid));
    if roots.is_empty() {
        return Ok(());
    }
    let sql = format!(
        "with recursive tree (root, member) as (
            select root, root from unnest('{{{roots}}}'::oid[]) root
            union all select root, inhrelid from tree join pg_inherits on inhparent = member)
        select {RELATION}, root from tree join pg_class c on c.oid = member join pg_namespace n on n.oid = c.relnamespace
        where c.relkind <> 'p' order by c.oid"
    );
    for row in connection.query(&sql).await? {
        of(tables, &row, 10)?.parts.push(relation(&row)?);
    }
    Ok(())
}

async fn read_columns(connection: &mut Connection, tables: &mut ByOid) -> Result<(), Error> {
    let sql = format!(
        "select attrelid, attname, atttypid, atttypmod, format_type(atttypid, atttypmod), attisdropped, attgenerated,
            attnotnull, xmin
        from pg_attribute where attrelid = any('{{{}}}') and attnum > 0 order by attrelid, attnum",
        joined(tables.keys())
    );
    for row in connection.query(&sql).await? {
        of(tables, &row, 0)?.columns.push(Column {
            attribute: Attribute { name: row.text(1).to_owned(), type_oid: row.parse(2)?, modifier: row.parse(3)? },
            type_name: row.text(4).to_owned(),
            is_dropped: row.flag(5),
            generated: row.text(6).chars().next(),
            is_required: row.flag(7),
            version: row.parse(8)?,
            has_missing_value: false,
            labels: Vec::new(),
        });
    }
    let pairs = tables.iter().flat_map(|(root, facts)| facts.parts.iter().map(move |part| (*root, part.oid)));
    let (roots, parts): (Vec<u32>, Vec<u32>) = pairs.unzip();
    let sql = format!(
        "select distinct root, attname from unnest('{{{}}}'::oid[], '{{{}}}'::oid[]) parts (root, part)
        join pg_attribute on attrelid = part where atthasmissing",
        joined(roots),
        joined(parts)
    );
    for row in connection.query(&sql).await? {
        for column in &mut of(tables, &row, 0)?.columns {
            column.has_missing_value |= column.attribute.name == row.text(1);
        }
    }
    Ok(())
}

async fn read_labels(connection: &mut Connection, tables: &mut ByOid) -> Result<(), Error> {
    let sql = format!(
        "with recursive used (root, at, oid) as (
            select attrelid, attnum - 1, atttypid from pg_attribute where attrelid = any('{{{}}}') and attnum > 0
            union select root, at, case typtype when 'd' then typbasetype else typelem end
            from used join pg_type using (oid))
        select root, at, e.oid, hashtext(enumlabel::text)::oid from used join pg_enum e on enumtypid = used.oid
        order by e.oid",
        joined(tables.keys())
    );
    for row in connection.query(&sql).await? {
        if let Some(column) = of(tables, &row, 0)?.columns.get_mut(row.parse::<usize>(1)?) {
            column.labels.push((row.parse(2)?, row.parse(3)?));
        }
    }
    Ok(())
}

async fn read_keys(connection: &mut Connection, tables: &mut ByOid) -> Result<(), Error> {
    let sql = format!(
        "select indrelid, indkey, indnkeyatts, not indimmediate,
            (select string_agg(distinct ', ' || opcnamespace::regnamespace::text, '') from pg_opclass o
            where o.oid = any(indclass))
        from pg_index join pg_class c on c.oid = indrelid
        where indrelid = any('{{{}}}') and case relreplident when 'i' then indisreplident else indisprimary end",
        joined(tables.keys())
    );
    for row in connection.query(&sql).await? {
        let facts = of(tables, &row, 0)?;
        let numbers = row.text(1).split(' ').take(row.parse(2)?);
        let indexes = numbers.map(|number| number.parse::<usize>().ok()?.checked_sub(1));
        let key = indexes.map(|at| at.filter(|at| *at < facts.columns.len())).collect::<Option<_>>();
        facts.key = key.ok_or_else(|| Error::Protocol(format!("a key of {} without columns", facts.root.name)))?;
        (facts.is_key_deferrable, facts.key_schemas) = (row.flag(3), row.text(4).to_owned());
    }
    Ok(())
}

/// Returns the table whose id `row` has in `column`.
fn of<'a>(tables: &'a mut ByOid, row: &Row, column: usize) -> Result<&'a mut Facts, Error> {
    tables.get_mut(&row.parse(column)?).ok_or_else(|| Error::Protocol("a table that was not asked for".to_owned()))
}

pub(super) fn joined(items: impl IntoIterator<Item: Display>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
