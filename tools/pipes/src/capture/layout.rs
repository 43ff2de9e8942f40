//! Prepares all that is the same in each record of a table, and registers its schemas.

use std::collections::BTreeSet;
use std::sync::Arc;

use flowstone_client::schemas::{self as registry, RegisterSchema, Source};
use flowstone_client::{Client, ErrorCode};
use flowstone_postgres::TableName;
use flowstone_registry::{Encoder, Part, Registry, SchemaId};
use flowstone_schemas::wire;
use serde_json::json;

use super::catalog::Facts;
use super::chunk::Route;
use super::pgoutput::Attribute;
use super::schemas::{self, Schema};
use super::settings::{Format, Settings, Types, topic_of};
use super::types::Resolver;
use super::values::Kind;
use crate::error::{Error, Result};
use crate::pipe::Pipe;

/// A table with the columns that it has for a while.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) table: TableName,
    pub(super) route: Arc<Route>,
    pub(super) fields: Vec<Field>,
    /// Indexes of the key's fields, in the key's order. Empty if the table has no key.
    pub(super) key: Vec<usize>,
    /// The members `schema` and `table` of `source`.
    pub(super) source: String,
    pub(super) key_form: Form,
    pub(super) value_form: Form,
    pub(super) allows_placeholder: bool,
    pub(super) types: Types,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    /// The name in JSON, with its colon.
    pub(super) label: String,
    pub(super) kind: Kind,
    /// Whether a deletion that has only the key gets [`Kind::write_zero`] here, instead of null.
    pub(super) has_zero: bool,
}

/// What is done with the JSON of a key or a value.
#[derive(Debug)]
pub(super) enum Form {
    Bare,
    /// It follows this text, and `}` follows it.
    Wrapped(String),
    Avro(Box<Encoder>),
}

impl Form {
    fn wrapped(schema: &str) -> Self {
        Self::Wrapped(format!(r#"{{"schema":{schema},"payload":"#))
    }
}

/// A table's columns and key, before their schemas are registered.
pub(super) struct Draft {
    table: TableName,
    topic: String,
    pub(super) fields: Vec<Field>,
    pub(super) key: Vec<usize>,
}

impl Draft {
    /// Describes a table as the catalog has it.
    pub(super) fn of_catalog(pipe: &Pipe, resolver: &Resolver<'_>, facts: &Facts) -> Self {
        let key = Vec::from_iter(facts.key_columns().map(|column| column.attribute.name.clone()));
        Self::new(pipe, resolver, &facts.root.name, &facts.attributes(), &key)
    }

    pub(super) fn new(
        pipe: &Pipe,
        resolver: &Resolver<'_>,
        table: &TableName,
        columns: &[Attribute],
        key: &[String],
    ) -> Self {
        let field = |column: &Attribute| Field {
            name: column.name.clone(),
            label: format!("{}:", json!(column.name)),
            kind: resolver.kind(column.type_oid, column.modifier),
            has_zero: false,
        };
        Self {
            table: table.clone(),
            topic: topic_of(&pipe.name, table),
            fields: columns.iter().map(field).collect(),
            key: key.iter().filter_map(|name| columns.iter().position(|column| column.name == *name)).collect(),
        }
    }

    /// Fails where [`Self::register`] would, and changes nothing.
    pub(super) async fn check(&self, client: &Client, format: Format) -> Result<()> {
        for part in Part::ALL {
            self.register_part(client, format, part, true).await?;
        }
        Ok(())
    }

    /// Returns whether a schema in Connect's JSON describes the key.
    pub(super) fn key_fits(&self, schema: &str) -> bool {
        self.schema(Part::Key).is_like(schema)
    }

    /// Keys get `key_schema` as their schema in Connect's JSON, as long as that fits them.
    pub(super) async fn register(
        self,
        client: &Client,
        settings: &Settings,
        key_schema: Option<&str>,
    ) -> Result<Layout> {
        let key_form = match key_schema.filter(|schema| self.key_fits(schema)) {
            Some(schema) => Form::wrapped(schema),
            None => self.form(client, settings.format, Part::Key).await?.0,
        };
        let (value_form, id) = self.form(client, settings.format, Part::Value).await?;
        let schema = id.filter(|_| settings.format == Format::Json).map(wire::prefix);
        Ok(Layout {
            source: format!(r#""schema":{},"table":{}"#, json!(self.table.schema), json!(self.table.name)),
            table: self.table,
            route: Arc::new(Route { topic: self.topic, schema }),
            fields: self.fields,
            key: self.key,
            key_form,
            value_form,
            allows_placeholder: settings.allows_placeholder,
            types: settings.types,
        })
    }

    async fn form(&self, client: &Client, format: Format, part: Part) -> Result<(Form, Option<i32>)> {
        let id = self.register_part(client, format, part, false).await?;
        let form = match (format, id) {
            (Format::Connect, _) => Form::wrapped(&self.schema(part).to_connect().to_string()),
            (Format::Avro, Some(id)) => {
                Form::Avro(Box::new(Encoder::new(Registry::of(client).load(SchemaId::Id(id)).await?, None)?))
            }
            _ => Form::Bare,
        };
        Ok((form, id))
    }

    /// Returns the schema's id, if the format needs one for this part.
    pub(super) async fn register_part(
        &self,
        client: &Client,
        format: Format,
        part: Part,
        is_trial: bool,
    ) -> Result<Option<i32>> {
        let source = match (format, part) {
            (Format::Json, Part::Value) => Source::new(registry::Format::Json, self.schema(part).to_json_schema(None)),
            (Format::Avro, _) if part == Part::Value || !self.key.is_empty() => {
                if let Some(field) = self.fields.iter().find(|field| !schemas::is_avro_name(&field.name)) {
                    return Err(Error::stop(format!(
                        "Avro allows no field named {:?}, as a column of {} is; rename it, or use another `format`",
                        field.name, self.table
                    )));
                }
                Source::new(registry::Format::Avro, self.schema(part).to_avro(&mut BTreeSet::new()).to_string())
            }
            _ => return Ok(None),
        };
        let (registry, subject) = (client.schemas(), part.subject(&self.topic));
        let request = || RegisterSchema::new(subject.as_str(), source.clone()).validate_only(is_trial);
        let mut registered = registry.register(request()).await;
        // The table has changed already, and the registry's default cannot undo that. A subject's own level is kept.
        if registered.as_ref().is_err_and(|error| error.code() == ErrorCode::IncompatibleSchema)
            && registry.settings(Some(&subject)).await?.own.compatibility.is_none()
        {
            registered = registry.register(request().force(true)).await;
        }
        match registered.map_err(Error::from) {
            Ok(registered) => Ok(Some(registered.version.id)),
            Err(Error::Stop(cause) | Error::Denied(cause)) => Err(Error::stop(format!(
                "the schema of {} cannot be added to the subject {subject}: {cause}; `format = \"connect\"` needs no registry",
                self.table
            ))),
            Err(passing) => Err(passing),
        }
    }

    fn schema(&self, part: Part) -> Schema {
        let column = |at: usize| (self.fields[at].name.as_str(), &self.fields[at].kind);
        match part {
            Part::Key => schemas::key(&self.topic, self.key.iter().copied().map(column)),
            Part::Value => schemas::envelope(&self.topic, (0..self.fields.len()).map(column)),
        }
    }
}
