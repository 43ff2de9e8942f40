//! `flowstone autopilot`: shows, pauses and resumes the autopilot.

mod view;

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, Done, List};
use clap::{Args, Subcommand};
use flowstone_client::{Admin, AutopilotMode};

/// Show what the autopilot moves and why, or pause it; it replaces dead brokers' replicas, and balances disks and load
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone autopilot            # each broker's load and disk, moves, advice, obstacles, the last actions
  flowstone autopilot -o wide    # all rows, and more columns
  flowstone autopilot pause
  flowstone cluster config set autopilot.mode=on    # or advise, or off")]
pub(crate) struct AutopilotArgs {
    #[command(subcommand)]
    command: Option<AutopilotCommand>,
}

#[derive(Debug, Subcommand)]
enum AutopilotCommand {
    /// Show the autopilot, as without a subcommand
    #[command(aliases = ["describe", "show"], after_help = "Example:\n  flowstone autopilot status -o json")]
    Status,
    /// Begin no more moves, not even for a dead broker; moves under way continue
    #[command(after_help = "Example:\n  flowstone autopilot pause")]
    Pause,
    /// End a pause
    #[command(after_help = "Example:\n  flowstone autopilot resume")]
    Resume,
}

pub(crate) async fn run(args: AutopilotArgs, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let admin = client.admin();
    let result = match args.command {
        None | Some(AutopilotCommand::Status) => return output::print(common.output, &status(&admin).await?),
        Some(AutopilotCommand::Pause) => {
            admin.pause_autopilot().await?;
            say(format_args!(
                "the autopilot is paused: it begins nothing, not even for a dead broker, until `flowstone autopilot \
                 resume`; moves under way continue, unless you run `flowstone partition cancel-move --all`"
            ));
            "paused"
        }
        Some(AutopilotCommand::Resume) => {
            admin.resume_autopilot().await?;
            say(format_args!("the autopilot is not paused any more"));
            if admin.describe_autopilot().await.is_ok_and(|autopilot| autopilot.mode != AutopilotMode::On) {
                say(format_args!("note: it moves nothing until `flowstone cluster config set autopilot.mode=on`"));
            }
            "resumed"
        }
    };
    output::print_done(common.output, &List(vec![Done::new("autopilot", result, false)]))
}

async fn status(admin: &Admin) -> Outcome<view::Status> {
    let autopilot = admin.describe_autopilot().await?;
    let mut progress = Vec::new();
    if !autopilot.moves.is_empty() {
        match admin.list_moves().await {
            Ok(moves) => progress = moves,
            Err(error) => say(format_args!("warning: the progress of the moves is not known: {error}")),
        }
    }
    Ok(view::Status { autopilot, progress })
}
