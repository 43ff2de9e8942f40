//! Decides when to log that another broker is unreachable, or that this broker refuses its calls. Short interruptions
//! are not logged, because they are normal while brokers start. A longer interruption is logged once, even if it
//! affects both Raft streams to that broker (votes and appends).

use std::time::{Duration, Instant};

use super::stream_kind::StreamKind;

/// How long connections with another broker must keep failing before a warning is logged. Starting brokers normally
/// connect sooner.
const LOG_AFTER: Duration = Duration::from_secs(5);
/// Interval at which the warning is repeated while connections with another broker keep failing.
const LOG_AGAIN_AFTER: Duration = Duration::from_mins(5);

/// If this broker refuses other brokers' calls or streams repeatedly, refusals at most this far apart are logged as one
/// problem. After a longer gap, a refusal counts as a new problem.
const REFUSED_AGAIN_WITHIN: Duration = Duration::from_secs(15);

/// Tracks for how long another broker has been unreachable, to limit warnings about it.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    /// When the vote stream and the append stream to the other broker each began to fail. `None` for a stream that
    /// works.
    broken: [Option<Instant>; 2],
    reported_at: Option<Instant>,
}

impl Reachability {
    fn broken(&mut self, kind: StreamKind) -> &mut Option<Instant> {
        &mut self.broken[usize::from(kind == StreamKind::Appends)]
    }

    /// Records that a stream to the other broker broke or could not be opened. If a warning is due, returns how long
    /// the stream has been failing.
    pub(crate) fn fails(&mut self, kind: StreamKind, now: Instant) -> Option<Duration> {
        let since = *self.broken(kind).get_or_insert(now);
        let lasts = now.saturating_duration_since(since);
        let is_due =
            self.reported_at.is_none_or(|reported_at| now.saturating_duration_since(reported_at) >= LOG_AGAIN_AFTER);
        if lasts < LOG_AFTER || !is_due {
            return None;
        }
        self.reported_at = Some(now);
        Some(lasts)
    }

    /// Records that a Raft stream to the other broker has connected. Returns whether a warning about that broker being
    /// unreachable was logged, so that the caller can log the recovery too.
    pub(crate) fn opens(&mut self) -> bool {
        // The other stream is opened only when there is something to send, which may take hours. So its interruption
        // counts as over too.
        self.broken = [None; 2];
        self.reported_at.take().is_some()
    }
}

/// Tracks for how long this broker has been refusing streams and calls of other brokers, to limit warnings about it.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// When this broker first and last refused a call or stream of another broker, in the current series of refusals.
    run: Option<(Instant, Instant)>,
    reported_at: Option<Instant>,
}

impl Refusals {
    /// Records that this broker refused a call or stream from another broker. Returns whether a warning is due.
    pub(crate) fn refused(&mut self, now: Instant) -> bool {
        let goes_on = |(_, last): &(Instant, Instant)| now.saturating_duration_since(*last) <= REFUSED_AGAIN_WITHIN;
        let first = self.run.filter(goes_on).map_or(now, |(first, _)| first);
        self.run = Some((first, now));
        let is_due =
            self.reported_at.is_none_or(|reported_at| now.saturating_duration_since(reported_at) >= LOG_AGAIN_AFTER);
        if now.saturating_duration_since(first) < LOG_AFTER || !is_due {
            return false;
        }
        self.reported_at = Some(now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_refusals_are_logged() {
        let start = Instant::now();
        let mut refusals = Refusals::default();
        let mut refused = |seconds: u64| refusals.refused(start + Duration::from_secs(seconds));
        assert_eq!([0, 1, 4, 30, 31].map(&mut refused), [false; 5]);
        assert_eq!([35, 36, 40].map(&mut refused), [true, false, false]);
    }

    #[test]
    fn lasting_break_is_logged_once() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let (votes, appends) = (StreamKind::Votes, StreamKind::Appends);
        let mut reach = Reachability::default();
        assert_eq!(reach.fails(votes, at(0)), None);
        assert_eq!(reach.fails(appends, at(4)), None);
        assert!(!reach.opens(), "nothing was told");
        assert_eq!(reach.fails(appends, at(5)), None, "the broker has just been reached");
        assert_eq!(reach.fails(votes, at(6)), None);
        assert_eq!(reach.fails(votes, at(11)), Some(LOG_AFTER));
        assert_eq!(reach.fails(appends, at(12)), None, "once for both");
        assert_eq!(reach.fails(votes, at(312)), Some(Duration::from_secs(306)));
        assert!(reach.opens());
        assert!(!reach.opens(), "once");
    }

    #[test]
    fn first_failure_after_hours_without_messages_is_not_logged() {
        let start = Instant::now();
        let mut reach = Reachability::default();
        assert_eq!(reach.fails(StreamKind::Appends, start), None);
        assert!(!reach.opens());
        let later = start + Duration::from_hours(3);
        assert_eq!(reach.fails(StreamKind::Appends, later), None);
        assert_eq!(reach.fails(StreamKind::Appends, later + LOG_AFTER), Some(LOG_AFTER));
    }
}
