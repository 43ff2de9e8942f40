//! What all parts of a copier share: its job, its clock, its open requests and its problems.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Timestamp, TopicId, TopicPartition, pb};

use crate::clearance::Clearance;
use crate::partition::Sent;
use crate::problems::{Problems, Until};
use crate::requests::{Effect, LinkId, Listing, Note, Outcome, Request, RequestId};
use crate::settings::{Job, Mode, Settings};
use crate::time::Clock;

/// Why a request was made.
#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    /// A listing of either cluster, for following the source's topics.
    Look,
    Change(Change),
    History(HistoryStep),
    Read(LinkId),
    Append(TopicPartition, Sent),
    /// A read of the mirror, with the partition's ticket.
    Compare(TopicPartition, u64),
    Beginning,
    Snapshot,
    /// The report of the topics that a round leaves out.
    Pass,
    /// With its groups, and the topics of their offsets.
    CopyOffsets(Vec<(String, Vec<TopicId>)>),
    /// With the name of the queue, and the topics of its offsets.
    CopyQueue(String, Vec<TopicId>),
    /// With the recovery points that it carries.
    Report(Vec<(TopicId, Timestamp)>),
    End,
}

/// What a request of `history` is for.
#[derive(Clone, Debug)]
pub(crate) enum HistoryStep {
    List,
    /// With the listing that is compared, and the revision that was stored then.
    Compare(Box<Listing>, u64),
    /// With the id of the cluster that is accepted by this, if one is.
    Store(Box<pb::MirrorHistory>, Option<Arc<str>>),
}

/// A change of a mirror topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// With the topic's name at the destination.
    Create(Arc<str>),
    Source(TopicId),
    Alter(TopicId),
    Trim(TopicPartition),
}

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) job: Job,
    pub(crate) settings: Settings,
    pub(crate) mode: Mode,
    pub(crate) now: Duration,
    pub(crate) clock: Clock,
    /// Largest batch that the destination takes.
    pub(crate) batch_bytes_max: usize,
    /// Whether something suggests that a listing of the source or the destination is out of date.
    pub(crate) is_outdated: bool,
    pub(crate) clearance: Clearance,
    pub(crate) problems: Problems,
    pub(crate) outcome: Option<Outcome>,
    pub(crate) effects: Vec<Effect>,
    /// The unanswered requests, each with the moment at which it was made.
    pub(crate) open: BTreeMap<RequestId, (Duration, Purpose)>,
    /// Number of requests so far.
    pub(crate) requests: u64,
}

impl Context {
    pub(crate) fn new(job: Job, settings: Settings, mode: Mode) -> Self {
        Self {
            problems: Problems::new(settings.follow_interval),
            job,
            settings,
            mode,
            now: Duration::ZERO,
            clock: Clock::default(),
            batch_bytes_max: usize::MAX,
            is_outdated: false,
            clearance: Clearance::default(),
            outcome: None,
            effects: Vec::new(),
            open: BTreeMap::new(),
            requests: 0,
        }
    }

    pub(crate) fn ask(&mut self, purpose: Purpose, mut request: Request) {
        self.requests += 1;
        if let Request::Append { request, .. } = &mut request {
            request.request_id = self.requests;
        }
        self.open.insert(RequestId(self.requests), (self.now, purpose));
        self.effects.push(Effect::Ask(RequestId(self.requests), request));
    }

    pub(crate) fn note(&mut self, note: Note) {
        self.effects.push(Effect::Note(note));
    }

    /// Records a problem for the reports, and tells the operator unless that has just been done.
    pub(crate) fn problem(&mut self, lasts: Until, text: String) {
        if self.problems.raise(self.now, lasts, &text) {
            self.note(Note::Problem(text));
        }
    }

    /// Ends the copier's work, unless it has ended.
    pub(crate) fn finish(&mut self, outcome: Outcome) {
        self.outcome.get_or_insert(outcome);
    }

    pub(crate) fn is_promoting(&self) -> bool {
        matches!(self.mode, Mode::Promote(_))
    }
}
