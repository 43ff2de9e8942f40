//! `flowstone cluster stop-waiting`: lets brokers whose data directories are in doubt go on without another broker.

use clap::Args;
use serde::Serialize;

use crate::command_line::args::Common;
use crate::connect::connect_lazy;
use crate::failure::Outcome;
use crate::output::stdio::{confirm, say};
use crate::output::{self, List, Row};

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone cluster health    # names the broker that is waited for
  flowstone cluster stop-waiting 1")]
pub(crate) struct StopWaitingArgs {
    /// Id of the broker whose data is gone for good
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    broker: i32,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

/// A broker that no longer waits.
#[derive(Debug, Serialize)]
struct Released {
    broker: i32,
}

impl Row for Released {
    const HEADINGS: &'static [&'static str] = &["BROKER"];
    const NARROW: usize = 1;

    fn cells(&self) -> Vec<String> {
        vec![self.name()]
    }

    fn name(&self) -> String {
        self.broker.to_string()
    }
}

pub(super) async fn run(args: &StopWaitingArgs, common: &Common) -> Outcome {
    let gone = args.broker;
    let question = format!(
        "Go on without broker {gone}? If a waiting broker runs on an older copy, acknowledged records are lost."
    );
    confirm(&question, args.yes)?;
    // While the metadata waits, no broker may answer any other call.
    let brokers = connect_lazy(common)?.admin().stop_waiting(gone).await?;
    if brokers.is_empty() {
        say(format_args!("no running broker waits for broker {gone}, so nothing was changed"));
    } else {
        say(format_args!("these brokers go on without broker {gone}: {}", output::numbers(&brokers)));
        say(format_args!("`flowstone cluster health` will name the topics that are known to have lost records"));
    }
    output::print_done(common.output, &List(brokers.into_iter().map(|broker| Released { broker }).collect()))
}
