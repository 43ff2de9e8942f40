//! `flowstone table verify`: compares a table with its topic.

use super::lake::Existing;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, List, Row, counted, status};
use clap::Args;
use flowstone_table_client::verify::{Verified, verify};

const EXAMPLES: &str = "\
Example:
  flowstone table verify orders --in ./lake";

/// Check that each committed record up to the table's positions is exactly one row
///
/// It reads the whole table and the topic, and compares offsets, but no values. The exit code is 1 for a difference,
/// and 8 if none of the rows could be compared.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    target: Existing,
}

pub(super) async fn run(args: &VerifyArgs, common: &Common) -> Outcome {
    let ((table, version), client) = (args.target.open().await?, connect(common).await?);
    let results = List(status::during("reading the table and the topic", verify(&client, &table, &version)).await?);
    output::print(common.output, &results)?;
    if let Some((partition, offset)) = results.0.iter().find_map(|it| Some((it.partition, it.first_wrong?))) {
        return Err(Failure::failed(format!(
            "the table differs from the topic, first at offset {offset} of partition {partition}; if a key was erased \
             in only one of them, erase it in the other"
        )));
    }
    let sum = |of: fn(&Verified) -> u64| results.0.iter().map(of).sum::<u64>();
    let (matched, unchecked) = (sum(|it| it.matched), sum(|it| it.unchecked));
    if !version.progress.jumps.is_empty() {
        say(format_args!(
            "warning: offsets from before a `resume` are not compared; `flowstone table describe` lists them"
        ));
    }
    if matched == 0 && unchecked > 0 {
        return Err(Failure::new(Exit::Unknown, "no row could be compared with a record of the topic"));
    }
    let rest =
        if unchecked > 0 { format!("; {} could not be compared", counted(unchecked, "row")) } else { String::new() };
    say(format_args!("compared {}, and each is one row{rest}", counted(matched, "record")));
    Ok(())
}

impl Row for Verified {
    const HEADINGS: &'static [&'static str] =
        &["PARTITION", "MATCHED", "MISSING", "DUPLICATES", "EXTRA", "UNCHECKED", "BEHIND"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let counts = [self.matched, self.missing, self.duplicates, self.extra, self.unchecked, self.behind as u64];
        [self.name()].into_iter().chain(counts.map(|count| count.to_string())).collect()
    }

    fn name(&self) -> String {
        self.partition.to_string()
    }
}
