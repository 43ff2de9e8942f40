//! `flowstone mirror reverse`: makes the frozen topics of a former source mirrors of the promoted ones.

use super::{ReverseArgs, read_file, refused};
use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List, counted};
use flowstone_inventory::Way;
use flowstone_mirror::task::{Reversal, reversals};

pub(super) async fn run(args: &ReverseArgs, common: &Common) -> Outcome {
    let file = read_file(&args.file)?;
    let client = file.to.client().client_id("flowstone-cli").request_timeout(common.timeout).connect().await?;
    let all = reversals(&file, &client).await.map_err(|(cause, message)| refused(cause, message))?;
    if !all.iter().any(Reversal::was_promoted) {
        let message = "no topic at `from` was promoted from a mirror of a topic at `to`; give the file of the new \
                       direction, whose `from` is the cluster with the promoted topics";
        return Err(Failure::new(Exit::NotFound, message.to_owned()));
    }
    let (mut possible, mut obstacles) = (Vec::new(), Vec::new());
    for reversal in all {
        match reversal.check(&client).await {
            Ok(()) => possible.push(reversal),
            Err(why) => obstacles.push(format!("topic {} cannot be reversed: {why}", reversal.name())),
        }
    }
    super::left_out::warn(&file, Way::Reversal, common).await;
    super::access::before_reversal(&file, common).await;
    super::queues::tell_reversal(&client, &file, &Vec::from_iter(possible.iter().map(Reversal::name)), common).await;
    let what = counted(possible.len() as u64, "topic");
    let mut done: Vec<&Reversal> = Vec::new();
    if args.dry_run {
        say(format_args!("dry run: {what} would join mirror {}", file.name));
        done.extend(&possible);
    } else if !possible.is_empty() {
        confirm(&format!("Make {what} of cluster {} mirror topics?", client.cluster_id()), args.yes)?;
        for reversal in &possible {
            match reversal.apply(&client).await {
                Ok(()) => done.push(reversal),
                Err(error) => obstacles.push(format!("topic {} is not reversed: {error}", reversal.name())),
            }
        }
        obstacles.extend(super::access::after_reversal(&file, common).await);
        let what = counted(done.len() as u64, "topic");
        say(format_args!("{what} joined mirror {}; `flowstone mirror run` copies the newer records", file.name));
    }
    let done = List(done.iter().map(|reversal| Done::new(reversal.name(), "reversed", args.dry_run)).collect());
    if args.dry_run {
        output::print(common.output, &done)?
    } else {
        output::print_done(common.output, &done)?
    }
    if obstacles.is_empty() { Ok(()) } else { Err(Failure::failed(obstacles.join("\n"))) }
}
