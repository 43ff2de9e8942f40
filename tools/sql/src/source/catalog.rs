//! Asks the cluster for the columns of a topic: its schema, or samples of its records.

use flowstone_client::{Client, StartAt, StopAt};
use flowstone_registry::{Loaded, Part, Registry, Version};
use flowstone_schemas::Schema;
use sqlparser::ast::Ident;

use super::shapes::{columns_of, first_shape};
use super::topic::Source;
use crate::error::{Error, ErrorKind, Refusal};
use crate::json::infer::Inference;
use crate::plan::Mode;
use crate::syntax::Declaration;
use crate::value::types::{Column, Type};

/// How many records are read at the start and at the end of each partition.
const SAMPLES: usize = 1000;
/// How much each broker may send ahead of them.
const PREFETCH_BYTES: usize = 1 << 20;

/// Completes a declaration. `stored` is what it was completed to when its pipe first started.
pub(crate) async fn source(
    client: &Client,
    registry: &Registry,
    mut table: Declaration,
    stored: Option<&Declaration>,
    mode: Mode,
    text: &str,
) -> Result<Source, Error> {
    let (topic, span, is_declared) = (table.topic.clone(), table.span, table.columns.is_some());
    let refused = |message: String| Refusal { span, message }.in_text(text);
    client.partition_count(&topic).await.map_err(|cause| Error::from(cause).at(span, text))?;
    let latest = schema(registry, &topic, Part::Value).await?;
    let shape = latest.as_ref().and_then(first_shape);

    if let Some(stored) = stored.filter(|stored| !is_declared && stored.topic == topic) {
        table.columns.clone_from(&stored.columns);
        table.is_envelope = table.is_envelope.or(stored.is_envelope);
        if std::mem::take(&mut table.is_bare) {
            table.key.clone_from(&stored.key);
        }
    }
    let is_inferred = table.columns.is_none() && shape.is_none();
    let mut sampled = if is_inferred { Some(samples(client, &topic).await?) } else { None };
    let found = shape.as_ref().map(columns_of).or_else(|| Some(sampled.as_ref()?.1.clone())).unwrap_or_default();
    let after = after_of(&found).filter(|_| table.is_envelope != Some(false));
    table.is_envelope = table.is_envelope.or(after.map(|_| true));
    let fields = if table.is_envelope == Some(true) { after.unwrap_or_default() } else { &found };
    table.columns.get_or_insert_with(|| fields.to_vec());

    if table.is_bare && table.is_envelope == Some(true) {
        let key_schema = schema(registry, &topic, Part::Key).await?;
        let key = match (key_schema.as_ref().and_then(first_shape), sampled.take()) {
            (Some(shape), _) => columns_of(&shape),
            (None, Some((key, _))) => key,
            (None, None) => samples(client, &topic).await?.0,
        };
        if key.is_empty() {
            return Err(refused(format!(
                "`{topic}` has the changes of a table whose key is not known; begin with `CREATE TABLE \"{topic}\" \
                 (PRIMARY KEY (id));`, or leave out the parentheses to read each change as a row"
            )));
        }
        table.key = key.into_iter().map(|column| Ident::new(column.name)).collect();
    }
    let source = Source { latest, is_declared, ..Source::new(table).map_err(|refusal| refusal.in_text(text))? };
    // Other samples would give other columns after a restart.
    if is_inferred && mode == Mode::Pipe && (source.has_fields() || !source.is_table()) {
        let example = match source.fields() {
            [] => format!("CREATE TABLE \"{topic}\" (name TEXT, amount BIGINT);"),
            _ => source.declaration(),
        };
        return Err(refused(format!(
            "`{topic}` has no schema, so a pipe must declare its columns; begin with `{example}`"
        )));
    }
    Ok(source)
}

/// Returns the latest version of a topic's subject, if it has one.
pub(crate) async fn latest(registry: &Registry, topic: &str, part: Part) -> Result<Option<Loaded>, Error> {
    match registry.load_version(&part.subject(topic), Version::Latest).await {
        Ok(loaded) => Ok(Some(loaded)),
        Err(error) if error.kind() == flowstone_registry::ErrorKind::Unknown => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn schema(registry: &Registry, topic: &str, part: Part) -> Result<Option<Schema>, Error> {
    match latest(registry, topic, part).await {
        // Plain JSON needs no permission in the registry. A record that names a schema reports the lack.
        Err(error) if error.kind() == ErrorKind::Denied => Ok(None),
        loaded => Ok(loaded?.map(|loaded| loaded.schema)),
    }
}

/// Returns the fields of the rows, if these are the columns of Debezium's envelope.
fn after_of(columns: &[Column]) -> Option<&[Column]> {
    let kind = |name: &str| columns.iter().find(|column| column.name == name).map(|column| &column.kind);
    match (kind("before"), kind("after")?, kind("op")?) {
        (Some(_), Type::Struct(fields), Type::Text) => Some(fields),
        _ => None,
    }
}

/// Returns the columns that fit the keys, and those that fit the values.
async fn samples(client: &Client, topic: &str) -> Result<(Vec<Column>, Vec<Column>), Error> {
    let (mut keys, mut values) = (Inference::new(), Inference::new());
    for start in [StartAt::Earliest, StartAt::FromEnd(SAMPLES as u64)] {
        let consumer = client.consumer().topic(topic).start_at(start).stop_at(StopAt::End);
        let mut consumer = consumer.prefetch_bytes(PREFETCH_BYTES).build().await?;
        let mut counts = std::collections::HashMap::new();
        while let Some(batch) = consumer.next_batch().await.transpose()? {
            let count = counts.entry(batch.partition()).or_insert(0);
            for record in batch.iter().take(SAMPLES - *count) {
                record.key_bytes().inspect(|key| keys.add(key));
                record.value_bytes().inspect(|value| values.add(value));
                *count += 1;
            }
            if *count == SAMPLES && batch.next_offset() < batch.high_watermark() {
                consumer.seek(topic, batch.partition(), batch.high_watermark())?;
            }
        }
    }
    Ok((keys.columns(), values.columns()))
}
