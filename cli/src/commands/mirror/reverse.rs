//! `flowstone mirror reverse`: makes the frozen topics of a former source mirrors of the promoted ones.
//!
//! It examines all topics and the schemas first, and changes something only if nothing stands in the way.

use super::view::printable;
use super::{read_file, refused};
use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say, waiting_for, would_ask};
use crate::output::{self, Done, List, counted};
use crate::values::moment;
use clap::Args;
use flowstone_client::Client;
use flowstone_inventory::Way;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::{Consent, Findings, Method, Orphans, Reversal, examine_schemas, reversals};
use std::path::PathBuf;

const HELP: &str = "\
The file is that of the new direction: `from` is the cluster with the promoted topics, and `to` their former source, where
they must be frozen. They keep their records, and a copier then brings only the newer ones.

After a forced promotion, a topic at `to` may have an end that was never copied. Such a topic is deleted there, and the
copier copies it from its start. That needs --drop-ends, unless the end has only aborted transactions.

A topic at `to` may also begin earlier than the promoted one. A retention under `topic` in the file keeps those records,
and --drop-history gives them up.

Exit code 1: a topic cannot be reversed, or the copier could not import the schemas. Nothing was changed then, unless
the message says so.

Examples:
  flowstone mirror reverse back.toml --dry-run
  flowstone mirror reverse back.toml && flowstone mirror run back.toml
  flowstone mirror reverse back.toml --drop-ends --repeat-erasures";

const SCHEMA_REMEDY: &str = "save each version that only `to` has with `flowstone schema get`, and remove it there \
    with `flowstone schema delete SUBJECT --version N`, and then with the same and `--permanent`";

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct ReverseArgs {
    /// The copier's file for the new direction, in TOML
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Also delete the topics at `to` that have committed records which the promoted ones lack
    #[arg(long)]
    drop_ends: bool,
    /// Give up the records at `to` that lie before the first ones of the promoted topics
    #[arg(long)]
    drop_history: bool,
    /// Erase at `from` what only `to` has erased
    #[arg(long)]
    repeat_erasures: bool,
    /// Reverse the topics that can be reversed, even if others cannot
    #[arg(long)]
    partial: bool,
    /// Only show which topics would become mirrors
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

/// A topic that could be compared with the promoted one.
struct Examined {
    reversal: Reversal,
    findings: Findings,
}

/// What a reversal does, and what stands in its way.
#[derive(Default)]
struct Plan<'a> {
    topics: Vec<(&'a Examined, Method)>,
    orphans: Orphans,
    obstacles: Vec<String>,
}

pub(super) async fn run(args: &ReverseArgs, common: &Common) -> Outcome {
    let file = read_file(&args.file)?;
    let client = file.to.client().client_id("flowstone-cli").request_timeout(common.timeout).connect().await?;
    let all = reversals(&file, &client).await.map_err(|(cause, message)| refused(cause, message))?;
    if !all.iter().any(Reversal::was_promoted) {
        let message = "no topic at `from` was promoted from a mirror of a topic at `to`; give the file of the new \
                       direction, whose `from` is the cluster with the promoted topics. A cluster that was restored from a \
                       backup cannot be reversed: save what only it has, and mirror into an empty cluster instead";
        return Err(Failure::new(Exit::NotFound, message.to_owned()));
    }
    warn_of_lonely_topics(&file, &client, &all).await?;

    let (examined, obstacles) = waiting_for(|| "comparing the topics".to_owned(), examine(all, &client)).await;
    let mut plan = Plan { obstacles, ..Plan::default() };
    plan.obstacles.extend(check_schemas(&file, &client, common).await);
    let repeats_erasures = offer_erasures(&examined, args);
    let consent = Consent { drops_ends: args.drop_ends, drops_history: args.drop_history, repeats_erasures };
    plan.decide(&examined, consent);
    plan.find_orphans(&file, &client, common).await;
    plan.tell(&file, &client, common).await;

    let is_refused = !plan.obstacles.is_empty() && (!args.partial || plan.topics.is_empty());
    if args.dry_run {
        return preview(&file, plan, is_refused, common);
    }
    if is_refused {
        output::print_done(common.output, &List(Vec::<Done>::new()))?;
        return Err(refusal(&plan));
    }

    confirm(&plan.question(&client), args.yes)?;
    if consent.repeats_erasures {
        repeat_erasures(&examined, &client).await?;
    }
    carry_out(&file, &client, plan, common).await
}

/// Names the former source's topics that the promoted cluster does not have. No copier looks after them.
async fn warn_of_lonely_topics(file: &MirrorFile, client: &Client, all: &[Reversal]) -> Outcome {
    for topic in client.admin().list_topics().await? {
        let is_wanted = topic.name.strip_prefix(&file.prefix).is_some_and(|name| file.topics.matches(name));
        let is_paired = topic.mirror.is_some() || all.iter().any(|reversal| reversal.name() == topic.name);
        if is_wanted && !is_paired && !topic.internal {
            say(format_args!(
                "warning: topic {} exists only at `to`; it stays as it is, and erasures at `from` do not reach it",
                topic.name
            ));
        }
    }
    Ok(())
}

/// Returns the topics that could be compared, and the obstacles of the others.
async fn examine(all: Vec<Reversal>, client: &Client) -> (Vec<Examined>, Vec<String>) {
    let mut examined = Vec::new();
    let mut obstacles = Vec::new();
    for reversal in all {
        match reversal.examine(client).await {
            Ok(findings) => examined.push(Examined { reversal, findings }),
            Err(why) => obstacles.push(obstacle(&reversal, &why)),
        }
    }
    (examined, obstacles)
}

fn obstacle(reversal: &Reversal, why: &str) -> String {
    format!("topic {} cannot be reversed: {why}", reversal.name())
}

/// Names the schemas that the promoted cluster has missed. Returns what would stop the copier's import.
async fn check_schemas(file: &MirrorFile, client: &Client, common: &Common) -> Option<String> {
    let findings =
        waiting_for(|| "comparing the schemas".to_owned(), examine_schemas(file, client, common.timeout)).await;
    for warning in &findings.warnings {
        say(format_args!("warning: {}", printable(warning)));
    }

    if findings.obstacles.is_empty() {
        return None;
    }
    let problems = findings.obstacles.join("\n  ");
    Some(format!(
        "the copier could not import all schemas:\n  {problems}\n  where the registries conflict, {SCHEMA_REMEDY}"
    ))
}

/// Names the erasures that the promoted topics have missed. Returns whether they are to be repeated.
fn offer_erasures(examined: &[Examined], args: &ReverseArgs) -> bool {
    for warning in examined.iter().flat_map(|topic| topic.findings.erasure_warnings()) {
        say(format_args!("warning: {}", printable(&warning)));
    }

    let missed: usize = examined.iter().map(|topic| topic.findings.missed_erasures()).sum();
    if missed == 0 {
        return false;
    }
    let erasures = counted(missed as u64, "erasure");
    if args.repeat_erasures {
        say(format_args!("to do: repeat {erasures} at `from`"));
        return true;
    }

    let is_asked = !args.dry_run && would_ask(args.yes);
    if is_asked && confirm(&format!("Repeat {erasures} at `from`, as part of the reversal?"), false).is_ok() {
        return true;
    }
    say(format_args!(
        "warning: `from` may still serve the erased records; `--repeat-erasures` repeats {erasures} there"
    ));
    false
}

impl<'a> Plan<'a> {
    fn decide(&mut self, examined: &'a [Examined], consent: Consent) {
        for topic in examined {
            match topic.findings.method(consent) {
                Ok(method) => self.topics.push((topic, method)),
                Err(why) => self.obstacles.push(obstacle(&topic.reversal, &why)),
            }
        }
    }

    fn dropped(&self) -> impl Iterator<Item = &'a Examined> {
        self.topics.iter().filter(|(_, method)| *method == Method::Drop).map(|(topic, _)| *topic)
    }

    fn names(&self) -> Vec<&'a str> {
        self.topics.iter().map(|(topic, _)| topic.reversal.name()).collect()
    }

    async fn find_orphans(&mut self, file: &MirrorFile, client: &Client, common: &Common) {
        let dropped: Vec<&str> = self.dropped().map(|topic| topic.reversal.name()).collect();
        match Orphans::find(file, client, &self.names(), &dropped, common.timeout).await {
            Ok(orphans) => self.orphans = orphans,
            Err(why) => self.obstacles.push(format!("cannot delete the queues and groups that only `to` has: {why}")),
        }
    }

    /// Says what would be deleted, changed and left out.
    async fn tell(&self, file: &MirrorFile, client: &Client, common: &Common) {
        for (Examined { reversal, findings }, _) in &self.topics {
            if let Some(records) = findings.lost_history() {
                say(format_args!("to do: let topic {} at `to` lose {records}", reversal.name()));
            }
        }
        for topic in self.dropped() {
            let name = topic.reversal.name();
            let ends = topic.findings.ends().join("; ");
            say(format_args!("to do: delete topic {name} at `to`, so that it is copied from its start; {ends}"));
        }
        for (kind, names) in [("queue", &self.orphans.queues), ("group", &self.orphans.groups)] {
            for name in names {
                say(format_args!(
                    "to do: delete {kind} {} at `to`, since `from` does not have it",
                    name.escape_debug()
                ));
            }
        }

        super::left_out::warn(file, Way::Reversal, common).await;
        super::access::before_reversal(file, common).await;
        super::queues::tell_reversal(client, file, &self.names(), common).await;
    }

    fn question(&self, client: &Client) -> String {
        let topics = counted(self.topics.len() as u64, "topic");
        let question = format!("Make {topics} of cluster {} mirror topics", client.cluster_id());
        match self.dropped().count() {
            0 => format!("{question}?"),
            dropped => format!("{question}, and delete {dropped} of them first?"),
        }
    }
}

fn refusal(plan: &Plan<'_>) -> Failure {
    let hint = if plan.topics.is_empty() { "" } else { "; `--partial` reverses the topics that can be reversed" };
    Failure::failed(format!("{}\nnothing was changed{hint}", plan.obstacles.join("\n")))
}

fn preview(file: &MirrorFile, plan: Plan<'_>, is_refused: bool, common: &Common) -> Outcome {
    let topics = counted(plan.topics.len() as u64, "topic");
    let condition = if is_refused { ", once the errors are mended" } else { "" };
    say(format_args!("dry run: {topics} would join mirror {}{condition}", file.name));

    let done = plan.topics.iter().map(|(topic, _)| Done::new(topic.reversal.name(), "reversed", true));
    output::print(common.output, &List(done.collect()))?;
    fail_with(&plan.obstacles)
}

/// Comes before all other changes, because a topic's deletion takes its list of erasures along.
async fn repeat_erasures(examined: &[Examined], client: &Client) -> Outcome {
    for Examined { reversal, findings } in examined.iter().filter(|topic| topic.findings.missed_erasures() > 0) {
        let name = reversal.name();
        let repeating = reversal.repeat_erasures(client, findings);
        waiting_for(|| format!("repeating the erasures of {name}"), repeating).await.map_err(|why| {
            Failure::failed(format!(
                "cannot repeat the erasures of topic {name}: {why}\nnothing was changed at `to`; repeat the command, \
                 or erase those keys at `from` with `flowstone key erase` first"
            ))
        })?;

        let erasures = counted(findings.missed_erasures() as u64, "erasure");
        say(format_args!("repeated {erasures} in topic {name} at `from`"));
    }
    Ok(())
}

async fn carry_out(file: &MirrorFile, client: &Client, plan: Plan<'_>, common: &Common) -> Outcome {
    plan.orphans.delete(client).await.map_err(|error| {
        Failure::failed(format!(
            "cannot delete a queue or group at `to`: {error}\nno topic was reversed; repeat the command"
        ))
    })?;

    let mut failures = plan.obstacles;
    let mut done = Vec::new();
    for (Examined { reversal, .. }, method) in plan.topics {
        let result = match method {
            Method::Keep => reversal.apply(client).await,
            Method::Drop => drop_topic(reversal, client).await,
            Method::Settled => Ok(()),
        };
        match result {
            Ok(()) => done.push(Done::new(reversal.name(), "reversed", false)),
            Err(error) => {
                failures
                    .push(format!("topic {} is not reversed: {error}; the command can be repeated", reversal.name()));
            }
        }
    }
    failures.extend(super::access::after_reversal(file, common).await);

    let topics = counted(done.len() as u64, "topic");
    say(format_args!("{topics} joined mirror {}; `flowstone mirror run` copies the newer records", file.name));
    output::print_done(common.output, &List(done))?;
    fail_with(&failures)
}

async fn drop_topic(reversal: &Reversal, client: &Client) -> flowstone_client::Result<()> {
    let name = reversal.name();
    match reversal.drop_topic(client).await?.until_ms() {
        Some(until) => say(format_args!(
            "deleted topic {name} at `to`; it can come back until {}, and erasures wait for that time, or for \
             `flowstone topic purge {name}` there",
            moment::rfc3339(until)
        )),
        None => say(format_args!("deleted topic {name} at `to`")),
    }
    Ok(())
}

fn fail_with(failures: &[String]) -> Outcome {
    if failures.is_empty() { Ok(()) } else { Err(Failure::failed(failures.join("\n"))) }
}
