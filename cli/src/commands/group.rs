//! `flowstone group`: shows and changes consumer groups: their members, positions and lag.

mod removal;

use self::removal::{DeleteArgs, RemoveMemberArgs};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome, exit_of};
use crate::output::stdio::{confirm, remark, say};
use crate::output::{self, Format, List, OneOrMore, Row, Shown};
use crate::values::{moment, name_pattern, position, topics};
use clap::{Args, Subcommand};
use flowstone_client::{
    Admin, CommittedOffset, ErrorCode, GroupDescription, GroupMember, GroupState, GroupSummary, OffsetChange,
    PartitionLag, SeekTo,
};
use flowstone_notation::preview;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// Refresh interval of `--watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// How long `flowstone group describe` waits for each partition's end offset. The lookup gets no answer while a
/// partition has no leader. A fifth of `--timeout` applies if that is longer.
const ENDS_MAX: Duration = Duration::from_secs(2);

const SEEK_EXAMPLES: &str = "\
Examples:
  flowstone group seek billing --to start --dry-run      Preview a reset to the earliest offsets
  flowstone group seek billing --to @-1h                 Read the last hour again
  flowstone group seek billing --to end --topic orders   Skip the unread records of orders
  flowstone group seek billing --to 42 --topic orders -p 0
                                                         Continue at offset 42 of one partition
  flowstone group seek billing --to +1 --topic orders -p 0
                                                         Skip the next record of one partition
  flowstone group seek billing --shift-by -10            Read the last 10 handled records again
  flowstone group seek billing-v2 --to group:billing     Continue where the group billing is";

const EXAMPLES: &str = "\
Examples:
  flowstone group list                             List all groups
  flowstone group lag billing                      Show the lag of the group billing
  flowstone group seek billing --to start          Reset the group to the earliest offsets";

/// Manage consumer groups: members, positions, lag
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum GroupCommand {
    /// List all groups, or those that match a name or pattern
    List(ListArgs),
    /// Show groups: their members, the partitions that each member reads, and the committed offsets
    Describe(DescribeArgs),
    /// Show how many records a group has still to read and how old they are, by partition
    Lag(LagArgs),
    /// Change the position of a group. It must have no members: stop them first
    Seek(SeekArgs),
    /// Delete groups that have no members, or only their committed offsets in a topic
    Delete(DeleteArgs),
    /// Remove members that are dead but have not left, so that nobody waits for their session timeout
    RemoveMember(RemoveMemberArgs),
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone group list                             With state, number of members and lag
  flowstone group list 'test-.*' -o name           Names that match, for a script")]
pub(crate) struct ListArgs {
    /// Only these groups: names, or patterns such as 'test-.*'
    #[arg(value_name = "GROUP")]
    groups: Vec<String>,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone group describe billing                 Members, their partitions, and committed offsets
  flowstone group describe billing -o wide         With hosts, racks and the coordinator")]
pub(crate) struct DescribeArgs {
    /// Names of the groups
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone group lag billing                      Records that are still to be read, by partition
  flowstone group lag billing --watch              Print the lag whenever it changes, until Ctrl-C")]
pub(crate) struct LagArgs {
    /// Name of the group
    group: String,
    /// Check every second until Ctrl-C, and print changes
    #[arg(long)]
    watch: bool,
}

#[derive(Args, Debug)]
#[command(after_help = SEEK_EXAMPLES)]
pub(crate) struct SeekArgs {
    /// Name of the group
    group: String,
    /// New position: start, end, an offset, +N (skip N records), -N (the last N records of each partition), @TIME
    /// (2026-01-31T12:00:00Z, milliseconds since 1970, or @-1h for an hour ago) or group:NAME (that group's offsets)
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = position::seek_to,
          required_unless_present = "shift_by")]
    to: Option<SeekTo>,
    /// Skip this many records in each partition, or go back by as many if it is negative. Markers and aborted records
    /// do not count
    #[arg(long, value_name = "RECORDS", allow_negative_numbers = true, conflicts_with = "to")]
    shift_by: Option<i64>,
    /// Change the position only in this topic, or in the topics that a regular expression such as 'orders.*' matches;
    /// may be given several times. The group need not have read the topic before. Without this flag, the position
    /// changes in all topics with a committed offset
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Change the position only in this partition of each topic; may be given several times
    #[arg(short, long = "partition", value_name = "PARTITION", value_parser = clap::value_parser!(i32).range(0..))]
    partitions: Vec<i32>,
    /// Create the group although its name looks like a misspelling of another one's
    #[arg(long)]
    create: bool,
    /// Change nothing, and show the new positions
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Without a terminal nothing is asked
    #[arg(short, long)]
    yes: bool,
}

fn state(state: GroupState) -> &'static str {
    match state {
        GroupState::Stable => "stable",
        GroupState::Rebalancing => "rebalancing",
        _ => "empty",
    }
}

impl Row for GroupSummary {
    const HEADINGS: &'static [&'static str] =
        &["GROUP", "STATE", "MEMBERS", "LAG", "BEHIND", "ASSIGNOR", "EPOCH", "TOPICS"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        vec![
            self.group.clone(),
            state(self.state).to_owned(),
            self.members.to_string(),
            self.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            age(self.lag_seconds),
            self.assignor.clone(),
            self.group_epoch.to_string(),
            or_dash(&self.topics.iter().map(|it| it.topic.as_str()).collect::<Vec<_>>().join(",")),
        ]
    }

    fn name(&self) -> String {
        self.group.clone()
    }
}

/// Formats a lag in seconds.
fn age(seconds: Option<u64>) -> String {
    match seconds {
        None => "-".to_owned(),
        Some(0) => "0s".to_owned(),
        Some(seconds) => moment::span(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000)),
    }
}

fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Formats partitions by topic, as in `orders[0,1] bills[4]`.
fn places(partitions: &[flowstone_client::MemberPartition]) -> String {
    let topics: BTreeSet<&str> = partitions.iter().map(|partition| partition.topic.as_str()).collect();
    let one = |topic: &str| {
        let of_it = partitions.iter().filter(|partition| partition.topic == topic);
        let numbers: Vec<_> = of_it.map(|partition| partition.partition).collect();
        format!("{topic}[{}]", output::numbers(&numbers))
    };
    or_dash(&topics.into_iter().map(one).collect::<Vec<_>>().join(" "))
}

impl Row for GroupMember {
    const HEADINGS: &'static [&'static str] =
        &["MEMBER", "CLIENT", "INSTANCE", "READS", "SHALL-READ", "HOST", "RACK", "EPOCH", "TOPICS", "PATTERN"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        vec![
            self.member_id.clone(),
            or_dash(&self.client_id),
            or_dash(&self.instance_id),
            places(&self.owned),
            places(&self.target),
            or_dash(&self.host),
            or_dash(&self.rack),
            self.member_epoch.to_string(),
            or_dash(&self.topics.join(",")),
            or_dash(&self.topic_pattern),
        ]
    }

    fn name(&self) -> String {
        self.member_id.clone()
    }
}

/// Committed offset and lag of a consumer group in one partition.
#[derive(Debug, Serialize)]
struct Progress {
    #[serde(flatten)]
    committed: CommittedOffset,
    /// Offset after the partition's last readable record. `None` if the lookup of that offset got no answer.
    end: Option<i64>,
    /// Number of records from the group's committed offset to the end of the partition, without control records. `None`
    /// if the lookup in the partition got no answer.
    lag: Option<u64>,
    /// `Some(false)` if the group has members but none subscribes to this topic. In all other cases the field is `None`
    /// and is left out of the serialized output.
    #[serde(skip_serializing_if = "Option::is_none")]
    subscribed: Option<bool>,
}

impl Row for Progress {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "AGE", "METADATA"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let committed = &self.committed;
        vec![
            committed.topic.clone(),
            committed.partition.to_string(),
            committed.offset.to_string(),
            self.end.map_or_else(|| "-".to_owned(), |end| end.to_string()),
            self.lag.filter(|_| self.subscribed.is_none()).map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            moment::span(moment::now_ms().saturating_sub(committed.committed_at).max(0)),
            or_dash(&committed.metadata),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.committed.topic, self.committed.partition)
    }
}

/// Description of a consumer group, with its lag.
#[derive(Debug, Serialize)]
struct Described {
    group: String,
    state: GroupState,
    group_epoch: i32,
    assignor: String,
    coordinator: i32,
    /// Group member that assigns the partitions to all members; empty if the group coordinator assigns them.
    #[serde(skip_serializing_if = "String::is_empty")]
    leader: String,
    members: Vec<GroupMember>,
    offsets: Vec<Progress>,
    /// Partitions of the group's topics in which it has no offset yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    uncommitted: Vec<LagRow>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    offsets_in_deleted_topics: Vec<InDeletedTopic>,
}

#[derive(Debug, Serialize)]
struct InDeletedTopic(CommittedOffset);

impl Row for InDeletedTopic {
    const HEADINGS: &'static [&'static str] = &["DELETED-TOPIC", "PARTITION", "COMMITTED"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.0.topic.clone(), self.0.partition.to_string(), self.0.offset.to_string()]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.0.topic, self.0.partition)
    }
}

impl Described {
    fn new(described: GroupDescription, lag: &[PartitionLag]) -> Self {
        let unread = unread_topics(&described);
        let offsets_in_deleted_topics =
            described.offsets_in_deleted_topics.iter().cloned().map(InDeletedTopic).collect();
        let uncommitted = lag.iter().filter(|it| it.committed.is_none()).cloned().map(LagRow::new).collect();
        let GroupDescription { group, state, group_epoch, assignor, coordinator, leader, members, offsets, .. } =
            described;
        let progress = |committed: CommittedOffset| {
            let known = lag.iter().find(|it| it.topic == committed.topic && it.partition == committed.partition);
            Progress {
                end: known.map(|known| known.end),
                lag: known.map(|known| known.lag),
                subscribed: unread.contains(&committed.topic).then_some(false),
                committed,
            }
        };
        let offsets = offsets.into_iter().map(progress).collect();
        Described {
            group,
            state,
            group_epoch,
            assignor,
            coordinator,
            leader,
            members,
            offsets,
            uncommitted,
            offsets_in_deleted_topics,
        }
    }
}

impl Shown for Described {
    fn table(&self, wide: bool) -> String {
        let mut pairs = vec![
            ("group", self.group.clone()),
            ("state", state(self.state).to_owned()),
            ("members", self.members.len().to_string()),
        ];
        if !self.leader.is_empty() {
            pairs.push(("leader", self.leader.clone()));
        }
        if wide {
            pairs.push(("assignor", self.assignor.clone()));
            pairs.push(("epoch", self.group_epoch.to_string()));
            pairs.push(("coordinator", format!("broker {}", self.coordinator)));
        }
        let mut text = output::pairs_and_tables(pairs, (&self.members, &self.offsets), wide);
        if !self.uncommitted.is_empty() {
            text = format!("{text}\n{}", output::table_of(&self.uncommitted, wide));
        }
        if !self.offsets_in_deleted_topics.is_empty() {
            text = format!("{text}\n{}", output::table_of(&self.offsets_in_deleted_topics, wide));
        }
        let protocols: Vec<_> = self.members.iter().filter(|it| !it.protocol.is_empty()).map(MemberProtocol).collect();
        if !protocols.is_empty() {
            text = format!("{text}\n{}", output::table_of(&protocols, wide));
        }
        let standbys: Vec<_> = self.members.iter().filter(|it| !it.standby_tasks.is_empty()).map(Standby).collect();
        if standbys.is_empty() { text } else { format!("{text}\n{}", output::table_of(&standbys, wide)) }
    }

    fn name(&self) -> String {
        self.group.clone()
    }
}

/// A member of a group that has both classic members and others.
#[derive(Serialize)]
struct MemberProtocol<'a>(&'a GroupMember);

impl Row for MemberProtocol<'_> {
    const HEADINGS: &'static [&'static str] = &["MEMBER", "PROTOCOL"];
    const NARROW: usize = 2;

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.0.protocol.clone()]
    }

    fn name(&self) -> String {
        self.0.name()
    }
}

/// A member that copies the state of other members' tasks.
#[derive(Serialize)]
struct Standby<'a>(&'a GroupMember);

impl Row for Standby<'_> {
    const HEADINGS: &'static [&'static str] = &["MEMBER", "STANDBY-TASKS"];
    const NARROW: usize = 2;

    fn cells(&self) -> Vec<String> {
        vec![self.name(), output::numbers(&self.0.standby_tasks)]
    }

    fn name(&self) -> String {
        self.0.name()
    }
}

/// Lag of a consumer group in one partition.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct LagRow {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    end: i64,
    lag: u64,
    /// Age of the first unread batch; `None` if it is unknown.
    lag_seconds: Option<u64>,
    /// `Some(false)` if the group has members but none subscribes to this topic. In all other cases the field is `None`
    /// and is left out of the serialized output.
    #[serde(skip_serializing_if = "Option::is_none")]
    subscribed: Option<bool>,
}

impl LagRow {
    fn new(lag: PartitionLag) -> Self {
        let PartitionLag { topic, partition, committed, end, lag, lag_seconds, subscribed, .. } = lag;
        LagRow { topic, partition, committed, end, lag, lag_seconds, subscribed: (!subscribed).then_some(false) }
    }
}

impl Row for LagRow {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "BEHIND"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            self.committed.map_or_else(|| "-".to_owned(), |offset| offset.to_string()),
            self.end.to_string(),
            if self.subscribed.is_none() { self.lag.to_string() } else { "-".to_owned() },
            age(self.lag_seconds.filter(|_| self.subscribed.is_none())),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

impl Row for OffsetChange {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "FROM", "TO", "SKIPPED", "REREAD"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            self.from.map_or_else(|| "-".to_owned(), |offset| offset.to_string()),
            self.to.to_string(),
            self.records.max(0).to_string(),
            (-self.records).max(0).to_string(),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

fn behind(lag: Vec<PartitionLag>) -> List<LagRow> {
    List(lag.into_iter().map(LagRow::new).collect())
}

/// Returns the topics for which the group has committed offsets although no member reads them now.
fn unread_topics(described: &GroupDescription) -> BTreeSet<String> {
    let topics = described.offsets.iter().map(|offset| &offset.topic);
    topics.filter(|topic| !described.subscribes_to(topic)).cloned().collect()
}

/// Prints a note that no member of the consumer group subscribes to `topics` any more. The table omits the lag of these
/// topics: that lag keeps growing, but does not indicate a slow consumer.
fn remark_unread(group: &str, topics: &BTreeSet<String>) {
    if !topics.is_empty() {
        let topics = topics.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        remark(format_args!(
            "{group}: no member of the group subscribes to {topics} any more; its committed offsets there expire \
             with the records (group.offsets_retention)"
        ));
    }
}

/// Prints a note that the output omits topics which the user may not describe, to explain an empty list of partitions.
/// Prints nothing if the command runs without credentials or over a broker's local socket.
fn remark_hidden(common: &Common) {
    let credentials = &common.login.credentials;
    let has_login = credentials.user.is_some() || credentials.cert.is_some() || credentials.token_file.is_some();
    if has_login && !common.is_local() {
        remark(format_args!("note: topics that this user may not describe are left out"));
    }
}

pub(crate) async fn run(command: GroupCommand, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let admin = client.admin();
    match command {
        GroupCommand::List(args) => list(&admin, &args.groups, common.output).await,
        GroupCommand::Describe(DescribeArgs { groups }) => {
            let mut all = Vec::new();
            for group in &groups {
                all.push(describe(&admin, group, common).await?);
            }
            let shown = if groups.len() == 1 { OneOrMore::One(all.remove(0)) } else { OneOrMore::More(all) };
            output::print(common.output, &shown)
        }
        GroupCommand::Lag(LagArgs { group, watch: false }) => lag(&admin, &group, common).await,
        GroupCommand::Lag(LagArgs { group, watch: true }) => watch(&admin, &group, common).await,
        GroupCommand::Seek(args) => {
            let topics = topics::resolve(&client, &args.topics).await?;
            seek(&admin, &args, &topics, common.output).await
        }
        GroupCommand::Delete(args) => removal::delete(&admin, &args, common.output).await,
        GroupCommand::RemoveMember(args) => removal::remove_members(&admin, &args, common.output).await,
    }
}

/// Prints the groups that `arguments` select. If a coordinator does not answer, prints the others, and then fails.
async fn list(admin: &Admin, arguments: &[String], format: Format) -> Outcome {
    let (groups, missing) = match admin.list_groups().await {
        Ok(groups) => (groups, None),
        Err(error) if error.is_retriable() => match admin.survey_groups(None).await {
            Ok(found) if found.missing.is_empty() => (found.items, None),
            Ok(found) => (found.items, Some(Failure::new(exit_of(&error), found.missing.join("; ")))),
            Err(_) => return Err(error.into()),
        },
        Err(error) => return Err(error.into()),
    };
    output::print(format, &List(selected(groups, arguments)?))?;
    missing.map_or(Ok(()), |missing| Err(missing.context("the list is incomplete")))
}

/// Returns the groups that `arguments` name or match, or all groups if there are no arguments.
fn selected(mut groups: Vec<GroupSummary>, arguments: &[String]) -> Outcome<Vec<GroupSummary>> {
    if arguments.is_empty() {
        return Ok(groups);
    }
    // The name of a group may contain any character. So an argument is a pattern only if no group has it as its name.
    let (names, patterns): (Vec<_>, Vec<_>) =
        arguments.iter().partition(|argument| groups.iter().any(|summary| summary.group == **argument));
    let patterns = patterns.into_iter().filter_map(|argument| name_pattern::parse(argument).transpose());
    let patterns = patterns.collect::<Outcome<Vec<_>>>()?;
    groups.retain(|it| names.contains(&&it.group) || patterns.iter().any(|pattern| pattern.is_match(&it.group)));
    Ok(groups)
}

async fn describe(admin: &Admin, group: &str, common: &Common) -> Outcome<Described> {
    let described = admin.describe_group(group).await?;
    let lag = admin.known_lag_of(&described, ENDS_MAX.max(common.timeout / 5)).await;
    let answered: BTreeSet<(&str, i32)> = lag.iter().map(|it| (it.topic.as_str(), it.partition)).collect();
    // A deleted topic has no name.
    let is_silent =
        |it: &&CommittedOffset| !it.topic.is_empty() && !answered.contains(&(it.topic.as_str(), it.partition));
    let silent = described.offsets.iter().filter(is_silent).count();
    if silent > 0 {
        say(format_args!(
            "group {group}: the end offsets of {silent} partitions are not known; `flowstone cluster health` shows why"
        ));
    }
    remark_unread(group, &unread_topics(&described));
    remark_beyond_end(group, &lag);
    if described.offsets.is_empty() {
        remark_hidden(common);
    }
    Ok(Described::new(described, &lag))
}

/// Warns of committed offsets beyond the end of their partitions, whose lag is 0.
fn remark_beyond_end(group: &str, lag: &[PartitionLag]) {
    for PartitionLag { topic, partition, committed, end, .. } in lag {
        if let Some(committed) = committed.filter(|committed| committed > end) {
            say(format_args!(
                "warning: group {group} is at offset {committed} of {topic}/{partition}, beyond its end {end}; if the \
                 partition was recovered, move the group with `flowstone group seek`, or it may skip new records"
            ));
        }
    }
}

/// Prints a group's lag. If a partition's leader does not answer, prints the other partitions, and then fails.
async fn lag(admin: &Admin, group: &str, common: &Common) -> Outcome {
    let described = admin.describe_group(group).await?;
    let (lag, missing) = match admin.lag_of(&described).await {
        Ok(lag) => (lag, None),
        Err(error) if error.is_retriable() => (admin.known_lag_of(&described, ENDS_MAX).await, Some(error)),
        Err(error) => return Err(error.into()),
    };
    remark_unread(group, &lag.iter().filter(|lag| !lag.subscribed).map(|lag| lag.topic.clone()).collect());
    remark_beyond_end(group, &lag);
    let deleted = BTreeSet::from_iter(described.offsets_in_deleted_topics.iter().map(|it| it.topic.as_str()));
    if !deleted.is_empty() {
        let topics = Vec::from_iter(deleted).join(", ");
        remark(format_args!("note: the group has offsets in deleted topics, which have no lag: {topics}"));
    } else if lag.is_empty() && missing.is_none() {
        remark_hidden(common);
    }
    if !lag.is_empty() || missing.is_none() {
        output::print(common.output, &behind(lag))?;
    }
    missing.map_or(Ok(()), |error| Err(Failure::from(error).context("the lag of some partitions is not known")))
}

async fn watch(admin: &Admin, group: &str, common: &Common) -> Outcome {
    let format = common.output;
    let mut last = None;
    loop {
        let looked = tokio::select! {
            looked = admin.group_lag(group) => looked,
            _ = tokio::signal::ctrl_c() => return Ok(()),
        };
        match looked {
            Ok(lag) => {
                // The age of unread records grows every second, which is no news.
                let ageless = |it: &PartitionLag| LagRow { lag_seconds: None, ..LagRow::new(it.clone()) };
                let rows: Vec<LagRow> = lag.iter().map(ageless).collect();
                if last.as_ref() != Some(&rows) {
                    if lag.is_empty() {
                        remark_hidden(common);
                    }
                    output::print(format, &behind(lag))?;
                    if matches!(format, Format::Table | Format::Wide) {
                        output::print_line("")?;
                    }
                }
                last = Some(rows);
            }
            // Print the error and continue: the user may be watching because the group has no coordinator.
            Err(error) if error.is_retriable() => say(format_args!("{error}")),
            Err(error) => return Err(error.into()),
        }
        tokio::select! {
            () = tokio::time::sleep(WATCH_EVERY) => {}
            _ = tokio::signal::ctrl_c() => return Ok(()),
        }
    }
}

async fn seek(admin: &Admin, args: &SeekArgs, topics: &[String], format: Format) -> Outcome {
    let to = args.to.clone().or(args.shift_by.map(SeekTo::Shift)).expect("the parser requires one of the two");
    let plan = admin.plan_seek(&args.group, &to, topics, &args.partitions).await?;
    if let Some(meant) = plan.probably_meant.filter(|_| !args.create) {
        let what = format!("there is no group {}; add --create to create it beside {meant}", args.group);
        return Err(Failure::new(Exit::NotFound, what));
    }
    let changes = plan.changes;
    let positions: Vec<_> = changes.iter().map(OffsetChange::position).collect();
    // Do a dry run first, so that a group with members is refused before the user is asked.
    let refusal = match admin.reset_offsets(&args.group, &positions, true).await {
        // People look at the plan before they decide to stop the members.
        Err(error) if error.code() == ErrorCode::GroupNotEmpty => {
            let refusal = Failure::failed(format!("{error}; {}", removal::advice(&args.group)));
            if !args.dry_run {
                return Err(refusal);
            }
            Some(refusal)
        }
        checked => checked.map(|()| None)?,
    };
    plan.skipped.iter().for_each(|record| say(format_args!("to skip: {}", preview::line(record))));
    plan.notes.iter().for_each(|note| say(format_args!("note: {note}")));
    if !args.dry_run {
        let question = format!("Change the position of group {} in {} partitions?", args.group, changes.len());
        confirm(&question, args.yes)?;
        admin.reset_offsets(&args.group, &positions, false).await?;
    }
    output::print(format, &List(changes))?;
    if let Some(refusal) = refusal {
        return Err(refusal);
    }
    let verb = if args.dry_run { "would resume" } else { "resumes" };
    say(format_args!("group {} {verb} at the listed offsets", args.group));
    Ok(())
}
