//! `flowstone topic freeze` and `unfreeze`: make topics read-only, and writable again.

use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, Done, Format, List, status};
use crate::values::topics;
use clap::Args;
use flowstone_client::Client;
use flowstone_mirror::task::TOPICS_PER_CALL_MAX;

pub(super) const FREEZE_EXAMPLES: &str = "\
Producers get the error TOPIC_READ_ONLY. Consumers go on, and open transactions can still end.

Examples:
  flowstone topic freeze 'orders.*' --dry-run
  flowstone topic freeze 'orders.*'    # before `flowstone mirror promote`";

pub(super) const UNFREEZE_EXAMPLES: &str = "\
Examples:
  flowstone topic unfreeze orders
  flowstone topic unfreeze 'orders.*' --dry-run";

#[derive(Args, Debug)]
pub(crate) struct FreezeArgs {
    /// Names of topics, or patterns such as 'orders.*'
    #[arg(required = true, value_name = "TOPIC")]
    names: Vec<String>,
    /// Only show which topics would be changed
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(client: &Client, args: &FreezeArgs, freezes: bool, format: Format) -> Outcome {
    let (names, mirrors) = (topics::resolve(client, &args.names).await?, client.mirrors());
    let changing = async {
        for names in names.chunks(TOPICS_PER_CALL_MAX) {
            match freezes {
                true => mirrors.freeze(names, args.dry_run).await?,
                false => mirrors.unfreeze(names, args.dry_run).await?,
            }
        }
        flowstone_client::Result::Ok(())
    };
    status::during("waiting for the leaders of all partitions", changing).await?;
    let result = if freezes { "frozen" } else { "unfrozen" };
    for name in &names {
        match args.dry_run {
            true => say(format_args!("dry run: topic {name} would be {result}")),
            false => say(format_args!("topic {name} is {result}")),
        }
    }
    output::print_done(format, &List(names.iter().map(|name| Done::new(name, result, args.dry_run)).collect()))
}
