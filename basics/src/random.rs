//! Random numbers that depend only on a seed. The algorithm is SplitMix64.
//!
//! The results must never change. Brokers of different releases compare numbers that they have mixed, and a seed names
//! a run of a simulator. One number reveals all that follow it, so passwords and tokens need another source.

use std::time::Duration;

/// Distance between two states of a generator: 2^64 divided by the golden ratio.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Mixes the bits of a number, so that every input bit affects every output bit. This is the last step of SplitMix64.
#[inline]
pub fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Generator of random numbers. The default has the seed 0.
#[derive(Clone, Debug, Default)]
pub struct Random(u64);

impl Random {
    /// Creates a generator.
    #[inline]
    pub fn from_seed(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates one of several independent generators with the same `seed`. Each use passes its own number as `purpose`.
    /// Drawing more numbers for one purpose then does not change the numbers of the others.
    pub fn for_purpose(seed: u64, purpose: u64) -> Self {
        Self(mix(seed.wrapping_mul(STEP) ^ mix(purpose.wrapping_add(0x5eed))))
    }

    /// Returns 64 random bits.
    #[inline]
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(STEP);
        mix(self.0)
    }

    /// Returns a number below `end`. Returns 0 if `end` is 0.
    #[inline]
    pub fn below(&mut self, end: u64) -> u64 {
        self.bits() % end.max(1)
    }

    /// Returns an index below `end`. Returns 0 if `end` is 0.
    pub fn index(&mut self, end: usize) -> usize {
        self.below(end as u64) as usize
    }

    /// Returns a number from `from` to `to`, both included. Returns `from` if `to` is below it.
    pub fn within(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from) + 1)
    }

    /// Returns true with a probability of 1 in `of`.
    pub fn one_in(&mut self, of: u64) -> bool {
        self.below(of) == 0
    }

    /// Returns true with a probability of `of` in a thousand.
    pub fn permille(&mut self, of: u64) -> bool {
        self.below(1_000) < of
    }

    /// Returns a duration from `from` to `to` microseconds.
    pub fn micros(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_micros(self.within(from, to))
    }

    /// Returns a duration from `from` to `to` milliseconds.
    pub fn millis(&mut self, from: u64, to: u64) -> Duration {
        self.micros(from * 1_000, to * 1_000)
    }

    /// Returns any of the `items`. Returns `None`, and draws no number, if there is none.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() { None } else { items.get(self.index(items.len())) }
    }

    /// Returns a copy of any of the `choices`.
    ///
    /// # Panics
    /// If there is no choice.
    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }

    /// Removes and returns any of the `items`. The last item takes its place. Returns `None`, and draws no number, if
    /// there is none.
    pub fn take<T>(&mut self, items: &mut Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.index(items.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_give_fixed_numbers() {
        let mut random = Random::default();
        assert_eq!(
            [(); 3].map(|()| random.bits()),
            [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f]
        );
        assert_eq!(Random::for_purpose(7, 2).bits(), 0xdb83_e2b2_843a_6968);
    }

    #[test]
    fn each_choice_is_the_remainder_of_one_number() {
        let (mut random, mut twin) = (Random::from_seed(5), Random::from_seed(5));
        for _ in 0..1_000 {
            assert_eq!(random.below(7), twin.bits() % 7);
            assert_eq!(random.within(3, 9), 3 + twin.bits() % 7);
            assert_eq!(random.one_in(3), twin.bits().is_multiple_of(3));
            assert_eq!(random.permille(300), twin.bits() % 1_000 < 300);
            assert_eq!(random.millis(1, 2), Duration::from_micros(1_000 + twin.bits() % 1_001));
            assert_eq!(random.pick(&[0, 1, 2]), Some(&(twin.bits() % 3)));
            assert_eq!(random.one_of(&[0, 1, 2]), twin.bits() % 3);
            assert_eq!(random.take(&mut vec![0, 1, 2]), Some(twin.bits() % 3));
        }
    }

    #[test]
    fn empty_lists_draw_no_number_and_empty_ranges_give_their_start() {
        let mut random = Random::from_seed(5);
        assert_eq!((random.pick::<u8>(&[]), random.take::<u8>(&mut Vec::new())), (None, None));
        assert_eq!(random.bits(), Random::from_seed(5).bits());
        assert_eq!((random.below(0), random.within(9, 3)), (0, 9));
    }
}
