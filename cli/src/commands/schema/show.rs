//! `flowstone schema get` and `list`: print a schema, the subjects, or the versions of a subject.

use super::text::readable;
use super::version;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, Format, List, Row, Shown};
use crate::values::moment;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flowstone_basics::text::printable;
use flowstone_client::schemas::{GetSchema, GetVersion, Guid, LATEST, ListSubjects, SchemaVersion, Source, Subject};
use serde::Serialize;

#[derive(Args, Debug)]
pub(crate) struct GetArgs {
    /// Name of the subject
    #[arg(required_unless_present = "id", value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// The version, which may be a deleted one [default: latest]
    #[arg(long, value_parser = version)]
    version: Option<i32>,
    /// The id or GUID that a record names, instead of a subject
    #[arg(long, value_parser = id, conflicts_with_all = ["subject", "version"])]
    id: Option<GetSchema>,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// List the versions of this subject
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Also list what is deleted, but not permanently
    #[arg(long)]
    deleted: bool,
}

/// Output of `schema get`.
#[derive(Serialize)]
struct Found {
    id: i32,
    guid: String,
    format: &'static str,
    /// The version that was asked for. For an id, all that have it.
    versions: Vec<VersionRow>,
    references: Vec<ReferenceRow>,
    metadata: serde_json::Value,
    rule_set: serde_json::Value,
    /// The text as it is stored.
    schema: String,
    #[serde(skip)]
    readable: String,
}

#[derive(Serialize)]
struct ReferenceRow {
    name: String,
    subject: String,
    version: i32,
}

#[derive(Serialize)]
struct VersionRow {
    subject: String,
    version: i32,
    id: i32,
    format: &'static str,
    deleted: bool,
    created_at_ms: i64,
    guid: String,
}

/// The fields of the latest version are `None` for a subject that has only settings.
#[derive(Serialize)]
struct SubjectRow {
    subject: String,
    format: Option<&'static str>,
    latest_version: Option<i32>,
    latest_id: Option<i32>,
    versions: u32,
    deleted_versions: u32,
    /// The subject's own level; `None` if it has none, or if the user may not read it. The same holds for `mode`.
    compatibility: Option<&'static str>,
    mode: Option<&'static str>,
}

fn id(text: &str) -> Result<GetSchema, String> {
    let by_guid = Guid::parse(text).map(GetSchema::by_guid);
    by_guid.or(text.parse().ok().map(GetSchema::by_id)).ok_or_else(|| "write a number, or a GUID".to_owned())
}

pub(super) async fn get(args: GetArgs, common: &Common) -> Outcome {
    let schemas = connect(common).await?.schemas();
    let found = if let Some(request) = args.id {
        let schema = schemas.get(request.with_versions(true)).await?;
        Found::new(schema.id, schema.guid, schema.source, schema.versions)
    } else {
        let number = args.version.unwrap_or(LATEST);
        let request = GetVersion::new(args.subject.unwrap_or_default(), number).deleted(number != LATEST);
        let found = schemas.get_version(request).await?;
        Found::new(found.version.id, found.version.guid, found.source, vec![found.version])
    };
    // The schema alone goes to stdout, so that it can be saved as a file.
    if common.output == Format::Table {
        say(format_args!("{}", found.heading()));
    }
    output::print(common.output, &found)
}

pub(super) async fn list(args: ListArgs, common: &Common) -> Outcome {
    let schemas = connect(common).await?.schemas();
    if let Some(subject) = args.subject {
        let versions = schemas.versions(&subject, args.deleted).await?;
        return output::print(common.output, &List(versions.into_iter().map(VersionRow::of).collect()));
    }
    let subjects = schemas.subjects(ListSubjects::default().deleted(args.deleted)).await?;
    output::print(common.output, &List(subjects.into_iter().map(SubjectRow::of).collect()))
}

impl Found {
    fn new(id: i32, guid: Guid, source: Source, versions: Vec<SchemaVersion>) -> Self {
        let (readable, json) =
            (readable(&source), |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap_or_default());
        let references = source.references.into_iter();
        Found {
            id,
            guid: guid.to_string(),
            format: source.format.as_str(),
            versions: versions.into_iter().map(VersionRow::of).collect(),
            references: references
                .map(|it| ReferenceRow { name: it.name, subject: it.subject, version: it.version })
                .collect(),
            metadata: json(&source.metadata),
            rule_set: json(&source.rule_set),
            schema: source.text,
            readable,
        }
    }

    fn heading(&self) -> String {
        let mut parts = vec![format!("{} schema with the id {}", self.format, self.id)];
        for VersionRow { subject, version, deleted, .. } in &self.versions {
            parts.push(format!("version {version} of {subject}{}", if *deleted { " (deleted)" } else { "" }));
        }
        parts.extend(self.references.iter().map(|it| format!("reference {}={}:{}", it.name, it.subject, it.version)));
        printable(&parts.join("; "))
    }
}

impl Shown for Found {
    fn table(&self, wide: bool) -> String {
        if wide { format!("{}; GUID {}\n{}", self.heading(), self.guid, self.readable) } else { self.readable.clone() }
    }

    fn name(&self) -> String {
        self.id.to_string()
    }
}

impl VersionRow {
    fn of(version: SchemaVersion) -> Self {
        let SchemaVersion { subject, version, id, guid, format, deleted, created_at, .. } = version;
        Self {
            subject,
            version,
            id,
            format: format.as_str(),
            deleted,
            created_at_ms: created_at,
            guid: guid.to_string(),
        }
    }
}

impl Row for VersionRow {
    const HEADINGS: &'static [&'static str] = &["VERSION", "ID", "FORMAT", "DELETED", "CREATED", "GUID"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let (version, id, deleted) = (self.version.to_string(), self.id.to_string(), self.deleted.to_string());
        vec![version, id, self.format.to_owned(), deleted, moment::rfc3339(self.created_at_ms), self.guid.clone()]
    }

    fn name(&self) -> String {
        self.version.to_string()
    }
}

impl SubjectRow {
    fn of(subject: Subject) -> Self {
        let (latest, settings) = (subject.latest.as_ref(), subject.settings.unwrap_or_default());
        Self {
            format: latest.map(|it| it.format.as_str()),
            latest_version: latest.map(|it| it.version),
            latest_id: latest.map(|it| it.id),
            versions: subject.versions,
            deleted_versions: subject.deleted_versions,
            compatibility: settings.compatibility.map(|it| it.as_str()),
            mode: settings.mode.map(|it| it.as_str()),
            subject: subject.name,
        }
    }
}

impl Row for SubjectRow {
    const HEADINGS: &'static [&'static str] =
        &["SUBJECT", "FORMAT", "LATEST", "ID", "VERSIONS", "DELETED", "OWN-COMPATIBILITY", "OWN-MODE"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        let (word, number) =
            (|it: Option<&str>| it.unwrap_or("-").to_owned(), |it: Option<i32>| output::numbers(it.as_slice()));
        vec![
            self.subject.clone(),
            word(self.format),
            number(self.latest_version),
            number(self.latest_id),
            self.versions.to_string(),
            self.deleted_versions.to_string(),
            word(self.compatibility),
            word(self.mode),
        ]
    }

    fn name(&self) -> String {
        self.subject.clone()
    }
}
