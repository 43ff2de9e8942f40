//! `flowstone schema diff`: shows the lines in which two versions of a subject differ.

use super::text::{difference, readable};
use super::version;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Shown};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flowstone_basics::text::printable;
use flowstone_client::schemas::{GetVersion, LATEST, Source};
use serde::Serialize;

#[derive(Args, Debug)]
pub(crate) struct DiffArgs {
    /// Name of the subject
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: String,
    /// The first version [default: the one before the latest]
    #[arg(value_parser = version)]
    old: Option<i32>,
    /// The second version [default: the latest]
    #[arg(value_parser = version)]
    new: Option<i32>,
}

/// Output of `schema diff`.
#[derive(Serialize)]
struct Difference {
    subject: String,
    old: i32,
    new: i32,
    /// The hunks, as `diff -u` prints them.
    lines: Vec<String>,
}

pub(super) async fn run(args: DiffArgs, common: &Common) -> Outcome {
    let (DiffArgs { subject, old, new }, schemas) = (args, connect(common).await?.schemas());
    let old = match old {
        Some(old) => old,
        None => match &schemas.versions(&subject, false).await?[..] {
            [.., before, _] => before.version,
            _ => return Err(Failure::new(Exit::NotFound, format!("{subject} has only one version to compare"))),
        },
    };
    let request = |number| GetVersion::new(&subject, number).deleted(number != LATEST);
    let (old, new) = (request(old), request(new.unwrap_or(LATEST)));
    let (old, new) = (schemas.get_version(old).await?, schemas.get_version(new).await?);
    let lines = difference(&identity(&old.source), &identity(&new.source));
    let (old, new) = (old.version.version, new.version.version);
    if lines.is_empty() {
        say(format_args!("versions {old} and {new} of {subject} do not differ"));
    }
    output::print(common.output, &Difference { subject, old, new, lines })
}

/// Returns the schema's text, followed by all else in which two schemas can differ.
fn identity(source: &Source) -> String {
    let mut lines = vec![readable(source).trim_end().to_owned(), format!("format: {}", source.format)];
    lines.extend(source.references.iter().map(|it| format!("reference: {}={}:{}", it.name, it.subject, it.version)));
    let parts = [("metadata", &source.metadata), ("rules", &source.rule_set)];
    lines.extend(parts.iter().filter(|(_, json)| !json.is_empty()).map(|(name, json)| format!("{name}: {json}")));
    lines.join("\n")
}

impl Shown for Difference {
    fn table(&self, _wide: bool) -> String {
        let Difference { subject, old, new, lines } = self;
        let lines = Vec::from_iter(lines.iter().map(|line| printable(line))).join("\n");
        if lines.is_empty() {
            lines
        } else {
            format!("--- {subject} version {old}\n+++ {subject} version {new}\n{lines}")
        }
    }

    fn name(&self) -> String {
        self.subject.clone()
    }
}
