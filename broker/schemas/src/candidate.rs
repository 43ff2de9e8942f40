//! Turns a schema that a client sent into what the registry stores, with its identity.

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use flowstone_coordination::schemas::table::SchemaTable;
use flowstone_protocol::internal::{SchemaReferenceValue, SchemaValue};
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_schemas::json::{Json, Kind};
use flowstone_schemas::limits::{LEVELS_MAX, REACHED_MAX, SCHEMA_BYTES_MAX};
use flowstone_schemas::{Form, MapSpelling, Schema, Strictness};
use prost::Message;

use crate::sources::{Sources, format_of, invalid};

/// Maximum length of a reference's name, in bytes.
const NAME_BYTES_MAX: usize = 1 << 10;

/// A schema whose references are resolved. It is not parsed yet.
#[derive(Debug)]
pub(crate) struct Unparsed {
    pub(crate) sources: Sources,
    /// Each with the identity of the schema that it names.
    references: Vec<(SchemaReferenceValue, Bytes)>,
    metadata: String,
    rule_set: String,
    strictness: Strictness,
}

/// A valid schema, in each form that the registry can store.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) schema: Schema,
    pub(crate) as_given: SchemaValue,
    pub(crate) normalized: SchemaValue,
    pub(crate) sources: Sources,
    /// For Protobuf in which a nested message follows a map.
    pub(crate) map_forms: Option<MapForms>,
}

/// Further forms of a schema whose message indexes depend on whether the entries of maps are counted. Java's deserializer
/// counts the messages that the stored text declares, so that text must declare what the writer has counted.
#[derive(Debug)]
pub(crate) struct MapForms {
    pub(crate) spelling: MapSpelling,
    pub(crate) with_entries: SchemaValue,
    normalized_with_entries: SchemaValue,
    pub(crate) maps_last: SchemaValue,
}

/// Who has asked for the normalized form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Normalizer {
    Nobody,
    /// The subject's setting. The writer does not know of it.
    Registry,
    /// The request. Java's serializer then does not count the entries of maps.
    Client,
}

impl Normalizer {
    pub(crate) fn of(in_request: bool, in_settings: bool) -> Self {
        match (in_request, in_settings) {
            (true, _) => Self::Client,
            (false, true) => Self::Registry,
            (false, false) => Self::Nobody,
        }
    }
}

impl Candidate {
    /// Returns the form with `map<K, V>`.
    pub(crate) fn plain(&self, normalizer: Normalizer) -> &SchemaValue {
        if normalizer == Normalizer::Nobody { &self.as_given } else { &self.normalized }
    }

    /// Returns the form in which all readers understand the sender's records.
    pub(crate) fn preferred(&self, normalizer: Normalizer) -> &SchemaValue {
        let Some(forms) = &self.map_forms else { return self.plain(normalizer) };
        match (forms.spelling, normalizer) {
            (MapSpelling::Entries, Normalizer::Client) => &forms.maps_last,
            (MapSpelling::Short, _) | (_, Normalizer::Client) => self.plain(normalizer),
            (_, Normalizer::Registry) => &forms.normalized_with_entries,
            (_, Normalizer::Nobody) => &forms.with_entries,
        }
    }

    /// Returns what may go wrong with records, if this schema is stored as `text`.
    pub(crate) fn warnings(&self, text: &str) -> Vec<String> {
        let mut warnings = self.schema.unchecked_parts();
        if let Some((name, _)) = self.schema.message_behind_map()
            && text.contains("map<")
            && (text == self.as_given.text || text == self.normalized.text)
        {
            warnings.push(format!(
                "the nested message `{name}` follows a map, and Java numbers such messages differently from other \
                 libraries; if it is sent as a record of its own, declare it at the top level"
            ));
        }
        warnings
    }
}

impl Unparsed {
    /// Only a lenient schema may refer to deleted versions.
    pub(crate) fn resolve(
        table: &SchemaTable,
        source: &pb::SchemaSource,
        strictness: Strictness,
    ) -> Result<Self, Error> {
        check_size(source.text.len() + source.metadata.len() + source.rule_set.len())?;
        let format = format_of(source.format)?;
        if source.references.len() > REACHED_MAX {
            return Err(invalid(format!("it has more than {REACHED_MAX} references")));
        }
        let mut references: Vec<(SchemaReferenceValue, Bytes)> = Vec::new();
        for pb::SchemaReference { name, subject, version } in &source.references {
            if name.is_empty() || name.len() > NAME_BYTES_MAX {
                return Err(invalid(format!("the name of a reference must have 1 to {NAME_BYTES_MAX} bytes")));
            }
            let unusable = |why: &str| invalid(format!("the reference `{name}` cannot be used: {why}"));
            let deleted = strictness == Strictness::Lenient && *version > 0;
            let (version, value) = table.version(subject, *version, deleted).map_err(|it| unusable(&it.message))?;
            let target = table.schema(value.id)?;
            if format_of(target.format)? != format {
                return Err(unusable(&format!("it is {}, not {format}", format_of(target.format)?)));
            }
            let reference = SchemaReferenceValue { name: name.clone(), subject: subject.clone(), version };
            match references.iter().find(|(earlier, _)| earlier.name == *name) {
                Some((earlier, _)) if *earlier == reference => {}
                Some(_) => return Err(unusable("it is given twice, with different versions")),
                None => references.push((reference, target.identity.clone())),
            }
        }
        let named: Vec<_> = references.iter().map(|(reference, _)| reference.clone()).collect();
        let format = source.format.max(pb::SchemaFormat::Avro.into());
        let sources = Sources::with(table, format, source.text.clone(), &named)?;
        Ok(Self {
            sources,
            references,
            metadata: source.metadata.clone(),
            rule_set: source.rule_set.clone(),
            strictness,
        })
    }

    pub(crate) fn references(&self) -> Vec<SchemaReferenceValue> {
        self.references.iter().map(|(reference, _)| reference.clone()).collect()
    }

    /// Call it on a thread of the [`Parser`](crate::parser::Parser).
    pub(crate) fn parse(mut self) -> Result<Candidate, Error> {
        let schema = self.sources.parse_as(self.strictness)?;
        self.metadata = sorted_object("metadata", &self.metadata)?;
        self.rule_set = sorted_object("ruleSet", &self.rule_set)?;
        let mut as_given = self.stored(schema.text(Form::Canonical))?;
        let spelling = schema.message_behind_map().map(|(_, spelling)| spelling);
        // The entries can take a text above the size limit. Only a sender that needs them is refused for that.
        let with_entries = match spelling.map(|_| self.stored(schema.text(Form::WithEntries))).transpose() {
            Err(_) if spelling != Some(MapSpelling::Entries) => None,
            stored => stored?.filter(|it| it.identity != as_given.identity),
        };
        self.references.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        let mut normalized = self.stored(schema.text(Form::Normalized))?;
        normalized.normalized_identity = self.stored(schema.text(Form::Sought))?.identity;
        as_given.normalized_identity = normalized.normalized_identity.clone();
        let map_forms = match spelling.zip(with_entries) {
            Some((spelling, mut with_entries)) => {
                // These forms number their messages in other ways, so a search for the normalized form must not find them.
                let apart = |form| {
                    self.stored(schema.text(form))
                        .map(|it| SchemaValue { normalized_identity: it.identity.clone(), ..it })
                };
                let (normalized_with_entries, maps_last) =
                    (apart(Form::NormalizedWithEntries)?, apart(Form::MapsLast)?);
                with_entries.normalized_identity = normalized_with_entries.identity.clone();
                Some(MapForms { spelling, with_entries, normalized_with_entries, maps_last })
            }
            None => None,
        };
        Ok(Candidate { schema, as_given, normalized, sources: self.sources, map_forms })
    }

    fn stored(&self, text: String) -> Result<SchemaValue, Error> {
        // The printed text must be accepted when it is read again.
        check_size(text.len())?;
        let (metadata, rule_set) = (self.metadata.clone(), self.rule_set.clone());
        let (format, references) = (self.sources.format, self.references());
        let value = SchemaValue { format, text, references, metadata, rule_set, ..SchemaValue::default() };
        let mut hash = Context::new(&SHA256);
        hash.update(&value.encode_to_vec());
        // After permanent deletions, a subject's version can be another schema.
        self.references.iter().for_each(|(_, identity)| hash.update(identity));
        Ok(SchemaValue { identity: Bytes::copy_from_slice(hash.finish().as_ref()), ..value })
    }
}

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes <= SCHEMA_BYTES_MAX {
        return Ok(());
    }
    let what = format!("the schema has {bytes} bytes, above the limit of {SCHEMA_BYTES_MAX}");
    Err(Error::new(ErrorCode::SchemaTooLarge, what + "; move parts of it into references"))
}

/// Returns `text`, a JSON object, with sorted members and without those that are null. Empty if no member is left.
fn sorted_object(name: &str, text: &str) -> Result<String, Error> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let mut json = Json::parse(text, LEVELS_MAX).map_err(|error| invalid(format!("invalid `{name}`: {error}")))?;
    json.sort();
    drop_nulls(&mut json);
    match &json.kind {
        Kind::Null => Ok(String::new()),
        Kind::Object(members) if members.is_empty() => Ok(String::new()),
        Kind::Object(_) => Ok(json.to_string()),
        _ => Err(invalid(format!("`{name}` must be a JSON object"))),
    }
}

/// Clients differ in whether they send unset fields as null.
fn drop_nulls(json: &mut Json) {
    match &mut json.kind {
        Kind::Array(items) => items.iter_mut().for_each(drop_nulls),
        Kind::Object(members) => {
            members.retain(|(_, value)| value.kind != Kind::Null);
            members.iter_mut().for_each(|(_, value)| drop_nulls(value));
        }
        _ => {}
    }
}

/// Returns a stored schema as clients get it.
pub(crate) fn source_of(schema: &SchemaValue) -> pb::SchemaSource {
    let references = schema.references.iter().map(|it| pb::SchemaReference {
        name: it.name.clone(),
        subject: it.subject.clone(),
        version: it.version,
    });
    pb::SchemaSource {
        format: schema.format,
        text: schema.text.clone(),
        references: references.collect(),
        metadata: schema.metadata.clone(),
        rule_set: schema.rule_set.clone(),
    }
}
