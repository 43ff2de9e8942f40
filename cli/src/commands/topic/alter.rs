//! `flowstone topic alter`: changes the settings, partitions and replicas of topics.

use super::change::{self, Change, PROTECTED};
use super::retention;
use super::{AlterArgs, as_asked, warn_of_few_replicas};
use crate::commands::queue::losses::{tell_of_holds, warn_of_compaction};
use crate::failure::Outcome;
use crate::output::moves::{self, Awaited};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, List, Shown};
use crate::values::topics;
use flowstone_client::{Admin, Client, RetentionLoss, TopicDescription};
use serde::Serialize;

#[derive(Serialize)]
struct Altered {
    #[serde(flatten)]
    after: TopicDescription,
    /// Only a dry run has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    losses: Option<Vec<RetentionLoss>>,
}

impl Shown for Altered {
    fn table(&self, wide: bool) -> String {
        Shown::table(&self.after, wide)
    }

    fn name(&self) -> String {
        Shown::name(&self.after)
    }
}

pub(super) async fn run(client: &Client, args: &AlterArgs, format: Format) -> Outcome {
    let change = |name: String| Change {
        name,
        partitions: args.partitions,
        replicas: args.replicas,
        set: args.config.clone(),
        unset: args.unset.clone(),
    };
    let names = topics::resolve(client, &args.names).await?;
    confirm_partitions_of_mirrors(&client.admin(), &names, args).await?;
    let changes = names.into_iter().map(change).collect();
    match args.replicas {
        Some(count) => with_moves(&client.admin(), changes, count, args, format).await,
        None => in_place(&client.admin(), changes, args, format).await,
    }
}

/// Warns before a mirror topic gets partitions that its source may lack. They cannot be removed again.
async fn confirm_partitions_of_mirrors(admin: &Admin, names: &[String], args: &AlterArgs) -> Outcome {
    let Some(count) = args.partitions else { return Ok(()) };
    // The change itself reports a cluster that does not answer.
    let topics = admin.list_topics().await.unwrap_or_default();
    let mut is_warned = false;
    for topic in topics.iter().filter(|topic| topic.partitions < count && names.contains(&topic.name)) {
        let Some(mirror) = &topic.mirror else { continue };
        say(format_args!(
            "warning: topic {} is in mirror {mirror}, whose copier adds the source's partitions; with more than the \
             source has, keys go to other partitions after a promotion, and partitions cannot be removed",
            topic.name
        ));
        is_warned = true;
    }
    if is_warned && !args.dry_run { confirm("Add the partitions all the same?", args.yes) } else { Ok(()) }
}

async fn in_place(admin: &Admin, changes: Vec<Change>, args: &AlterArgs, format: Format) -> Outcome {
    let requests: Vec<_> = changes.iter().filter_map(Change::request).collect();
    // Check all topics first, so that all or none are changed, as far as that can be checked.
    let mut checked = Vec::new();
    for change in changes.iter().filter(|change| requests.len() > 1 || change.can_delete_records()) {
        if let Some(request) = change.request() {
            checked.push((change, admin.alter_topic(request.validate_only(true)).await?));
        }
    }
    if !args.dry_run {
        let checked = checked.iter().map(|(change, after)| (*change, after)).collect();
        change::confirm_record_losses(admin, checked, args.yes).await?;
    }
    let mut altered = Vec::new();
    for request in requests {
        let after = change::alter_and_warn(admin, request.validate_only(args.dry_run)).await?;
        if format == Format::Table {
            say(format_args!("topic {} {}", after.name, if args.dry_run { "would be changed" } else { "changed" }));
        }
        let losses = if args.dry_run { Some(retention::tell(admin, &after).await) } else { None };
        if losses.as_ref().is_some_and(|losses| !losses.is_empty()) {
            tell_of_holds(admin, &after.name).await;
        }
        if args.config.iter().any(|(key, value)| key == "cleanup.policy" && value.contains("compact")) {
            warn_of_compaction(admin, &after.name).await;
        }
        // A copier never ends a protection.
        let protects = |(key, _): &(String, String)| key == PROTECTED && after.protected;
        let has_settings = !args.config.iter().all(protects) || !args.unset.is_empty();
        if let Some(origin) = after.mirror.as_ref().filter(|origin| origin.promoted_at_ms.is_none() && has_settings) {
            say(format_args!(
                "warning: topic {} is in mirror {}, whose copier puts the source's settings back; set yours under \
                 `topic` in its file",
                after.name, origin.mirror
            ));
        }
        retention::warn_of_small_local_limit(&after);
        super::describe::warn_of_unused_parcels(&after);
        super::validation::warn_of_unchecked_formats(&after);
        altered.push(Altered { after, losses });
    }
    output::print_done(format, &as_asked(&args.names, altered))
}

/// Gives the topics `count` replicas, and makes their other changes. Prints the moves.
async fn with_moves(admin: &Admin, changes: Vec<Change>, count: i32, args: &AlterArgs, format: Format) -> Outcome {
    let mut hosts = change::hosts(admin).await?;
    let mut topics = Vec::new();
    for change in changes {
        let before = admin.describe_topic(&change.name).await?;
        topics.push(change.check(admin, before, &mut hosts).await?);
    }
    topics.iter().for_each(|topic| warn_of_few_replicas(admin, &topic.change.name, count));
    let planned: Vec<_> = topics.iter().flat_map(|topic| topic.moves.clone()).collect();
    output::full_disks::warn(admin, &planned).await;
    if args.dry_run {
        for topic in &topics {
            topic.tell_loss(admin).await;
        }
        return moves::show_plan(planned, format);
    }
    let checked = topics.iter().map(|topic| (&topic.change, &topic.after)).collect();
    change::confirm_record_losses(admin, checked, args.yes).await?;
    if topics.iter().any(|topic| topic.drops_replicas()) {
        confirm(&format!("Keep only {count} replica(s) of {}?", moves::counted(planned.len())), args.yes)?;
    }
    for topic in &topics {
        topic.begin(admin).await?;
    }
    if args.no_wait && !planned.is_empty() {
        let moving = moves::counted(planned.len());
        say(format_args!("{moving} began to move; `flowstone partition list --moving` shows the progress"));
    } else {
        moves::wait(admin, Awaited::Resized(&planned)).await?;
        topics.iter().for_each(|topic| say(format_args!("topic {} has {count} replica(s)", topic.change.name)));
    }
    output::print_done(format, &List(planned))
}
