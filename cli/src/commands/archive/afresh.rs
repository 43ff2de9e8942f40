//! `flowstone archive enable --afresh`: shows what only the old archive has, and starts a new one.

use super::showing;
use crate::command_line::args::Common;
use crate::failure::Outcome;
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, Shown, counted};
use flowstone_client::Client;
use flowstone_client::archive::{FreshArchive, RecordsAtRisk};

pub(super) async fn run(client: &Client, dry_run: bool, yes: bool, common: &Common) -> Outcome {
    let planned = showing(client, "the test").plan_start_afresh().await?;
    if !planned.is_afresh {
        say(format_args!("note: the cluster has lost no archive, so none is started afresh"));
        return super::enable(client, dry_run, common).await;
    }
    for records in &planned.only_in_old {
        say(format_args!("warning: only the old archive has {}", describe(records)));
    }
    match planned.only_in_old.is_empty() {
        true => say(format_args!(
            "the brokers' disks or {} have all records of the topics, also of those that can be undeleted",
            planned.url
        )),
        false => say(format_args!(
            "those records cannot be read, and no backup is complete, until you copy their objects to {}; or give up \
             what `flowstone archive status` names afterwards, with `flowstone topic trim`",
            planned.url
        )),
    }
    match showing(client, "the list of backups").list_backups(None).await?.backups.len() {
        0 => say(format_args!(
            "warning: only the old archive has the earlier backups, and with them all topics that were deleted within \
             `backup.retention`; none of those can be restored any more"
        )),
        count => {
            say(format_args!("{} has {} of this cluster, which stay", planned.url, counted(count as u64, "backup")))
        }
    }
    if dry_run {
        say(format_args!("dry run: {} would be started afresh", planned.url));
        return output::print_done(common.output, &planned);
    }
    // A script is not asked, so it has confirmed nothing without `--yes`.
    let is_confirmed = yes || would_ask(yes);
    confirm(&format!("Is the old archive gone for good, and is {} mounted if it should be?", planned.url), yes)?;
    let started = showing(client, "the test").start_afresh(is_confirmed).await?;
    say(format_args!(
        "{} is started afresh; `flowstone archive status{}` shows when the first backup is complete",
        started.url,
        common.typed_flags()
    ));
    output::print_done(common.output, &started)
}

fn describe(RecordsAtRisk { topic, partition, first_offset, end_offset, .. }: &RecordsAtRisk) -> String {
    match first_offset < end_offset {
        true => format!("{topic}/{partition} offsets {first_offset} to {}", end_offset - 1),
        false => format!("an unknown part of {topic}/{partition}, which has no running replica"),
    }
}

impl Shown for FreshArchive {
    fn table(&self, _wide: bool) -> String {
        let lost = self.only_in_old.iter().map(|records| ("only in the old archive", describe(records)));
        output::pairs([("archive", self.url.clone())].into_iter().chain(lost))
    }

    fn name(&self) -> String {
        self.url.clone()
    }
}
