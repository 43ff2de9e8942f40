//! What a broker knows about the clock of one other broker.

use std::time::{Duration, Instant};

use flowstone_protocol::Timestamp;

/// Longest round trip of a usable answer. A reading is too early by at most its round trip.
pub const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Time for which the clock of a fenced broker still counts. Otherwise a restart of the only broker with the right time
/// would leave the decision to the others.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(60 * 60);
/// Interval between questions to a live broker that has never answered. Deletions wait for its answer.
const ASK_UNHEARD_EVERY: Duration = Duration::from_millis(500);

/// A broker's answer to the question for its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    pub wall: Timestamp,
    pub standing: Standing,
}

/// What a broker says about the past of its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    SteadySince(Timestamp),
    /// The clock has leapt, and nothing has confirmed it.
    Doubted,
}

#[derive(Debug)]
pub(super) struct Peer {
    /// Whether the metadata shows the broker as not fenced.
    pub(super) is_live: bool,
    /// When this broker learned of the other one, or last saw it fenced.
    pub(super) live_since: Instant,
    /// Whether each of its answers so far has doubted its clock. The leap then came before this broker knew it.
    pub(super) was_always_doubted: bool,
    /// The latest answer, with the moment of its arrival.
    answer: Option<(Instant, Report)>,
    /// When the question that is under way was sent.
    asked_at: Option<Instant>,
    /// When the previous question was answered or given up.
    ended_at: Option<Instant>,
}

impl Peer {
    pub(super) fn new(now: Instant) -> Self {
        Self { is_live: true, live_since: now, was_always_doubted: true, answer: None, asked_at: None, ended_at: None }
    }

    /// Begins a question, if one is due.
    pub(super) fn ask(&mut self, now: Instant, every: Duration) -> bool {
        let every = if self.is_awaited() { ASK_UNHEARD_EVERY } else { every };
        let is_due = self.asked_at.is_none() && self.ended_at.is_none_or(|ended_at| ended_at + every <= now);
        if is_due {
            self.asked_at = Some(now);
        }
        is_due
    }

    pub(super) fn answered(&mut self, report: Option<Report>, now: Instant) {
        let Some(asked_at) = self.asked_at.take() else { return };
        self.ended_at = Some(now);
        // An answer that has waited for a paused process would make a right clock look behind.
        if let Some(report) = report.filter(|_| now <= asked_at + ANSWER_MAX) {
            self.answer = Some((now, report));
            self.was_always_doubted &= report.standing == Standing::Doubted;
        }
    }

    /// Returns whether deletions must wait for this broker's answer. A fenced one gets one chance, since it may run.
    pub(super) fn is_awaited(&self) -> bool {
        self.answer.is_none() && (self.is_live || self.ended_at.is_none())
    }

    /// Returns what the broker would answer now; `None` if that is unknown, or counts no more. The time is a lower
    /// bound, because the broker read its clock before the answer arrived.
    pub(super) fn report(&self, now: Instant) -> Option<Report> {
        let (arrived_at, report) = self.answer?;
        let age = now.saturating_duration_since(arrived_at);
        (self.is_live || age < REMEMBERED_FOR).then(|| Report { wall: report.wall.after(age), ..report })
    }
}
