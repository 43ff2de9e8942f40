//! Finds the version of a subject that has a client's schema, also where the client spells it differently.

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::schemas::table::{SchemaTable, Version};
use flowstone_protocol::Error;
use flowstone_protocol::internal::SchemaValue;
use flowstone_schemas::json::{Json, Kind};
use flowstone_schemas::limits::LEVELS_MAX;
use flowstone_schemas::names::AvroTypes;
use flowstone_schemas::{Format, MapSpelling};

use crate::candidate::{Candidate, Normalizer};
use crate::parser::Parser;
use crate::sources::Sources;

/// The property of `metadata` in which Confluent's registry stores the number of some versions.
const VERSION_PROPERTY: &str = "confluent:version";

/// What counts as the same schema.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search<'a> {
    pub(crate) subject: &'a str,
    pub(crate) normalizer: Normalizer,
    /// The client cannot register its own spelling, so any version that can serve it counts.
    pub(crate) is_lookup: bool,
    /// The client writes `map<K, V>`, but counts the entries of maps.
    pub(crate) counts_entries: bool,
    pub(crate) deleted: bool,
}

impl Search<'_> {
    /// Returns the best version for `candidate`. One that is not deleted is preferred.
    pub(crate) async fn run(
        self,
        parser: &Parser,
        table: &Published<SchemaTable>,
        candidate: &Candidate,
    ) -> Result<Option<Version>, Error> {
        for deleted in [false].into_iter().chain(self.deleted.then_some(true)) {
            let search = Self { deleted, ..self };
            if let Some(found) = table.with(|table| search.by_identity(table, candidate)) {
                return Ok(Some(found));
            }
            if let Some(found) = search.by_avro_types(parser, table, candidate).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// If `candidate` is Java's form of a file, and the subject lists only the file, returns the file's version.
    pub(crate) fn file_of_java_form(self, table: &SchemaTable, candidate: &Candidate) -> Option<Version> {
        let forms = candidate.map_forms.as_ref()?;
        let counts_entries = forms.spelling == MapSpelling::Entries && self.normalizer != Normalizer::Client;
        let listed = |form| Self { deleted: false, ..self }.by_form(table, form, |_| true);
        if !self.is_lookup || !counts_entries || listed(&forms.with_entries).is_some() {
            return None;
        }
        listed(candidate.plain(self.normalizer))
    }

    fn ignores_order(self) -> bool {
        self.is_lookup || self.normalizer != Normalizer::Nobody
    }

    /// Returns the best version that has `form`, among those that are usable.
    pub(crate) fn by_form(
        self,
        table: &SchemaTable,
        form: &SchemaValue,
        is_usable: fn(&SchemaValue) -> bool,
    ) -> Option<Version> {
        let find = |matches: &dyn Fn(&SchemaValue) -> bool| {
            table.find(self.subject, self.deleted, &|stored| matches(stored) && is_usable(stored))
        };
        find(&|stored| stored.identity == form.identity)
            .or_else(|| find(&|stored| self.ignores_order() && stored.normalized_identity == form.normalized_identity))
            .or_else(|| find(&|stored| is_numbered_copy(stored, form)))
    }

    fn by_identity(self, table: &SchemaTable, candidate: &Candidate) -> Option<Version> {
        let find = |matches: &dyn Fn(&SchemaValue) -> bool| table.find(self.subject, self.deleted, matches);
        let ignores_order = self.ignores_order();
        let find_form = |form: &SchemaValue, is_usable: fn(&SchemaValue) -> bool| self.by_form(table, form, is_usable);
        // A registration prefers the text as it was sent, even if it would store the normalized one.
        let plain = if self.is_lookup { candidate.plain(self.normalizer) } else { &candidate.as_given };
        let Some(forms) = &candidate.map_forms else {
            return find_form(plain, |_| true)
                .or_else(|| find(&|it| ignores_order && it.identity == candidate.normalized.identity));
        };
        let any = |form: &SchemaValue| find_form(form, |_| true);
        match (forms.spelling, self.normalizer) {
            (MapSpelling::Entries, Normalizer::Client) => any(&forms.maps_last).or_else(|| any(plain)),
            // STORED(0.3.0): It stored this spelling as `map<K, V>`, and its producers must still find that.
            (MapSpelling::Entries, _) => any(&forms.with_entries)
                .or_else(|| find_form(plain, |it| !it.has_maps_as_sent).filter(|_| self.is_lookup)),
            (MapSpelling::Short, _) if !self.counts_entries => any(plain),
            _ => any(&forms.with_entries).or_else(|| any(plain)),
        }
    }

    /// Finds an Avro schema that takes from references what `candidate` writes out, as Java's generated classes do. A
    /// lookup also finds the reverse. A registration does not, so that a subject can move to references.
    async fn by_avro_types(
        self,
        parser: &Parser,
        table: &Published<SchemaTable>,
        candidate: &Candidate,
    ) -> Result<Option<Version>, Error> {
        if candidate.schema.format() != Format::Avro {
            return Ok(None);
        }
        let given = &candidate.as_given;
        let may_match = |it: &SchemaValue| {
            it.references.len() != given.references.len()
                && (self.is_lookup || given.references.is_empty())
                && has_same_extras(it, given)
        };
        let versions: Vec<Version> = table.with(|table| {
            let latest_first = table.versions(self.subject, self.deleted).rev();
            latest_first.filter(|(_, version)| table.schema(version.id).is_ok_and(|it| may_match(it))).collect()
        });
        for version in versions {
            let Ok(stored) = table.with(|table| Sources::of(table, version.1.id)) else { continue };
            let (text, referenced) = (given.text.clone(), candidate.sources.referenced());
            let is_same = move || {
                AvroTypes::of(&text, &referenced)
                    .is_ok_and(|given| AvroTypes::of(&stored.text, &stored.referenced()) == Ok(given))
            };
            if parser.run(is_same).await? {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }
}

/// Returns whether `stored` is `given` with the [`VERSION_PROPERTY`] added.
fn is_numbered_copy(stored: &SchemaValue, given: &SchemaValue) -> bool {
    stored.metadata != given.metadata
        && stored.text == given.text
        && stored.references == given.references
        && has_same_extras(stored, given)
}

/// Compares the formats, rules and metadata.
fn has_same_extras(stored: &SchemaValue, given: &SchemaValue) -> bool {
    stored.format == given.format
        && stored.rule_set == given.rule_set
        && (stored.metadata == given.metadata || without_version(&stored.metadata) == given.metadata)
}

/// Returns stored metadata without the [`VERSION_PROPERTY`]; empty if nothing else is in it.
pub(crate) fn without_version(metadata: &str) -> String {
    let parsed = metadata.contains(VERSION_PROPERTY).then(|| Json::parse(metadata, LEVELS_MAX));
    let Some(Ok(Json { kind: Kind::Object(mut members), .. })) = parsed else { return metadata.to_owned() };
    members.retain_mut(|(name, value)| match &mut value.kind {
        Kind::Object(properties) if name == "properties" => {
            properties.retain(|(name, _)| name != VERSION_PROPERTY);
            !properties.is_empty()
        }
        _ => true,
    });
    if members.is_empty() { String::new() } else { Json::from(Kind::Object(members)).to_string() }
}
