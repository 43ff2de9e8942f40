//! `flowstone cluster clock`: confirms clocks that have leapt, and ignores wrong ones.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use flowstone_client::{Admin, AlterClusterConfig, ConfigValue};

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, List};
use crate::values::moment;

const IGNORED: &str = "clock.ignored_brokers";
const CONFIRMATION: &str = "clock.confirmation";

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  flowstone cluster health    # names the clocks that are in doubt
  flowstone cluster clock confirm
  flowstone cluster clock ignore 3")]
pub(crate) enum ClockCommand {
    /// End the wait of the brokers that have started far from their last run; they delete by age again
    #[command(after_help = "Example:\n  flowstone cluster clock confirm")]
    Confirm(ConfirmArgs),
    /// Keep a broker's clock from delaying deletion by age
    #[command(after_help = "\
Examples:
  flowstone cluster clock ignore 3
  flowstone cluster clock ignore 3 --undo")]
    Ignore(IgnoreArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ConfirmArgs {
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct IgnoreArgs {
    /// Id of the broker whose clock is wrong
    broker: i32,
    /// Let the clock count again
    #[arg(long)]
    undo: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(command: ClockCommand, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let admin = client.admin();
    let mut settings = match command {
        ClockCommand::Confirm(args) => confirm_leaps(&admin, &args).await?,
        ClockCommand::Ignore(args) => ignore(&admin, &args).await?,
    };
    settings.retain(|setting| setting.key == IGNORED);
    if common.output == Format::Table { Ok(()) } else { output::print(common.output, &List(settings)) }
}

async fn confirm_leaps(admin: &Admin, args: &ConfirmArgs) -> Result<Vec<ConfigValue>, Failure> {
    let mut leaps = admin.cluster_health().await?.notes;
    leaps.retain(|note| note.kind == "clock_leap");
    if leaps.is_empty() {
        say(format_args!("no broker reports a leap of its clock, so nothing was confirmed"));
        return Ok(admin.cluster_config().await?);
    }
    for leap in &leaps {
        say(format_args!("{}", leap.what));
    }
    confirm("Is the time right? What has expired by it is deleted for good.", args.yes)?;
    // Any number will do that differs from the previous one.
    let change = AlterClusterConfig::new().set(CONFIRMATION, moment::now_ms().to_string());
    let settings = admin.alter_cluster_config(change).await?;
    say(format_args!("the time is confirmed; deletion by age goes by the earliest clock again"));
    Ok(settings)
}

async fn ignore(admin: &Admin, args: &IgnoreArgs) -> Result<Vec<ConfigValue>, Failure> {
    let broker = args.broker;
    let before = admin.cluster_config().await?;
    let listed = before.iter().filter(|setting| setting.key == IGNORED).flat_map(|setting| setting.value.split(','));
    let mut ignored: BTreeSet<i32> = listed.filter_map(|id| id.parse().ok()).collect();
    if args.undo {
        ignored.remove(&broker);
    } else {
        ignored.insert(broker);
        let brokers = admin.cluster_health().await?.brokers;
        if brokers.iter().all(|known| known.id != broker) {
            let text = format!("there is no broker {broker}; `flowstone broker-admin list` shows the brokers");
            return Err(Failure::failed(text));
        }
        if brokers.iter().all(|known| ignored.contains(&known.id)) {
            return Err(Failure::failed(format!("no other clock would count; correct that of broker {broker}")));
        }
        let question = format!("Ignore the clock of broker {broker}? If the others are ahead, they delete too early.");
        confirm(&question, args.yes)?;
    }
    let ids: Vec<String> = ignored.iter().map(i32::to_string).collect();
    let change = AlterClusterConfig::new();
    let change = if ids.is_empty() { change.unset(IGNORED) } else { change.set(IGNORED, ids.join(",")) };
    let settings = admin.alter_cluster_config(change).await?;
    say(format_args!("the clock of broker {broker} {}", if args.undo { "counts" } else { "is ignored" }));
    Ok(settings)
}
