//! `flowstone mirror promote`: ends a mirror, after catching up or by force.

use super::run::{plan, tell_groups, warn};
use super::view::{printable, stops, time_and_age, verdict_text};
use super::{PromoteArgs, describe, read_file, refused, selection, starts};
use crate::command_line::args::Common;
use crate::commands::cluster::compare::before_promotion;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::status::LongWait;
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List, counted};
use flowstone_client::mirror::{Mirror, MirrorTopic};
use flowstone_client::{Client, ErrorCode};
use flowstone_inventory::Way;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::source::Group;
use flowstone_mirror::task::{Task, end_mirror, has_moved, lacked_a_topic};
use flowstone_mirror::{Action, Mode, Outcome as Ended, Selection, Settings, Status};

pub(super) async fn run(args: &PromoteArgs, common: &Common) -> Outcome {
    let file = read_file(&args.file)?;
    let (names, selection) = selection(&args.selected, &file)?;
    let client = file.to.client().client_id("flowstone-cli").request_timeout(common.timeout).connect().await?;
    let mirror = describe(&client, &file.name).await?;
    let of_file = mirror.topics.iter().filter(|topic| {
        let source = &topic.origin.source_topic;
        file.topics.matches(source) && topic.name.strip_prefix(&file.prefix) == Some(source)
    });
    let of_file: Vec<&MirrorTopic> = of_file.collect();
    let others = mirror.topics.iter().filter(|topic| topic.origin.promoted_at_ms.is_none()).count()
        - of_file.iter().filter(|topic| topic.origin.promoted_at_ms.is_none()).count();
    if others > 0 {
        say(format_args!(
            "warning: the file does not name {} of the mirror, which will stay read-only",
            counted(others as u64, "topic")
        ));
    }
    let known: Vec<&str> = of_file.iter().flat_map(|topic| [&*topic.name, &*topic.origin.source_topic]).collect();
    if let Some(item) = names.unmatched(&known).first().copied().or(known.is_empty().then_some("topics")) {
        let all: Vec<&str> =
            mirror.topics.iter().flat_map(|topic| [&*topic.name, &*topic.origin.source_topic]).collect();
        let message = if names.is_empty() || !names.unmatched(&all).contains(&item) {
            format!(
                "`{item}` selects no topic of the mirror that the file names; correct `topics`, `exclude_topics` or `prefix`"
            )
        } else {
            format!("`{item}` matches no topic of the mirror; `flowstone mirror describe {}` shows all", file.name)
        };
        return Err(Failure::new(Exit::NotFound, message));
    }
    let topics: Vec<&MirrorTopic> = of_file.into_iter().filter(|topic| selection(&topic.origin.source_topic)).collect();
    let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
    let copied: Vec<&MirrorTopic> = topics.into_iter().filter(|topic| topic.origin.promoted_at_ms.is_none()).collect();
    // This finds a missing permission before anything is copied.
    end_mirror(&client, &file.name, &names, true).await?;
    let what = format!("{} of mirror {}", counted(names.len() as u64, "topic"), file.name);
    if copied.is_empty() {
        // An interrupted promotion may not have waited for the partitions.
        end_mirror(&client, &file.name, &names, args.dry_run).await?;
        say(format_args!("nothing to do: {what} had been promoted"));
    } else if args.force {
        if mirror.verdict.is_some() {
            say(format_args!(
                "warning: the source has come back with another history, and may take records too; `flowstone mirror \
                 choose {} --keep standby` freezes it first",
                args.file.display()
            ));
        }
        super::left_out::warn_without_source(&file, &mirror);
        super::access::warn_without_report(&file, &mirror);
        if file.erasures {
            say(format_args!(
                "note: keys that the source erased in the copier's last seconds, or since, must be erased again"
            ));
        }
        mirror.problems.iter().for_each(|problem| say(format_args!("warning: {}", printable(problem))));
        super::spaces::warn(&client).await;
        return force_together(&client, &file, (names, copied), args, common).await;
    } else if args.dry_run {
        let warned = super::access::warn(&file, common).await;
        check_history(&file, common).await.map_err(|failure| failure.context("nothing would be promoted"))?;
        check(&file, &selection, common).await?;
        super::left_out::warn(&file, Way::Promotion, common).await;
        super::access::check_whole(&file, &warned).map_err(|failure| failure.context("nothing would be promoted"))?;
        super::schemas::import(&file, true, common)
            .await
            .map_err(|failure| failure.context("nothing would be promoted"))?;
        check_positions(&client, &mirror, &file, &copied).await;
        super::queues::warn(&file, common).await;
        super::spaces::warn(&client).await;
        before_promotion(&file, &selection, common).await;
        let stopped: String = copied.iter().copied().flat_map(stops).collect();
        if !stopped.is_empty() {
            return Err(Failure::failed(format!(
                "nothing would be promoted, by the last report:\n{}",
                stopped.trim_end()
            )));
        }
        say(format_args!("dry run: would catch up, wait for the source to stand still, and promote {what}"));
    } else {
        // This shows the warnings about topics and groups before the question.
        plan(&file, common).await.map_err(with_force)?;
        // The steps below copy schemas and users.
        check_history(&file, common).await.map_err(|failure| failure.context("not promoted"))?;
        check_positions(&client, &mirror, &file, &copied).await;
        super::queues::warn(&file, common).await;
        super::left_out::warn(&file, Way::Promotion, common).await;
        // A long first import would otherwise use up the promotion's patience.
        super::schemas::import(&file, false, common).await.map_err(|failure| failure.context("not promoted"))?;
        let warned = super::access::warn(&file, common).await;
        super::access::check_whole(&file, &warned).map_err(|failure| failure.context("not promoted"))?;
        super::spaces::warn(&client).await;
        before_promotion(&file, &selection, common).await;
        confirm(&format!("Promote {what}? This cannot be undone."), args.yes)?;
        super::access::copy_last(&file, common, &warned).await.map_err(|failure| failure.context("not promoted"))?;
        return planned(file, selection, common).await;
    }
    print(&names, args.dry_run, common)
}

/// Fails if the source has another history than the one that was copied.
async fn check_history(file: &MirrorFile, common: &Common) -> Outcome {
    match super::choose::judge(file, common).await.map_err(with_force)? {
        Some(verdict) => Err(Failure::failed(verdict_text(&verdict).trim_end().to_owned())),
        None => Ok(()),
    }
}

/// Promotes all these topics by force, without a question.
pub(super) async fn by_force(
    client: &Client,
    mirror: &str,
    topics: &[&MirrorTopic],
    dry_run: bool,
    common: &Common,
) -> Outcome {
    let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();
    let what = format!("{} of mirror {mirror}", counted(names.len() as u64, "topic"));
    let synced_at = time_and_age(topics.iter().map(|topic| topic.synced_at_ms).min().flatten(), None);
    if dry_run {
        say(format_args!("dry run: would promote {what}; its last sync: {synced_at}"));
    } else {
        end_mirror(client, mirror, &names, false).await?;
        say(format_args!("promoted {what}; its last sync: {synced_at}"));
    }
    print(&names, dry_run, common)
}

/// Promotes by force those of the topics `names` that fit the groups' offsets. Those in `copied` are not promoted yet.
async fn force_together(
    client: &Client,
    file: &MirrorFile,
    (mut names, copied): (Vec<String>, Vec<&MirrorTopic>),
    args: &PromoteArgs,
    common: &Common,
) -> Outcome {
    let (behind, fitting): (Vec<&MirrorTopic>, Vec<&MirrorTopic>) =
        copied.iter().copied().partition(|topic| topic.left_behind && !file.groups.is_empty());
    let left: Vec<&str> = behind.iter().map(|topic| topic.name.as_str()).collect();
    let risk = format!("groups may have passed inputs whose outputs are missing in {}", left.join(", "));
    if behind.is_empty() || fitting.is_empty() {
        if !behind.is_empty() {
            say(format_args!("warning: {risk}"));
        }
        force(client, &file.name, (&names, &copied), args).await?;
        return print(&names, args.dry_run, common);
    }
    names.retain(|name| !left.contains(&name.as_str()));
    force(client, &file.name, (&names, &fitting), args).await?;
    print(&names, args.dry_run, common)?;
    let flags: String = left.iter().map(|name| format!(" --topic {name}")).collect();
    Err(Failure::failed(format!(
        "left out {}, because {risk}; to accept that, run `flowstone mirror promote {} --force{flags}`",
        counted(left.len() as u64, "topic"),
        args.file.display()
    )))
}

/// Promotes the topics `names`, of which those in `copied` are not promoted yet.
async fn force(
    client: &Client,
    mirror: &str,
    (names, copied): (&[String], &[&MirrorTopic]),
    args: &PromoteArgs,
) -> Outcome {
    let synced_at = copied.iter().map(|topic| topic.synced_at_ms).min().flatten();
    let what = format!("{} of mirror {mirror}", counted(copied.len() as u64, "topic"));
    let mut loss = match synced_at {
        Some(_) => format!(
            "the recovery point is {}; later records may be missing, or be processed twice",
            time_and_age(synced_at, None)
        ),
        None => "there is no recovery point, so any record and any offset of a group may be missing".to_owned(),
    };
    if let skipped @ 1.. = copied.iter().map(|topic| topic.skipped_offsets).sum() {
        loss.push_str(&format!("; the source had deleted {} before they were copied", counted(skipped, "offset")));
    }
    let stopped: Vec<&str> =
        copied.iter().filter(|topic| topic.partitions_stopped > 0).map(|topic| &*topic.name).collect();
    if !stopped.is_empty() {
        loss.push_str(&format!("; {} had stopped partitions, which may lack earlier records too", stopped.join(", ")));
    }
    let late: Vec<&str> =
        copied.iter().filter(|topic| starts::reported_before(topic) > 0).map(|topic| &*topic.name).collect();
    if !late.is_empty() {
        let late = late.join(", ");
        loss.push_str(&format!(
            "; the source's first records are missing in {late}, so a group that is at those cannot continue"
        ));
    }
    if lacked_a_topic(client, mirror, names).await? {
        loss.push_str(
            "; the source had another topic that was never copied or was stopped, so groups may have passed inputs \
             whose outputs were in it",
        );
    }
    if args.dry_run {
        say(format_args!("dry run: would promote {what}; {loss}"));
        return Ok(());
    }
    confirm(&format!("Promote {what} by force? This cannot be undone, and {loss}."), args.yes)?;
    end_mirror(client, mirror, names, false).await?;
    say(format_args!("promoted {what}; {loss}"));
    Ok(())
}

/// Fails if the source cannot be read, or a selected topic is known to be stopped.
async fn check(file: &MirrorFile, selection: &Selection, common: &Common) -> Outcome {
    for topic in plan(file, common).await.map_err(with_force)? {
        match topic.action {
            Action::Stop(why) if selection(&topic.source) => {
                return Err(Failure::failed(format!("topic {} is stopped: {why}", topic.name)));
            }
            Action::Stop(why) => {
                say(format_args!("warning: topic {} is not selected, and is stopped: {why}", topic.name))
            }
            Action::Create if selection(&topic.source) => {
                say(format_args!("note: {} would be copied first", topic.source))
            }
            _ => {}
        }
    }
    Ok(())
}

/// Warns of the `topics` that begin late, and of each group that will not continue at the source's offsets.
async fn check_positions(client: &Client, mirror: &Mirror, file: &MirrorFile, topics: &[&MirrorTopic]) {
    let groups = tell_groups(file).await;
    starts::warn(client, file, topics, &groups).await;
    for Group { name, queue, .. } in groups {
        let group = format!("{}{name}", file.prefix);
        let shown = group.escape_debug();
        if queue.is_some() {
            match client.admin().describe_queue(&group, 0).await {
                Ok(described) if described.figures.workers > 0 => say(format_args!(
                    "warning: queue {shown} has workers at the destination, so it may not continue at the source's \
                     offsets; stop them first"
                )),
                Err(error) if error.code() != ErrorCode::UnknownQueue => {
                    say(format_args!("warning: cannot check queue {shown} at the destination: {error}"));
                }
                _ => {}
            }
            continue;
        }
        match has_moved(client, mirror, &group).await {
            Ok(false) => {}
            Ok(true) => say(format_args!(
                "warning: group {shown} has members or offsets of its own at the destination, so it will not continue \
                 at the source's; if that was only a trial, run `flowstone group delete` for it there first"
            )),
            Err(error) => say(format_args!("warning: cannot check group {shown} at the destination: {error}")),
        }
    }
}

async fn planned(file: MirrorFile, selection: Selection, common: &Common) -> Outcome {
    let mirror = file.name.clone();
    let task = Task::new(file, Settings::default(), Mode::Promote(selection)).timeout(common.timeout).on_note(warn);
    let mut status = task.status();
    let mut running = task.run();
    let mut waiting = LongWait::new();
    let ended = loop {
        tokio::select! {
            ended = &mut running => break ended,
            Ok(()) = status.changed() => waiting.show(&awaited(&status.borrow_and_update())),
        }
    };
    drop(waiting);
    let (topics, moved, unverified) = match ended {
        Ended::Promoted { topics, moved, unverified } => (topics, moved, unverified),
        Ended::Refused { cause, message } => return Err(with_force(refused(cause, message))),
        Ended::NotPromoted(why) => return Err(Failure::failed(format!("not promoted: {why}"))),
        ended => unreachable!("a promotion has ended with {ended:?}"),
    };
    say(format_args!("promoted {} of mirror {mirror}", counted(topics.len() as u64, "topic")));
    say(format_args!("note: the source's topics still take records unless they are frozen; those are not copied"));
    print(&topics, false, common)?;
    if moved.iter().any(|place| place.starts_with("queue ")) {
        return Err(Failure::failed(format!(
            "the source has changed during the promotion, in {}; jobs may run in both clusters, so stop its workers and \
             producers, and run `flowstone cluster compare`",
            moved.join(", ")
        )));
    }
    if !moved.is_empty() {
        return Err(Failure::failed(format!(
            "the source got records during the promotion, in {}; the promoted topics may lack them, so stop that \
             producer and compare the ends",
            moved.join(", ")
        )));
    }
    unverified.map_or(Ok(()), |why| {
        Err(Failure::failed(format!("it is unknown whether the source got records during the promotion: {why}")))
    })
}

fn awaited(status: &Status) -> String {
    match status {
        Status { is_promoting: true, .. } => "the partitions to take records from producers".to_owned(),
        Status { lag_offsets: 0, is_lag_known: false, .. } => "the mirror to be compared with the source".to_owned(),
        Status { lag_offsets: 0, .. } => "the source to stand still".to_owned(),
        Status { lag_offsets, .. } => format!("{} to be copied", counted(*lag_offsets, "offset")),
    }
}

fn with_force(failure: Failure) -> Failure {
    match failure {
        Failure::Error { exit: Exit::Unreachable, message } => {
            Failure::new(Exit::Unreachable, format!("{message}\nif the source is lost, --force promotes without it"))
        }
        other => other,
    }
}

fn print(topics: &[String], dry_run: bool, common: &Common) -> Outcome {
    let done = List(topics.iter().map(|name| Done::new(name, "promoted", dry_run)).collect());
    if dry_run { output::print(common.output, &done) } else { output::print_done(common.output, &done) }
}
