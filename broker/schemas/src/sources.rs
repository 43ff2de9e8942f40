//! Collects the texts that are needed to parse a schema: its own, and those of all schemas that it reaches.

use std::collections::HashSet;

use flowstone_coordination::schemas::table::SchemaTable;
use flowstone_protocol::internal::SchemaReferenceValue;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_schemas::limits::{REACHED_BYTES_MAX, REACHED_MAX, REFERENCE_DEPTH_MAX};
use flowstone_schemas::{Format, Referenced, Schema, SchemaError, Strictness};

/// A schema that can be parsed without the registry. Brokers send it to each other.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Sources {
    /// A value of `pb::SchemaFormat`.
    #[prost(int32, tag = "1")]
    pub(crate) format: i32,
    #[prost(string, tag = "2")]
    pub(crate) text: String,
    /// Each follows those that it refers to.
    #[prost(message, repeated, tag = "3")]
    reached: Vec<Reached>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Reached {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    text: String,
}

pub(crate) fn invalid(what: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidSchema, what)
}

pub(crate) fn format_of(number: i32) -> Result<Format, Error> {
    match pb::SchemaFormat::try_from(number) {
        Ok(pb::SchemaFormat::Unspecified | pb::SchemaFormat::Avro) => Ok(Format::Avro),
        Ok(pb::SchemaFormat::Protobuf) => Ok(Format::Protobuf),
        Ok(pb::SchemaFormat::Json) => Ok(Format::Json),
        Err(_) => Err(invalid("this broker knows only the formats Avro, Protobuf and JSON Schema")),
    }
}

impl Sources {
    /// Collects the stored schema `id`.
    pub(crate) fn of(table: &SchemaTable, id: i32) -> Result<Self, Error> {
        let schema = table.schema(id)?;
        Self::with(table, schema.format, schema.text.clone(), &schema.references)
    }

    /// Collects a schema that may not be stored.
    pub(crate) fn with(
        table: &SchemaTable,
        format: i32,
        text: String,
        references: &[SchemaReferenceValue],
    ) -> Result<Self, Error> {
        let mut walk = Walk { table, direct: references, names: HashSet::new(), reached: Vec::new(), bytes: 0 };
        walk.follow(references, 1)?;
        Ok(Self { format, text, reached: walk.reached })
    }

    /// Adds schemas that are not registered. Each replaces a reached schema with its name.
    pub(crate) fn supply(&mut self, supplied: &[pb::SuppliedSchema]) {
        self.reached.retain(|reached| supplied.iter().all(|it| it.name != reached.name));
        self.reached.extend(supplied.iter().map(|it| Reached { name: it.name.clone(), text: it.text.clone() }));
    }

    pub(crate) fn referenced(&self) -> Vec<Referenced> {
        self.reached.iter().map(|it| Referenced { name: it.name.clone(), text: it.text.clone() }).collect()
    }

    /// Returns the size of all texts.
    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.reached.iter().map(|it| it.name.len() + it.text.len()).sum::<usize>()
    }

    /// Parses a stored schema. Call it on a thread of the [`Parser`](crate::parser::Parser).
    pub(crate) fn parse(&self) -> Result<Schema, Error> {
        self.parse_as(Strictness::Lenient)
    }

    pub(crate) fn parse_as(&self, strictness: Strictness) -> Result<Schema, Error> {
        let format = format_of(self.format)?;
        Schema::parse(format, &self.text, &self.referenced(), strictness).map_err(|error| refusal(format, &error))
    }
}

fn refusal(format: Format, error: &SchemaError) -> Error {
    match error.is_too_large() {
        true => Error::new(ErrorCode::SchemaTooLarge, error.to_string()),
        false => invalid(format!("invalid {format}: {error}")),
    }
}

struct Walk<'a> {
    table: &'a SchemaTable,
    direct: &'a [SchemaReferenceValue],
    /// The names that were followed, or are being followed.
    names: HashSet<&'a str>,
    reached: Vec<Reached>,
    bytes: usize,
}

impl<'a> Walk<'a> {
    fn follow(&mut self, references: &'a [SchemaReferenceValue], depth: usize) -> Result<(), Error> {
        for reference in references {
            if self.names.contains(&reference.name.as_str()) {
                continue;
            }
            if depth > REFERENCE_DEPTH_MAX {
                return Err(invalid(format!("its references are nested more than {REFERENCE_DEPTH_MAX} deep")));
            }
            if self.names.len() == REACHED_MAX {
                return Err(invalid(format!("it reaches more than {REACHED_MAX} other schemas")));
            }
            // A name means one schema. Where two versions are reached under it, the schema's own choice wins.
            let reference = self.direct.iter().find(|direct| direct.name == reference.name).unwrap_or(reference);
            self.names.insert(&reference.name);
            let (_, version) = self.table.version(&reference.subject, reference.version, true)?;
            let schema = self.table.schema(version.id)?;
            self.bytes += schema.text.len();
            if self.bytes > REACHED_BYTES_MAX {
                let what = format!("the schemas that it refers to have more than {REACHED_BYTES_MAX} bytes");
                return Err(Error::new(ErrorCode::SchemaTooLarge, what));
            }
            self.follow(&schema.references, depth + 1)?;
            self.reached.push(Reached { name: reference.name.clone(), text: schema.text.clone() });
        }
        Ok(())
    }
}
