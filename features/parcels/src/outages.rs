//! Notices that the bucket or a loader is away, and says when to probe for its return.

use std::collections::BTreeMap;
use std::time::Instant;

use flowstone_protocol::BrokerId;

use crate::load::Answer;
use crate::settings::Settings;

/// Number of misses in a row that begin an outage, and of good probes in a row that end the bucket's.
const IN_A_ROW: u32 = 3;
/// Number of probe intervals after which a loader that no batch has needed is forgotten. With the last loader, the
/// bucket's outage is forgotten too. So a removed broker or an unused bucket is not probed for ever.
const FORGET_AFTER: u32 = 12;
/// Number of probe intervals after the end of an outage within which the next one is a relapse.
const RELAPSE_WITHIN: u32 = 12;
/// Number of relapses in a row that each double the good probes which end an outage.
const RELAPSES_MAX: u32 = 4;

/// What a sender has learnt from its last parcels.
#[derive(Default)]
pub(crate) struct Outages {
    bucket: Presence,
    loaders: BTreeMap<BrokerId, Record>,
    /// Set while the bucket or a loader is away.
    next_probe: Option<Instant>,
}

struct Record {
    needed_at: Instant,
    presence: Presence,
    last_miss: Answer,
}

/// Whether the bucket or one loader is away.
#[derive(Default)]
struct Presence {
    is_away: bool,
    /// Number of results in a row that contradict `is_away`.
    streak: u32,
    returned_at: Option<Instant>,
    /// Number of relapses in a row. Probes are tiny, so a throttled bucket passes them, and then fails real parcels.
    relapses: u32,
}

impl Record {
    fn is_absent(&self) -> bool {
        self.presence.is_away
    }
}

impl Presence {
    /// Counts a result. `good_needed` is the number of good ones in a row that end an outage which is no relapse.
    fn count(&mut self, is_good: bool, good_needed: u32, settings: &Settings, now: Instant) {
        self.streak = if is_good == self.is_away { self.streak + 1 } else { 0 };
        if self.is_away && self.streak >= good_needed << self.relapses {
            (self.is_away, self.streak, self.returned_at) = (false, 0, Some(now));
        } else if !self.is_away && self.streak >= IN_A_ROW {
            let is_relapse = self.returned_at.is_some_and(|at| now < at + settings.probe_interval * RELAPSE_WITHIN);
            self.relapses = if is_relapse { (self.relapses + 1).min(RELAPSES_MAX) } else { 0 };
            (self.is_away, self.streak) = (true, 0);
        }
    }
}

impl Outages {
    pub(crate) fn is_bucket_away(&self) -> bool {
        self.bucket.is_away
    }

    pub(crate) fn is_absent(&self, loader: BrokerId) -> bool {
        self.loaders.get(&loader).is_some_and(Record::is_absent)
    }

    /// Returns the loaders that are not awaited, each with its last failure.
    pub(crate) fn absent(&self) -> impl Iterator<Item = (BrokerId, Answer)> {
        self.loaders.iter().filter(|(_, it)| it.is_absent()).map(|(loader, it)| (*loader, it.last_miss))
    }

    /// Notes that a batch would go to these loaders in a parcel.
    pub(crate) fn need(&mut self, loaders: &[BrokerId], now: Instant) {
        for loader in loaders {
            let new = Record { needed_at: now, presence: Presence::default(), last_miss: Answer::Failed };
            self.loaders.entry(*loader).or_insert(new).needed_at = now;
        }
    }

    /// Counts whether the bucket has served a parcel in time. Only probes end an outage.
    pub(crate) fn count_bucket(&mut self, is_good: bool, is_probe: bool, settings: &Settings, now: Instant) {
        if self.bucket.is_away && !is_probe {
            return;
        }
        self.bucket.count(is_good, IN_A_ROW, settings, now);
        self.plan_probe(settings, now);
    }

    /// Counts a loader's answer. No answer in time counts as [`Answer::Failed`].
    pub(crate) fn count_loader(&mut self, loader: BrokerId, answer: Answer, settings: &Settings, now: Instant) {
        let Some(record) = self.loaders.get_mut(&loader) else { return };
        match answer {
            Answer::Loaded => record.presence.count(true, 1, settings, now),
            Answer::Failed | Answer::Full => {
                record.presence.count(false, 1, settings, now);
                record.last_miss = answer;
            }
            Answer::Unable => {
                record.presence = Presence { is_away: true, ..Presence::default() };
                record.last_miss = answer;
            }
        }
        self.plan_probe(settings, now);
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.next_probe
    }

    /// Returns the loaders of a probe, if one is due.
    pub(crate) fn take_probe(&mut self, settings: &Settings, now: Instant) -> Option<Vec<BrokerId>> {
        self.next_probe.take_if(|at| *at <= now)?;
        self.loaders.retain(|_, record| now < record.needed_at + settings.probe_interval * FORGET_AFTER);
        if self.loaders.is_empty() {
            *self = Self::default();
        }
        self.plan_probe(settings, now);
        let asked = self.loaders.iter().filter(|(_, record)| self.bucket.is_away || record.is_absent());
        self.next_probe.map(|_| asked.map(|(loader, _)| *loader).collect())
    }

    fn plan_probe(&mut self, settings: &Settings, now: Instant) {
        let is_needed = self.bucket.is_away || self.absent().next().is_some();
        self.next_probe = is_needed.then(|| self.next_probe.unwrap_or(now + settings.probe_interval));
    }
}
