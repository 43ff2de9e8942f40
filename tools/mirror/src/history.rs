//! [`History`]: decides once, for the whole mirror, whether the source still has the history that was copied.
//!
//! ```text
//!            the source has gone back              the standby has something that the source lacks
//! Followed ---------------------------> Parted ---------------------------------------------------> a verdict
//!    ^                                    | it has nothing                                             |
//!    +------------------------------------+------- it has nothing any more, or an operator chooses ----+
//! ```
//!
//! Every other part reads the source first, and asks the [`Clearance`] before it writes what it has read. That is given
//! once a later listing has found the history intact, and the destination has stored how far this history now goes.

mod course;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::{Error, pb};

#[cfg(feature = "net")]
pub(crate) use self::course::point_of;
use self::course::{Course, Reading};
pub use self::verdict::explain_verdict;
use crate::clearance::Clearance;
use crate::context::{Context, HistoryStep, Purpose};
use crate::differences::{Differences, Question};
use crate::problems::Until;
use crate::report::problems;
use crate::requests::{Destination, Listing, Note, Outcome, Refusal, Request};
use crate::settings::Mode;
use crate::source;
use crate::topics::Topics;

/// Number of times that storing may fail in a row before that is a problem. Two copiers often store the same change.
const CONFLICTS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct History {
    /// What the destination has stored. A dry run keeps its own verdict here.
    stored: pb::MirrorHistory,
    /// When the copier learned of that. An earlier listing may be older than `stored.followed`.
    stored_at: Duration,
    reading: Option<Reading>,
    /// The id of a restored cluster that has all that the standby has.
    accepted: Option<Arc<str>>,
    /// A listing is needed that begins at this moment or later.
    wanted: Option<Duration>,
    /// Since when partitions have been waiting for their checks, while the source has answered.
    unchecked_since: Option<Duration>,
    /// Since when the source has answered without telling its lineage.
    unknown_since: Option<Duration>,
    /// The last look's listing, while the histories have parted and it has not been compared with the standby.
    uncompared: Option<Listing>,
    /// The verdict that the operator was last told.
    told: Option<pb::MirrorVerdict>,
    /// Whether one of the three requests is open: for a listing, a comparison, or a change of `stored`.
    is_asking: bool,
    backoff: Backoff,
}

impl History {
    /// Takes what a look has found at the destination, and gives the verdict to the topics.
    pub(crate) fn described(&mut self, cx: &Context, topics: &mut Topics, asked: Duration, destination: &Destination) {
        let listed = destination.listed.mirrors.iter().find_map(|mirror| mirror.history.clone()).unwrap_or_default();
        // An answer that was asked for before this copier's own change may not have it.
        let is_news = listed.revision > self.stored.revision || (listed != self.stored && asked > self.stored_at);
        if is_news {
            self.adopt(cx, listed);
        }
        self.hold(topics);
    }

    fn adopt(&mut self, cx: &Context, history: pb::MirrorHistory) {
        self.stored = history;
        self.stored_at = cx.now;
    }

    fn hold(&self, topics: &mut Topics) {
        for topic in topics.mirrored.values_mut() {
            topic.is_held = self.stored.verdict.is_some();
        }
    }

    /// Takes any listing of the source.
    pub(crate) fn listed(&mut self, cx: &mut Context, asked: Duration, listing: &source::Result<Listing>) {
        match listing {
            Ok(_) if self.reading.as_ref().is_some_and(|reading| reading.asked > asked) => {}
            Ok(listing) => self.reading = Some(Reading::of(asked, listing)),
            Err(error) => {
                if error.kind == source::ErrorKind::Unsupported {
                    // An earlier listing may have cleared the records, because the source had not shown its age.
                    self.reading = None;
                    cx.clearance = Clearance { refused_to: cx.clearance.refused_to, ..Clearance::default() };
                }
                // A source that is away may be restarting, so the waiting times begin again.
                self.unchecked_since = None;
                self.unknown_since = None;
                cx.clearance.refused_to = cx.clearance.refused_to.max(Some(asked));
            }
        }
    }

    /// Takes the listing of a look, once the topics have their standings from it.
    pub(crate) fn looked(&mut self, cx: &mut Context, topics: &mut Topics, asked: Duration, listing: &Listing) {
        if self.reading.as_ref().is_none_or(|reading| reading.asked <= asked) {
            self.reading = Some(Reading::of(asked, listing));
        }
        self.decide(cx, topics);
        self.uncompared = None;
        match &listing.lineage {
            _ if !cx.clearance.is_parted => {}
            Ok(_) => self.uncompared = Some(listing.clone()),
            Err(error) if matches!(cx.mode, Mode::Judge) => {
                cx.finish(Outcome::Refused { cause: Refusal::Unreachable, message: error.message.clone() });
            }
            Err(error) => {
                cx.is_outdated = true;
                cx.problem(
                    Until::Look,
                    format!("the source has gone back in time, and cannot be compared yet: {error}"),
                );
            }
        }
    }

    /// Asks for a clearance of what was read until now.
    pub(crate) fn want(&mut self, now: Duration) {
        self.wanted = Some(now);
    }

    /// Brings the clearance up to date, and makes the next request. Returns whether the verdict has changed.
    pub(crate) fn poll(&mut self, cx: &mut Context, topics: &mut Topics) -> bool {
        let Some(course) = self.decide(cx, topics) else { return false };
        if !self.is_asking && self.backoff.is_over(cx.now) {
            self.ask(cx, topics, &course);
        }
        if matches!(cx.mode, Mode::Judge) {
            self.end_judging(cx, &course);
        }
        self.tell(cx)
    }

    /// Sets the clearance by the latest listing; `None` before the first.
    fn decide(&mut self, cx: &mut Context, topics: &mut Topics) -> Option<Course> {
        let asked = self.reading.as_ref()?.asked;
        let course = self.course(topics)?;
        let is_parted = matches!(course, Course::Parted(_));
        if is_parted && !cx.clearance.is_parted {
            // A connection that has merely gone silent would hide lost records from the comparison.
            let partitions = topics.mirrored.values_mut().flat_map(|topic| &mut topic.partitions);
            partitions.for_each(|partition| partition.copy.distrust_source());
            self.unchecked_since = None;
            cx.is_outdated = true;
        }

        self.unknown_since = matches!(course, Course::Unknown(_)).then(|| self.unknown_since.unwrap_or(cx.now));
        let is_followed = matches!(course, Course::Followed);
        let is_certain = !self.awaits_checks(cx, topics) && is_followed;
        let may_append = self.stored.verdict.is_none() && !matches!(cx.mode, Mode::Judge);
        let checks_to = match &course {
            // Records need no lineage if nothing is known to compare it with.
            Course::Followed if self.stored.followed.is_none() => Some(Duration::MAX),
            Course::Followed => Some(asked),
            // A source that has lost its controller may have little time left to be copied. One that is just starting
            // may have another history.
            Course::Unknown(_) if self.has_long_been_unknown(cx) => Some(Duration::MAX),
            Course::Unknown(_) => cx.clearance.checks_to,
            Course::Outdated | Course::Elsewhere | Course::Parted(_) => None,
        };
        let checks_to = checks_to.filter(|_| may_append);
        cx.clearance = Clearance { checks_to, is_followed, is_certain, is_parted, ..cx.clearance };

        if is_certain && self.unstored(topics).is_none() {
            cx.clearance.cleared_to = Some(asked);
        } else if matches!(course, Course::Unknown(_) | Course::Elsewhere | Course::Parted(_)) {
            cx.clearance.refused_to = cx.clearance.refused_to.max(Some(asked));
        }
        if let Course::Unknown(why) = &course {
            cx.problem(
                Until::Round,
                format!("at most records are copied while the source's history is unknown: {why}"),
            );
        }
        Some(course)
    }

    fn has_long_been_unknown(&self, cx: &Context) -> bool {
        self.unknown_since.is_some_and(|since| cx.now >= since + cx.settings.follow_interval)
    }

    /// Returns whether a partition may be about to show that the source has gone back. One that cannot be checked holds
    /// the others back only for a time.
    fn awaits_checks(&mut self, cx: &Context, topics: &Topics) -> bool {
        let mut unchecked = topics.live().flat_map(|(_, topic)| topic.unchecked()).peekable();
        if unchecked.peek().is_none() {
            self.unchecked_since = None;
            return false;
        }
        let since = *self.unchecked_since.get_or_insert(cx.now);
        cx.now < since + cx.settings.follow_interval || unchecked.any(|copy| copy.is_doubted(cx.now, &cx.settings))
    }

    /// Returns the history to store, if the latest listing goes beyond the stored one.
    fn unstored(&self, topics: &Topics) -> Option<pb::MirrorHistory> {
        let followed = self.reading.as_ref()?.point();
        let is_due = followed != self.stored.followed && topics.live().next().is_some();
        is_due.then(|| pb::MirrorHistory { revision: self.stored.revision + 1, followed, verdict: None })
    }

    fn ask(&mut self, cx: &mut Context, topics: &mut Topics, course: &Course) {
        if matches!(course, Course::Parted(_)) {
            if !self.awaits_checks(cx, topics)
                && let Some(listing) = self.uncompared.take()
            {
                let question = Question::new(cx, topics, &listing, self.stored.followed.as_ref());
                let step = HistoryStep::Compare(Box::new(listing), self.stored.revision);
                self.send(cx, step, Request::Compare(Box::new(question)));
            }
            return;
        }

        let unstored = self.unstored(topics).filter(|_| cx.clearance.is_certain && !cx.mode.is_dry());
        if let Some(history) = unstored {
            self.store(cx, topics, history, None);
        } else if matches!(course, Course::Outdated | Course::Unknown(_)) || self.is_listing_wanted(cx, topics) {
            self.send(cx, HistoryStep::List, Request::Topics { with_settings: false });
        }
    }

    fn is_listing_wanted(&self, cx: &Context, topics: &Topics) -> bool {
        let is_awaited = self.wanted > self.reading.as_ref().map(|reading| reading.asked).max(cx.clearance.refused_to);
        let mut partitions = topics.live().flat_map(|(_, topic)| &topic.partitions);
        let checks_to = cx.clearance.checks_to;
        is_awaited || (checks_to.is_some() && partitions.any(|partition| !partition.copy.is_cleared(checks_to)))
    }

    fn send(&mut self, cx: &mut Context, step: HistoryStep, request: Request) {
        self.is_asking = true;
        cx.ask(Purpose::History(step), request);
    }

    fn store(&mut self, cx: &mut Context, topics: &Topics, history: pb::MirrorHistory, accepted: Option<Arc<str>>) {
        // Only a topic shows the destination that this is the mirror's copier.
        let topic = topics.live().next().map(|(id, _)| Bytes::copy_from_slice(&id.to_bytes()));
        let request = pb::ReportMirrorRequest {
            mirror: cx.job.name.clone(),
            topics: Vec::from_iter(topic.map(|topic_id| pb::MirrorTopicReport { topic_id, ..Default::default() })),
            problems: problems(cx),
            omissions: None,
            history: Some(history.clone()),
            imports_schemas: None,
        };
        self.send(cx, HistoryStep::Store(Box::new(history), accepted), Request::Report(request));
    }

    /// Handles the answer to [`HistoryStep::List`].
    pub(crate) fn probed(&mut self, cx: &mut Context, asked: Duration, listing: source::Result<Listing>) {
        self.answered(cx, listing.as_ref().is_ok_and(|listing| listing.lineage.is_ok()));
        self.listed(cx, asked, &listing);
        if let (Mode::Judge, Err(error)) = (&cx.mode, listing) {
            cx.finish(Outcome::Refused { cause: Refusal::Unreachable, message: error.message });
        }
    }

    /// Handles the answer to [`HistoryStep::Compare`].
    pub(crate) fn compared(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        (listing, revision): (&Listing, u64),
        differences: Differences,
    ) {
        self.answered(cx, true);
        let is_current = revision == self.stored.revision
            && self.reading.as_ref().is_some_and(|reading| reading.cluster == listing.cluster.id);
        let Some(Course::Parted(cause)) = self.course(topics).filter(|_| is_current) else { return };
        // No round runs that could end the problems from the time when the source was away.
        cx.problems.end(Until::Round, cx.now);
        cx.problems.end(Until::Import, cx.now);

        let found_at = self.stored.verdict.as_ref().map(|verdict| verdict.found_at_ms);
        let found_at_ms = found_at.unwrap_or(cx.clock.at_most(cx.now).get());
        let verdict = differences.verdict(topics, listing, self.stored.followed.as_ref());
        let verdict = verdict.map(|verdict| pb::MirrorVerdict { cause, found_at_ms, ..verdict });
        if cx.mode.is_dry() {
            return match cx.mode {
                Mode::Judge => cx.finish(Outcome::Judged(verdict)),
                _ => self.conclude(cx, topics, verdict, listing),
            };
        }

        let revision = revision + 1;
        if verdict.is_none() {
            let history = pb::MirrorHistory { revision, followed: Reading::of(cx.now, listing).point(), verdict };
            self.store(cx, topics, history, Some(listing.cluster.id.clone()));
        } else if verdict != self.stored.verdict {
            let history = pb::MirrorHistory { revision, followed: self.stored.followed.clone(), verdict };
            self.store(cx, topics, history, None);
        }
    }

    /// Keeps the result of a comparison that is not stored.
    fn conclude(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        verdict: Option<pb::MirrorVerdict>,
        listing: &Listing,
    ) {
        if verdict.is_none() {
            self.stored.followed = None;
            self.accept(cx, listing.cluster.id.clone());
        }
        self.stored.verdict = verdict;
        self.hold(topics);
    }

    /// Handles the answer to [`HistoryStep::Store`].
    pub(crate) fn written(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        (history, accepted): (pb::MirrorHistory, Option<Arc<str>>),
        error: Option<Error>,
    ) {
        self.answered(cx, error.is_none());
        if let Some(error) = error {
            // Usually another copier or an operator has changed it, and the next look shows how.
            cx.is_outdated = true;
            if self.backoff.failures() > CONFLICTS_MAX {
                cx.clearance.refused_to = Some(cx.now);
                cx.problem(Until::Round, format!("cannot store how far the source's history goes: {error}"));
            }
            return;
        }
        if history.revision > self.stored.revision {
            self.adopt(cx, history);
            self.hold(topics);
        }
        if let Some(cluster) = accepted {
            self.accept(cx, cluster);
        }
    }

    fn accept(&mut self, cx: &mut Context, cluster: Arc<str>) {
        let text = "the source has gone back in time, but has all that the standby has, so copying goes on";
        cx.note(Note::Progress(text.to_owned()));
        self.accepted = Some(cluster);
        cx.is_outdated = true;
    }

    fn answered(&mut self, cx: &Context, has_succeeded: bool) {
        self.is_asking = false;
        if has_succeeded {
            self.backoff.succeeded();
        } else {
            self.backoff.failed_at(cx.now, cx.settings.delays());
        }
    }

    /// Ends a copier in [`Mode::Judge`], unless it has to wait for checks or for a comparison.
    fn end_judging(&self, cx: &mut Context, course: &Course) {
        match course {
            Course::Followed if cx.clearance.is_certain => cx.finish(Outcome::Judged(None)),
            Course::Elsewhere => cx.finish(Outcome::Judged(None)),
            Course::Unknown(why) => cx.finish(Outcome::Refused { cause: Refusal::Unreachable, message: why.clone() }),
            Course::Followed | Course::Outdated | Course::Parted(_) => {}
        }
    }

    /// Tells the operator of a new verdict, and of its end. Returns whether there is news.
    fn tell(&mut self, cx: &mut Context) -> bool {
        let verdict = self.stored.verdict.as_ref();
        // What only the source has changes for as long as that has clients.
        if verdict.map(|verdict| &verdict.only_standby) == self.told.as_ref().map(|told| &told.only_standby) {
            return false;
        }

        match verdict {
            Some(verdict) => explain_verdict(verdict).into_iter().for_each(|line| cx.note(Note::Problem(line))),
            None => cx.note(Note::Progress("the source's history no longer holds the mirror back".to_owned())),
        }
        self.told = verdict.cloned();
        true
    }
}
