//! Lists, undeletes and purges the deleted topics that the cluster still keeps.

use crate::command_line::args::Common;
use crate::commands::undoing::Thing;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, List, Row, Shown, counted};
use crate::values::moment;
use crate::values::topics::Topics;
use clap::Args;
use flowstone_client::admin::{DeletedTopic, DeletedTopicState, UndeletedTopic};
use flowstone_client::{Admin, ErrorCode, UndeleteTopic};
use serde::Serialize;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone topic list --deleted                   what can come back, and until when
  flowstone topic undelete orders                  the last topic that was deleted under this name
  flowstone topic undelete orders --as orders-old  if the name is taken again

The topic comes back with its records, its settings, its groups' offsets and its queues' progress.")]
pub(crate) struct UndeleteArgs {
    /// The name that the topic had
    #[arg(value_name = "TOPIC")]
    former_name: String,
    /// Give the topic another name
    #[arg(long = "as", value_name = "NEW")]
    new_name: Option<String>,
    /// Choose among the deleted topics with this name, by the id from `flowstone topic list --deleted`
    #[arg(long)]
    id: Option<String>,
    /// Bring back an incomplete topic; the partitions that have lost their majority get lost ranges
    #[arg(long)]
    accept_loss: bool,
    /// Bring back a topic that has missed an erasure, with the erased keys; only for administrators
    #[arg(long)]
    without_erasures: bool,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone topic purge orders --dry-run    which deleted topics would go
  flowstone topic purge orders --yes        all that had this name

A living topic is never affected. `flowstone topic trim NAME all end` removes the records of one.")]
pub(crate) struct PurgeArgs {
    /// The name that the topics had
    #[arg(value_name = "TOPIC")]
    former_name: String,
    /// Only the deleted topic with this id, from `flowstone topic list --deleted`
    #[arg(long)]
    id: Option<String>,
    /// Do not ask for confirmation; it is only asked on a terminal
    #[arg(short, long)]
    yes: bool,
    /// Only show what would be removed
    #[arg(long)]
    dry_run: bool,
}

/// Output of `topic purge` for one topic.
#[derive(Debug, Serialize)]
struct Purged {
    name: String,
    topic_id: String,
    dry_run: bool,
}

/// Lists the deleted topics that have one of the `names` or match one of them; all if there are none.
pub(super) async fn list(admin: &Admin, names: &[String], common: &Common) -> Outcome {
    let wanted = Topics::parse(names)?;
    let only_name = wanted.names().first().filter(|_| names.len() == 1);
    let listed = admin.list_deleted_topics(only_name.map(String::as_str)).await?;
    let mut topics = listed.topics;
    if let Some(missing) = wanted.names().iter().find(|name| topics.iter().all(|topic| topic.name != **name)) {
        return Err(Failure::new(Exit::NotFound, format!("no deleted topic {missing} is kept")));
    }
    topics.retain(|topic| names.is_empty() || wanted.names().contains(&topic.name) || wanted.is_matched(&topic.name));
    let topics = List(topics);
    output::print(common.output, &topics)?;
    topics.0.iter().for_each(warn_of_obstacles);
    if listed.window_ms == 0 {
        say(format_args!("note: this cluster removes a deleted topic at once; see its setting `undelete.window`"));
    }
    Ok(())
}

/// Says why a deleted topic cannot simply come back.
fn warn_of_obstacles(topic: &DeletedTopic) {
    let DeletedTopic { name, topic_id, .. } = topic;
    if let Some(detail) = &topic.detail {
        say(format_args!("warning: deleted topic {name} ({topic_id}): {detail}"));
    }
    if let Some(time_ms) = topic.missed_erasure_at_ms {
        say(format_args!(
            "warning: deleted topic {name} ({topic_id}) has missed an erasure at {}, and may still have the key",
            moment::rfc3339(time_ms)
        ));
    }
}

pub(super) async fn undelete(admin: &Admin, args: &UndeleteArgs, common: &Common) -> Outcome {
    let request = UndeleteTopic::new(&args.former_name);
    let request = request.accept_loss(args.accept_loss).without_erasures(args.without_erasures);
    let request = args.id.iter().fold(request, UndeleteTopic::id);
    let request = args.new_name.iter().fold(request, UndeleteTopic::new_name);
    let topic = match admin.undelete_topic(request).await {
        Err(error) if error.code() == ErrorCode::TopicAlreadyExists => {
            return Err(Thing::Topic.name_is_taken(&args.former_name, error, common));
        }
        undeleted => undeleted?,
    };
    let renamed = if topic.name == args.former_name { String::new() } else { format!(" as {}", topic.name) };
    let partitions = counted(topic.partitions.unsigned_abs().into(), "partition");
    say(format_args!("topic {} is back{renamed}, with {partitions}", args.former_name));
    for queue in &topic.queues {
        say(format_args!("queue {} reads it again", queue.escape_debug()));
    }
    topic.warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    output::print_done(common.output, &topic)
}

pub(super) async fn purge(admin: &Admin, args: &PurgeArgs, common: &Common) -> Outcome {
    let name = &args.former_name;
    let mut topics = admin.list_deleted_topics(Some(name)).await?.topics;
    let is_chosen = |topic: &DeletedTopic| args.id.as_ref().is_none_or(|id| id.eq_ignore_ascii_case(&topic.topic_id));
    topics.retain(|topic| topic.name == *name && is_chosen(topic));
    if topics.is_empty() {
        let with_id = args.id.as_ref().map(|id| format!(" with the id {id}")).unwrap_or_default();
        return Err(Failure::new(
            Exit::NotFound,
            format!(
                "no deleted topic {name}{with_id} is kept; `flowstone topic list --deleted` shows those that are, and \
                 `flowstone topic trim NAME all end` removes all records of a living topic"
            ),
        ));
    }
    if !args.dry_run {
        let what = counted(topics.len() as u64, "deleted topic");
        confirm(&format!("Remove the files of {what} named {name}? This cannot be undone."), args.yes)?;
    }
    let mut purged = Vec::new();
    for DeletedTopic { name, topic_id, deleted_at_ms, .. } in topics {
        if !args.dry_run {
            // By its id, so that a topic which was deleted since the question stays.
            match admin.purge_topic(&name, Some(&topic_id)).await {
                Err(error) if error.is_not_found() => {
                    say(format_args!("topic {name} ({topic_id}) is no longer among the deleted topics"));
                    continue;
                }
                answer => drop(answer?),
            }
        }
        let result = if args.dry_run { "would be purged" } else { "purged" };
        say(format_args!("topic {name}, deleted at {}, {result}", moment::rfc3339(deleted_at_ms)));
        purged.push(Purged { name, topic_id, dry_run: args.dry_run });
    }
    output::print_done(common.output, &List(purged))
}

impl Row for DeletedTopic {
    const HEADINGS: &'static [&'static str] =
        &["NAME", "STATE", "PARTITIONS", "DELETED", "KEPT-UNTIL", "BY", "ID", "BROKERS", "SIZE"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let state = match self.state {
            DeletedTopicState::Whole => "whole",
            DeletedTopicState::Incomplete => "incomplete",
            _ => "unknown",
        };
        vec![
            self.name.clone(),
            state.to_owned(),
            self.partitions.to_string(),
            moment::rfc3339(self.deleted_at_ms),
            moment::rfc3339(self.kept_until_ms),
            self.deleted_by.escape_debug().to_string(),
            self.topic_id.clone(),
            output::numbers(&self.brokers),
            output::bytes(self.bytes),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

impl Shown for UndeletedTopic {
    fn table(&self, _wide: bool) -> String {
        output::pairs([
            ("name", self.name.clone()),
            ("id", self.topic_id.clone()),
            ("partitions", self.partitions.to_string()),
        ])
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

impl Row for Purged {
    const HEADINGS: &'static [&'static str] = &["NAME", "ID", "DRY-RUN"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.name.clone(), self.topic_id.clone(), self.dry_run.to_string()]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}
