//! `flowstone schema push`: registers the files of a folder, or checks them all against the registry.

use super::folder::{self, File};
use super::register::warn;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Row, Shown};
use clap::Args;
use flowstone_basics::text::printable;
use flowstone_client::schemas::{CheckSchema, GetVersion, LATEST, Mode, Reference, RegisterSchema, Schemas, Source};
use flowstone_client::{Error, ErrorCode};
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

#[derive(Args, Debug)]
pub(crate) struct PushArgs {
    /// The folder; the paths of Protobuf's imports begin in it
    folder: PathBuf,
    /// Also register a file of the folder in this subject, such as TOPIC-value
    #[arg(long = "subject", value_name = "SUBJECT=FILE", value_parser = assignment)]
    subjects: Vec<(String, String)>,
    /// Leave out this file or subfolder
    #[arg(long, value_name = "PATH")]
    exclude: Vec<PathBuf>,
    /// Store the normalized forms
    #[arg(long)]
    normalize: bool,
    /// Check all files against the registry, and store nothing; needs no permission to write
    #[arg(long)]
    dry_run: bool,
}

impl PushArgs {
    /// Returns a path in the folder. The user may have written it with the folder in front.
    fn inside<'a>(&self, path: &'a Path) -> &'a Path {
        let path = path.strip_prefix(&self.folder).ok().filter(|it| self.folder.join(it).exists()).unwrap_or(path);
        path.strip_prefix(".").unwrap_or(path)
    }
}

/// Output of the command.
#[derive(Serialize)]
struct Pushed {
    dry_run: bool,
    schemas: Vec<Entry>,
}

/// The result for one file in one subject.
#[derive(Serialize)]
struct Entry {
    file: String,
    subject: String,
    /// `new`, `unchanged` or `failed`.
    result: &'static str,
    /// The version and id are `None` unless the subject has the schema now.
    version: Option<i32>,
    id: Option<i32>,
    error: Option<String>,
    warnings: Vec<String>,
}

/// A schema that the registry has accepted.
struct Accepted {
    is_new: bool,
    /// Its version and id; `None` if it is new in a dry run.
    stored: Option<(i32, i32)>,
    warnings: Vec<String>,
}

enum Stop {
    /// This file fails, and the others go on.
    File(String),
    /// The registry cannot be used.
    All(Error),
}

struct Push<'a> {
    args: &'a PushArgs,
    schemas: Schemas,
    files: &'a [File],
    order: &'a [usize],
    /// For the index of each accepted file, its version in its own subject; `None` if it is new in a dry run.
    versions: HashMap<usize, Option<i32>>,
}

pub(super) async fn run(args: PushArgs, common: &Common) -> Outcome {
    let excluded = Vec::from_iter(args.exclude.iter().map(|path| args.inside(path)));
    let mut files = folder::read(&args.folder, &excluded)?;
    let order = folder::order(&mut files);
    let targets = targets(&args, &files, &order)?;
    let schemas = connect(common).await?.schemas();
    let mut push = Push { args: &args, schemas, files: &files, order: &order, versions: HashMap::new() };
    let mut entries = Vec::new();
    for (subject, index) in targets {
        let (file, subject) = (files[index].path.clone(), subject.to_owned());
        entries.push(match push.one(&subject, index).await {
            Ok(Accepted { is_new, stored, warnings }) => {
                let ((version, id), result) = (stored.unzip(), if is_new { "new" } else { "unchanged" });
                if subject == files[index].subject {
                    push.versions.insert(index, version);
                    warn(&file, &warnings);
                }
                Entry { file, subject, result, version, id, error: None, warnings }
            }
            Err(Stop::File(why)) => {
                say(format_args!("error: {file}: {}", printable(&why)));
                Entry {
                    file,
                    subject,
                    result: "failed",
                    version: None,
                    id: None,
                    error: Some(why),
                    warnings: Vec::new(),
                }
            }
            Err(Stop::All(error)) => return Err(Failure::from(error).context(format_args!("stopped at {file}"))),
        });
    }
    let [new, unchanged, failed] =
        ["new", "unchanged", "failed"].map(|result| entries.iter().filter(|it| it.result == result).count());
    let summary =
        format!("{}{new} new, {unchanged} unchanged, {failed} failed", if args.dry_run { "dry run: " } else { "" });
    let printed = output::print(common.output, &Pushed { dry_run: args.dry_run, schemas: entries });
    // A closed stdout must not turn the verdict into exit code 0.
    if failed > 0 {
        return Err(Failure::failed(summary));
    }
    say(format_args!("{summary}"));
    printed
}

/// Returns each subject with the index of its file, in the order of registration.
fn targets<'a>(args: &'a PushArgs, files: &'a [File], order: &[usize]) -> Outcome<Vec<(&'a str, usize)>> {
    let folder = args.folder.display();
    if files.is_empty() {
        return Err(Failure::usage(format!("{folder} has no .proto, .avsc or .json file")));
    }
    let mut targets = Vec::from_iter(order.iter().map(|index| (files[*index].subject.as_str(), *index)));
    for (subject, path) in &args.subjects {
        let index = files.iter().position(|it| Path::new(&it.path) == args.inside(Path::new(path)));
        let index = index.ok_or_else(|| {
            Failure::usage(format!("{folder} has no schema {path}; write its path inside the folder"))
        })?;
        if !targets.contains(&(subject, index)) {
            targets.push((subject, index));
        }
    }
    let is_needed = |index: usize| {
        files.iter().flat_map(|it| &it.uses).any(|(_, used)| *used == Some(index))
            || args.subjects.iter().any(|(_, path)| args.inside(Path::new(path)) == Path::new(&files[index].path))
    };
    targets.retain(|(_, index)| {
        let is_left_out = folder::is_other_json(&files[*index]) && !is_needed(*index);
        if is_left_out {
            say(format_args!("note: {} is left out; if it is a JSON Schema, give it a `$schema`", files[*index].path));
        }
        !is_left_out
    });
    let mut taken = HashMap::new();
    for (subject, index) in &targets {
        if let Some(other) = taken.insert(subject, &files[*index].path) {
            let path = &files[*index].path;
            return Err(Failure::usage(format!(
                "both {other} and {path} would be the subject {subject}; --exclude one of them"
            )));
        }
    }
    Ok(targets)
}

impl Push<'_> {
    async fn one(&self, subject: &str, index: usize) -> Result<Accepted, Stop> {
        let file = &self.files[index];
        let source = file.source.clone().map_err(Stop::File)?;
        if let Some(failed) = file.uses.iter().filter_map(|it| it.1).find(|it| !self.versions.contains_key(it)) {
            return Err(Stop::File(format!("it uses {}, which has failed", self.files[failed].path)));
        }
        let reached = folder::reached(self.files, index).map_err(Stop::File)?;
        if reached.values().flatten().any(|it| self.is_pending(*it)) {
            return self.check(subject, source, &reached).await;
        }
        let mut complete = source.clone();
        for (name, used) in &file.uses {
            complete.references.extend(self.reference(name, *used).await?);
        }
        // The folder says what is current, so a file that was changed back becomes the latest version again.
        let request = RegisterSchema::new(subject, complete).version(LATEST).normalize(self.args.normalize);
        match self.schemas.register(request.validate_only(self.args.dry_run)).await {
            Ok(it) => {
                let stored = (!it.created || !self.args.dry_run).then_some((it.version.version, it.version.id));
                Ok(Accepted { is_new: it.created, stored, warnings: it.warnings })
            }
            Err(error) if self.args.dry_run && error.code() == ErrorCode::PermissionDenied => {
                self.check(subject, source, &reached).await
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether a file is accepted, but has no version because this is a dry run.
    fn is_pending(&self, index: usize) -> bool {
        self.versions.get(&index) == Some(&None)
    }

    /// Checks a new version in a dry run. It sends the texts of the `reached` files that have no version yet.
    async fn check(
        &self,
        subject: &str,
        mut source: Source,
        reached: &BTreeMap<&str, Option<usize>>,
    ) -> Result<Accepted, Stop> {
        for (name, used) in reached {
            source.references.extend(self.reference(name, *used).await?);
        }
        let mut pending = Vec::from_iter(
            reached.iter().filter_map(|(name, used)| Some((*name, used.filter(|it| self.is_pending(*it))?))),
        );
        pending.sort_by_cached_key(|(_, index)| self.order.iter().position(|it| it == index));
        let mut request = CheckSchema::new(subject, source);
        for (name, index) in pending {
            request = request.supply(name, self.files[index].source.clone().map_err(Stop::File)?.text);
        }
        let verdict = self.schemas.check(request).await?;
        if !verdict.reasons.is_empty() {
            let (level, reasons) = (verdict.compatibility, verdict.reasons.join(". Also, "));
            return Err(Stop::File(format!(
                "the schema is incompatible with the subject `{subject}`, whose level is {level}: {reasons}"
            )));
        }
        match self.schemas.settings(Some(subject)).await.map(|it| it.effective.mode) {
            Ok(mode) if mode != Mode::ReadWrite => Err(Stop::File(format!(
                "the subject `{subject}` is in the mode {mode}; `flowstone schema mode` changes that"
            ))),
            Err(error) if error.code() != ErrorCode::PermissionDenied => Err(error.into()),
            _ => Ok(Accepted { is_new: true, stored: None, warnings: verdict.warnings }),
        }
    }

    /// Returns the registered version for a name. A name that the folder lacks means the subject with that name. If
    /// there is none, the registry will report the line that needs it.
    async fn reference(&self, name: &str, file: Option<usize>) -> Result<Option<Reference>, Error> {
        if let Some(index) = file {
            let version = self.versions.get(&index).copied().flatten();
            return Ok(version.map(|version| Reference::new(name, &self.files[index].subject, version)));
        }
        match self.schemas.get_version(GetVersion::new(name, LATEST)).await {
            Ok(found) => Ok(Some(Reference::new(name, name, found.version.version))),
            Err(error) if matches!(error.code(), ErrorCode::UnknownSubject | ErrorCode::InvalidSubject) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        match error.code() {
            ErrorCode::InvalidSchema
            | ErrorCode::IncompatibleSchema
            | ErrorCode::InvalidSubject
            | ErrorCode::SchemaTooLarge
            | ErrorCode::MessageTooLarge
            | ErrorCode::SchemaChangeRefused
            | ErrorCode::PermissionDenied => Self::File(error.to_string()),
            _ => Self::All(error),
        }
    }
}

fn assignment(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(subject, file)| !subject.is_empty() && !file.is_empty());
    let (subject, file) = parts.ok_or("write SUBJECT=FILE, as in orders-value=shop/order.proto")?;
    Ok((subject.to_owned(), file.to_owned()))
}

impl Row for Entry {
    const HEADINGS: &'static [&'static str] = &["FILE", "SUBJECT", "RESULT", "VERSION", "ID"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let [version, id] = [self.version, self.id].map(|it| output::numbers(it.as_slice()));
        vec![self.file.clone(), self.subject.clone(), self.result.to_owned(), version, id]
    }

    fn name(&self) -> String {
        self.subject.clone()
    }
}

impl Shown for Pushed {
    fn table(&self, wide: bool) -> String {
        output::table_of(&self.schemas, wide)
    }

    fn name(&self) -> String {
        Vec::from_iter(self.schemas.iter().map(Row::name)).join("\n")
    }
}
