//! `flowstone mirror choose`: ends the verdict that a source has another history than the one that was copied.

use super::promote::by_force;
use super::view::printable;
use super::{describe, read_file, refused};
use crate::command_line::args::Common;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List, counted};
use clap::{Args, ValueEnum};
use flowstone_client::Client;
use flowstone_client::mirror::{Mirror, MirrorTopic};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::{
    Task, WritableTopics, end_mirror, erasures_only_at_standby, follow_source, reserve_schema_ids,
    schemas_only_at_standby,
};
use flowstone_mirror::{MirrorVerdict, Mode, Outcome as Ended, Selection, Settings, explain_verdict};
use std::path::PathBuf;
use std::sync::Arc;

const HELP: &str = "\
A source that was restored or recovered, or has returned from an older disk, may lack what its standby has. The copier then
changes nothing, and `flowstone mirror describe` shows what each side has. This command shows the same before it asks.

Exit code 1: there is nothing to choose, or a step has failed. The command may be repeated.

Examples:
  flowstone mirror choose standby.toml --keep standby --dry-run
  flowstone mirror choose standby.toml --keep source";

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ChooseArgs {
    /// The copier's file, in TOML
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The side whose history counts
    #[arg(long, value_name = "SIDE")]
    keep: Side,
    /// Only show what each side has, and what would be done
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Side {
    /// Freeze the source's topics, and then promote the standby
    Standby,
    /// Delete the standby's topics that are ahead, and let it follow the source again
    Source,
}

pub(super) async fn run(args: &ChooseArgs, common: &Common) -> Outcome {
    let file = read_file(&args.file)?;
    let standby = file.to.client().client_id("flowstone-cli").request_timeout(common.timeout).connect().await?;
    let mirror = describe(&standby, &file.name).await?;
    let Some(verdict) = judge(&file, common).await? else {
        return Err(Failure::failed(format!(
            "there is nothing to choose, since no source with another history holds mirror {0} back; `flowstone mirror \
             describe {0}` shows what else may",
            file.name
        )));
    };
    explain_verdict(&verdict).iter().for_each(|line| say(format_args!("{}", printable(line))));

    match args.keep {
        Side::Standby => keep_standby(&file, &standby, &mirror, args, common).await,
        Side::Source => keep_source(&file, &standby, &verdict, args, common).await,
    }
}

/// Returns the verdict that a copier would reach now, if it would reach one.
pub(super) async fn judge(file: &MirrorFile, common: &Common) -> Outcome<Option<MirrorVerdict>> {
    let task = Task::new(file.clone(), Settings::default(), Mode::Judge).timeout(common.timeout);
    match task.on_note(drop).run().await {
        Ended::Judged(verdict) => Ok(verdict),
        Ended::Refused { cause, message } => Err(refused(cause, message)),
        ended => unreachable!("judging has ended with {ended:?}"),
    }
}

async fn keep_standby(
    file: &MirrorFile,
    standby: &Client,
    mirror: &Mirror,
    args: &ChooseArgs,
    common: &Common,
) -> Outcome {
    let is_copied = |topic: &&MirrorTopic| topic.origin.promoted_at_ms.is_none();
    let topics: Vec<&MirrorTopic> = mirror.topics.iter().filter(is_copied).collect();
    let names: Vec<String> = topics.iter().map(|topic| topic.name.clone()).collect();

    // These find a missing permission before anything has changed.
    end_mirror(standby, &file.name, &names, true).await?;
    let all: Selection = Arc::new(|_| true);
    let writable = WritableTopics::find(file, &all, common.timeout).await.map_err(not_frozen)?;
    let writable = writable.ok_or("set `from.server` to the source's client ports").map_err(not_frozen)?;
    let frozen = counted(writable.names().len() as u64, "topic");
    for topic in topics.iter().filter(|topic| topic.left_behind) {
        say(format_args!("warning: groups may have passed inputs whose outputs are missing in {}", topic.name));
    }
    super::left_out::warn_without_source(file, mirror);

    if args.dry_run {
        say(format_args!("dry run: would freeze {frozen} at the source"));
    } else {
        confirm(&format!("Freeze {frozen} at the source, and promote the standby? This cannot be undone."), args.yes)?;
        writable.freeze().await.map_err(not_frozen)?;
        say(format_args!("froze {frozen} at the source"));
        repeat_erasures(file, common).await?;
    }
    by_force(standby, &file.name, &topics, args.dry_run, common).await?;
    if !args.dry_run {
        say(format_args!("note: stop the copier, and give the clients the standby's address"));
    }
    Ok(())
}

fn not_frozen(why: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("nothing was promoted, because the source cannot be frozen: {why}"))
}

/// Brings the frozen source's erasures to the standby. No copier may have run since them, and none erases after the
/// promotion.
async fn repeat_erasures(file: &MirrorFile, common: &Common) -> Outcome {
    if !file.erasures {
        return Ok(());
    }
    let task = Task::new(file.clone(), Settings::default(), Mode::Judge).timeout(common.timeout);
    let why = match task.erase_after_verdict().on_note(drop).run().await {
        Ended::Judged(Some(_)) => return Ok(()),
        Ended::Judged(None) => {
            return Err(Failure::failed(
                "the source is frozen, but nothing was promoted, because the verdict has ended meanwhile; run \
                 `flowstone mirror promote FILE`"
                    .to_owned(),
            ));
        }
        Ended::Refused { message, .. } => message,
        ended => unreachable!("judging has ended with {ended:?}"),
    };
    Err(Failure::failed(format!(
        "the source is frozen, but nothing was promoted, because its erasures were not repeated: {why}; repeat the \
         command, or accept their loss with `erasures = false` in the file"
    )))
}

async fn keep_source(
    file: &MirrorFile,
    standby: &Client,
    verdict: &MirrorVerdict,
    args: &ChooseArgs,
    common: &Common,
) -> Outcome {
    let ahead = &verdict.topics_ahead;
    check_deletable(standby, ahead).await?;
    warn_of_lost_erasures(file, standby, common).await;
    let highest_own_id = warn_of_staying_schemas(file, standby, common).await;

    let deleted = counted(ahead.len() as u64, "topic");
    let done = List(ahead.iter().map(|name| Done::new(name, "deleted", args.dry_run)).collect());
    if args.dry_run {
        say(format_args!("dry run: would delete {deleted} at the standby, and let it follow the source"));
        return output::print(common.output, &done);
    }

    confirm(&format!("Delete {deleted} at the standby, and give up all that only the standby has?"), args.yes)?;
    if let Some(id) = highest_own_id {
        match reserve_schema_ids(file, id, common.timeout).await {
            Ok(()) => say(format_args!("the source gives no new schema an id up to {id}")),
            Err(why) => say(format_args!(
                "warning: the source may give an id up to {id} to another schema, and the standby would then decode \
                 those records wrongly; reserving the ids has failed: {why}"
            )),
        }
    }
    let failed = |why| Failure::failed(format!("the standby does not follow the source yet: {why}"));
    follow_source(file, standby, ahead).await.map_err(failed)?;
    say(format_args!("deleted {deleted} at the standby; a copier of mirror {} now follows the source", file.name));
    output::print_done(common.output, &done)
}

/// Refuses before the first topic is deleted, if a later one cannot be.
async fn check_deletable(standby: &Client, topics: &[String]) -> Outcome {
    let mut protected = Vec::new();
    for name in topics {
        let topic = standby.admin().describe_topic(name).await?;
        if topic.protected || topic.deletion_disabled {
            protected.push(name.as_str());
        }
    }
    if protected.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "nothing was changed, because the standby protects topics that it must delete and copy again: {}; end that \
         protection there, and repeat the command",
        protected.join(", ")
    )))
}

/// Returns the highest id among the schemas that only the standby has.
async fn warn_of_staying_schemas(file: &MirrorFile, standby: &Client, common: &Common) -> Option<i32> {
    let staying = schemas_only_at_standby(file, standby, common.timeout).await.unwrap_or_else(|why| {
        say(format_args!("warning: it is unknown whether the source has lost schemas: {why}"));
        Vec::new()
    });
    for schema in &staying {
        say(format_args!(
            "warning: version {} of subject {} stays at the standby, and keeps it from copying another version with \
             that number; once no record there needs it, delete it with `flowstone schema delete`, and then again with \
             `--permanent`",
            schema.version,
            schema.subject.escape_debug()
        ));
    }
    staying.iter().map(|schema| schema.id).max()
}

async fn warn_of_lost_erasures(file: &MirrorFile, standby: &Client, common: &Common) {
    match erasures_only_at_standby(file, standby, common.timeout).await {
        Ok(lost) => {
            for erasures in lost {
                say(format_args!(
                    "warning: only the standby has {erasures}; the source may serve those keys, so erase them there again"
                ));
            }
        }
        Err(why) => say(format_args!("warning: it is unknown whether the source has lost erasures: {why}")),
    }
}
