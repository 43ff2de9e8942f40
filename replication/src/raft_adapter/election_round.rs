//! [`ElectionRound`]: how long a replica that has voted waits for the election's result.
//!
//! An election takes two flushes, one after the other, and a round trip. Each new election cancels the running one. So
//! with a fixed timeout, disks or links beyond a certain slowness would never produce a leader.
//!
//! ```text
//!  candidate   |-- flushes its vote --|-- waits ---------------------------------|-- election timeout --|
//!  voter                                \--> |-- flushes its vote --| --> leader
//! ```
//!
//! The wait only follows a vote. It does not delay the first election after a leader's death, nor the pre-votes of a
//! replica that finds no majority.
//!
//! The wait makes a failed election costly, so one lost message must not fail it. A candidate repeats its request to
//! the voters that have not answered.

/// Wait of a first round on a fast disk, in ticks. It doubles with each round that has failed.
const WAIT_TICKS_MIN: u64 = 7;
/// Longest wait for the flush of this replica's vote, and again for the result.
const WAIT_TICKS_MAX: u64 = 100;
/// Another voter's flush may have to wait for one that is already running.
const FLUSHES_OF_A_VOTE: u64 = 2;
/// Ticks between a candidate's requests to a voter that does not answer.
const REPEAT_TICKS: u64 = 3;

/// The latest election in which a replica has voted, for itself or for another.
#[derive(Clone, Copy, Debug)]
pub(super) struct ElectionRound {
    pub(super) term: u64,
    voted_at: u64,
    /// Tick at which the vote was durable and was sent.
    sent_at: Option<u64>,
    /// Tick from which the election timeout runs.
    pub(super) waits_until: u64,
}

impl ElectionRound {
    /// Returns the round of a replica that is opened in `term`. The messages of an earlier run are lost, so it waits
    /// for nothing.
    pub(super) fn over(term: u64) -> Self {
        Self { term, voted_at: 0, sent_at: Some(0), waits_until: 0 }
    }

    pub(super) fn begin(term: u64, now: u64) -> Self {
        Self { term, voted_at: now, sent_at: None, waits_until: now + WAIT_TICKS_MAX }
    }

    /// Notes that the vote has left. `failed_rounds` elections before this one have produced no leader.
    pub(super) fn sent(&mut self, now: u64, failed_rounds: u64) {
        if self.sent_at.is_some() {
            return;
        }
        // The own disk is the best guess for the other ones. The doubling covers those that are slower.
        let for_flushes = FLUSHES_OF_A_VOTE * now.saturating_sub(self.voted_at);
        let doublings = failed_rounds.min(WAIT_TICKS_MAX.ilog2().into());
        self.sent_at = Some(now);
        self.waits_until = now + (for_flushes + (WAIT_TICKS_MIN << doublings)).min(WAIT_TICKS_MAX);
    }

    /// Returns the ticks until a candidate next repeats its requests, from 1 on; `None` while its vote is not durable.
    pub(super) fn repeats_in(&self, now: u64) -> Option<u64> {
        self.sent_at.map(|_| REPEAT_TICKS - self.ticks_since_sent(now) % REPEAT_TICKS)
    }

    /// Returns the ticks since the vote has left. For the winner, that is at least a round trip to a majority.
    pub(super) fn ticks_since_sent(&self, now: u64) -> u64 {
        self.sent_at.map_or(0, |sent_at| now.saturating_sub(sent_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_after(flush_ticks: u64, failed_rounds: u64) -> u64 {
        let mut round = ElectionRound::begin(2, 1_000);
        round.sent(1_000 + flush_ticks, failed_rounds);
        round.waits_until - (1_000 + flush_ticks)
    }

    #[test]
    fn wait_grows_with_the_flush_and_with_failed_rounds_up_to_a_bound() {
        assert_eq!([0, 1, 2, 3, 4, u64::MAX].map(|failed| wait_after(0, failed)), [7, 14, 28, 56, 100, 100]);
        assert_eq!([3, 30, 6_000].map(|flush| wait_after(flush, 0)), [13, 67, 100]);
    }

    #[test]
    fn requests_are_repeated_only_once_the_vote_is_durable() {
        let mut round = ElectionRound::begin(2, 0);
        assert_eq!(round.repeats_in(9), None);
        round.sent(10, 0);
        assert_eq!([10, 11, 12, 13].map(|now| round.repeats_in(now)), [3, 2, 1, 3].map(Some));
    }

    #[test]
    fn repeated_vote_does_not_prolong_the_wait() {
        let mut round = ElectionRound::begin(2, 0);
        round.sent(1, 0);
        round.sent(50, 0);
        assert_eq!((round.waits_until, round.ticks_since_sent(11)), (10, 10));
    }
}
