//! `flowstone schema create` and `check`: add a file's schema to a subject, or find out whether it would be accepted.

use super::file::{FileArgs, with_imports};
use super::version;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Shown};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flowstone_basics::text::printable;
use flowstone_client::ErrorCode;
use flowstone_client::schemas::{CheckSchema, LATEST, RegisterSchema};
use serde::Serialize;

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the subject, such as TOPIC-value
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    #[command(flatten)]
    schema: FileArgs,
    /// Store the normalized form, in which the order of attributes, imports and options does not count
    #[arg(long)]
    normalize: bool,
    /// Make it the latest version even if an earlier version has it, to roll a change back
    #[arg(long)]
    latest: bool,
    /// Add it even if it is incompatible; that needs alter-configs on the subject
    #[arg(long)]
    force: bool,
    /// Make all checks, and store nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Name of the subject, such as TOPIC-value
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    #[command(flatten)]
    schema: FileArgs,
    /// Compare only with this version, or with `latest`
    #[arg(long, value_parser = version)]
    version: Option<i32>,
}

/// Output of `schema create`.
#[derive(Serialize)]
struct Created {
    subject: String,
    version: i32,
    /// `None` in a dry run for a schema that has no id yet.
    id: Option<i32>,
    /// False if the subject had the schema.
    created: bool,
    dry_run: bool,
}

/// Output of `schema check`.
#[derive(Serialize)]
struct Checked {
    subject: String,
    compatible: bool,
    compatibility: &'static str,
    reasons: Vec<String>,
}

pub(super) async fn create(args: CreateArgs, common: &Common) -> Outcome {
    let CreateArgs { subject, schema, normalize, latest, force, dry_run } = args;
    let (source, schemas) = (schema.read()?, connect(common).await?.schemas());
    let request = RegisterSchema::new(&subject, with_imports(source, &schemas).await?);
    let request = request.version(if latest { LATEST } else { 0 }).force(force);
    let registered = schemas.register(request.normalize(normalize).validate_only(dry_run)).await;
    let registered = registered.map_err(|error| refused(error, &schema))?;
    warn(&schema.name(), &registered.warnings);
    let (version, id, created) = (registered.version.version, registered.version.id, registered.created);
    match (created, dry_run) {
        (false, _) => say(format_args!("{subject} has this schema already: version {version}, id {id}")),
        (true, false) => say(format_args!("created version {version} of {subject}, with the id {id}")),
        (true, true) => say(format_args!("dry run: version {version} of {subject} would be created")),
    }
    let id = Some(id).filter(|id| *id != 0 || !created || !dry_run);
    output::print_done(common.output, &Created { subject, version, id, created, dry_run })
}

pub(super) async fn check(args: CheckArgs, common: &Common) -> Outcome {
    let CheckArgs { subject, schema, version } = args;
    let (source, schemas) = (schema.read()?, connect(common).await?.schemas());
    let request = CheckSchema::new(&subject, with_imports(source, &schemas).await?).version(version.unwrap_or(0));
    let verdict = schemas.check(request).await.map_err(|error| refused(error, &schema))?;
    warn(&schema.name(), &verdict.warnings);
    let (name, level, compatible) = (schema.name(), verdict.compatibility.as_str(), verdict.reasons.is_empty());
    if compatible {
        // A mistyped subject accepts every schema.
        match schemas.versions(&subject, false).await {
            Err(error) if error.code() == ErrorCode::UnknownSubject => say(format_args!(
                "warning: {name} is valid, but was not compared, because there is no subject {subject}"
            )),
            _ => say(format_args!("{name} is compatible with {subject} at the level {level}")),
        }
    }
    let checked = Checked { subject, compatible, compatibility: level, reasons: verdict.reasons };
    match output::print(common.output, &checked) {
        // A closed stdout must not turn the verdict into exit code 0.
        printed if compatible => printed,
        _ => Err(Failure::failed(format!("{name} is not compatible with {} at the level {level}", checked.subject))),
    }
}

pub(super) fn warn(file: &str, warnings: &[String]) {
    for warning in warnings {
        say(format_args!("warning: {file}: {}", printable(warning)));
    }
}

/// Puts the file's name before an error that has a line of it.
fn refused(error: flowstone_client::Error, schema: &FileArgs) -> Failure {
    match error.code() {
        ErrorCode::InvalidSchema => Failure::from(error).context(schema.name()),
        _ => error.into(),
    }
}

impl Shown for Created {
    fn table(&self, _wide: bool) -> String {
        let (version, id) = (self.version.to_string(), output::or_none(self.id));
        output::pairs([("subject", self.subject.clone()), ("version", version), ("id", id)])
    }

    fn name(&self) -> String {
        self.id.map(|id| id.to_string()).unwrap_or_default()
    }
}

impl Shown for Checked {
    fn table(&self, _wide: bool) -> String {
        self.reasons.iter().map(|reason| printable(reason) + "\n").collect()
    }

    fn name(&self) -> String {
        self.subject.clone()
    }
}
