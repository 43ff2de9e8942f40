//! The cluster's *lineage*, by which a copier sees whether a source still has the history that it has copied.
//!
//! Offsets and terms cannot show that, since a cluster that returns from an older disk uses them again. But such a cluster
//! has restarted, and each start of a broker has a random id. So the lineage chains digests that depend on these ids.

use std::collections::VecDeque;
use std::fmt;

use flowstone_basics::random::mix;
use flowstone_protocol::Offset;
use flowstone_protocol::internal::DigestChain;

/// Number of the latest digests that a chain keeps.
const DIGESTS_MAX: usize = 256;

/// Two chains of events, which all brokers derive from the metadata's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The starts of this cluster's brokers.
    pub runs: Chain,
    /// The changes of users, ACLs, quotas, topics, queues and settings. A restored cluster continues those of its backup.
    pub changes: Chain,
}

/// A series of events, of which each has a digest that depends on all before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    length: u64,
    /// Those of the latest events, oldest first.
    digests: VecDeque<u32>,
}

impl Lineage {
    /// Notes the start of a broker, whose process has the random id `incarnation`.
    pub fn broker_started(&mut self, incarnation: u64) {
        self.runs.push(incarnation);
    }

    /// Notes the change that the metadata's log has at the offset `at`.
    pub fn changed(&mut self, at: Offset) {
        let (_, run) = self.runs.end();
        self.changes.push(mix(u64::from(run)) ^ at.get().cast_unsigned());
    }

    /// Notes that state outside the metadata may have gone back, such as the groups' offsets. No earlier run is found
    /// in the lineage any more.
    pub fn break_off(&mut self, at: Offset) {
        let salt = at.get().cast_unsigned();
        for digest in &mut self.runs.digests {
            *digest = chained(*digest, salt);
        }
    }
}

fn chained(digest: u32, event: u64) -> u32 {
    mix(mix(u64::from(digest) + 1) ^ event) as u32
}

impl Chain {
    fn push(&mut self, event: u64) {
        let (_, last) = self.end();
        if self.digests.len() >= DIGESTS_MAX {
            self.digests.pop_front();
        }
        self.digests.push_back(chained(last, event));
        self.length += 1;
    }

    /// Returns the number of events, and the digest of the last one.
    pub fn end(&self) -> (u64, u32) {
        (self.length, self.digests.back().copied().unwrap_or_default())
    }

    /// Returns whether the chain once had this [`Self::end`]; `None` if that is too long ago to tell.
    pub fn had_end(&self, length: u64, digest: u32) -> Option<bool> {
        if length == 0 {
            return Some(true);
        }
        let Some(later_events) = self.length.checked_sub(length) else { return Some(false) };
        let kept = self.digests.iter().nth_back(usize::try_from(later_events).ok()?)?;
        Some(*kept == digest)
    }

    /// Parses the text that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(',');
        let length = parts.next()?.parse().ok()?;
        let digests: VecDeque<u32> = parts.map(|part| u32::from_str_radix(part, 16).ok()).collect::<Option<_>>()?;
        (digests.len() as u64 <= length).then_some(Self { length, digests })
    }

    /// Returns `None` for an empty chain, which is not stored.
    pub(super) fn to_stored(&self) -> Option<DigestChain> {
        (self.length > 0).then(|| DigestChain { length: self.length, digests: self.digests.iter().copied().collect() })
    }

    pub(super) fn from_stored(stored: Option<DigestChain>) -> Self {
        let DigestChain { length, digests } = stored.unwrap_or_default();
        Self { length, digests: digests.into() }
    }
}

/// Writes the length and the digests, separated by commas.
impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.length)?;
        self.digests.iter().try_for_each(|digest| write!(f, ",{digest:x}"))
    }
}

#[cfg(test)]
mod tests {
    use flowstone_basics::random::Random;

    use super::*;

    fn finds(chain: &Chain, earlier: &Chain) -> Option<bool> {
        let (length, digest) = earlier.end();
        chain.had_end(length, digest)
    }

    #[test]
    fn older_disk_lacks_a_change_even_after_another_at_the_same_offset() {
        let mut disk = Lineage::default();
        disk.broker_started(1);
        let mut lost = disk.clone();
        lost.changed(Offset::new(9));
        assert_eq!(finds(&lost.changes, &disk.changes), Some(true));
        assert_eq!(finds(&disk.changes, &lost.changes), Some(false));

        disk.broker_started(2);
        disk.changed(Offset::new(9));
        assert_eq!(finds(&disk.changes, &lost.changes), Some(false));
        assert_eq!(finds(&disk.runs, &lost.runs), Some(true));
    }

    #[test]
    fn break_hides_the_runs_and_keeps_the_changes() {
        let mut before = Lineage::default();
        before.broker_started(1);
        before.changed(Offset::new(3));
        let mut after = before.clone();
        after.break_off(Offset::new(4));
        assert_eq!(finds(&after.runs, &before.runs), Some(false));
        assert_eq!(after.changes, before.changes);
    }

    #[test]
    fn end_before_the_kept_digests_is_unknown() {
        let mut first = Chain::default();
        first.push(7);
        let mut chain = first.clone();
        (1..DIGESTS_MAX as u64).for_each(|event| chain.push(event));
        assert_eq!(finds(&chain, &first), Some(true));
        chain.push(0);
        assert_eq!(finds(&chain, &first), None);
        assert_eq!(Chain::parse(&chain.to_string()), Some(chain));
    }

    #[test]
    fn random_text_is_refused_or_survives_a_round_trip() {
        let mut random = Random::default();
        for _ in 0..5_000 {
            let parts = ["0", "2", "f", ",", "-", "é", "18446744073709551615"];
            let text: String = (0..random.index(8)).map(|_| parts[random.index(parts.len())]).collect();
            if let Some(chain) = Chain::parse(&text) {
                assert_ne!(finds(&chain, &chain), Some(false), "{text}");
                assert_eq!(Chain::parse(&chain.to_string()), Some(chain));
            }
        }
    }
}
