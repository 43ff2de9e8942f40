//! `flowstone queue retry`: gives dead letters back to their queue, after a preview.

use super::printable;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::connect::registry::OtherRegistry;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say, waiting_for, would_ask};
use crate::output::{self, Shown, counted};
use crate::values::moment;
use clap::Args;
use flowstone_client::admin::{Retried, RetryPlan};
use flowstone_notation::preview;
use flowstone_notation::resend::{ALL_TIMES, Selector, retry_object};
use serde::{Serialize, Serializer};

/// Give dead letters back to their queue, with all their attempts
///
/// Other readers of the topic do not get them again. Each letter is retried once, so the command may be repeated. The
/// letters stay in their topic. If some cannot be retried, the others still are, and the exit code is 1.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue retry mail --dry-run                   Preview all dead letters
  flowstone queue retry mail --filter Timeout            Those with this text, as in their reason
  flowstone queue retry mail --filter 'timestamp >= -1h'")]
pub(crate) struct RetryArgs {
    /// Name of the queue
    queue: String,
    /// Retry only the dead letters that match, as for `flowstone consume`
    #[arg(long, value_name = "FILTER", allow_hyphen_values = true)]
    filter: Option<String>,
    /// Change nothing, and show what would be retried
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
}

struct Report {
    plan: RetryPlan,
    /// `None` in a preview.
    done: Option<Retried>,
}

pub(super) async fn run(args: &RetryArgs, common: &Common) -> Outcome {
    // As from a variable that is not set. It would select every letter.
    if args.filter.as_deref().is_some_and(|filter| filter.trim().is_empty()) {
        return Err(Failure::usage("--filter is empty; leave it out to retry all dead letters"));
    }
    let selector = Selector::new(args.filter.as_deref().unwrap_or_default(), false, ALL_TIMES, moment::now_ms())
        .map_err(|error| Failure::usage(format!("the filter is not valid {error}")))?;
    let client = connect(common).await?;
    let (admin, registry) = (client.admin(), common.registry(&OtherRegistry::default(), &client)?);
    let planning = selector.plan_retry(&admin, &args.queue, registry);
    let mut report =
        Report { plan: waiting_for(|| "reading the dead letters".to_owned(), planning).await??, done: None };
    report.result().warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    if !args.dry_run {
        if report.result().retried > 0 && would_ask(args.yes) {
            say(format_args!("{}", report.table(false).trim_end()));
            let letters = counted(report.result().retried, "dead letter");
            confirm(&format!("Give {letters} back to queue {}?", args.queue), args.yes)?;
        }
        let retrying = admin.retry_dead_letters(&report.plan);
        report.done = Some(waiting_for(|| "retrying the dead letters".to_owned(), retrying).await?);
    }
    output::print(common.output, &report)?;
    if let Retried { topic, retried: 0, retried_before: 0, refused: 0, .. } = report.result() {
        let matching = if args.filter.is_some() { " that matches the filter" } else { "" };
        say(format_args!("{topic} has no dead letter of this queue{matching}"));
    }
    match report.result().refused {
        0 => Ok(()),
        refused => Err(Failure::failed(format!("{} cannot be retried", counted(refused, "dead letter")))),
    }
}

impl Report {
    fn result(&self) -> &Retried {
        self.done.as_ref().unwrap_or(&self.plan.expected)
    }
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        retry_object(&self.plan, self.done.as_ref()).serialize(to)
    }
}

impl Shown for Report {
    fn table(&self, _wide: bool) -> String {
        let Retried { topic, retried, retried_before, refused, refusals, .. } = self.result();
        let mut pairs = vec![
            (if self.done.is_some() { "retried" } else { "to retry" }, retried.to_string()),
            ("retried before", retried_before.to_string()),
            ("refused", refused.to_string()),
        ];
        for refusal in refusals {
            pairs.push((
                "refusal",
                format!("{topic}/{} at offset {}: {}", refusal.partition, refusal.offset, printable(&refusal.reason)),
            ));
        }
        if self.done.is_none() {
            pairs.extend(self.plan.sample.iter().map(|letter| ("sample", preview::line(letter))));
        }
        output::pairs(pairs)
    }

    fn name(&self) -> String {
        self.result().topic.clone()
    }
}
