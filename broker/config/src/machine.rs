//! Describes the machine that the limits on connections follow.

/// The resources that a broker's process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine {
    memory_bytes: Option<u64>,
    pub(super) open_files: u64,
}

impl Machine {
    /// A machine on which every `auto` has its lowest value.
    pub(super) const UNKNOWN: Self = Self::new(None, u64::MAX);

    /// Describes a machine by its memory, if that is known, and by the process's limit on open files.
    pub const fn new(memory_bytes: Option<u64>, open_files: u64) -> Self {
        Self { memory_bytes, open_files }
    }

    /// Returns how many times `bytes` fit into the memory; 0 if the memory is unknown.
    pub(super) fn memory_in(self, bytes: u64) -> usize {
        self.memory_bytes.map_or(0, |memory| usize::try_from(memory / bytes).unwrap_or(usize::MAX))
    }
}
