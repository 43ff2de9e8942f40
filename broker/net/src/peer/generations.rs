//! [`Generations`]: how far each broker's data directory has advanced, by which a restored copy is recognized.
//!
//! A directory's generation grows when its broker starts and while its replicas commit entries. It is durable before
//! any other broker learns it. So only an older copy of the directory has a lower generation than another broker knows.
//!
//! The generation is a second or two late, so it cannot prove a directory. But a broker is also a *witness*: it
//! remembers who was dead when it last heard from another. If that one returns with the generation of that time, the
//! dead ones cannot share anything that it has forgotten. But they will not learn of its return, which may be that of a
//! copy. So the word of a witness counts only once the anchor that the original may have left behind has lapsed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use flowstone_protocol::peer::{Caller, Generation};
use flowstone_protocol::{BrokerId, DirectoryId};
use flowstone_replication::Doubt;
use flowstone_storage::data_dir::ABSENCE_MAX;
use parking_lot::Mutex;

use super::absence::Absence;

/// Silence of a broker after which its anchor has lapsed. The stamp may be a little younger than the last heartbeat.
const LAPSED_AFTER: Duration = ABSENCE_MAX.saturating_add(Duration::from_secs(3));

/// Generations of this broker's data directory and of those of the other brokers.
#[derive(Debug, Default)]
pub struct Generations {
    own: AtomicU64,
    /// Whether this directory may be an older copy whose replicas have not all caught up. The shards share it.
    pub doubt: Arc<Doubt>,
    /// Notices when this process may have missed a part of its directory's history.
    pub absence: Absence,
    /// Highest known generation of each broker's directory. The lock is never held across an `await`.
    known: Mutex<BTreeMap<BrokerId, Generation>>,
    /// For each broker, when it was last heard, and those that were dead then and have been since. Never stored: they
    /// may return while this broker is down.
    witnessed: Mutex<BTreeMap<BrokerId, (Instant, Vec<BrokerId>)>>,
}

impl Generations {
    pub fn own(&self) -> u64 {
        self.own.load(Ordering::SeqCst)
    }

    /// Records that `generation` is durable in this broker's directory.
    pub fn stored(&self, generation: u64) {
        self.own.fetch_max(generation, Ordering::SeqCst);
    }

    pub fn is_outdated(&self) -> bool {
        self.doubt.is_outdated()
    }

    pub fn of(&self, broker: BrokerId) -> Option<Generation> {
        self.known.lock().get(&broker).cloned()
    }

    pub fn all(&self) -> Vec<Generation> {
        self.known.lock().values().cloned().collect()
    }

    /// Records generations of directories. Another directory replaces the one that a broker had.
    pub fn note(&self, generations: impl IntoIterator<Item = Generation>) {
        let mut known = self.known.lock();
        for new in generations {
            let old = known.entry(BrokerId::new(new.broker_id)).or_default();
            if old.directory_id != new.directory_id || old.number <= new.number {
                // The id is copied, because it may share the buffer of a large message.
                *old = Generation { directory_id: new.directory_id.to_vec().into(), ..new };
            }
        }
    }

    /// Returns a checksum of the known brokers and their directories. Brokers with the same one can exchange just the
    /// numbers. That matters, because the controller sends all generations to every broker twice a second.
    pub fn directories_checksum(&self) -> u64 {
        checksum(&self.known.lock())
    }

    /// Returns the numbers of [`Self::all`], if [`Self::directories_checksum`] is `of_directories`.
    pub fn numbers(&self, of_directories: u64) -> Option<Vec<u64>> {
        let known = self.known.lock();
        (checksum(&known) == of_directories).then(|| known.values().map(|it| it.number).collect())
    }

    /// Records another broker's [`Self::numbers`], unless the known directories have changed meanwhile.
    pub fn note_numbers(&self, of_directories: u64, numbers: &[u64]) {
        let mut known = self.known.lock();
        if known.len() == numbers.len() && checksum(&known) == of_directories {
            for (old, new) in known.values_mut().zip(numbers) {
                old.number = old.number.max(*new);
            }
        }
    }

    /// Records which brokers are `dead` now. `proven` is one that was just heard, and whose directory is not in doubt.
    pub fn witness(&self, proven: Option<BrokerId>, dead: Vec<BrokerId>, now: Instant) {
        let mut witnessed = self.witnessed.lock();
        witnessed.values_mut().for_each(|(_, before)| before.retain(|broker| dead.contains(broker)));
        if let Some(proven) = proven {
            witnessed.insert(proven, (now, dead));
        }
    }

    /// Returns the brokers that have been dead since before `broker` was last heard, and how long ago that was.
    pub fn dead_since(&self, broker: BrokerId, now: Instant) -> (Vec<BrokerId>, Duration) {
        let witnessed = self.witnessed.lock();
        witnessed.get(&broker).map(|(at, dead)| (dead.clone(), now.saturating_duration_since(*at))).unwrap_or_default()
    }

    /// Learns from `hello`, with which the broker `by` begins a stream, what it knows of this broker's `directory`.
    pub(super) fn hear(&self, directory: DirectoryId, by: BrokerId, hello: &Caller) {
        self.absence.check(SystemTime::now(), &self.doubt);
        let is_current = hello.known_generation.as_ref().is_some_and(|known| self.compare(directory, known, by));
        if !is_current || hello.dead_broker_ids.is_empty() {
            return;
        }
        let (doubt, dead) = (Arc::clone(&self.doubt), hello.dead_broker_ids.clone());
        let until_lapsed = LAPSED_AFTER.saturating_sub(Duration::from_millis(hello.unheard_ms));
        tokio::spawn(async move {
            tokio::time::sleep(until_lapsed).await;
            doubt.note_dead(dead.into_iter().map(BrokerId::new));
        });
    }

    /// Compares this broker's `directory` with the generation that broker `by` knows. Returns whether that is one of this
    /// directory, and not a later one.
    pub fn compare(&self, directory: DirectoryId, known: &Generation, by: BrokerId) -> bool {
        let own = self.own();
        if DirectoryId::from_slice(&known.directory_id) != Some(directory) {
            return false;
        }
        if known.number <= own {
            return true;
        }
        // The flag is set first, so that the higher generation is never stored without it.
        self.doubt.set_outdated();
        self.doubt.revoke_confirmations();
        if self.own.fetch_max(known.number, Ordering::SeqCst) < known.number {
            tracing::error!(
                generation = own, known = known.number, %by,
                "this data directory is older than another broker has seen it, as after a restore from a copy: its \
                 replicas catch up from the others, and do not vote until then; start all brokers; partitions \
                 that stay without a leader need `flowstone partition recover`"
            );
        }
        false
    }
}

/// Brokers of all releases must compute the same. A weighted sum is enough, because the ids of directories are random.
fn checksum(known: &BTreeMap<BrokerId, Generation>) -> u64 {
    let of_one = |it: &Generation| {
        let id = <[u8; 16]>::try_from(&it.directory_id[..]).map_or(0, u128::from_be_bytes);
        ((id >> 64) as u64 ^ id as u64).wrapping_mul(2 * u64::from(it.broker_id.cast_unsigned()) + 1)
    };
    known.values().map(of_one).fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generation(directory: u128, number: u64) -> Generation {
        Generation { broker_id: 3, directory_id: DirectoryId::new(directory).to_bytes().to_vec().into(), number }
    }

    #[test]
    fn only_higher_generation_of_same_directory_marks_it_outdated() {
        for (known, is_outdated) in
            [(generation(7, 4), false), (generation(7, 5), false), (generation(8, 9), false), (generation(7, 6), true)]
        {
            let generations = Generations::default();
            generations.stored(5);
            generations.compare(DirectoryId::new(7), &known, BrokerId::new(1));
            assert_eq!(generations.is_outdated(), is_outdated, "{known:?}");
            assert_eq!(generations.own(), if is_outdated { 6 } else { 5 });
        }
    }

    #[test]
    fn bare_numbers_pass_only_between_brokers_that_know_the_same_directories() {
        let other = |number| Generation { broker_id: 4, ..generation(20, number) };
        let (controller, broker) = (Generations::default(), Generations::default());
        controller.note([generation(7, 9), other(1)]);
        broker.note([other(5)]);
        assert_eq!(controller.numbers(broker.directories_checksum()), None);

        broker.note([generation(7, 2)]);
        let asked = broker.directories_checksum();
        let numbers = controller.numbers(asked).expect("the same directories");
        broker.note_numbers(asked, &numbers);
        assert_eq!(broker.all(), [generation(7, 9), other(5)]);

        broker.note([generation(8, 1)]);
        broker.note_numbers(asked, &numbers);
        assert_eq!(broker.all(), [generation(8, 1), other(5)], "a late answer says nothing about a new directory");
    }

    #[test]
    fn witness_names_only_brokers_that_were_dead_first_and_have_not_returned() {
        let (generations, [one, three, four]) = (Generations::default(), [1, 3, 4].map(BrokerId::new));
        let (heard, unheard) = (Instant::now(), Duration::from_secs(7));
        let now = heard + unheard;
        generations.witness(Some(three), vec![one], heard);
        generations.witness(None, vec![one, three, four], now);
        assert_eq!(generations.dead_since(three, now), (vec![one], unheard));
        generations.witness(None, vec![three], now);
        generations.witness(None, vec![one, three], now);
        assert_eq!(generations.dead_since(three, now).0, []);
    }

    #[test]
    fn known_generation_decreases_only_with_new_directory() {
        let generations = Generations::default();
        generations.note([generation(7, 9), generation(7, 2)]);
        assert_eq!(generations.of(BrokerId::new(3)), Some(generation(7, 9)));
        generations.note([generation(8, 1)]);
        assert_eq!(generations.all(), [generation(8, 1)]);
    }
}
