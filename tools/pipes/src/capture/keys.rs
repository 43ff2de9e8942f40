//! Keeps the bytes of a row's key as Debezium has written them. Those bytes choose the partition, and compaction goes
//! by them.

use flowstone_client::Client;
use flowstone_registry::Part;
use flowstone_schemas::wire;
use serde_json::{Map, Value};

use super::catalog::Facts;
use super::layout::Draft;
use super::settings::{Format, Settings, Types, topic_of};
use super::state::State;
use super::topics::{self, Topic};
use super::types::Resolver;
use crate::error::{Error, Result};
use crate::pipe::Pipe;

/// Compares the table's keys with the newest key of its topic, if the table joins the pipe without a copy. Fails if
/// rows would get a second key, or another partition.
///
/// Returns the schema that keys in Connect's format must keep. Debezium's has the columns' defaults and an enum's
/// labels, in a form that depends on its version. So it is taken from the topic, and not computed.
pub(super) async fn inherit(
    pipe: &Pipe,
    settings: &Settings,
    state: &State,
    facts: &Facts,
    resolver: &Resolver<'_>,
) -> Result<Option<String>> {
    let (client, table) = (&pipe.client, &facts.root.name);
    let is_reset = state.position.as_ref().is_some_and(|position| position.is_reset);
    if settings.snapshot || is_reset || facts.key.is_empty() || state.tables.contains_key(&table.to_string()) {
        return Ok(None);
    }
    let name = topic_of(&pipe.name, table);
    let Some(topic) = Topic::find(client, &name).await? else { return Ok(None) };
    let Some(key) = topics::newest_key(client, &name).await? else { return Ok(None) };
    let draft = Draft::of_catalog(pipe, resolver, facts);
    let schema = schema_in(&key).filter(|schema| settings.format == Format::Connect && draft.key_fits(schema));
    let is_move = settings.adopts_slot() && state.tables.is_empty();
    let remedy = if is_move && settings.types != Types::Debezium {
        "set `types = \"debezium\"`, or "
    } else if schema.is_some() || has_form_of(&key, &draft, client, settings.format).await? {
        return Ok(schema.map(str::to_owned));
    } else if settings.format == Format::Avro {
        ""
    } else {
        "set the `format` that they have, or "
    };
    if !topic.is_compacted && topic.partitions == 1 {
        return Ok(schema.map(str::to_owned));
    }
    Err(Error::stop(format!(
        "the keys of {table} could differ from those in the topic {name}, so a row could get a second key or another \
         partition; {remedy}give the pipe another `name` and slot, and let it copy the tables"
    )))
}

/// Returns the schema of a key in Connect's JSON, as it is written there.
fn schema_in(key: &[u8]) -> Option<&str> {
    let rest = str::from_utf8(key).ok()?.strip_prefix(r#"{"schema":"#)?;
    Some(rest.split_once(r#","payload":"#)?.0)
}

/// Returns whether the draft gives keys like this one in a format that has no schema in its keys.
async fn has_form_of(key: &[u8], draft: &Draft, client: &Client, format: Format) -> Result<bool> {
    Ok(match format {
        Format::Json => {
            let is_named =
                |key: &Map<String, Value>| draft.key.iter().all(|at| key.contains_key(&draft.fields[*at].name));
            serde_json::from_slice(key)
                .is_ok_and(|key: Map<String, Value>| key.len() == draft.key.len() && is_named(&key))
        }
        Format::Avro => {
            let id = draft.register_part(client, format, Part::Key, true).await?;
            id.is_some_and(|id| key.starts_with(&wire::prefix(id)))
        }
        Format::Connect => false,
    })
}
