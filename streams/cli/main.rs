//! The program `flowstone-streams`: the commands of `flowstone streams`, for a machine without the program `flowstone`.

#![forbid(unsafe_code)]

mod connect;

use std::process::ExitCode;

use clap::Parser;
use flowstone_streams::cli::{self, Command, Exit, Failure, Format, say};

use connect::Connection;

const AFTER_HELP: &str = "\
These are the commands of `flowstone streams`.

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

fn main() -> ExitCode {
    match start(Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { exit, message }) => {
            say(&format!("error: {message}"));
            ExitCode::from(exit as u8)
        }
    }
}

fn start(Cli { command, output, connection }: Cli) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::new(Exit::Failed, format!("cannot start a thread: {error}")))?;
    let outcome = runtime.block_on(async {
        let (client, timeout) = connection.open().await?;
        cli::run(client, timeout, command, output).await
    });
    // A DNS lookup without an answer cannot be cancelled.
    runtime.shutdown_background();
    outcome
}
