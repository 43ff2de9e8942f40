//! A planned promotion. It catches up, compares the clusters, freezes the source, and catches up once more.
//!
//! The source is frozen only after it has stood still, so that a promotion by mistake stops no running producer.

use super::run::{plan, warn};
use super::view::{stops, verdict_text};
use super::{PromoteArgs, describe, differences, refused};
use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::counted;
use crate::output::status::LongWait;
use crate::output::stdio::{confirm, say};
use flowstone_client::Client;
use flowstone_client::mirror::MirrorTopic;
use flowstone_inventory::Way;
use flowstone_mirror::access::Pass;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::{Task, WritableTopics};
use flowstone_mirror::{Action, Mode, Outcome as Ended, Selection, Settings, Status};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time for which the source must be unchanged before it is compared and frozen. The full time follows after that.
const FIRST_QUIET_TIME: Duration = Duration::from_secs(1);

pub(super) struct Planned<'a> {
    pub(super) file: &'a MirrorFile,
    /// A client of the destination.
    pub(super) client: &'a Client,
    pub(super) selection: Selection,
    /// The topics, for a message.
    pub(super) what: String,
    pub(super) args: &'a PromoteArgs,
    pub(super) common: &'a Common,
}

pub(super) struct Promoted {
    pub(super) topics: Vec<String>,
    /// Fails unless the source is known to have stood still until the promotion.
    pub(super) verified: Outcome,
}

impl Planned<'_> {
    /// Makes the checks of [`Self::run`] without catching up. `copied` are the selected topics that are not promoted.
    pub(super) async fn preview(&self, copied: &[&MirrorTopic]) -> Outcome {
        let Self { file, common, .. } = *self;
        let refusal = |failure: Failure| failure.context("nothing would be promoted");
        let access = super::access::warn(file, common).await;
        self.check_history().await.map_err(refusal)?;
        self.check_topics().await?;
        super::left_out::warn(file, Way::Promotion, common).await;
        super::access::check_whole(file, &access).map_err(refusal)?;
        super::schemas::import(file, true, common).await.map_err(refusal)?;
        super::queues::warn(file, common).await;
        super::spaces::warn(self.client).await;
        let checked = self.check_sides(&access).await;

        let stopped: String = copied.iter().copied().flat_map(stops).collect();
        if !stopped.is_empty() {
            let stopped = stopped.trim_end();
            return Err(Failure::failed(format!("nothing would be promoted, by the last report:\n{stopped}")));
        }
        let freeze = freezing(checked.map_err(refusal)?.as_ref(), ", freeze ", " there");
        say(format_args!(
            "dry run: would catch up, wait for the source to stand still{freeze}, and promote {}",
            self.what
        ));
        Ok(())
    }

    pub(super) async fn run(&self) -> Outcome<Promoted> {
        let Self { file, common, .. } = *self;
        let refusal = |failure: Failure| failure.context("not promoted");
        // This shows the warnings about topics and groups before the question.
        plan(file, common).await.map_err(with_force)?;
        // The steps below copy schemas and users.
        self.check_history().await.map_err(refusal)?;
        super::queues::warn(file, common).await;
        super::left_out::warn(file, Way::Promotion, common).await;
        // A long first import would otherwise use up the promotion's patience.
        super::schemas::import(file, false, common).await.map_err(refusal)?;
        let access = super::access::warn(file, common).await;
        super::access::check_whole(file, &access).map_err(refusal)?;

        let settings = Settings { quiet_time: FIRST_QUIET_TIME, ..Settings::default() };
        // The second task repeats the warnings.
        finish(self.task(settings).on_note(drop).stop_before_promotion()).await?;
        super::spaces::warn(self.client).await;
        let writable = self.check_sides(&access).await.map_err(refusal)?;

        let freeze = freezing(writable.as_ref(), ", and freeze ", " at the source");
        confirm(&format!("Promote {}{freeze}? This cannot be undone.", self.what), self.args.yes)?;
        super::access::copy_last(file, common, &access).await.map_err(refusal)?;
        if let Some(writable) = writable.as_ref().filter(|writable| !writable.names().is_empty()) {
            writable.freeze().await.map_err(|error| refusal(not_frozen(error)))?;
            let topics = counted(writable.names().len() as u64, "topic");
            say(format_args!("froze {topics} at the source; `flowstone topic unfreeze` there undoes that"));
        }

        let ended = finish(self.task(Settings::default()).on_note(warn)).await?;
        let Ended::Promoted { topics, moved, unverified } = ended else {
            unreachable!("a promotion has ended with {ended:?}")
        };
        say(format_args!("promoted {} of mirror {}", counted(topics.len() as u64, "topic"), file.name));
        if writable.is_none() {
            say(format_args!(
                "note: the source's topics still take records unless they are frozen; those are not copied"
            ));
        }
        Ok(Promoted { topics, verified: verify(&moved, unverified) })
    }

    fn task(&self, settings: Settings) -> Task {
        Task::new(self.file.clone(), settings, Mode::Promote(self.selection.clone())).timeout(self.common.timeout)
    }

    /// Fails if the source has another history than the one that was copied.
    async fn check_history(&self) -> Outcome {
        match super::choose::judge(self.file, self.common).await.map_err(with_force)? {
            Some(verdict) => Err(Failure::failed(verdict_text(&verdict).trim_end().to_owned())),
            None => Ok(()),
        }
    }

    /// Fails if the source cannot be read, or a selected topic is known to be stopped.
    async fn check_topics(&self) -> Outcome {
        for topic in plan(self.file, self.common).await.map_err(with_force)? {
            let is_selected = (self.selection)(&topic.source);
            match topic.action {
                Action::Stop(why) if is_selected => {
                    return Err(Failure::failed(format!("topic {} is stopped: {why}", topic.name)));
                }
                Action::Stop(why) => {
                    say(format_args!("warning: topic {} is not selected, and is stopped: {why}", topic.name))
                }
                Action::Create if is_selected => say(format_args!("note: {} would be copied first", topic.source)),
                _ => {}
            }
        }
        Ok(())
    }

    /// Fails if clients would notice a difference, or if the source cannot be frozen. Returns the topics to freeze; `None`
    /// if the source stays writable.
    async fn check_sides(&self, access: &Pass) -> Outcome<Option<WritableTopics>> {
        let Self { file, common, .. } = *self;
        let mut mirror = describe(self.client, &file.name).await?;
        mirror.topics.retain(|topic| {
            let source = &topic.origin.source_topic;
            topic.origin.promoted_at_ms.is_none() && file.topics.matches(source) && (self.selection)(source)
        });
        let sources: BTreeSet<String> = mirror.topics.iter().map(|topic| topic.origin.source_topic.clone()).collect();
        let sources: Selection = Arc::new(move |name| sources.contains(name));

        let found = WritableTopics::find(file, &sources, common.timeout).await;
        let is_kafka = matches!(found, Ok(None));
        let sides = differences::Sides { file, client: self.client, mirror: &mirror, sources: &sources, is_kafka };
        let noticed = sides.differences(access, common).await;
        if !noticed.is_empty() && !self.args.accept_differences {
            return Err(Failure::failed(format!(
                "{}; the lines above have the details. Remove the cause, or add --accept-differences",
                noticed.join("; ")
            )));
        }
        if self.args.no_freeze { Ok(None) } else { found.map_err(not_frozen) }
    }
}

/// Returns the number of the topics to freeze between two texts; nothing if there are none.
fn freezing(writable: Option<&WritableTopics>, before: &str, after: &str) -> String {
    match writable.map_or(0, |writable| writable.names().len()) {
        0 => String::new(),
        count => format!("{before}{}{after}", counted(count as u64, "topic")),
    }
}

fn not_frozen(why: impl std::fmt::Display) -> Failure {
    Failure::failed(format!(
        "the source cannot be frozen, so records that arrive there later would never be copied: {why}; freeze its topics \
         yourself with `flowstone topic freeze`, and add --no-freeze"
    ))
}

/// Runs a task that promotes, and shows what it waits for. Fails unless it has caught up or promoted.
async fn finish(task: Task) -> Outcome<Ended> {
    let mut status = task.status();
    let mut running = task.run();
    let mut waiting = LongWait::new();
    let ended = loop {
        tokio::select! {
            ended = &mut running => break ended,
            Ok(()) = status.changed() => waiting.show(&awaited(&status.borrow_and_update())),
        }
    };
    match ended {
        Ended::Refused { cause, message } => Err(with_force(refused(cause, message))),
        Ended::NotPromoted(why) => Err(Failure::failed(format!("not promoted: {why}"))),
        ended => Ok(ended),
    }
}

fn verify(moved: &[String], unverified: Option<String>) -> Outcome {
    if moved.iter().any(|place| place.starts_with("queue ")) {
        return Err(Failure::failed(format!(
            "the source has changed during the promotion, in {}; jobs may run in both clusters, so stop its workers and \
             producers, and run `flowstone cluster compare`",
            moved.join(", ")
        )));
    }
    if !moved.is_empty() {
        return Err(Failure::failed(format!(
            "the source got records during the promotion, in {}; the promoted topics may lack them, so stop that \
             producer and compare the ends",
            moved.join(", ")
        )));
    }
    unverified.map_or(Ok(()), |why| {
        Err(Failure::failed(format!("it is unknown whether the source got records during the promotion: {why}")))
    })
}

fn awaited(status: &Status) -> String {
    match status {
        Status { is_promoting: true, .. } => "the partitions to take records from producers".to_owned(),
        Status { lag_offsets: 0, is_lag_known: false, .. } => "the mirror to be compared with the source".to_owned(),
        Status { lag_offsets: 0, .. } => "the source to stand still".to_owned(),
        Status { lag_offsets, .. } => format!("{} to be copied", counted(*lag_offsets, "offset")),
    }
}

fn with_force(failure: Failure) -> Failure {
    match failure {
        Failure::Error { exit: Exit::Unreachable, message } => {
            Failure::new(Exit::Unreachable, format!("{message}\nif the source is lost, --force promotes without it"))
        }
        other => other,
    }
}
