//! [`FlushTurns`]: decides when large flushes go to the device, and how much of them.
//!
//! One turn runs at a time, so a small flush finds at most one in the device's queue. Flushes enter in the order of
//! their arrival. One that is larger than the turn is cut, and several smaller ones share a turn.
//!
//! Each turn has a fixed cost, during which the device's bandwidth is unused. Now and then a *probe* measures it: a turn
//! of one page. The size of the other turns is adjusted until they take [`PROBES_PER_TURN`] times as long. The system
//! may write a large page for a probe, so the time of small flushes limits the turns too.
//!
//! A small flush is up to three requests in a row, and each could find another turn before it. So the next turn leaves
//! a *gap* in which the running small flushes can end.

use std::time::{Duration, Instant};

/// Bulk work loses one part in this many of the device's bandwidth.
const PROBES_PER_TURN: u32 = 5;
const PROBE_BYTES: u64 = 4 << 10;
/// Number of full turns between two probes.
const PROBE_AFTER: u32 = 32;
/// A turn takes at most as long as this many undisturbed small flushes, or [`TURN_TIME_ALLOWED`] if that is longer.
const SMALL_FLUSHES_PER_TURN: u32 = 5;
const TURN_TIME_ALLOWED: Duration = Duration::from_micros(500);
/// A gap takes at most this part of the turn before it, and at most [`GAP_MAX`]. Small flushes may never pause.
const GAP_PARTS: u32 = 4;
const GAP_MAX: Duration = Duration::from_millis(1);
const BYTES_MIN: u64 = 256 << 10;
const BYTES_AT_FIRST: u64 = 1 << 20;
const BYTES_MAX: u64 = 32 << 20;
/// Time after which a turn counts as hanging. Turns cannot help small flushes on such a device, and would starve large
/// ones. So all flushes go on uncut for [`SUSPENSION`].
const TURN_TIME_MAX: Duration = Duration::from_millis(250);
const SUSPENSION: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct FlushTurns {
    /// Size of a full turn.
    bytes: u64,
    /// The tickets of the waiting flushes are `admitted..enqueued`. Each is a blocked thread.
    admitted: u64,
    enqueued: u64,
    /// Number of turns that have begun.
    turns: u64,
    running: Option<Turn>,
    /// End of the last turn, if a flush waited then. The time that it needs to wake up is part of the next turn.
    handed_over: Option<Instant>,
    /// Times of the last probes, newest first. The shortest counts: the others may have waited for something else.
    probes: [Option<Duration>; 4],
    /// Number of full turns before the next probe.
    probe_in: u32,
    suspended_until: Option<Instant>,
    /// Time of a small flush that meets no turn: about one in sixteen is faster.
    small_time: Option<Duration>,
    small_running: usize,
    /// Latest end of the gap after the last turn.
    gap_until: Option<Instant>,
}

#[derive(Debug)]
struct Turn {
    began: Instant,
    flushes: usize,
    /// Bytes that other flushes may still add.
    room: u64,
    is_probe: bool,
}

/// What a flush still has to do.
#[derive(Clone, Copy, Debug)]
pub(in crate::disk) struct Rest {
    pub(in crate::disk) bytes: u64,
    /// Whether an earlier turn has cut it. The system writes whole large pages, so its first bytes may then be flushed
    /// already, and a probe of them would measure too little.
    pub(in crate::disk) was_cut: bool,
}

/// The part of one flush in a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    turn: u64,
    /// `None` if the flush was not cut.
    pub(super) bytes_max: Option<u64>,
}

impl Default for FlushTurns {
    fn default() -> Self {
        Self {
            bytes: BYTES_AT_FIRST,
            admitted: 0,
            enqueued: 0,
            turns: 0,
            running: None,
            handed_over: None,
            probes: [None; 4],
            probe_in: 0,
            suspended_until: None,
            small_time: None,
            small_running: 0,
            gap_until: None,
        }
    }
}

impl FlushTurns {
    /// Returns the ticket of a new flush. The caller must pass it to [`Self::admit`] until that succeeds.
    pub(super) fn enqueue(&mut self) -> u64 {
        self.enqueued += 1;
        self.enqueued - 1
    }

    pub(super) fn small_flush_began(&mut self) {
        self.small_running += 1;
    }

    /// Returns whether that ends a gap, so that a waiting flush can begin the next turn.
    pub(super) fn small_flush_ended(&mut self, took: Duration) -> bool {
        self.small_running -= 1;
        let known = self.small_time.filter(|time| !time.is_zero()).unwrap_or(took);
        self.small_time = Some(took.clamp(known - known / 8, known + known / 128));
        self.small_running == 0 && self.running.is_none() && self.has_waiting()
    }

    /// Lets a flush begin, or returns the time after which it must ask again at the latest.
    pub(super) fn admit(&mut self, ticket: u64, rest: Rest, now: Instant) -> Result<Share, Duration> {
        self.notice_slow_turn(now);
        let is_first = ticket == self.admitted;
        let bytes_max = match &mut self.running {
            Some(turn) if is_first && rest.bytes <= turn.room => {
                (turn.flushes, turn.room) = (turn.flushes + 1, turn.room - rest.bytes);
                None
            }
            Some(turn) => return Err(turn.began + TURN_TIME_MAX - now),
            None if is_first && self.suspended_until.is_some_and(|until| now < until) => None,
            None if is_first => {
                if let Some(until) = self.gap_until.filter(|until| self.small_running > 0 && now < *until) {
                    self.handed_over = None;
                    return Err(until - now);
                }
                self.begin_turn(rest, now)
            }
            None => return Err(TURN_TIME_MAX),
        };
        self.admitted += 1;
        Ok(Share { turn: self.turns, bytes_max })
    }

    /// Returns whether a flush waits that may be able to begin too.
    pub(super) fn has_room_for_next(&self) -> bool {
        self.has_waiting() && self.running.as_ref().is_none_or(|turn| turn.room > 0)
    }

    /// Ends a share. Returns whether a waiting flush can now begin the next turn.
    pub(super) fn end(&mut self, share: Share, now: Instant) -> bool {
        self.notice_slow_turn(now);
        let Some(turn) = self.running.as_mut().filter(|_| share.turn == self.turns) else {
            return self.running.is_none() && self.has_waiting();
        };
        turn.flushes -= 1;
        let Some(turn) = self.running.take_if(|turn| turn.flushes == 0) else { return false };
        let took = now.saturating_duration_since(turn.began);
        self.gap_until = Some(now + (took / GAP_PARTS).min(GAP_MAX));
        if turn.is_probe {
            self.probes.rotate_right(1);
            (self.probes[0], self.probe_in) = (Some(took), PROBE_AFTER);
        } else if turn.room == 0 || (self.has_waiting() && turn.room < self.bytes / 2) {
            self.adjust(took);
        }
        self.handed_over = self.has_waiting().then_some(now);
        self.has_waiting()
    }

    fn has_waiting(&self) -> bool {
        self.admitted < self.enqueued
    }

    /// Returns the size to which the turn's first flush is cut.
    fn begin_turn(&mut self, rest: Rest, now: Instant) -> Option<u64> {
        let is_probe = self.probe_in == 0 && !rest.was_cut && rest.bytes > PROBE_BYTES;
        let bytes_max = if is_probe {
            Some(PROBE_BYTES)
        } else {
            // A small rest is not worth a turn of its own.
            (rest.bytes > self.bytes + self.bytes / 4).then_some(self.bytes.min(rest.bytes / 2))
        };
        let room = if bytes_max.is_some() { 0 } else { self.bytes.saturating_sub(rest.bytes) };
        self.turns += 1;
        self.running = Some(Turn { began: self.handed_over.take().unwrap_or(now), flushes: 1, room, is_probe });
        bytes_max
    }

    /// Adjusts the size after a full turn. The step is small, so that a single pause of the device changes little.
    fn adjust(&mut self, took: Duration) {
        self.probe_in = self.probe_in.saturating_sub(1);
        let Some(&probe) = self.probes.iter().flatten().min() else { return };
        let most = self.small_time.map_or(Duration::MAX, |time| (time * SMALL_FLUSHES_PER_TURN).max(TURN_TIME_ALLOWED));
        let aim = (probe * PROBES_PER_TURN).min(most);
        if took <= aim {
            self.bytes = (self.bytes + self.bytes / 8).min(BYTES_MAX);
        } else if self.bytes == BYTES_MIN && took > 2 * aim {
            // The fixed cost has risen. At this size and speed the next probes could be minutes away.
            self.probes.fill(Some(took));
        } else {
            self.bytes = (self.bytes - self.bytes / 9).max(BYTES_MIN);
        }
    }

    /// Suspends the turns if the running one has taken too long.
    fn notice_slow_turn(&mut self, now: Instant) {
        if self.running.take_if(|turn| now >= turn.began + TURN_TIME_MAX).is_some() {
            self.suspended_until = Some(now + SUSPENSION);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns a flush that cannot be a probe.
    fn rest(bytes: u64) -> Rest {
        Rest { bytes, was_cut: true }
    }

    fn enter(turns: &mut FlushTurns, rest: Rest, now: Instant) -> Share {
        let ticket = turns.enqueue();
        turns.admit(ticket, rest, now).expect("admitted")
    }

    #[test]
    fn turns_use_four_fifths_of_a_device_also_after_it_has_changed() {
        let (mut turns, mut now) = (FlushTurns::default(), Instant::now());
        (0..200).for_each(|_| _ = turns.enqueue());
        // The bytes of each waiting flush, the fixed cost of a turn, and the bandwidth.
        for (bytes, fixed_micros, rate) in [
            (1_000 * MIB, 300, 4e8),
            (1_000 * MIB, 100, 3e9),
            (1_000 * MIB, 1_000, 1.25e8),
            (1_000 * MIB, 3_000, 1e9),
            (1_000 * MIB, 15_000, 1.5e8),
            (100_000, 2_000, 1e9),
        ] {
            let (mut since, mut flushed) = (now, 0);
            for number in 0..1_000 {
                let waiting = turns.admitted..turns.enqueued;
                let admit = |ticket| turns.admit(ticket, Rest { bytes, was_cut: false }, now).ok();
                let shares: Vec<Share> = waiting.map_while(admit).collect();
                let sum: u64 = shares.iter().map(|share| share.bytes_max.unwrap_or(bytes)).sum();
                now += Duration::from_micros(fixed_micros) + Duration::from_secs_f64(sum as f64 / rate);
                shares.iter().for_each(|share| _ = (turns.end(*share, now), turns.enqueue()));
                (since, flushed) = if number == 500 { (now, 0) } else { (since, flushed + sum) };
            }
            let used = flushed as f64 / (now - since).as_secs_f64() / rate;
            assert!((0.77..0.83).contains(&used), "{used} of {rate} with a fixed cost of {fixed_micros} µs");
        }
    }

    #[test]
    fn small_flushes_limit_the_turns_if_probes_write_large_pages() {
        // The device takes 2 ms for a MiB, and writes that much for a probe.
        for (small_micros, expected) in [(50, TURN_TIME_ALLOWED), (500, Duration::from_micros(2_500))] {
            let (mut turns, mut now) = (FlushTurns::default(), Instant::now());
            let time = |bytes: u64| Duration::from_micros(bytes * 2_000 / MIB);
            for number in 0..300 {
                let share = enter(&mut turns, Rest { bytes: 1_000 * MIB, was_cut: false }, now);
                let took = time(share.bytes_max.filter(|bytes| *bytes > PROBE_BYTES).unwrap_or(MIB));
                now += took;
                turns.end(share, now);
                turns.small_flush_began();
                turns.small_flush_ended(if number % 3 == 2 { Duration::from_micros(small_micros) } else { took });
            }
            assert!(time(turns.bytes).abs_diff(expected) < expected / 5, "{:?}", time(turns.bytes));
        }
    }

    #[test]
    fn next_turn_waits_for_running_small_flushes_but_only_briefly() {
        for (turn_micros, gap_micros, do_they_end) in [(2_000, 500, true), (2_000, 500, false), (40_000, 1_000, false)]
        {
            let (mut turns, mut now) = (FlushTurns::default(), Instant::now());
            let (share, next) = (enter(&mut turns, rest(MIB), now), turns.enqueue());
            (0..2).for_each(|_| turns.small_flush_began());
            now += Duration::from_micros(turn_micros);
            turns.end(share, now);
            let gap = Duration::from_micros(gap_micros);
            assert_eq!(turns.admit(next, rest(MIB), now), Err(gap));
            if do_they_end {
                assert_eq!([gap; 2].map(|took| turns.small_flush_ended(took)), [false, true]);
            } else {
                now += gap;
            }
            assert!(turns.admit(next, rest(MIB), now).is_ok());
        }
    }

    #[test]
    fn light_load_is_probed_once_and_leaves_the_size_alone() {
        let (mut turns, mut now) = (FlushTurns::default(), Instant::now());
        for number in 0..1_000 {
            let share = enter(&mut turns, Rest { bytes: 100_000, was_cut: false }, now);
            assert_eq!(share.bytes_max, (number == 0).then_some(PROBE_BYTES));
            now += Duration::from_millis(1);
            turns.end(share, now);
        }
        assert_eq!(turns.bytes, BYTES_AT_FIRST);
    }

    #[test]
    fn flushes_share_a_turn_while_they_fit_and_never_overtake() {
        let (mut turns, now) = (FlushTurns::default(), Instant::now());
        let shares = [(); 2].map(|()| enter(&mut turns, rest(MIB / 4), now));
        let (large, small) = (turns.enqueue(), turns.enqueue());
        assert!(turns.admit(large, rest(5 * MIB), now).is_err() && turns.admit(small, rest(1), now).is_err());
        assert_eq!(shares.map(|share| turns.end(share, now)), [false, true]);
        assert!(turns.admit(small, rest(1), now).is_err());
        assert_eq!(turns.admit(large, rest(5 * MIB), now).map(|share| share.bytes_max), Ok(Some(MIB)));
    }

    #[test]
    fn size_grows_without_a_probe_if_the_fixed_cost_jumps() {
        let (mut turns, mut now) = (FlushTurns::default(), Instant::now());
        for number in 0..50 {
            let share = enter(&mut turns, Rest { bytes: 1_000 * MIB, was_cut: number > 0 }, now);
            now += Duration::from_millis(if number == 0 { 1 } else { 50 });
            turns.end(share, now);
        }
        assert!(turns.bytes > 8 * MIB, "{}", turns.bytes);
    }

    #[test]
    fn hanging_turn_suspends_the_turns_and_its_end_frees_no_later_one() {
        let (mut turns, now) = (FlushTurns::default(), Instant::now());
        let hanging = enter(&mut turns, rest(MIB), now);
        let (second, third, later) = (turns.enqueue(), turns.enqueue(), now + TURN_TIME_MAX);
        assert_eq!(turns.admit(second, rest(MIB), now), Err(TURN_TIME_MAX));
        for ticket in [second, third] {
            assert_eq!(turns.admit(ticket, rest(5 * MIB), later).map(|share| share.bytes_max), Ok(None));
        }
        let later = later + SUSPENSION;
        assert_eq!(enter(&mut turns, rest(5 * MIB), later).bytes_max, Some(MIB));
        let fifth = turns.enqueue();
        assert!(!turns.end(hanging, later));
        assert!(turns.admit(fifth, rest(MIB), later).is_err());
    }
}
