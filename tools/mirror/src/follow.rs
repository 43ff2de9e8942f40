//! Follows the source's topics: creates their mirrors, and keeps partitions, settings and log starts equal. It never
//! deletes a topic.
//!
//! A *look* lists both clusters, and asks for the changes that follow from the two lists. Before a new mirror gets its
//! first topic, all creations are tried without effect, so that a mistake is found before anything has changed.

mod changes;
mod differences;
mod pairing;
pub(crate) mod topic_settings;
mod trial;

pub use topic_settings::is_copied_setting;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::protection::PROTECTED;
use flowstone_protocol::{Error, ErrorCode, pb};

pub(crate) use self::pairing::source_of;
use self::pairing::{note_first, own_output, take_mirror, take_source};
use self::topic_settings::{MIN_INSYNC, follows_retention, for_mirror};
use self::trial::{planned, stop_planned};
use crate::context::{Change, Context, Purpose};
use crate::history::History;
use crate::problems::{Until, some_of};
use crate::releases::check_destination;
use crate::requests::{Action, Destination, Listing, Outcome, PlannedTopic, Refusal, Request};
use crate::settings::{Mode, Start};
use crate::source::{self, Cluster, ErrorKind};
use crate::time::Clock;
use crate::topics::Topics;

/// Time by which `start` may be ahead of the destination's clock. It may come from another clock.
const START_AHEAD_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Follow {
    /// When the last look began; `None` before the first.
    began: Option<Duration>,
    /// When the requests of the last look were made.
    asked: Duration,
    is_looking: bool,
    listing: Option<source::Result<Listing>>,
    destination: Option<Result<Destination, Error>>,
    /// Delay between early looks, which begin before `follow_interval` is over because a listing seems outdated.
    early_looks: Backoff,
    changes: BTreeSet<Change>,
    /// Whether a topic was created or has got partitions. A look lists all topics, so one follows only the last of the `changes`.
    has_changed: bool,
    /// When a whole standby's settings are compared again, since somebody may change them at the destination.
    recheck_at: Duration,
    /// The creations that are being tried without effect.
    trial: Option<Vec<PlannedTopic>>,
    /// The refusal that ends the copier once the trial is over.
    refusal: Option<Refusal>,
    /// Whether the mirror has a topic. Trouble with another one then refuses nothing.
    has_mirror: bool,
    /// Whether the last look has left out changes, because it was open whether the source has gone back.
    is_deferred: bool,
    /// Whether the copier may change anything.
    pub(crate) has_begun: bool,
    /// The source, as the last look has found it.
    pub(crate) cluster: Option<Arc<Cluster>>,
}

impl Follow {
    /// Begins a look if `follow_interval` is over, or earlier if a listing seems outdated.
    pub(crate) fn poll(&mut self, cx: &mut Context) {
        if self.is_deferred && cx.clearance.is_certain {
            self.is_deferred = false;
            cx.is_outdated = true;
        }
        let is_due = cx.now >= self.due(cx);
        let is_needed_early = cx.is_outdated && self.early_looks.is_over(cx.now);
        let is_busy = self.is_looking || self.trial.is_some();
        if is_busy || !(is_due || is_needed_early) {
            return;
        }
        // The delay grows while the listings keep seeming outdated, so that a lasting fault causes few requests.
        if std::mem::take(&mut cx.is_outdated) {
            self.early_looks.failed_at(cx.now, cx.settings.delays());
        } else {
            self.early_looks.succeeded();
        }
        self.began = Some(cx.now);
        self.is_looking = true;
        self.asked = cx.now;
        cx.ask(Purpose::Look, Request::Topics { with_settings: true });
        cx.ask(Purpose::Look, Request::Mirror);
    }

    /// Returns when the next regular look begins.
    pub(crate) fn due(&self, cx: &Context) -> Duration {
        self.began.map_or(Duration::ZERO, |began| began + cx.settings.follow_interval)
    }

    /// Takes the source's answer. Returns whether the look is complete, and the topics may have changed.
    pub(crate) fn listed(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        history: &mut History,
        listing: source::Result<Listing>,
    ) -> bool {
        self.listing = Some(listing);
        self.compare(cx, topics, history)
    }

    /// Takes the destination's answer. Returns the same as [`Self::listed`].
    pub(crate) fn described(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        history: &mut History,
        asked: Duration,
        destination: Result<Destination, Error>,
    ) -> bool {
        let destination = destination.and_then(|found| check_destination(&found.listed).map(|()| found));
        if let Ok(Destination { listed, .. }) = &destination {
            cx.clock = Clock { read: listed.clock_ms.into(), asked, answered: cx.now };
            cx.batch_bytes_max = usize::try_from(listed.batch_bytes_max).unwrap_or(usize::MAX);
        }
        self.destination = Some(destination);
        self.compare(cx, topics, history)
    }

    fn compare(&mut self, cx: &mut Context, topics: &mut Topics, history: &mut History) -> bool {
        let Some(listing) = self.listing.take_if(|_| self.destination.is_some()) else { return false };
        let Some(destination) = self.destination.take() else { return false };
        self.is_looking = false;
        let asked = self.asked;
        if let (Ok(listing), Ok(destination)) = (&listing, &destination) {
            note_first(topics, listing, destination);
        }
        match &destination {
            // Without both lists it is unknown which topics begin at the end.
            Ok(_) if topics.first.is_none() && cx.job.start == Start::End => {}
            Ok(destination) => {
                take_mirror(cx, topics, destination);
                history.described(cx, topics, asked, destination);
            }
            Err(error) => self.obstacle(cx, refusal_of(error), format!("cannot use the destination: {error}")),
        }
        match &listing {
            Ok(listing) => {
                take_source(cx, topics, listing);
                self.cluster = Some(Arc::new(listing.cluster.clone()));
            }
            Err(error) => self.obstacle(cx, Refusal::of_source(error), error.message.clone()),
        }
        if listing.is_err() {
            history.listed(cx, asked, &listing);
        }
        if let (Ok(listing), Ok(destination)) = (listing, destination) {
            history.looked(cx, topics, asked, &listing);
            self.plan(cx, topics, &listing, &destination.cluster_id);
        }
        self.has_mirror = !topics.mirrored.is_empty();
        self.settle(cx);
        true
    }

    /// Handles a cluster that cannot be used. Only a copier that has not begun gives up.
    fn obstacle(&self, cx: &mut Context, cause: Refusal, message: String) {
        cx.is_outdated = true;
        if self.has_begun || (cause == Refusal::Unreachable && matches!(cx.mode, Mode::Run)) {
            cx.problem(Until::Look, message);
        } else {
            cx.finish(Outcome::Refused { cause, message });
        }
    }

    fn plan(&mut self, cx: &mut Context, topics: &mut Topics, listing: &Listing, destination: &str) {
        let cluster = &listing.cluster;
        if *cluster.id == *destination && cx.job.prefix.is_empty() {
            let message = format!(
                "`from` and `to` are the same cluster, {destination}, so a mirror would have the name of its source; \
                 correct an address, or set a `prefix`"
            );
            return self.obstacle(cx, Refusal::Invalid, message);
        }
        // The copier's own clock may be wrong.
        let latest = cx.clock.at_most(cx.now).after(START_AHEAD_MAX);
        if !self.has_begun && matches!(cx.job.start, Start::Time(time) if time > latest) {
            let message = "`start` is in the future by the destination's clock, so new records would be left out; write \
                           an earlier time, or \"end\"";
            return self.obstacle(cx, Refusal::Invalid, message.to_owned());
        }
        if cx.mode.repaired().is_some() || matches!(cx.mode, Mode::Judge) {
            self.has_begun = true;
            return;
        }
        if cluster.topics.is_empty() {
            let text = "no topic of the source matches `topics` and not `exclude_topics`, or the copier's user may not \
                        describe one";
            cx.problem(Until::Look, text.to_owned());
        }
        topics.left_out = own_output(cx, topics, listing, destination);
        let is_dry = matches!(cx.mode, Mode::DryRun);
        if is_dry || (!self.has_begun && topics.mirrored.is_empty()) {
            self.trial = Some(planned(cx, topics, cluster));
        } else {
            self.has_begun = true;
            self.is_deferred = !cx.clearance.is_certain;
            if cx.clearance.is_certain {
                self.adjust(cx, topics, listing);
            }
            if !cx.clearance.is_followed {
                return;
            }
        }
        // If the address leads to another cluster, its topics must not join the mirror.
        let mut sources = topics.live().map(|(_, topic)| &topic.source.cluster_id).peekable();
        if sources.peek().is_some() && sources.all(|id| **id != *cluster.id) {
            return;
        }
        for (topic, settings) in cluster.topics.iter().zip(&listing.settings) {
            let is_new = topics.lacks_mirror(&topic.name);
            let Some(settings) = settings.as_ref().ok().filter(|_| is_new) else { continue };
            let is_early =
                |key: &str| [MIN_INSYNC, PROTECTED].contains(&key) && !cx.job.topic_settings.contains_key(key);
            let settings = for_mirror(cx, settings).into_iter().filter(|(key, _)| !is_early(key));
            let request = pb::CreateMirrorTopicRequest {
                mirror: cx.job.name.clone(),
                source: Some(source_of(cluster, topic)),
                name: cx.job.name_at_destination(&topic.name),
                partitions: topic.partitions.len() as i32,
                replication_factor: 0,
                configs: settings.filter_map(|(key, value)| Some(pb::ConfigEntry { key, value: value? })).collect(),
                validate_only: self.trial.is_some(),
                frozen_topic_id: Default::default(),
                awaits_queues: follows_retention(&cx.job),
            };
            self.change(cx, Change::Create(request.name.as_str().into()), Request::Create(request));
        }
        if let Some(trial) = &mut self.trial {
            for (topic, error) in cluster
                .topics
                .iter()
                .zip(&listing.settings)
                .filter_map(|(topic, settings)| Some((topic, settings.as_ref().err()?)))
            {
                let cause = if error.kind == ErrorKind::Denied { Refusal::Denied } else { Refusal::Unreachable };
                self.refusal.get_or_insert(cause);
                stop_planned(trial, &cx.job.name_at_destination(&topic.name), error.message.clone());
            }
        }
    }

    /// Concludes a look once all its changes are answered.
    fn settle(&mut self, cx: &mut Context) {
        if self.is_looking || !self.changes.is_empty() {
            return;
        }
        cx.is_outdated |= std::mem::take(&mut self.has_changed);
        cx.problems.end(Until::Look, self.began.unwrap_or_default());
        let Some(trial) = self.trial.take() else { return };
        // A refused name or setting concerns only its topic, unless it leaves nothing to copy.
        let stop = |topic: &PlannedTopic| if let Action::Stop(why) = &topic.action { Some(why.clone()) } else { None };
        let reasons: Vec<_> = trial.iter().filter_map(stop).collect();
        let is_futile = !reasons.is_empty() && trial.iter().all(|topic| topic.action != Action::Create);
        let cause = self.refusal.take().or(is_futile.then_some(Refusal::Invalid)).filter(|_| !self.has_mirror);
        let refusal = cause.map(|cause| (cause, some_of(&reasons, "\n")));
        match refusal {
            Some((cause, message)) if is_futile || !cx.mode.is_dry() => self.obstacle(cx, cause, message),
            refusal if cx.mode.is_dry() => cx.finish(Outcome::Planned { topics: trial, refusal }),
            _ => (self.has_begun, self.began) = (true, None),
        }
    }
}

fn refusal_of(error: &Error) -> Refusal {
    match error.code {
        ErrorCode::Unauthenticated | ErrorCode::PermissionDenied => Refusal::Denied,
        _ if error.is_retriable() => Refusal::Unreachable,
        _ => Refusal::Invalid,
    }
}
