//! Finds the [`Kind`] of a column from its type in the catalog.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_postgres::Connection;

use super::catalog::{Catalog, Facts, joined};
use super::pgoutput::Attribute;
use super::settings::{Format, Settings, Types};
use super::values::{Kind, UUID_NAME};
use crate::error::Result;

// The numbers of built-in types are the same in every PostgreSQL.
const BOOL: u32 = 16;
const BYTEA: u32 = 17;
const INT8: u32 = 20;
const INT2: u32 = 21;
const INT4: u32 = 23;
const OID: u32 = 26;
const JSON: u32 = 114;
const XML: u32 = 142;
const POINT: u32 = 600;
const FLOAT4: u32 = 700;
const FLOAT8: u32 = 701;
const MONEY: u32 = 790;
const DATE: u32 = 1082;
pub(super) const TIME: u32 = 1083;
pub(super) const TIMESTAMP: u32 = 1114;
pub(super) const TIMESTAMPTZ: u32 = 1184;
const INTERVAL: u32 = 1186;
const TIMETZ: u32 = 1266;
const BIT: u32 = 1560;
const VARBIT: u32 = 1562;
const NUMERIC: u32 = 1700;
const UUID: u32 = 2950;
const TSVECTOR: u32 = 3614;
const JSONB: u32 = 3802;

/// What the catalog says about a type that is made of others.
enum Derived {
    Domain { base: u32, modifier: i32 },
    Array { element: u32, delimiter: u8 },
    Enum(String),
}

/// Knows the types of some columns.
pub(super) struct Resolver<'a> {
    settings: &'a Settings,
    derived: BTreeMap<u32, Derived>,
    money_scale: usize,
}

impl<'a> Resolver<'a> {
    /// Reads the types of all tables in `catalog`.
    pub(super) async fn of_catalog(
        connection: &mut Connection,
        settings: &'a Settings,
        catalog: &Catalog,
    ) -> Result<Self> {
        let columns = Vec::from_iter(catalog.tables.values().flat_map(Facts::attributes));
        Self::read(connection, settings, &columns).await
    }

    pub(super) async fn read(
        connection: &mut Connection,
        settings: &'a Settings,
        columns: &[Attribute],
    ) -> Result<Self> {
        let oids = joined(BTreeSet::from_iter(columns.iter().map(|column| column.type_oid)));
        let sql = format!(
            "select scale(1::money::numeric);
            with recursive used(oid) as (
                select unnest('{{{oids}}}'::oid[])
                union select case typtype when 'd' then typbasetype else typelem end from used join pg_type using (oid))
            select oid, typtype, typbasetype, typtypmod, typelem, typdelim,
                (select string_agg(enumlabel, ',' order by enumsortorder) from pg_enum where enumtypid = t.oid)
            from used join pg_type t using (oid) where typtype in ('d', 'e') or typoutput = 'array_out'::regproc"
        );
        let rows = connection.query(&sql).await?;
        let mut resolver = Self { settings, derived: BTreeMap::new(), money_scale: 0 };
        for (at, row) in rows.iter().enumerate() {
            let derived = match row.text(1) {
                _ if at == 0 => {
                    resolver.money_scale = row.parse(0)?;
                    continue;
                }
                "d" => Derived::Domain { base: row.parse(2)?, modifier: row.parse(3)? },
                "e" => Derived::Enum(row.text(6).to_owned()),
                _ => Derived::Array { element: row.parse(4)?, delimiter: row.text(5).bytes().next().unwrap_or(b',') },
            };
            resolver.derived.insert(row.parse(0)?, derived);
        }
        Ok(resolver)
    }

    /// A type that the catalog no longer has stays text.
    pub(super) fn kind(&self, oid: u32, modifier: i32) -> Kind {
        match self.derived.get(&oid) {
            Some(Derived::Domain { base, modifier }) => self.kind(*base, *modifier),
            Some(Derived::Array { element, delimiter }) => {
                Kind::Array { element: Box::new(self.kind(*element, modifier)), delimiter: *delimiter }
            }
            Some(Derived::Enum(labels)) => Kind::Enum(labels.clone()),
            None => self.built_in(oid, modifier),
        }
    }

    fn built_in(&self, oid: u32, modifier: i32) -> Kind {
        let (is_debezium, is_avro) = (self.settings.types == Types::Debezium, self.settings.format == Format::Avro);
        let named = |name| Kind::Text { name: Some(name) };
        let is_millis = (0..=3).contains(&modifier);
        match oid {
            BOOL => Kind::Boolean,
            BIT if modifier == 1 => Kind::Boolean,
            INT2 => Kind::Integer { bits: 16 },
            INT4 => Kind::Integer { bits: 32 },
            INT8 | OID => Kind::Integer { bits: 64 },
            FLOAT4 => Kind::Float { bits: 32 },
            FLOAT8 => Kind::Float { bits: 64 },
            BYTEA => Kind::Bytes,
            JSON | JSONB => named("io.debezium.data.Json"),
            XML => named("io.debezium.data.Xml"),
            UUID => named(UUID_NAME),
            TSVECTOR => named("io.debezium.data.Tsvector"),
            DATE => Kind::Date,
            TIME => Kind::Time { is_millis },
            TIMESTAMP => Kind::Timestamp { is_millis },
            TIMESTAMPTZ => Kind::ZonedTimestamp { digits: usize::try_from(modifier).map_or(6, |digits| digits.min(6)) },
            TIMETZ => Kind::ZonedTime { keeps_offset: !is_debezium },
            INTERVAL if is_debezium => Kind::Microseconds,
            INTERVAL => named("io.debezium.time.Interval"),
            MONEY => {
                let decimal = Kind::Decimal { precision: None, scale: self.money_scale as i32, is_avro };
                let number = if is_debezium { decimal } else { Kind::Text { name: None } };
                Kind::Money { scale: self.money_scale, number: Box::new(number) }
            }
            // The modifier is 4 more than a precision in the high half, and a scale in the lowest 11 bits.
            NUMERIC if is_debezium => {
                match (modifier.saturating_sub(4) >> 16, modifier.saturating_sub(4) << 21 >> 21) {
                    (precision @ 1.., scale @ 0..) if scale <= precision => {
                        Kind::Decimal { precision: Some(precision), scale, is_avro }
                    }
                    _ => Kind::VariableDecimal,
                }
            }
            BIT | VARBIT if is_debezium => Kind::Bits { length: if modifier < 0 { i32::MAX } else { modifier } },
            POINT if is_debezium => Kind::Point,
            _ => Kind::Text { name: None },
        }
    }
}
