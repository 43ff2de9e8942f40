//! `flowstone topic restore` and `flowstone cluster restore`: bring back what a backup has.

use super::backup::{OfCluster, listed};
use super::showing;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Format, List, Shown, counted};
use crate::values::moment;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flowstone_client::archive::{BackupList, Restore, RestoreCluster, RestoreTopic};
use flowstone_client::{Client, ErrorCode};

#[derive(Args, Debug)]
#[command(after_help = "\
No records are copied: readers get them from the archive.

Examples:
  flowstone topic restore orders --dry-run                         # a deleted topic: what the backups have of it
  flowstone topic restore orders --with-groups
  flowstone topic restore orders --at -2h --as orders-before
  flowstone topic restore orders --backup 412 --as orders-before   # an earlier state, beside the present one")]
pub(crate) struct TopicArgs {
    /// Name of the topic in the backup
    topic: String,
    /// Number of the backup [default: the newest that has the topic]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
    /// Name of the new topic, which must not exist [default: the same name]
    #[arg(long = "as", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    #[command(flatten)]
    of: OfCluster,
    /// Also give consumer groups the offsets that they had in it; stop their consumers first
    #[arg(long)]
    with_groups: bool,
    /// Restore it even if it exceeds a limit of its space, or breaks a rule
    #[arg(long)]
    beyond_limits: bool,
    #[command(flatten)]
    how: How,
    /// Only check the backup, and show what would be restored
    #[arg(long)]
    dry_run: bool,
}

#[derive(Args, Debug)]
#[command(mut_group("How", |how| how.requires("cluster")), after_help = "\
Run it against a new cluster of any size, without topics, whose brokers have the old cluster's `archive.url`. It restores topics,
the offsets of groups, users, permissions, quotas, spaces and settings. The old cluster may still run: it loses nothing.

Examples:
  flowstone cluster restore                      # list the other clusters in the archive
  flowstone cluster restore OLD_ID --dry-run     # what its newest backup has
  flowstone cluster restore OLD_ID
  flowstone cluster restore OLD_ID --backup 412")]
pub(crate) struct ClusterArgs {
    /// Id of the cluster that made the backup; without it, the archive's other clusters are listed
    #[arg(value_name = "OLD_ID", value_parser = NonEmptyStringValueParser::new())]
    cluster: Option<String>,
    /// Number of the backup [default: the newest]
    #[arg(long, value_name = "NUMBER", requires = "cluster", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
    #[command(flatten)]
    how: How,
    /// Only check the backup, and show what would be restored
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long, requires = "cluster")]
    yes: bool,
}

#[derive(Args, Clone, Copy, Debug)]
struct How {
    /// Take the newest backup from this time or before: 2026-01-31T12:00:00Z, milliseconds since 1970, or -1h
    #[arg(long, value_name = "TIME", conflicts_with = "backup", allow_hyphen_values = true, value_parser = time)]
    at: Option<i64>,
    /// Read every object first and compare its checksums; otherwise only names and sizes are compared
    #[arg(long)]
    read: bool,
    /// Go on past missing and damaged files: save all that is left, and name the offsets that are gone
    #[arg(long)]
    skip_lost: bool,
    /// Bring back the keys that were erased after the backup; otherwise they stay erased
    #[arg(long)]
    without_erasures: bool,
}

fn time(text: &str) -> Result<i64, String> {
    moment::parse_moment(text.strip_prefix('@').unwrap_or(text), moment::now_ms())
}

pub(crate) async fn topic(client: &Client, args: TopicArgs, format: Format) -> Outcome {
    let name = args.new_name.clone().unwrap_or_else(|| args.topic.clone());
    let How { at, read, skip_lost, without_erasures } = args.how;
    let request = RestoreTopic::new(&args.topic).new_name(&name).with_groups(args.with_groups);
    let request = request.beyond_limits(args.beyond_limits);
    let request =
        request.read(read).skip_lost(skip_lost).without_erasures(without_erasures).validate_only(args.dry_run);
    let request = at.into_iter().fold(request, RestoreTopic::at);
    let request = args.backup.into_iter().fold(request, RestoreTopic::backup);
    let request = args.of.cluster.into_iter().fold(request, RestoreTopic::cluster);
    let restored = showing(client, "the restore").restore_topic(request).await.map_err(|error| match error.code() {
        ErrorCode::TopicAlreadyExists => Failure::failed(format!(
            "topic {name} exists, and a restore never replaces records; choose another name with --as NAME, or delete \
             that topic first. `flowstone backup list --topic {}` shows the backups of each topic that had the name",
            args.topic
        )),
        ErrorCode::PolicyViolation => Failure::failed(format!("{error}; --beyond-limits restores the topic anyway")),
        _ => error.into(),
    })?;
    output::print(format, &restored)?;
    warn(&restored);
    match args.dry_run {
        true => say(format_args!("dry run: topic {name} would be restored {}", source(&restored))),
        false => say(format_args!("topic {name} was restored {}", source(&restored))),
    }
    let groups = match (args.with_groups, u64::from(restored.groups_in_backup)) {
        (true, 0) => "no group has offsets in that backup".to_owned(),
        (true, count) => format!("the offsets of {} come with it", counted(count, "group")),
        (false, 0) => "groups have no offsets in it, so use `flowstone group seek` before you start them".to_owned(),
        (false, _) => "groups have no offsets in it: --with-groups restores those of the backup, or use \
                       `flowstone group seek` before you start them"
            .to_owned(),
    };
    say(format_args!("note: it lacks all later records; {groups}"));
    Ok(())
}

pub(crate) async fn cluster(args: &ClusterArgs, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let Some(old_id) = &args.cluster else { return list_clusters(&client, common).await };
    let How { at, read, skip_lost, without_erasures } = args.how;
    let unchosen = RestoreCluster::new(old_id).read(read).skip_lost(skip_lost).without_erasures(without_erasures);
    let request = args.backup.into_iter().fold(unchosen.clone(), RestoreCluster::backup);
    let mut request = at.into_iter().fold(request, RestoreCluster::at);
    // A plan lists all objects, which may take minutes. A script that is not asked does without it.
    if args.dry_run || would_ask(args.yes) {
        let planned = showing(&client, "the check").restore_cluster(request.clone().validate_only(true)).await?;
        if args.dry_run {
            output::print(common.output, &planned)?;
            warn(&planned);
            say(format_args!("dry run: cluster {old_id} would be restored {}", source(&planned)));
            return Ok(());
        }
        say(format_args!("{}", planned.table(false)));
        warn(&planned);
        let topics = counted(planned.topics.len() as u64, "topic");
        confirm(&format!("Restore {topics} into cluster {}, at {}?", client.cluster_id(), common.server), args.yes)?;
        // The old cluster may take further backups while the user reads.
        request = unchosen.backup(planned.backup.number);
    }
    let restored = showing(&client, "the restore").restore_cluster(request).await?;
    output::print(common.output, &restored)?;
    warn(&restored);
    say(format_args!("cluster {old_id} was restored {}; clients can connect now", source(&restored)));
    if let Some(hold) = &restored.hold {
        say(format_args!(
            "\nIf the old cluster is gone for good, run this here, once it has been silent for three backup intervals:\
             \n  flowstone archive adopt {old_id}\
             \nIf this is a drill, stop this cluster for good, and run these on the old one, the second three intervals later:\
             \n  flowstone backup release {hold} --force\
             \n  flowstone archive adopt {}",
            client.cluster_id()
        ));
    }
    Ok(())
}

async fn list_clusters(client: &Client, common: &Common) -> Outcome {
    let BackupList { cluster_id: own, mut clusters, .. } = listed(client, None).await?;
    // A cluster without backups cannot be restored. The other formats have it, since it can be adopted.
    clusters.retain(|cluster| cluster.cluster_id != own && (cluster.backups > 0 || common.output != Format::Table));
    clusters.sort_by_key(|cluster| std::cmp::Reverse(cluster.newest.as_ref().map(|backup| backup.at)));
    let has_other = clusters.iter().any(|cluster| cluster.backups > 0);
    output::print(common.output, &List(clusters))?;
    match has_other {
        true => say(format_args!(
            "nothing was restored; `flowstone cluster restore OLD_ID --dry-run{}` shows what a cluster's backup has",
            common.typed_flags()
        )),
        false => say(format_args!(
            "the archive has no backups of a cluster other than this one, {own}; check that `archive.url` is that of \
             the old cluster"
        )),
    }
    Ok(())
}

/// Names the backup of a restore, with its time and what it has lost.
fn source(restore: &Restore) -> String {
    let lost = match restore.topics.iter().map(|topic| topic.lost.len() as u64).sum::<u64>() {
        0 => String::new(),
        ranges => format!(", but without {} of lost offsets", counted(ranges, "range")),
    };
    format!("from backup {}, as it was at {}{lost}", restore.backup.number, moment::rfc3339(restore.backup.at))
}

fn warn(restore: &Restore) {
    for warning in &restore.warnings {
        say(format_args!("warning: {warning}"));
    }
}
