//! `flowstone backup`: takes, lists and verifies backups, and releases the holds on them.

use super::{showing, view};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, List, counted};
use crate::values::moment;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use flowstone_client::archive::{BackupList, ListBackups, ReleaseHold, VerifyBackup};
use flowstone_client::{Client, ConfigValue};

/// Take, list and verify backups
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  flowstone backup create
  flowstone backup list
  flowstone backup verify --read

`flowstone archive enable` starts regular backups. `flowstone topic restore` and `flowstone cluster restore` use them.")]
pub(crate) enum BackupCommand {
    /// Take a backup now; exits with 0 only if it is complete
    #[command(after_help = "\
Examples:
  flowstone backup create && flowstone topic delete orders
  flowstone backup create -o name    # prints its number")]
    Create,
    /// List backups, the newest first
    #[command(after_help = "\
Examples:
  flowstone backup list
  flowstone backup list --topic orders    # the backups that have it, also if the name was used again
  flowstone backup list --cluster OLD_ID")]
    List(ListArgs),
    /// Check that the archive has all that a backup needs; exits with 0 only if it has
    #[command(after_help = "\
Examples:
  flowstone backup verify               # names and sizes of the newest backup's objects
  flowstone backup verify 412 --read    # downloads every object, and compares its checksums")]
    Verify(VerifyArgs),
    /// List the holds, which keep backups that restored clusters and topics still read
    #[command(after_help = "\
Examples:
  flowstone backup holds
  flowstone backup holds --cluster OLD_ID")]
    Holds(OfCluster),
    /// Release the hold of a restored cluster that is gone, such as that of a drill
    #[command(after_help = "\
If the holder still runs, it loses the records that it has restored.

Examples:
  flowstone backup release HOLD --dry-run    # whose hold it is, and when that cluster made its last backup
  flowstone backup release HOLD")]
    Release(ReleaseArgs),
}

#[derive(Args, Debug)]
pub(crate) struct OfCluster {
    /// Use the backups of another cluster in the archive; `flowstone cluster restore` lists the clusters
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub(super) cluster: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// List only the backups that have a topic with this name, each with that topic's id
    #[arg(long, value_name = "TOPIC", value_parser = NonEmptyStringValueParser::new())]
    topic: Option<String>,
    #[command(flatten)]
    of: OfCluster,
}

#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// Number of the backup [default: the newest]
    #[arg(value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
    /// Also read every object and compare its checksums
    #[arg(long)]
    read: bool,
    #[command(flatten)]
    of: OfCluster,
}

#[derive(Args, Debug)]
pub(crate) struct ReleaseArgs {
    /// Name of the hold, as `flowstone backup holds` shows it
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    hold: String,
    /// Release it even though its holder has made a backup lately
    #[arg(long)]
    force: bool,
    /// Only show whose hold it is
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

pub(crate) async fn run(command: BackupCommand, common: &Common) -> Outcome {
    let client = connect(common).await?;
    match command {
        BackupCommand::Create => create(&client, common).await,
        BackupCommand::List(ListArgs { topic: None, of }) => list(&client, &of, common).await,
        BackupCommand::List(ListArgs { topic: Some(topic), of }) => list_with(&client, &topic, of, common).await,
        BackupCommand::Verify(args) => verify(&client, args, common).await,
        BackupCommand::Holds(of) => holds(&client, &of, common).await,
        BackupCommand::Release(args) => release(&client, &args, common).await,
    }
}

/// Lists what the archive has of a cluster, and warns of files that cannot be read.
pub(super) async fn listed(client: &Client, cluster: Option<&str>) -> Outcome<BackupList> {
    listed_by(client, ListBackups::new().cluster(cluster.unwrap_or_default())).await
}

async fn listed_by(client: &Client, which: ListBackups) -> Outcome<BackupList> {
    let listed = showing(client, "the list of backups").list_backups_with(which).await?;
    for unreadable in &listed.unreadable {
        say(format_args!("warning: {unreadable}"));
    }
    Ok(listed)
}

async fn create(client: &Client, common: &Common) -> Outcome {
    let backup = showing(client, "the backup").create_backup().await?;
    let (number, partial) = (backup.number, backup.partial.clone());
    if partial.is_none() {
        say(format_args!("backup {number} is complete: {}", view::content(&backup)));
    }
    output::print_done(common.output, &backup)?;
    partial.map_or(Ok(()), |why| {
        let lacking = view::lacking(&backup).map(|names| format!("; a restore would lack records of {names}"));
        let lacking = lacking.unwrap_or_default();
        Err(Failure::failed(format!(
            "backup {number} is only partial: {why}{lacking}; see `flowstone cluster health`, then try again"
        )))
    })
}

async fn list(client: &Client, of: &OfCluster, common: &Common) -> Outcome {
    let BackupList { cluster_id, backups, clusters, .. } = listed(client, of.cluster.as_deref()).await?;
    let others = clusters.iter().filter(|other| other.cluster_id != cluster_id && other.backups > 0).count();
    if backups.is_empty() && others > 0 {
        say(format_args!(
            "note: cluster {cluster_id} has no backups, but the archive has some of {}; `flowstone cluster restore{}` \
             lists their ids",
            counted(others as u64, "other cluster"),
            common.typed_flags()
        ));
    }
    if let Some(older) = backups.iter().find(|backup| backup.lacking.is_none() && !backup.unreadable) {
        say(format_args!(
            "note: backup {} and earlier ones have not stored which topics they lack; `flowstone backup list --topic \
             TOPIC{}` shows that for one topic",
            older.number,
            common.typed_flags()
        ));
    }
    output::print(common.output, &List(backups))
}

async fn list_with(client: &Client, topic: &str, of: OfCluster, common: &Common) -> Outcome {
    let which = of.cluster.into_iter().fold(ListBackups::new().topic(topic), ListBackups::cluster);
    let BackupList { cluster_id, backups, .. } = listed_by(client, which).await?;
    if backups.is_empty() {
        say(format_args!("note: no readable backup of cluster {cluster_id} has a topic {topic}"));
    }
    output::print(common.output, &List(backups.into_iter().map(view::WithTopic).collect()))
}

/// Prints which backups would be deleted if the cluster's settings changed to `after`.
pub(crate) async fn tell_of_retention(client: &Client, after: &[ConfigValue]) -> Outcome {
    let retention = |configs: &[ConfigValue]| {
        moment::parse_span(&configs.iter().find(|config| config.key == "backup.retention")?.value).ok()
    };
    let before = retention(&client.admin().cluster_config().await?);
    let Some(shorter) = retention(after).filter(|after| before.is_none_or(|before| *after < before)) else {
        return Ok(());
    };
    if !client.archive().status().await?.enabled {
        return Ok(());
    }
    let BackupList { backups, expiry, .. } = listed_by(client, ListBackups::new().retention(shorter)).await?;
    let Some(expiry) = expiry else { return Ok(()) };
    if !expiry.backups.is_empty() {
        let oldest = backups.iter().rfind(|backup| !expiry.backups.contains(&backup.number));
        let oldest = oldest.map_or_else(|| "the next one".to_owned(), |it| format!("from {}", moment::rfc3339(it.at)));
        let (count, all) = (expiry.backups.len(), counted(backups.len() as u64, "backup"));
        say(format_args!("dry run: {count} of {all} would be deleted; the oldest one left would be {oldest}"));
    }
    for topic in &expiry.deleted_topics {
        say(format_args!("dry run: the deleted topic {topic} could no longer be restored"));
    }
    if expiry.adopted_backups > 0 {
        let count = counted(expiry.adopted_backups.into(), "backup");
        say(format_args!("dry run: {count} of adopted clusters would be deleted"));
    }
    Ok(())
}

async fn holds(client: &Client, of: &OfCluster, common: &Common) -> Outcome {
    let BackupList { cluster_id, holds, clusters, .. } = listed(client, of.cluster.as_deref()).await?;
    if holds.is_empty() && of.cluster.is_none() && clusters.iter().any(|other| other.cluster_id != cluster_id) {
        say(format_args!(
            "note: --cluster OLD_ID lists the holds on another cluster's backups, such as that of a restore"
        ));
    }
    output::print(common.output, &List(holds))
}

async fn verify(client: &Client, args: VerifyArgs, common: &Common) -> Outcome {
    let which = args.backup.into_iter().fold(VerifyBackup::new().read(args.read), VerifyBackup::backup);
    let which = args.of.cluster.into_iter().fold(which, VerifyBackup::cluster);
    let found = showing(client, "the check").verify_backup(which).await?;
    output::print(common.output, &found)?;
    let number = found.backup.number;
    if found.faults_total > 0 && found.faults.iter().all(|fault| fault.topic.is_none()) {
        return Err(Failure::failed(format!(
            "backup {number} is not intact: the archive lacks or has damaged {} of the backup itself; put that back from a \
             copy or from the bucket's earlier versions, or take a new backup with `flowstone backup create`; a restore \
             with `--skip-lost` saves what is left",
            counted(found.faults_total, "file")
        )));
    }
    if found.faults_total > 0 {
        return Err(Failure::failed(format!(
            "backup {number} is not intact: it needs {} that the archive lacks or has damaged; brokers upload what their \
             disks still have; put other files back from a copy or from the bucket's earlier versions, or verify an older \
             backup; to give a partition's records up, with all before them, run `flowstone topic trim TOPIC PARTITION \
             OFFSET` with the offset after the object's last",
            counted(found.faults_total, "object")
        )));
    }
    match args.read {
        true => say(format_args!("backup {number} is intact: all its objects were read")),
        false => say(format_args!("all objects of backup {number} exist; --read also compares their checksums")),
    }
    Ok(())
}

async fn release(client: &Client, args: &ReleaseArgs, common: &Common) -> Outcome {
    let request = ReleaseHold::new(&args.hold).force(args.force);
    let planned = showing(client, "the hold").release_hold(request.clone().validate_only(true)).await?;
    let hold = &planned.hold;
    let seen = match planned.holder_backup_at {
        Some(at) => format!("whose last backup is from {}", moment::rfc3339(at)),
        None => "which has no backups".to_owned(),
    };
    let whose = format!("hold {} keeps backup {} for cluster {}, {seen}", hold.name, hold.backup, hold.holder_id);
    if args.dry_run {
        say(format_args!("dry run: {whose}; it would be released"));
        return output::print_done(common.output, &planned);
    }
    say(format_args!("{whose}"));
    confirm("Release it? If that cluster still runs, it loses the records that it has restored.", args.yes)?;
    let released = showing(client, "the hold").release_hold(request).await?;
    say(format_args!("hold {} is released", hold.name));
    output::print_done(common.output, &released)
}
