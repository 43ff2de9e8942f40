//! The program `flowstone-streams`: shows, checks and repairs what stream processing apps keep in a cluster.
//!
//! Results go to stdout, everything else to stderr. The operations are in `flowstone_streams::admin`.

#![forbid(unsafe_code)]

mod connect;
mod output;
mod tables;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use flowstone_streams::admin::resume::{At, Wanted};
use flowstone_streams::admin::verify::Verdict;
use flowstone_streams::admin::{Access, Exit, Failure, Outcome, describe, get, lag, list, reset, resume, verify};

use connect::{Connection, parse_span};
use output::{Format, print, say};

const AFTER_HELP: &str = "\
Examples:
  flowstone-streams list                              the apps of the cluster
  flowstone-streams lag word-count                    the lag, and for whom windows wait
  flowstone-streams get word-count words hello        the committed count of one word
  flowstone-streams resume word-count --at state      undo a `flowstone group seek`
  flowstone-streams reset word-count --dry-run        what starting over would delete

Exit codes: 0 ok, 1 failed, 2 usage, 3 not found, 4 unreachable or timed out, 5 denied.";

/// Show, check and repair the apps of flowstone-streams
#[derive(Parser)]
#[command(name = "flowstone-streams", version, after_help = AFTER_HELP, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,

    /// Form of the output
    #[arg(short, long, global = true, value_enum, default_value_t, value_name = "FORM", help_heading = connect::COMMON)]
    output: Format,

    #[command(flatten)]
    connection: Connection,
}

#[derive(Subcommand)]
enum Command {
    /// List the apps, with their members and lag
    List,
    /// Show an app's topics, stores, sinks and members, its late records and hot keys
    Describe {
        /// Name of the app
        app: String,
    },
    /// Show how many records an app and its sinks have still to read, and for whom windows wait
    Lag {
        /// Name of the app
        app: String,
    },
    /// Print the committed value of a key in a table, an aggregate or a processor, as JSON
    ///
    /// The value comes from the store's changelog, so the app need not run. A table's value that is no JSON is printed
    /// as text, or else in hexadecimal.
    Get {
        /// Name of the app
        app: String,
        /// Name of the store
        store: String,
        /// Text or a number; a pair as a JSON array; bytes and keys of your own type as text, or as 0x6869
        #[arg(allow_negative_numbers = true)]
        key: String,
    },
    /// Compare the local state of a stopped process with its changelogs
    ///
    /// Run it as the user who owns the folder. The app's other processes may go on. Exits with 1 if a copy differs.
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
    Reset {
        #[command(flatten)]
        change: Change,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Let a stopped app go on whose state, positions and topics no longer fit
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

#[derive(Args)]
struct Change {
    /// Name of the app
    app: String,
    /// Show what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for the sessions of stopped processes to end
    #[arg(long, value_name = "SPAN", default_value = "15s", value_parser = parse_span)]
    wait: Duration,
}

fn main() -> ExitCode {
    match start(Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { exit, message }) => {
            say(&format!("error: {message}"));
            ExitCode::from(exit as u8)
        }
    }
}

fn start(Cli { command, output, connection }: Cli) -> Outcome {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(Exit::Failed, format!("cannot start a thread: {error}")))?;
    let outcome = runtime.block_on(async { run(&connection.open().await?, command, output).await });
    // A DNS lookup without an answer cannot be cancelled.
    runtime.shutdown_background();
    outcome
}

async fn run(access: &Access, command: Command, format: Format) -> Outcome {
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
