//! `flowstone space usage`: the figures of each space's bill.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::usage::{check_has_all_brokers, user, warn_of_doubts};
use crate::output::{self, Shown, aligned, bytes};
use crate::values::moment;
use clap::Args;
use flowstone_client::usage::SpaceUsage;
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  flowstone space usage
  flowstone space usage --since 7d -o json

IN and OUT are sums over the time. DISK and ARCHIVE are the sizes now. The space `-` has the topics outside all spaces.
Without `describe` on the cluster, you see only the spaces that you own.";

/// Show the bytes that each space has taken in, given out and stored, and its users' parts
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct UsageArgs {
    /// How far to look back, up to 90d
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = moment::parse_span_with_unit)]
    since: Duration,
}

impl Shown for SpaceUsage {
    fn table(&self, _wide: bool) -> String {
        let size = |size: Option<u64>| size.map_or_else(|| "unknown".to_owned(), bytes);
        let mut spaces = vec![["SPACE", "IN", "OUT", "DISK", "ARCHIVE"].map(str::to_owned).to_vec()];
        let mut users = vec![["SPACE", "USER", "IN", "OUT"].map(str::to_owned).to_vec()];
        for space in &self.spaces {
            let name = space.space.clone().unwrap_or_else(|| "-".to_owned());
            for part in &space.users {
                users.push(vec![name.clone(), user(&part.principal), bytes(part.in_bytes), bytes(part.out_bytes)]);
            }
            let (disk, archive) = (size(space.disk_bytes), size(space.archive_bytes));
            spaces.push(vec![name, bytes(space.in_bytes), bytes(space.out_bytes), disk, archive]);
        }
        format!("{}\n{}", aligned(&spaces), aligned(&users))
    }

    fn name(&self) -> String {
        Vec::from_iter(self.spaces.iter().filter_map(|space| space.space.as_deref())).join("\n")
    }
}

pub(super) async fn run(args: UsageArgs, common: &Common) -> Outcome {
    let usage = connect(common).await?.admin().accepting_partial_usage().sum_space_usage(args.since).await?;
    output::print(common.output, &usage)?;
    warn_of_doubts(&usage.coverage);
    check_has_all_brokers(&usage.coverage)
}
