//! The times, sizes and prices by which a broker handles parcels.

use std::time::Duration;

/// Time in which a working bucket usually takes a parcel and gives it to its loaders.
const CARRYING_MAX: Duration = Duration::from_millis(500);

/// The settings of one broker. Operators set the first three. Only tests change the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// How long a parcel stays open: `parcels.gather`. It is below `deadline`.
    pub gather: Duration,
    /// Longest wait, counted from a parcel's first batch: `parcels.deadline`.
    pub deadline: Duration,
    /// `limits.parcel_bytes`. Half is for the broker's own parcels, and half for those that it loads.
    pub memory_bytes: usize,
    /// Size at which a parcel closes early.
    pub parcel_bytes_max: usize,
    /// Price of a put: the size of the batches whose traffic between racks would cost as much.
    pub put_bytes: usize,
    /// Price of a get, in the same unit.
    pub get_bytes: usize,
    /// Time between two probes while the bucket or a loader is away.
    pub probe_interval: Duration,
    /// How long a loader keeps a section that is not used up.
    pub keep: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            gather: Duration::from_millis(250),
            deadline: Duration::from_secs(1),
            memory_bytes: 256 << 20,
            parcel_bytes_max: 8 << 20,
            put_bytes: 224 << 10,
            get_bytes: 16 << 10,
            probe_interval: Duration::from_secs(5),
            keep: Duration::from_secs(5),
        }
    }
}

impl Settings {
    /// Returns the size from which a parcel with so many gets pays.
    pub(crate) fn price(&self, gets: usize) -> usize {
        self.put_bytes + gets * self.get_bytes
    }

    /// Returns how long a batch must be able to wait after its parcel has closed. With less time, it would often go
    /// directly after the broker has paid for its parcel.
    pub(crate) fn carrying(&self) -> Duration {
        (self.deadline.saturating_sub(self.gather) / 2).min(CARRYING_MAX)
    }

    /// Returns the limit for own parcels, which is also the limit for loaded ones.
    pub(crate) fn half_of_memory(&self) -> usize {
        self.memory_bytes / 2
    }

    /// Returns the size at which a parcel closes. With little memory it is smaller, so that four can be under way with
    /// their sealed copies. It is never so small that a full parcel cannot pay.
    pub(crate) fn full_bytes(&self) -> usize {
        (self.half_of_memory() / 8).max(2 * self.put_bytes).min(self.parcel_bytes_max)
    }

    /// Returns how long after the put a reference may be sent. The rest of `keep` is for the reference's way.
    pub(crate) fn reference_life(&self) -> Duration {
        self.keep * 4 / 5
    }
}
