//! `flowstone mirror promote`: ends a mirror, after catching up or by force.

use super::planned::Planned;
use super::view::{printable, time_and_age};
use super::{PromoteArgs, describe, read_file, selection, starts};
use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::shell::quoted;
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List, counted};
use flowstone_client::Client;
use flowstone_client::mirror::MirrorTopic;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::{end_mirror, lacked_a_topic};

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
                quoted(&args.file.to_string_lossy())
            ));
        }
        super::left_out::warn_without_source(&file, &mirror);
        super::access::warn_without_report(&file, &mirror);
        if file.erasures {
            say(format_args!(
                "note: keys that a Flowstone source erased in the copier's last seconds, or since, must be erased again"
            ));
        }
        mirror.problems.iter().for_each(|problem| say(format_args!("warning: {}", printable(problem))));
        super::spaces::warn(&client).await;
        return force_together(&client, &file, (names, copied), args, common).await;
    } else {
        let planned = Planned { file: &file, client: &client, selection, what, args, common };
        if !args.dry_run {
            let promoted = planned.run().await?;
            print(&promoted.topics, false, common)?;
            return promoted.verified;
        }
        planned.preview(&copied).await?;
    }
    print(&names, args.dry_run, common)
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
        quoted(&args.file.to_string_lossy())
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

fn print(topics: &[String], dry_run: bool, common: &Common) -> Outcome {
    let done = List(topics.iter().map(|name| Done::new(name, "promoted", dry_run)).collect());
    if dry_run { output::print(common.output, &done) } else { output::print_done(common.output, &done) }
}
