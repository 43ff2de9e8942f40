//! The settings that only runs with all features have.

/// Settings of a run with all features.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CombinedPlan {
    /// What the run concentrates on.
    pub focus: Focus,
    /// Whether a backup is restored into a new cluster at the end.
    pub restores: bool,
}

/// What a run with all features concentrates on. One run with all of it would be slow, and seldom have a complete backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Focus {
    /// The queue has two partitions, and the jobs of each cause jobs in the other.
    Circle,
    /// Workers and a consumer write their results in transactions.
    Transactions,
    /// The queue's topic loses the majority of its replicas.
    LostJobs,
    /// The indexed topic does.
    LostKeys,
}
