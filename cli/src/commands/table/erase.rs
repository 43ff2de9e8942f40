//! `flowstone table erase`: erases keys from a table and from its history.

use super::lake::{Existing, patience};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::connect::registry::OtherRegistry;
use crate::failure::{Exit, Failure, Outcome};
use crate::input;
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Shown, counted, status};
use clap::Args;
use flowstone_erasure::Key;
use flowstone_table_client::erase::{Erased, Eraser};
use std::path::PathBuf;

const EXAMPLES: &str = "\
Examples:
  flowstone key erase accounts ada --wait           In the topic; a running writer repeats that in its table
  flowstone table erase accounts ada --in ./lake    In a table without a writer";

/// Erase all rows of some keys for good, after they were erased in the topic
///
/// It rewrites the files that have the keys, expires all earlier snapshots, and deletes their files. Writers may go on
/// meanwhile, but running queries may fail. A bucket's old versions of files are not reached.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    target: Existing,

    /// The keys, as for `flowstone key erase`
    #[arg(value_name = "KEY", required_unless_present = "keys_from")]
    record_keys: Vec<String>,

    /// Read keys from this file, one on each line
    #[arg(long, value_name = "FILE")]
    keys_from: Option<PathBuf>,

    /// The file is CSV, and the keys are below this heading
    #[arg(long, value_name = "NAME", requires = "keys_from")]
    column: Option<String>,

    /// The keys are exact bytes, in base64
    #[arg(long)]
    base64: bool,

    /// End with the exit code 3 if any key had no row. The other keys are still erased
    #[arg(long)]
    fail_if_not_found: bool,

    /// Ask no cluster: do not search the topic, and decode no keys that have a schema
    #[arg(long)]
    offline: bool,

    /// Count the rows, but change nothing
    #[arg(long)]
    dry_run: bool,

    /// Do not ask for confirmation. Required without a terminal
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    registry: OtherRegistry,
}

impl EraseArgs {
    fn keys(&self) -> Outcome<Vec<Key>> {
        let mut texts = self.record_keys.clone();
        if let Some(path) = &self.keys_from {
            let file = input::keys::read(path, self.column.as_deref())?;
            say(format_args!("{}", file.account.summary()));
            for warning in file.account.warnings() {
                say(format_args!("warning: {warning}"));
            }
            texts.extend(file.keys);
        }
        let mut seen = std::collections::HashSet::new();
        let key = |text: &String| if self.base64 { Key::base64(text) } else { Ok(Key::text(text)) };
        texts.iter().filter(|text| seen.insert(*text)).map(key).collect::<Result<_, _>>().map_err(Failure::usage)
    }
}

impl Shown for Erased {
    fn table(&self, _wide: bool) -> String {
        String::new()
    }

    fn name(&self) -> String {
        String::new()
    }
}

pub(super) async fn run(args: &EraseArgs, common: &Common) -> Outcome {
    let keys = args.keys()?;
    let (table, version) = args.target.open().await?;
    let name = &args.target.table;
    if !args.dry_run {
        if !args.yes && !would_ask(args.yes) {
            return Err(Failure::usage(
                "nothing was erased: that cannot be undone, so without a terminal it needs --yes",
            ));
        }
        let keys = counted(keys.len() as u64, "key");
        confirm(&format!("Erase {keys} from the table {name} permanently, and all its earlier snapshots?"), args.yes)?;
    }
    let unasked = |failure: Failure| failure.context("nothing was erased, and only --offline works without the topic");
    let client = if args.offline { None } else { Some(connect(common).await.map_err(unasked)?) };
    let registry = client.as_ref().map(|client| common.registry(&args.registry, client)).transpose()?;
    let mut eraser = Eraser::new(table, &keys, registry, patience(common));
    if let Some(client) = &client {
        status::during("searching the topic", eraser.search_topic(client)).await.map_err(|why| unasked(why.into()))?;
    }
    let work = async { if args.dry_run { eraser.count().await } else { eraser.erase().await } };
    let erased = status::during("searching the table's files", work).await;
    let incomplete = if args.dry_run { "the erasure would not be complete" } else { "the erasure is not complete" };
    let erased = erased.map_err(|why| Failure::from(why).context(incomplete))?;
    for (key, _) in keys.iter().zip(&erased.rows).filter(|(_, rows)| **rows == 0 && erased.unread_files == 0) {
        say(format_args!(
            "warning: the table had no row of key `{key}`; check its spelling, or give its bytes with --base64"
        ));
    }
    let rows = counted(erased.rows.iter().sum(), "row");
    let files = counted(erased.files, "file");
    let verb = if args.dry_run { "dry run: would erase" } else { "erased" };
    say(format_args!("{verb} {rows} in {files} of the table {name}"));
    if version.metadata.location.starts_with("s3") {
        say(format_args!("note: a bucket with versioning keeps deleted files until its own rules remove them"));
    }
    output::print_done(common.output, &erased)?;
    if !erased.unreached.is_empty() {
        return Err(Failure::failed(format!("{incomplete}: {}; then erase again", erased.unreached.join("; "))));
    }

    let not_found = erased.rows.iter().filter(|rows| **rows == 0).count() as u64;
    if args.fail_if_not_found && not_found > 0 {
        return Err(Failure::new(Exit::NotFound, format!("the table had no row of {}", counted(not_found, "key"))));
    }
    Ok(())
}
