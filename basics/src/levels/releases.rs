//! The releases, and the feature level that each has brought.

/// A published release of Flowstone.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// Name by which the mark `STORED` refers to the release. It is the version, if the release has one of its own.
    pub name: &'static str,
    /// Highest feature level that the release supports.
    pub level: u32,
}

/// All releases, oldest first.
pub const RELEASES: &[Release] = &[
    Release { name: "0.1.0", level: 1 },
    Release { name: "level-2", level: 2 },
    Release { name: "0.2.0", level: 3 },
    Release { name: "0.3.0", level: 4 },
    Release { name: "0.4.0", level: 5 },
    Release { name: "0.5.0", level: 6 },
    Release { name: "0.6.0", level: 7 },
];
