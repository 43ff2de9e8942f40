//! Finds the schemas of a record's key and value, and adds the record's row.

use std::collections::BTreeMap;

use flowstone_basics::text::printable;
use flowstone_client::RecordRef;
use flowstone_client::internal::original_topic;
use flowstone_registry::{self as registry, Format, Part, Place, Registry, Schema, SchemaId};
use flowstone_schemas::wire::Payload;
use flowstone_table_columns::{self as columns, Digest, Reading, Record, Rows};
use flowstone_tables::{ErrorKind, Result};

use crate::data::of_columns;
use crate::patience::Patience;
use crate::schema_choice::SchemaChoice;
use crate::schemas::{self, Answer, Schemas, of_registry};
use crate::unless_denied;

/// Maximum number of the registry's answers in memory, for keys and for values. Above it, all are forgotten.
const ANSWERS_MAX: usize = 1024;
/// Number of unknown schemas after which keys are taken for other binary data.
const UNKNOWN_KEYS_MAX: usize = 16;

type Header<'a> = (&'a [u8], Option<&'a [u8]>);
type Named<'a> = (SchemaId, Payload<'a>);

pub(crate) struct Converter {
    topic: String,
    choice: SchemaChoice,
    values: Schemas,
    keys: Schemas,
    /// The schema for values that name none. It was the newest one after the present batch was fetched.
    latest: Option<(SchemaId, Schema)>,
    /// The schema of a value that the registry has just refused, with its words.
    denied: Option<(SchemaId, String)>,
    /// Whether something besides their first bytes says that keys have schemas; `None` until that matters.
    are_keys_typed: Option<bool>,
    unknown_keys: usize,
    /// The results of [`Self::misplacement`] in the present batch: by id, whether it is a key's, and a dead letter's origin.
    misplacements: BTreeMap<(SchemaId, bool, Option<String>), Option<String>>,
    warnings: Vec<String>,
}

impl Converter {
    pub(crate) fn new(registry: Registry, topic: &str, choice: SchemaChoice) -> Self {
        Self {
            topic: topic.to_owned(),
            choice,
            values: Schemas::new(registry.clone()),
            keys: Schemas::new(registry),
            latest: None,
            denied: None,
            are_keys_typed: None,
            unknown_keys: 0,
            misplacements: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Call it for each fetched batch: a version of a schema counts for all records that were written after it.
    pub(crate) fn begin_batch(&mut self) {
        self.latest = None;
        self.misplacements.clear();
    }

    /// Adds a record's row. If the record is bad, returns why, and adds the row only if `keeps_bad` is set.
    ///
    /// If the registry refuses the value's schema, the error is [`ErrorKind::Denied`] at once, and no row is added.
    pub(crate) async fn push(
        &mut self,
        rows: &mut Rows,
        partition: i32,
        record: RecordRef<'_>,
        keeps_bad: bool,
        patience: &Patience,
    ) -> Result<Option<String>> {
        let headers: Vec<Header<'_>> = record.headers().collect();
        let plain = plain_row(partition, record, &headers);
        if self.choice == SchemaChoice::Ignored {
            return add(rows, &plain, Reading::Plain, keeps_bad);
        }

        let value = named(Part::Value, plain.value, &headers);
        let mut misplaced = None;
        if let Some((id, payload)) = value {
            let is_new = !self.values.answers.contains_key(&id);
            if is_new {
                self.load_value(id, patience).await?;
            }
            misplaced = self.misplacement(Part::Value, id, &headers, patience).await?.map(|cause| (id, cause));
            if is_new && misplaced.is_none() {
                self.look_for_other_types(rows, (id, payload), patience).await?;
            }
        }
        let key = self.typed_key(rows, &plain, patience).await?;
        let wants_latest = self.choice == SchemaChoice::Latest && self.latest.is_none();
        if wants_latest && matches!(self.reading(value, &plain), Reading::Plain) {
            self.latest = patience.repeat(|| latest(&self.values.registry, &self.topic)).await?;
        }

        let reading = match &misplaced {
            Some((SchemaId::Id(id), cause)) => Reading::Bad { id: Some(*id), cause },
            _ => self.reading(value, &plain),
        };
        add(rows, &Record { reading, ..plain }, self.key_reading(key), keeps_bad)
    }

    /// Adds a record's row as the writer of `stored` has read the record, whatever that writer's settings were.
    /// Returns false if that needs a schema that cannot be had. The row then is a bad record's.
    pub(crate) async fn push_like(
        &mut self,
        stored: &Digest,
        rows: &mut Rows,
        partition: i32,
        record: RecordRef<'_>,
        patience: &Patience,
    ) -> Result<bool> {
        let headers: Vec<Header<'_>> = record.headers().collect();
        let plain = plain_row(partition, record, &headers);
        let own = named(Part::Value, plain.value, &headers);
        let used = stored.schema_id().map(SchemaId::Id).zip(plain.value.map(Payload::new));
        // A good row without `_schema_id` was written without a schema, unless its record names one by a GUID.
        let was_looked_up = |id: &SchemaId| used.is_some() || stored.is_bad() || matches!(id, SchemaId::Guid(_));
        let mut value = own.filter(|(id, _)| was_looked_up(id));
        if let Some((id, _)) = value {
            self.load_value_or_denial(id, patience).await?;
        }
        // With `--schema latest`, only the row names the schema.
        if let (Reading::Plain, Some((id, _))) = (self.reading(value, &plain), used) {
            self.load_value_or_denial(id, patience).await?;
            value = used;
        }
        let ignored_schemas = own.is_some() && value.is_none();
        let key = if ignored_schemas { None } else { self.typed_key(rows, &plain, patience).await? };

        let row = Record { reading: self.reading(value, &plain), ..plain };
        if stored.is_bad() {
            rows.push_bad(&row, self.key_reading(key), "").map_err(of_columns)?;
            return Ok(true);
        }
        add(rows, &row, self.key_reading(key), true)?;
        Ok(!matches!(row.reading, Reading::Bad { .. }))
    }

    /// Makes records of the schema that was just refused bad ones.
    pub(crate) fn accept_denial(&mut self) {
        if let Some((id, words)) = self.denied.take() {
            remember(&mut self.values, id, Err(words));
        }
    }

    /// Returns what the user should know about the keys' schemas.
    pub(crate) fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    fn reading<'a>(&'a self, value: Option<Named<'a>>, row: &Record<'a>) -> Reading<'a> {
        let answer = value.and_then(|(id, payload)| Some((id, payload, self.values.answers.get(&id)?)));
        match (answer, self.latest.as_ref().zip(row.value)) {
            (Some((_, payload, Ok((id, schema)))), _) => Reading::Typed { id: *id, schema, payload },
            (Some((id, payload, Err(cause))), _) if is_in_header(payload) || schemas::is_likely(id) => {
                Reading::Bad { id: if let SchemaId::Id(number) = id { Some(number) } else { None }, cause }
            }
            (_, Some(((id, schema), value))) => Reading::Typed { id: *id, schema, payload: Payload::new(value) },
            _ => Reading::Plain,
        }
    }

    fn key_reading<'a>(&'a self, key: Option<Named<'a>>) -> Reading<'a> {
        match key.and_then(|(id, payload)| Some((payload, self.keys.answers.get(&id)?))) {
            Some((payload, Ok((id, schema)))) => Reading::Typed { id: *id, schema, payload },
            _ => Reading::Plain,
        }
    }

    async fn load_value(&mut self, id: SchemaId, patience: &Patience) -> Result<()> {
        let answer = patience.repeat(|| async { unless_denied(self.values.ask(id).await) }).await?;
        self.denied = answer.as_ref().err().map(|refusal| (id, refusal.to_string()));
        remember(&mut self.values, id, answer?);
        Ok(())
    }

    async fn load_value_or_denial(&mut self, id: SchemaId, patience: &Patience) -> Result<()> {
        if self.values.answers.contains_key(&id) {
            return Ok(());
        }
        match self.load_value(id, patience).await {
            Err(refusal) if refusal.kind() == ErrorKind::Denied => self.accept_denial(),
            loaded => loaded?,
        }
        Ok(())
    }

    /// Returns why a loaded schema cannot be that of a record with these headers; `None` if it can.
    async fn misplacement(
        &mut self,
        part: Part,
        id: SchemaId,
        headers: &[Header<'_>],
        patience: &Patience,
    ) -> Result<Option<String>> {
        let schemas = if part == Part::Key { &self.keys } else { &self.values };
        let Some(Ok((_, schema))) = schemas.answers.get(&id) else { return Ok(None) };
        let origin = headers.iter().copied().find_map(original_topic);
        let key = (id, part == Part::Key, origin.map(str::to_owned));
        if let Some(known) = self.misplacements.get(&key) {
            return Ok(known.clone());
        }
        let place = Place { topic: &self.topic, origin, part };
        let check = || async {
            match schemas.registry.check_place(id, schema, place).await {
                Err(error) if error.is_outage() => Err(of_registry(error)),
                checked => Ok(checked.err().map(|error| error.to_string())),
            }
        };
        let cause = patience.repeat(check).await?;
        self.misplacements.insert(key, cause.clone());
        Ok(cause)
    }

    /// Serializers register the schemas of a topic with several types under the types' names. So if the first type is
    /// not that of the subject `TOPIC-value`, more may follow.
    async fn look_for_other_types(&self, rows: &mut Rows, (id, payload): Named<'_>, patience: &Patience) -> Result<()> {
        let Some(Ok((_, schema))) = self.values.answers.get(&id) else { return Ok(()) };
        let name_in = |schema: &Schema| schema.record_type(payload).ok().and_then(|found| found.name);
        if rows.columns().knows_a_type() || name_in(schema).is_none() {
            return Ok(());
        }
        let is_other = match self.newest(Part::Value, patience).await? {
            Ok(newest) => name_in(&newest) != name_in(schema),
            Err(kind) => kind == registry::ErrorKind::Unknown,
        };
        if is_other {
            rows.expect_several_types();
        }
        Ok(())
    }

    /// Returns the schema that a key names, after loading it.
    async fn typed_key<'a>(&mut self, rows: &Rows, row: &Record<'a>, patience: &Patience) -> Result<Option<Named<'a>>> {
        let Some((id, payload)) = named(Part::Key, row.key, row.headers) else { return Ok(None) };
        if !is_in_header(payload) {
            // A number of eight bytes looks like an id and three bytes, which some schema may even decode.
            let may_be_other_data = row.key.is_some_and(|key| key.len() == 8) || self.unknown_keys >= UNKNOWN_KEYS_MAX;
            if !schemas::is_likely(id) || (may_be_other_data && !self.are_keys_typed(rows, patience).await?) {
                return Ok(None);
            }
        }
        if !self.keys.answers.contains_key(&id) {
            self.load_key(id, patience).await?;
        }
        let is_misplaced = self.misplacement(Part::Key, id, row.headers, patience).await?.is_some();
        Ok((!is_misplaced).then_some((id, payload)))
    }

    async fn load_key(&mut self, id: SchemaId, patience: &Patience) -> Result<()> {
        // A row has its whole key in `_key`, so a missing permission for the keys' schemas stops no writer.
        let answer = patience.repeat(|| async { unless_denied(self.keys.ask(id).await) }).await?;
        let answer = answer.unwrap_or_else(|refusal| {
            self.warnings.push(printable(&format!("keys get no columns, and are only in `_key`: {refusal}")));
            Err(refusal.to_string())
        });
        self.unknown_keys += usize::from(answer.is_err());
        remember(&mut self.keys, id, answer);
        Ok(())
    }

    async fn are_keys_typed(&mut self, rows: &Rows, patience: &Patience) -> Result<bool> {
        if self.are_keys_typed.is_none() {
            let has_columns = !rows.columns().keys().fields.is_empty();
            self.are_keys_typed = Some(has_columns || self.newest(Part::Key, patience).await?.is_ok());
        }
        Ok(self.are_keys_typed == Some(true))
    }

    /// Returns the newest schema in the topic's own subject, or why the registry gives none.
    async fn newest(&self, part: Part, patience: &Patience) -> Result<Result<Schema, registry::ErrorKind>> {
        let subject = part.subject(&self.topic);
        let ask = || async {
            match self.values.registry.load_version(&subject, registry::Version::Latest).await {
                Err(error) if error.is_outage() => Err(of_registry(error)),
                answer => Ok(answer.map(|loaded| loaded.schema).map_err(|error| error.kind())),
            }
        };
        patience.repeat(ask).await
    }
}

/// Returns the schema with which `--schema latest` reads the values that name none.
pub(crate) async fn latest(registry: &Registry, topic: &str) -> Result<Option<(SchemaId, Schema)>> {
    let subject = Part::Value.subject(topic);
    let loaded = registry.load_version(&subject, registry::Version::Latest).await.map_err(of_registry)?;
    if matches!(loaded.schema.format(), Format::Avro | Format::Protobuf) {
        let message =
            format!("`--schema latest` is for plain JSON, and {subject} has no JSON Schema; leave the flag out");
        return Err(ErrorKind::Settings.because(message));
    }
    Ok(loaded.id.map(|id| (SchemaId::Id(id), loaded.schema)))
}

fn plain_row<'a>(partition: i32, record: RecordRef<'a>, headers: &'a [Header<'a>]) -> Record<'a> {
    Record {
        partition,
        offset: record.offset(),
        time_ms: record.timestamp(),
        key: record.key_bytes(),
        headers,
        value: record.value_bytes(),
        reading: Reading::Plain,
    }
}

fn named<'a>(part: Part, bytes: Option<&'a [u8]>, headers: &[Header<'a>]) -> Option<Named<'a>> {
    let header = headers.iter().rfind(|(name, _)| *name == part.header().as_bytes());
    schemas::named(bytes?, header.and_then(|(_, value)| *value))
}

fn is_in_header(payload: Payload<'_>) -> bool {
    payload.indexes.is_some()
}

fn remember(schemas: &mut Schemas, id: SchemaId, answer: Answer) {
    if schemas.answers.len() == ANSWERS_MAX {
        schemas.answers.clear();
    }
    schemas.answers.insert(id, answer);
}

/// Adds the row. If the record is bad, returns why, and adds the row only if `keeps_bad` is set.
fn add(rows: &mut Rows, row: &Record<'_>, key: Reading<'_>, keeps_bad: bool) -> Result<Option<String>> {
    let cause = match row.reading {
        Reading::Bad { cause, .. } => cause.to_owned(),
        _ => match rows.push_with_key(row, key) {
            Err(columns::Error::BadRecord(cause)) => cause,
            pushed => return pushed.map(|()| None).map_err(of_columns),
        },
    };
    if keeps_bad {
        rows.push_bad(row, key, &cause).map_err(of_columns)?;
    }
    Ok(Some(printable(&cause)))
}
