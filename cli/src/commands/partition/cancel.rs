//! `flowstone partition cancel-move`: cancels the move of one partition, all moves, or those of one broker.

use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Format, List, Row, Shown};
use clap::{ArgGroup, Args};
use flowstone_client::{Admin, CancelOutcome, CancelledMove, CancelledMoves, WhichMoves};
use serde::Serialize;

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("which").required(true).args(["topic", "all", "to", "from", "broker"]))]
pub(crate) struct CancelArgs {
    /// Name of the topic
    #[arg(requires = "partition")]
    topic: Option<String>,
    /// Number of the partition, starting at 0
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    partition: Option<i32>,
    /// Cancel all moves
    #[arg(long)]
    all: bool,
    /// Cancel the moves that give this broker a replica
    #[arg(long, value_name = "BROKER")]
    to: Option<i32>,
    /// Cancel the moves that take a replica from this broker
    #[arg(long, value_name = "BROKER")]
    from: Option<i32>,
    /// Cancel the moves to this broker, and those from it
    #[arg(long, value_name = "BROKER")]
    broker: Option<i32>,
    /// Only show which of the moves would be cancelled
    #[arg(long)]
    dry_run: bool,
}

/// A move in the table.
#[derive(Serialize)]
struct Listed<'a> {
    chosen: &'a CancelledMove,
    dry_run: bool,
}

impl Row for Listed<'_> {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "ADDING", "REMOVING", "RESULT"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let it = self.chosen;
        let result = match it.outcome {
            CancelOutcome::Cancelled if self.dry_run => "would be cancelled".to_owned(),
            CancelOutcome::Cancelled => "cancelled".to_owned(),
            CancelOutcome::PastReturn => "past return".to_owned(),
            CancelOutcome::OnlyAdds => "only adds replicas".to_owned(),
            _ => format!("failed: {}", it.error.as_deref().unwrap_or("no reason is known")),
        };
        let (adding, removing) = (output::numbers(&it.adding), output::numbers(&it.removing));
        vec![it.topic.clone(), it.partition.to_string(), adding, removing, result]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.chosen.topic, self.chosen.partition)
    }
}

impl Shown for CancelledMoves {
    fn table(&self, wide: bool) -> String {
        let rows: Vec<_> = self.moves.iter().map(|chosen| Listed { chosen, dry_run: self.dry_run }).collect();
        if rows.is_empty() { String::new() } else { output::table_of(&rows, wide) }
    }

    fn name(&self) -> String {
        let cancelled = self.moves.iter().filter(|it| it.outcome == CancelOutcome::Cancelled);
        cancelled.map(|chosen| Listed { chosen, dry_run: self.dry_run }.name()).collect::<Vec<_>>().join("\n")
    }
}

pub(super) async fn run(admin: &Admin, args: &CancelArgs, format: Format) -> Outcome {
    let which = match *args {
        CancelArgs { topic: Some(ref topic), partition: Some(partition), dry_run: true, .. } => {
            return plan_one(admin, topic, partition, format).await;
        }
        CancelArgs { topic: Some(ref topic), partition: Some(partition), .. } => {
            return cancel_one(admin, topic, partition, format).await;
        }
        CancelArgs { to: Some(broker), .. } => WhichMoves::To(broker),
        CancelArgs { from: Some(broker), .. } => WhichMoves::From(broker),
        CancelArgs { broker: Some(broker), .. } => WhichMoves::ToOrFrom(broker),
        CancelArgs { all: true, .. } => WhichMoves::All,
        _ => return Err(Failure::usage("name a topic and a partition, or give --all, --to, --from or --broker")),
    };
    let result = if args.dry_run { admin.plan_cancel_moves(which).await } else { admin.cancel_moves(which).await }?;
    let outcomes: Vec<CancelOutcome> = result.moves.iter().map(|it| it.outcome).collect();
    // The summary and the exit code do not depend on a reader of the table, such as `head`.
    let printed = output::print(format, &result);
    say(format_args!("{}", summary(&outcomes, args.dry_run)));
    tell(&result.notes);
    match outcomes.iter().filter(|outcome| **outcome == CancelOutcome::Failed).count() {
        0 => printed,
        failed => Err(Failure::failed(format!(
            "{} may still be under way, because a call has failed; repeat the command",
            output::counted(failed as u64, "move")
        ))),
    }
}

/// Shows what [`cancel_one`] would do, and fails if the move would go on.
async fn plan_one(admin: &Admin, topic: &str, partition: i32, format: Format) -> Outcome {
    let mut plan = admin.plan_cancel_moves(WhichMoves::All).await?;
    plan.moves.retain(|it| it.topic == topic && it.partition == partition);
    let outcomes: Vec<CancelOutcome> = plan.moves.iter().map(|it| it.outcome).collect();
    if outcomes != [CancelOutcome::Cancelled] {
        return Err(Failure::failed(format!("{topic}/{partition}: {}", summary(&outcomes, true))));
    }
    say(format_args!("{}", summary(&outcomes, true)));
    tell(&plan.notes);
    output::print(format, &plan)
}

async fn cancel_one(admin: &Admin, topic: &str, partition: i32, format: Format) -> Outcome {
    let back = admin.cancel_move(topic, partition).await?;
    say(format_args!("{topic}/{partition} stays where it was, on brokers {}", output::numbers(&back.to)));
    tell(&admin.notes_after_cancel(&back.to).await);
    output::print_done(format, &List(vec![back]))
}

fn tell(notes: &[String]) {
    for note in notes {
        say(format_args!("note: {note}"));
    }
}

fn summary(outcomes: &[CancelOutcome], dry_run: bool) -> String {
    if outcomes.is_empty() {
        return "no such move is under way, so there is nothing to cancel".to_owned();
    }
    let count = |wanted| outcomes.iter().filter(|outcome| **outcome == wanted).count();
    let (cancelled, all) = (count(CancelOutcome::Cancelled), output::counted(outcomes.len() as u64, "move"));
    let verb = if dry_run { "dry run: would cancel" } else { "cancelled" };
    let others = [
        (CancelOutcome::PastReturn, "past return, and so going on"),
        (CancelOutcome::OnlyAdds, "only adding replicas, which `flowstone topic alter -r` or `partition move` undoes"),
    ];
    let others = others.into_iter().filter(|(outcome, _)| count(*outcome) > 0);
    let others = others.map(|(outcome, what)| format!("{} {what}", count(outcome)));
    std::iter::once(format!("{verb} {cancelled} of {all}")).chain(others).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::CancelOutcome::{Cancelled, Failed, PastReturn};
    use super::*;

    #[test]
    fn summary_counts_what_was_not_cancelled() {
        assert_eq!(summary(&[Cancelled], true), "dry run: would cancel 1 of 1 move");
        let mixed = summary(&[Cancelled, PastReturn, Failed], false);
        assert_eq!(mixed, "cancelled 1 of 3 moves; 1 past return, and so going on");
        assert!(summary(&[], false).contains("nothing to cancel"));
    }
}
