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

/// What a sender has learnt from its last parcels.
#[derive(Default)]
pub(crate) struct Outages {
    is_bucket_away: bool,
    /// Number of results in a row that contradict `is_bucket_away`.
    streak: u32,
    loaders: BTreeMap<BrokerId, Record>,
    /// Set while the bucket or a loader is away.
    next_probe: Option<Instant>,
}

struct Record {
    needed_at: Instant,
    /// Number of misses in a row.
    misses: u32,
    last_miss: Answer,
}

impl Record {
    fn is_absent(&self) -> bool {
        self.misses >= IN_A_ROW
    }
}

impl Outages {
    pub(crate) fn is_bucket_away(&self) -> bool {
        self.is_bucket_away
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
            let new = Record { needed_at: now, misses: 0, last_miss: Answer::Failed };
            self.loaders.entry(*loader).or_insert(new).needed_at = now;
        }
    }

    /// Counts whether the bucket has served a parcel in time. Only probes end an outage.
    pub(crate) fn count_bucket(&mut self, is_good: bool, is_probe: bool, settings: &Settings, now: Instant) {
        if self.is_bucket_away && !is_probe {
            return;
        }
        self.streak = if is_good == self.is_bucket_away { self.streak + 1 } else { 0 };
        if self.streak == IN_A_ROW {
            (self.is_bucket_away, self.streak) = (!is_good, 0);
        }
        self.plan_probe(settings, now);
    }

    /// Counts a loader's answer. No answer in time counts as [`Answer::Failed`].
    pub(crate) fn count_loader(&mut self, loader: BrokerId, answer: Answer, settings: &Settings, now: Instant) {
        let Some(record) = self.loaders.get_mut(&loader) else { return };
        match answer {
            Answer::Loaded => record.misses = 0,
            // A refusal comes at once, so no batch has waited for it.
            Answer::Full => {}
            Answer::Failed => (record.misses, record.last_miss) = (record.misses.saturating_add(1), answer),
            Answer::Unable => (record.misses, record.last_miss) = (IN_A_ROW, answer),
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
        let asked = self.loaders.iter().filter(|(_, record)| self.is_bucket_away || record.is_absent());
        self.next_probe.map(|_| asked.map(|(loader, _)| *loader).collect())
    }

    fn plan_probe(&mut self, settings: &Settings, now: Instant) {
        let is_needed = self.is_bucket_away || self.absent().next().is_some();
        self.next_probe = is_needed.then(|| self.next_probe.unwrap_or(now + settings.probe_interval));
    }
}
