//! `flowstone group delete` and `group remove-member`.

use std::collections::BTreeSet;

use clap::Args;
use flowstone_basics::shell;
use flowstone_client::{Admin, GroupDescription, GroupMember};

use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, Format, List};

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone group delete billing --dry-run         Show what would be deleted
  flowstone group delete billing reports --yes     Delete two groups without confirmation
  flowstone group delete billing --topic refunds   Delete only its offsets in a topic that it no longer reads")]
pub(crate) struct DeleteArgs {
    /// Names of the groups
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,
    /// Delete only the committed offsets in this topic. The groups may have members that read other topics
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// Delete nothing, and show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Without a terminal nothing is asked
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
#[command(after_help = "\
A member that still runs joins again, and may repeat the records that it has not committed.

Examples:
  flowstone group remove-member billing billing-0  Remove the static member with this instance id
  flowstone group remove-member billing --all      Remove all members, after you have stopped them")]
pub(crate) struct RemoveMemberArgs {
    /// Name of the group
    group: String,
    /// Instance ids or member ids, as `flowstone group describe` shows them
    #[arg(value_name = "MEMBER", required_unless_present = "all")]
    members: Vec<String>,
    /// Remove all members
    #[arg(long, conflicts_with = "members")]
    all: bool,
    /// Remove nothing, and show who would be removed
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Without a terminal nothing is asked
    #[arg(short, long)]
    yes: bool,
}

/// Says what to do if a group still has members although its programs are stopped.
pub(super) fn advice(group: &str) -> String {
    format!("if they are stopped already, run `flowstone group remove-member {} --all`", shell::quoted(group))
}

pub(super) async fn delete(admin: &Admin, args: &DeleteArgs, format: Format) -> Outcome {
    // Check all groups before the first one is deleted.
    let mut whats = Vec::new();
    for name in &args.groups {
        let group = admin.describe_group(name).await?;
        whats.push(match &args.topic {
            Some(topic) => offsets_to_delete(&group, topic)?,
            None => group_to_delete(&group)?,
        });
    }
    if !args.dry_run {
        confirm(&format!("Delete {} permanently?", whats.join(", ")), args.yes)?;
    }
    let mut done = Vec::new();
    for (name, what) in args.groups.iter().zip(whats) {
        match &args.topic {
            _ if args.dry_run => {}
            Some(topic) => admin.delete_offsets(name, topic).await?,
            None => admin.delete_group(name).await?,
        }
        say(format_args!("{what} {}", if args.dry_run { "would be deleted" } else { "deleted" }));
        done.push(Done::new(name, "deleted", args.dry_run));
    }
    output::print_done(format, &List(done))
}

/// Checks that `described` can be deleted, and says what goes with it.
fn group_to_delete(described: &GroupDescription) -> Outcome<String> {
    let GroupDescription { group, members, offsets, offsets_in_deleted_topics, .. } = described;
    if !members.is_empty() {
        let what = format!("group {group} has {} members; stop them first; {}", members.len(), advice(group));
        return Err(Failure::failed(what));
    }
    let mut what = format!("group {group} with its committed offsets for {} partitions", offsets.len());
    let deleted: BTreeSet<&str> = offsets_in_deleted_topics.iter().map(|it| it.topic.as_str()).collect();
    if !deleted.is_empty() {
        what += &format!(" and those that an undelete of {} would bring back", Vec::from_iter(deleted).join(", "));
    }
    Ok(what)
}

/// Checks that the group's offsets in `topic` can be deleted, and names them.
fn offsets_to_delete(described: &GroupDescription, topic: &str) -> Outcome<String> {
    let (group, count) = (&described.group, described.offsets.iter().filter(|it| it.topic == topic).count());
    if count == 0 {
        return Err(Failure::new(Exit::NotFound, format!("group {group} has no committed offset in {topic}")));
    }
    let reads = |it: &GroupMember| it.topics.iter().chain(it.target.iter().map(|at| &at.topic)).any(|it| it == topic);
    if described.members.iter().any(reads) {
        return Err(Failure::failed(format!(
            "members of group {group} read {topic}; stop them first; {}",
            advice(group)
        )));
    }
    Ok(format!("the offsets of group {group} in {count} partitions of {topic}"))
}

pub(super) async fn remove_members(admin: &Admin, args: &RemoveMemberArgs, format: Format) -> Outcome {
    let described = admin.describe_group(&args.group).await?;
    let members: Vec<&GroupMember> = match args.all {
        true => described.members.iter().collect(),
        false => {
            let named = args.members.iter().map(|id| described.member(id)).collect::<Result<_, _>>();
            named.map_err(|error| Failure::new(Exit::NotFound, error.to_string()))?
        }
    };
    let ids: Vec<String> = members.iter().map(|member| member.member_id.clone()).collect();
    if !args.dry_run && !ids.is_empty() {
        confirm(&format!("Remove {} members from group {}?", ids.len(), args.group), args.yes)?;
        admin.remove_members(&args.group, &ids).await?;
    }
    let verb = if args.dry_run { "would be removed" } else { "removed" };
    say(format_args!("{} members of group {} {verb}", ids.len(), args.group));
    output::print_done(format, &List(ids.iter().map(|id| Done::new(id, "removed", args.dry_run)).collect()))
}
