//! `flowstone mirror repair`: removes the keys whose deletion a mirror has missed.

use super::run::warn;
use super::view::stops;
use super::{RepairArgs, describe, read_file, refused, selection};
use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Done, List, counted};
use flowstone_client::mirror::MirrorTopic;
use flowstone_mirror::task::Task;
use flowstone_mirror::{Mode, Note, Outcome as Ended, Selection, Settings, is_repairable};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most keys of one partition that are named.
const KEYS_MAX: usize = 100;

pub(super) async fn run(args: &RepairArgs, common: &Common) -> Outcome {
    let file = read_file(&args.file)?;
    let (_, is_selected) = selection(&args.selected, &file)?;
    let client = file.to.client().client_id("flowstone-cli").request_timeout(common.timeout).connect().await?;
    let mirror = describe(&client, &file.name).await?;
    let copied = mirror.topics.iter().filter(|topic| topic.origin.promoted_at_ms.is_none());
    let copied = copied
        .filter(|topic| file.topics.matches(&topic.origin.source_topic) && is_selected(&topic.origin.source_topic));
    let (topics, others): (Vec<&MirrorTopic>, Vec<&MirrorTopic>) = copied.partition(|topic| {
        !args.selected.is_empty()
            || topic.partitions.iter().any(|partition| partition.stopped.as_deref().is_some_and(is_repairable))
    });
    let sources: BTreeSet<String> = topics.iter().map(|topic| topic.origin.source_topic.clone()).collect();
    let other_stops: Vec<String> = others.into_iter().flat_map(stops).map(|line| line.trim_end().to_owned()).collect();
    if sources.is_empty() && !other_stops.is_empty() {
        return Err(Failure::failed(format!("a repair ends none of these stops:\n{}", other_stops.join("\n"))));
    } else if sources.is_empty() && args.selected.is_empty() {
        say(format_args!("nothing to do: no topic of mirror {} is reported as stopped", file.name));
        return output::print_done(common.output, &List(Vec::<Done>::new()));
    } else if sources.is_empty() {
        let message =
            format!("--topic matches no topic that is copied; `flowstone mirror describe {}` shows all", file.name);
        return Err(Failure::new(Exit::NotFound, message));
    }
    other_stops.iter().for_each(|stop| say(format_args!("note: a repair does not help here: {stop}")));
    let what = format!("{} of mirror {}", counted(sources.len() as u64, "topic"), file.name);
    if !args.dry_run {
        let risk = "If it has lost them and not deleted them, these are the only copies.";
        if !args.yes && !would_ask(false) {
            return Err(Failure::usage(format!(
                "nothing was removed: without a terminal, removing the keys that the source lacks needs --yes. {risk} \
                 --dry-run lists them"
            )));
        }
        confirm(&format!("Remove the keys that the source lacks from {what}? {risk}"), args.yes)?;
    }
    let selection: Selection = Arc::new(move |name| sources.contains(name));
    let mode = if args.dry_run { Mode::DryRepair(selection) } else { Mode::Repair(selection) };
    let task = Task::new(file, Settings::default(), mode).timeout(common.timeout);
    // The report of the destination has had the other stops, and the outcome has those of the selected topics.
    let task = task.on_note(|note| {
        if !matches!(&note, Note::Problem(text) if text.contains(" is stopped: ")) {
            warn(note);
        }
    });
    let (removed, stops) = match task.run().await {
        Ended::Repaired { removed, stops } => (removed, stops),
        Ended::Refused { cause, message } => return Err(refused(cause, message)),
        ended => unreachable!("a repair has ended with {ended:?}"),
    };
    let verb = if args.dry_run { "dry run: would remove" } else { "removed" };
    for (partition, keys) in &removed {
        let named: Vec<String> = keys.iter().take(KEYS_MAX).map(|key| format!("\"{}\"", key.escape_ascii())).collect();
        let count = counted(keys.len() as u64, "key");
        let more = if keys.len() > KEYS_MAX { ", ..." } else { "" };
        say(format_args!("{verb} {count} from {partition}: {}{more}", named.join(", ")));
    }
    if removed.is_empty() {
        say(format_args!("{verb} no key from {what}"));
    }
    let done = List(removed.iter().map(|(partition, _)| Done::new(partition, "repaired", args.dry_run)).collect());
    if args.dry_run {
        output::print(common.output, &done)?
    } else {
        output::print_done(common.output, &done)?
    }
    if stops.is_empty() { Ok(()) } else { Err(Failure::failed(stops.join("\n"))) }
}
