//! The commands of `flowstone streams`: they show, check and repair what apps keep in a cluster. They are no part of the
//! crate's API.
//!
//! Results go to stdout, everything else to stderr. The operations are in [`admin`](crate::admin).

mod output;
mod tables;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use flowstone_basics::units::duration::{self, BareNumber};
use flowstone_client::Client;

use crate::admin::resume::{At, Wanted};
use crate::admin::verify::Verdict;
use crate::admin::{Access, Outcome, describe, get, lag, list, reset, resume, verify};

pub use crate::admin::{Exit, Failure};
use output::print;
pub use output::{Format, say};

pub const EXAMPLES: &str = "\
Examples:
  flowstone streams list                              the apps of the cluster
  flowstone streams lag word-count                    the lag, and for whom windows wait
  flowstone streams get word-count words hello        the committed count of one word
  flowstone streams resume word-count --at state      undo a `flowstone group seek`
  flowstone streams reset word-count --dry-run        what starting over would delete";

/// Show, check and repair stream processing apps
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub enum Command {
    /// List the apps, with their members and lag
    #[command(after_help = "Examples:\n  flowstone streams list\n  flowstone streams list -o json")]
    List,
    /// Show an app's topics, stores, sinks and members, its late records and hot keys
    #[command(after_help = "Examples:\n  flowstone streams describe word-count")]
    Describe {
        /// Name of the app
        app: String,
    },
    /// Show how many records an app and its sinks have still to read, and for whom windows wait
    #[command(after_help = "Examples:\n  flowstone streams lag word-count")]
    Lag {
        /// Name of the app
        app: String,
    },
    /// Print the committed value of a key in a table, an aggregate or a processor, as JSON
    ///
    /// The value comes from the store's changelog, so the app need not run. A table's value that is no JSON is printed
    /// as text, or else in hexadecimal.
    #[command(after_help = "Examples:\n  flowstone streams get word-count words hello")]
    Get {
        /// Name of the app
        app: String,
        /// Name of the store
        store: String,
        /// Text or a number; a pair as a JSON array; bytes and keys of your own type as text, or as 0x6869
        #[arg(id = "store_key", value_name = "KEY", allow_negative_numbers = true)]
        key: String,
    },
    /// Compare the local state of a stopped process with its changelogs
    ///
    /// Run it as the user who owns the folder. The app's other processes may go on. Exits with 1 if a copy differs.
    #[command(after_help = "Examples:\n  flowstone streams verify word-count --state-dir flowstone-state/word-count/1")]
    Verify {
        /// Name of the app
        app: String,
        /// State folder of the process, such as flowstone-state/APP/1
        #[arg(long, value_name = "DIR")]
        state_dir: PathBuf,
        /// Most keys in memory, at about 50 bytes each; a partition with more is read several times
        #[arg(long, value_name = "N", default_value = "1750000")]
        keys_per_pass: NonZeroUsize,
    },
    /// Delete the state and the positions of a stopped app, so that it starts over
    ///
    /// This deletes the app's group and its internal topics. Local state is thrown away at the next start. Sources and
    /// outputs stay, so the app writes its results once more. The groups of its sinks stay too: they go on with the new
    /// results.
    ///
    /// A user who may not delete the group moves its positions to the start instead. If a reset is interrupted, run it
    /// again.
    #[command(
        after_help = "Examples:\n  flowstone streams reset word-count --dry-run\n  flowstone streams reset word-count"
    )]
    Reset {
        #[command(flatten)]
        change: Change,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Let a stopped app go on whose state, positions and topics no longer fit
    #[command(after_help = "Examples:\n  flowstone streams resume word-count --at state")]
    Resume {
        #[command(flatten)]
        change: Change,
        /// Whose positions count
        #[arg(long, value_enum, value_name = "WHERE")]
        at: At,
        /// Make every process restore its local state, even if no changelog shows a loss
        #[arg(long)]
        restore: bool,
    },
}

#[derive(Debug, Args)]
pub struct Change {
    /// Name of the app
    app: String,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for the sessions of stopped processes to end
    #[arg(long, value_name = "SPAN", default_value = "15s", value_parser = parse_span)]
    wait: Duration,
}

/// Runs a command, and prints all but its error. `timeout` is the longest wait for one answer.
pub async fn run(client: Client, timeout: Duration, command: Command, format: Format) -> Outcome {
    let access = &Access { client, timeout, say };
    match command {
        Command::List => print(format, list::list(access).await?.as_slice(), tables::list),
        Command::Describe { app } => print(format, &describe::describe(access, &app).await?, tables::describe),
        Command::Lag { app } => print(format, &lag::lag(access, &app).await?, tables::lag),
        Command::Get { app, store, key } => output::print_json(&get::get(access, &app, &store, &key).await?),
        Command::Verify { app, state_dir, keys_per_pass } => {
            let copies = verify::verify(access, &app, &state_dir, keys_per_pass).await?;
            print(format, copies.as_slice(), tables::verify)?;
            let wrong = copies.iter().filter(|it| matches!(it.result, Verdict::Different | Verdict::Ahead)).count();
            if wrong == 0 {
                return Ok(());
            }
            let message = format!(
                "{wrong} of {} local copies differ from their changelogs; remove {}, and the app restores them",
                copies.len(),
                state_dir.join("stores").display()
            );
            Err(Failure::new(Exit::Failed, message))
        }
        Command::Reset { change: Change { app, dry_run, wait }, yes } => {
            if !dry_run && !yes && output::can_ask() {
                let planned = tables::reset(&reset::reset(access, &app, wait, true).await?);
                output::confirm(&format!("{planned}Delete all state of app `{app}`?"))?;
            }
            print(format, &reset::reset(access, &app, wait, dry_run).await?, tables::reset)?;
            let done = if dry_run { format!("Dry run: app `{app}` would be") } else { format!("App `{app}` is") };
            say(&format!("{done} reset, and reads its sources from their start. Its outputs keep their records."));
            Ok(())
        }
        Command::Resume { change: Change { app, dry_run, wait }, at, restore } => {
            let resumed = resume::resume(access, &app, Wanted { at, restore, wait, dry_run }).await?;
            print(format, &resumed, tables::resume)?;
            say(&summary(&resumed));
            Ok(())
        }
    }
}

fn summary(resumed: &resume::Resumed) -> String {
    let app = &resumed.app;
    if resumed.positions.is_empty() && resumed.stores.is_empty() && resumed.gaps.is_empty() && !resumed.restores {
        let flag = if resumed.at == At::Group { "--restore" } else { "--at group" };
        return format!("Nothing differs in app `{app}`. If it says that a changelog has lost records, use {flag}.");
    }
    let restores = if resumed.restores { ", and every process restores its local state" } else { "" };
    match resumed.dry_run {
        true => format!("Dry run: nothing was changed. Without --dry-run, app `{app}` can start again{restores}."),
        false => format!("App `{app}` can start again{restores}."),
    }
}

pub fn parse_span(text: &str) -> Result<Duration, String> {
    // The number may have a sign, but must not be below 0.
    let span = duration::parse(text.strip_prefix(['+', '-']).unwrap_or(text), BareNumber::Seconds).ok();
    let span = span.filter(|span| span.is_zero() || !text.starts_with('-'));
    // The limit keeps a time plus the span from overflowing.
    span.filter(|span| span.as_secs() <= u64::from(u32::MAX))
        .ok_or_else(|| format!("`{text}` is not a span of time; write 500ms, 10s, 5m or 1h"))
}
