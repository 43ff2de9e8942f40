//! Why a batch of a topic with `flowstone.replication=bucket` went directly.

/// Why at least one broker in another rack gets a batch's bytes instead of a reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// This broker has no `[parcels]`, and so no [`Sender`](crate::Sender).
    NoBucket,
    /// No live broker in another rack has an in-sync replica.
    NoLoader,
    /// The broker's last intervals brought too few bytes for a parcel.
    Quiet,
    /// The batch's parcel, or those before it, closed with too few bytes.
    TooSmall,
    /// Half of the request's timeout ends before the parcel is loaded, or is likely to.
    ShortTimeout,
    /// Three puts in a row have failed or were late, and too few probes have succeeded since.
    BucketAway,
    /// A loader is no longer awaited.
    LoaderAway,
    /// The put has failed.
    PutFailed,
    /// The put or a loader was late.
    Deadline,
    /// A loader could not get or open its sections.
    LoadFailed,
    /// This broker or a loader has used up its `limits.parcel_bytes`.
    Memory,
    /// The broker stops, or the topic no longer asks for parcels.
    Withdrawn,
    /// Batches of this kind never wait for a parcel, and are not offered.
    Exempt,
}

impl Reason {
    /// All reasons, in the order of their declaration.
    pub const ALL: [Self; 13] = [
        Self::NoBucket,
        Self::NoLoader,
        Self::Quiet,
        Self::TooSmall,
        Self::ShortTimeout,
        Self::BucketAway,
        Self::LoaderAway,
        Self::PutFailed,
        Self::Deadline,
        Self::LoadFailed,
        Self::Memory,
        Self::Withdrawn,
        Self::Exempt,
    ];

    /// Returns the reason's name in metrics and messages. It never changes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoBucket => "no_bucket",
            Self::NoLoader => "no_loader",
            Self::Quiet => "quiet",
            Self::TooSmall => "too_small",
            Self::ShortTimeout => "short_timeout",
            Self::BucketAway => "bucket_away",
            Self::LoaderAway => "loader_away",
            Self::PutFailed => "put_failed",
            Self::Deadline => "deadline",
            Self::LoadFailed => "load_failed",
            Self::Memory => "memory",
            Self::Withdrawn => "withdrawn",
            Self::Exempt => "exempt",
        }
    }

    /// Returns the reason as a clause for operators.
    pub const fn explanation(self) -> &'static str {
        match self {
            Self::NoBucket => "the leader has no `[parcels]` in its configuration",
            Self::NoLoader => "no live broker in another rack has an in-sync replica",
            Self::Quiet => "the leader gets too few bytes for a parcel to pay",
            Self::TooSmall => "parcels closed too small to pay; producers may need larger batches",
            Self::ShortTimeout => "the producer's request timeout is too short to wait for a parcel",
            Self::BucketAway => "the bucket is away or slow, so the leader has stopped gathering",
            Self::LoaderAway => "a follower does not load parcels in time, or has no `[parcels]`",
            Self::PutFailed => "the bucket did not take a parcel",
            Self::Deadline => "a parcel was not loaded within `parcels.deadline`",
            Self::LoadFailed => "a follower could not read a parcel",
            Self::Memory => "the leader or a follower has used up `limits.parcel_bytes`",
            Self::Withdrawn => "the leader was stopping, or the topic's setting changed",
            Self::Exempt => "conditional appends, dead letters and a mirror's copies never wait for a parcel",
        }
    }
}
