//! [`PartitionCopy`]: the decisions about one partition.
//!
//! ```text
//!          the mirror's end          the source has            and the same
//!          is known                  its epoch                 records
//! Unknown -----------------> Unchecked ---------> Comparing <-------------> Copying ---> Stopped
//!    ^                           ^                        a doubtful gap       |
//!    |                           +--------- source fails, new leader ----------+
//!    +------------------------------------- an append fails -------------------+
//! ```
//!
//! No batch is kept for sending it again. After a failure the copier asks where the mirror ends, and fetches from there.

mod answers;
mod check;
mod comparing;
mod dry_run;
mod progress;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{LeaderEpoch, Offset, Timestamp};

pub(crate) use self::progress::Hindrance;
use crate::batches::{Rules, convert};
use crate::compare::{Comparison, Proof};
use crate::losses::Losses;
use crate::settings::Settings;
use crate::source::Fetched;
use crate::stop::Stop;

/// Most unanswered appends of a partition. Further records wait at the source, and are fetched together.
const APPENDS_MAX: usize = 64;
/// The comparison of the last records shrinks to a 1024th at most.
const SEAM_CUTS_MAX: u32 = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Unknown,
    Unchecked,
    Comparing,
    Copying,
    Stopped(Stop),
    /// The destination takes no more copies.
    Promoted,
}

/// An append, without its topic and partition. One without batches asks where the mirror ends.
#[derive(Clone, Debug)]
pub(crate) struct Append {
    pub(crate) sent: Sent,
    pub(crate) previous_epoch: LeaderEpoch,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) batches: Bytes,
    /// The ranges that the destination stores first.
    pub(crate) lost: LostRanges,
}

/// What is needed of an append when its answer arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    attempt: u64,
    pub(crate) at: Duration,
    pub(crate) expected: Offset,
    /// End of the offsets that count as skipped; 0 if none do.
    pub(crate) skipped_to: Offset,
    pub(crate) bytes: usize,
    /// Version of the source's lost ranges; `None` if the append has none of them.
    pub(crate) losses: Option<u64>,
}

/// What a partition needs from the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// Nothing now, but a fetch as soon as the destination has answered.
    Answers,
    /// Nothing now, but something within a few ticks.
    Time,
    /// The end of this epoch.
    Check(LeaderEpoch),
    Fetch(Offset),
}

/// An end that the source's partition had after the moment `at`, according to the leader of an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) at: Duration,
}

/// Copies one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionCopy {
    phase: Phase,
    /// Lower attempts are those of an earlier copy of the partition.
    first_attempt: u64,
    /// Grows when an append fails. The answers to the appends of earlier attempts are ignored.
    attempt: u64,
    /// Grows when the answer to a running check or fetch becomes useless.
    ticket: u64,
    backoff: Backoff,
    is_asking: bool,
    /// The mirror had its committed end at this moment or later. `partition recover` can shorten a mirror, so an idle
    /// one is asked again whenever this is before `source_seen_at`.
    confirmed_at: Duration,
    source_seen_at: Duration,
    /// The mirror's end and source epoch once the appends that were sent have succeeded.
    next: Offset,
    epoch: LeaderEpoch,
    /// The mirror's committed end.
    committed: Option<Offset>,
    /// How far the mirror is known to equal the source, and which of the source's leaders has confirmed that.
    verified: Option<(Offset, LeaderEpoch)>,
    /// When the last check was sent, and to the leader of which epoch.
    last_check: (Duration, LeaderEpoch),
    /// The verified source has answered a request of this moment. Ends that are read later, over other connections,
    /// may be those of a source that has returned from a copy.
    heard_at: Duration,
    /// Whether the records at the mirror's end were compared with the source on the present connection.
    is_seam_equal: bool,
    /// How often the size of that comparison is quartered. A link may break too often to carry the whole.
    seam_cuts: u32,
    /// In [`Phase::Comparing`]; `None` while the comparison of keys waits for its turn.
    comparison: Option<Comparison>,
    /// The ticket of the unanswered read of the mirror.
    reading: Option<u64>,
    /// Whether such a read has failed since the mirror's end was last asked for.
    doubts_end: bool,
    /// Whether the last read was refused for a missing permission.
    is_read_denied: bool,
    compared: u64,
    /// The last comparison of keys, while the mirror has only what this copier has appended since.
    proof: Option<Box<Proof>>,
    /// The keys that were found deleted; `None` unless they may be removed.
    removed: Option<BTreeSet<Bytes>>,
    /// Set in the dry run of a repair: the offset up to which the source was read. Nothing is appended.
    dry_end: Option<Offset>,
    /// The first offset that is wanted; `None` until it is looked up.
    begins_at: Option<Offset>,
    /// Since when the source's leader has not known the mirror's epoch.
    doubted_since: Option<Duration>,
    /// How far the appends of earlier attempts reach. They may still arrive, and are not those of another copier.
    abandoned_to: Offset,
    /// Set while another copier writes: when it was last seen to move the mirror's end.
    rival_seen_at: Option<Duration>,
    unanswered: usize,
    unanswered_bytes: usize,
    source_start: Offset,
    /// The source's log start at the last fetch that has continued the mirror. A check alone does not justify a trim:
    /// the first batch after it may still show that the logs differ.
    followed_start: Offset,
    /// The mirror's log start; `None` if the destination does not tell it.
    mirror_start: Option<Offset>,
    source_stable: Offset,
    source_end: Option<Offset>,
    /// A time and the source's end after it, which the mirror has not reached yet.
    mark: Option<(Timestamp, End)>,
    /// The mirror has everything that the source had at this time.
    caught_up_at: Timestamp,
    /// When this copier asked for the mirror's first records.
    began_at: Timestamp,
    /// Whether the first append must succeed before another follows. The mirror may have older records after all, which
    /// would lack tombstones, and a later append could happen to fit their end.
    must_prove_empty: bool,
    /// The mirror has only empty batches before this offset, where the source's log began.
    empty_to: Offset,
    /// The destination's count of the offsets that the source deleted before they were copied.
    skipped: u64,
    pub(crate) losses: Losses,
}

impl PartitionCopy {
    /// `serial` must be higher than that of an earlier copy of the partition, whose requests may still be answered.
    /// Unless the partition `is_whole`, an empty mirror waits for [`Self::begin_at`].
    pub(crate) fn new(serial: u64, is_whole: bool) -> Self {
        let first = serial << 24;
        let epoch = LeaderEpoch::NONE;
        let begins_at = is_whole.then_some(Offset::ZERO);
        Self { first_attempt: first, attempt: first, ticket: first, epoch, begins_at, ..Self::default() }
    }

    pub(crate) fn needs_beginning(&self, now: Duration) -> bool {
        self.phase == Phase::Copying && self.lacks_beginning() && self.backoff.is_over(now)
    }

    fn lacks_beginning(&self) -> bool {
        self.begins_at.is_none() && self.next == Offset::ZERO
    }

    /// Leaves out the records before `offset`, but none that the source has got since the last check.
    pub(crate) fn begin_at(&mut self, offset: Offset) {
        self.begins_at = Some(offset.min(self.source_stable));
    }

    /// Returns a request for the mirror's end if one is due.
    pub(crate) fn ask_for_end(&mut self, now: Duration, settings: &Settings) -> Option<Append> {
        let is_due = match self.phase {
            Phase::Unknown => true,
            // A repair moves the end.
            Phase::Stopped(Stop::DeletedKeys { .. }) => self.confirmed_at < self.source_seen_at,
            Phase::Stopped(_) | Phase::Promoted => false,
            _ if self.unanswered > 0 => false,
            Phase::Comparing => self.doubts_end,
            _ if self.confirmed_at < self.source_seen_at => true,
            _ => self.rival_seen_at.is_some() && now >= self.confirmed_at + settings.rival_pause / 10,
        };
        if !is_due || self.is_asking || !self.backoff.is_over(now) {
            return None;
        }
        self.is_asking = true;
        self.doubts_end = false;
        Some(self.send(now, self.next..self.next, self.epoch, Bytes::new()))
    }

    /// Returns what to ask the source. Its answer counts only if [`Self::ticket`] is still the same then.
    pub(crate) fn need(&self, now: Duration, checks_to: Option<Duration>, settings: &Settings) -> Need {
        match self.phase {
            Phase::Stopped(_) | Phase::Promoted => Need::Nothing,
            Phase::Unknown => Need::Time,
            _ if !self.backoff.is_over(now) => Need::Time,
            Phase::Unchecked => Need::Check(self.epoch),
            Phase::Comparing => self.need_to_compare(),
            Phase::Copying if !self.is_cleared(checks_to) => Need::Time,
            Phase::Copying if self.rival_seen_at.is_some() || self.lacks_beginning() => Need::Time,
            Phase::Copying if self.dry_end.is_some() && self.proof.is_some() => Need::Nothing,
            Phase::Copying if self.unanswered >= APPENDS_MAX => Need::Answers,
            Phase::Copying if self.must_prove_empty && self.unanswered > 0 => Need::Answers,
            Phase::Copying if self.unanswered_bytes > settings.partition_bytes_max => Need::Answers,
            Phase::Copying => Need::Fetch(self.position()),
        }
    }

    pub(crate) fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Checks the source again before the next fetch. Call it for each new connection and each new leader.
    pub(crate) fn distrust_source(&mut self) {
        if matches!(self.comparison, Some(Comparison::Seam(_))) {
            self.seam_cuts = (self.seam_cuts + 1).min(SEAM_CUTS_MAX);
        }
        self.ticket += 1;
        self.is_seam_equal = false;
        self.comparison = None;
        if matches!(self.phase, Phase::Comparing | Phase::Copying) {
            self.phase = Phase::Unchecked;
        }
    }

    /// Handles an error that the source has given for this partition.
    pub(crate) fn read_failed(&mut self, now: Duration, settings: &Settings) {
        self.distrust_source();
        self.backoff.failed_at(now, settings.delays());
    }

    /// Handles the answer to [`Need::Fetch`], which was sent at the moment `asked`, and after the time `asked_at`.
    /// Returns the appends to send, in order.
    pub(crate) fn fetched(
        &mut self,
        now: Duration,
        fetched: &Fetched,
        (asked, asked_at): (Duration, Timestamp),
        checks_to: Option<Duration>,
        rules: Rules,
    ) -> Vec<Append> {
        if self.phase == Phase::Comparing && !self.source_read(fetched) {
            return Vec::new();
        }
        if !self.is_cleared(checks_to) {
            return Vec::new();
        }
        let is_first = self.next == Offset::ZERO;
        self.must_prove_empty = is_first && rules.may_miss_tombstones;
        self.heard_at = asked;
        let mut rules = Rules { may_miss_tombstones: rules.may_miss_tombstones && !is_first, ..rules };
        if let Some(end) = self.dry_end {
            self.look_ahead(fetched, end, rules);
            return Vec::new();
        }
        let (mut pieces, mut stop) = match self.apply_proof(fetched, asked_at, &mut rules) {
            Ok(filled) => convert(filled.as_ref().unwrap_or(fetched), self.position(), self.next, rules),
            Err(stop) => (Vec::new(), Some(stop)),
        };
        if self.must_prove_empty && pieces.len() > 1 {
            pieces.truncate(1);
            stop = None;
        }
        // What a source deleted before it had a mirror was not skipped.
        let is_new = self.is_new();
        if is_first {
            self.began_at = asked_at;
        }
        if fetched.records.is_empty() && self.unanswered == 0 {
            self.backoff.succeeded();
        }
        self.source_start = self.source_start.max(fetched.log_start);
        self.source_stable = fetched.last_stable;
        self.source_end = Some(fetched.high_watermark);
        let mut appends = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let skips = piece.skipped_to > piece.offsets.start;
            if skips && is_first {
                self.empty_to = piece.skipped_to;
            }
            let mut append = self.send(now, piece.offsets.clone(), piece.epoch, piece.batches);
            if skips && !is_new {
                append.sent.skipped_to = piece.skipped_to;
            }
            appends.push(append);
            self.next = piece.offsets.end;
            self.epoch = piece.epoch;
        }
        self.verified = self.verified.map(|(_, leader_epoch)| (self.next, leader_epoch));
        match stop {
            Some(Stop::MayMissTombstones) => self.compare_keys(),
            Some(stop) => self.stop(stop),
            None if appends.is_empty() && self.next < fetched.last_stable => {}
            None => self.followed_start = self.source_start,
        }
        appends
    }

    /// Gives up the appends that were sent.
    fn abandon(&mut self) {
        let committed = self.committed.unwrap_or_default();
        self.abandoned_to = self.abandoned_to.max(self.next);
        // The records behind the committed end may turn out to be those of another copier.
        self.verified = self.verified.map(|(offset, leader_epoch)| (offset.min(committed), leader_epoch));
        if committed == Offset::ZERO {
            self.began_at = Timestamp::default();
            self.empty_to = Offset::ZERO;
        }
        // The proof of a repair counts on the tombstones that were sent.
        self.proof.take_if(|_| self.removed.is_some());
        self.is_seam_equal &= self.next == committed;
        self.comparison = None;
        self.attempt += 1;
        self.ticket += 1;
        self.phase = Phase::Unknown;
    }

    fn send(&mut self, at: Duration, offsets: Range<Offset>, epoch: LeaderEpoch, batches: Bytes) -> Append {
        let expected = offsets.start;
        let bytes = batches.len();
        self.unanswered += 1;
        self.unanswered_bytes += bytes;
        // The source's ranges hold only for a mirror that is known to continue its log.
        let carries = self.phase == Phase::Copying && self.dry_end.is_none();
        let (lost, version) = if carries { self.losses.for_append(offsets) } else { Default::default() };
        let losses = (!lost.is_empty()).then_some(version);
        let sent = Sent { attempt: self.attempt, at, expected, skipped_to: Offset::ZERO, bytes, losses };
        Append { sent, previous_epoch: self.epoch, epoch, batches, lost }
    }

    /// Stops the partition, unless it has ended for good.
    pub(crate) fn stop(&mut self, stop: Stop) {
        if self.phase != Phase::Promoted && !self.stopped().is_some_and(Stop::is_for_good) {
            self.phase = Phase::Stopped(stop);
            self.ticket += 1;
            self.comparison = None;
        }
    }

    fn position(&self) -> Offset {
        self.next.max(self.source_start).max(self.begins_at.max(self.dry_end).unwrap_or_default())
    }

    /// Returns whether a fetch would find records at once.
    pub(crate) fn is_behind(&self) -> bool {
        self.position() < self.source_stable || self.has_keys()
    }

    /// Copies again if the destination has refused that. A topic that becomes a mirror does so for a moment.
    pub(crate) fn forget_promotion(&mut self) {
        if self.phase == Phase::Promoted {
            self.is_asking = false;
            self.abandon();
        }
    }

    pub(crate) fn has_rival(&self) -> bool {
        self.rival_seen_at.is_some()
    }

    /// Asks again where the mirror ends. Until the answer, [`Self::committed`] is unknown.
    pub(crate) fn forget_end(&mut self) {
        if matches!(self.phase, Phase::Unknown | Phase::Unchecked | Phase::Comparing | Phase::Copying) {
            self.abandon();
            self.committed = None;
            self.verified = None;
            self.mark = None;
            self.proof = None;
        }
    }

    /// Returns whether the mirror's end was compared with the source on the present connection, and may be continued.
    #[cfg(feature = "net")]
    pub(crate) fn is_checked(&self) -> bool {
        self.phase == Phase::Copying || self.needs_keys()
    }

    pub(crate) fn stopped(&self) -> Option<&Stop> {
        if let Phase::Stopped(stop) = &self.phase { Some(stop) } else { None }
    }
}
