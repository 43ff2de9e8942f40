//! Shows how a mirror differs from its source, and picks the differences that stop a planned promotion.
//!
//! Those are the ones by which a client would miss records, repeat them, or have other rights. What the copier's file does
//! not ask for is only shown.

use super::run::tell_groups;
use super::starts;
use crate::command_line::args::Common;
use crate::commands::cluster::compare::before_promotion;
use crate::output::stdio::say;
use flowstone_client::mirror::Mirror;
use flowstone_client::{Client, ErrorCode};
use flowstone_inventory::Kind;
use flowstone_mirror::access::Pass;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::source::Group;
use flowstone_mirror::task::has_moved;
use flowstone_mirror::{Selection, Start};

pub(super) struct Sides<'a> {
    pub(super) file: &'a MirrorFile,
    /// A client of the destination.
    pub(super) client: &'a Client,
    /// The mirror, with only the topics that are to be promoted.
    pub(super) mirror: &'a Mirror,
    /// Selects the sources of these topics.
    pub(super) sources: &'a Selection,
    pub(super) is_kafka: bool,
}

impl Sides<'_> {
    /// Shows all differences, and returns a summary of each kind that stops the promotion. `access` is a comparison of
    /// the users and their rights.
    pub(super) async fn differences(&self, access: &Pass, common: &Common) -> Vec<&'static str> {
        let Self { file, client, mirror, sources, is_kafka } = *self;
        let mut groups = tell_groups(file).await;
        groups.retain(|group| group.offsets.iter().any(|offset| sources(&offset.topic)));
        let misses_records = starts::warn(client, file, &Vec::from_iter(&mirror.topics), &groups).await;
        let mut has_own_positions = false;
        for group in &groups {
            has_own_positions |= self.has_own_position(group).await;
        }
        let different = before_promotion(file, sources, common).await;
        let may_begin_later = file.start != Start::Earliest || file.has_own_retention();

        let kinds = [
            (different.contains(&Kind::Topics), "the topics or their numbers of partitions differ"),
            (different.contains(&Kind::Records) && !may_begin_later, "the records differ"),
            (misses_records, "a group has yet to read records that the mirror lacks"),
            // Consumers move in from Kafka before its producers do.
            (has_own_positions && !is_kafka, "a group or queue would not continue at the source's offsets"),
            (file.everything && !access.problems.is_empty(), "clients would have other rights"),
        ];
        kinds.into_iter().filter_map(|(is_found, summary)| is_found.then_some(summary)).collect()
    }

    /// Returns whether a group or queue of the source is known to be in use at the destination, and warns of that.
    async fn has_own_position(&self, Group { name, queue, .. }: &Group) -> bool {
        let name = format!("{}{name}", self.file.prefix);
        let shown = name.escape_debug();
        if queue.is_some() {
            match self.client.admin().describe_queue(&name, 0).await {
                Ok(described) if described.figures.workers > 0 => {
                    say(format_args!(
                        "warning: queue {shown} has workers at the destination, so it may not continue at the source's \
                         offsets; stop them first"
                    ));
                    return true;
                }
                Err(error) if error.code() != ErrorCode::UnknownQueue => {
                    say(format_args!("warning: cannot check queue {shown} at the destination: {error}"));
                }
                _ => {}
            }
            return false;
        }

        let moved = has_moved(self.client, self.mirror, &name).await;
        match &moved {
            Ok(false) => {}
            Ok(true) => say(format_args!(
                "warning: group {shown} has members or offsets of its own at the destination, so it will not continue \
                 at the source's; if that was only a trial, run `flowstone group delete` for it there first"
            )),
            Err(error) => say(format_args!("warning: cannot check group {shown} at the destination: {error}")),
        }
        moved.unwrap_or(false)
    }
}
