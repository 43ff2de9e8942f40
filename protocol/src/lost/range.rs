//! One lost range, and how it relates to offsets and to other ranges.

use std::fmt;
use std::ops::Range;

use crate::{Offset, Timestamp, pb};

/// How records were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossCause {
    /// A restore with `--skip-lost`.
    Restore,
    /// `partition recover`.
    Recovery,
    /// `partition recover` has aborted the transactions that were open at this point, although they may have been
    /// committed. Their records lie anywhere before it.
    Aborted,
    /// A mirror was promoted before it had copied the records.
    Promotion,
    /// A mirror's source has deleted the records before they were copied.
    Skip,
    /// A mirror's source has lost the records before they were copied.
    Source,
    /// Several losses of any kind, with intact records between them.
    Merged,
}

impl LossCause {
    const ALL: [Self; 7] =
        [Self::Restore, Self::Recovery, Self::Aborted, Self::Promotion, Self::Skip, Self::Source, Self::Merged];

    /// Returns the name in messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Recovery => "recovery",
            Self::Aborted => "aborted",
            Self::Promotion => "promotion",
            Self::Skip => "skip",
            Self::Source => "source",
            Self::Merged => "merged",
        }
    }

    /// A newer release's cause becomes [`Self::Merged`], from which readers conclude the least.
    fn named(name: &str) -> Self {
        Self::ALL.into_iter().find(|cause| cause.as_str() == name).unwrap_or(Self::Merged)
    }
}

/// A hole in a partition, or a point at which it has lost an unknown number of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostRange {
    /// First lost offset.
    pub first: Offset,
    /// Offset after the hole. `None` for a point, such as a lost end: new records take the offsets from `first` on.
    pub end: Option<Offset>,
    /// How the records were lost.
    pub cause: LossCause,
    /// When the loss was stored first. It stays the same in mirrors and restores, and so identifies the loss.
    pub at: Timestamp,
    /// Whether an operator has accepted the loss.
    pub is_acknowledged: bool,
}

impl LostRange {
    /// Returns a hole; `None` if `offsets` is empty.
    pub fn hole(offsets: Range<Offset>, cause: LossCause, at: Timestamp) -> Option<Self> {
        (!offsets.is_empty()).then(|| Self { end: Some(offsets.end), ..Self::end_at(offsets.start, cause, at) })
    }

    /// Returns the lost end of a log that continues at `first`.
    pub fn end_at(first: Offset, cause: LossCause, at: Timestamp) -> Self {
        Self { first, end: None, cause, at, is_acknowledged: false }
    }

    /// Returns the offsets of the hole, which are none for a point. Records from their end on are newer than the lost.
    pub fn offsets(self) -> Range<Offset> {
        self.first..self.end.unwrap_or(self.first)
    }

    /// Returns the lowest offset from which a read misses none of the lost records.
    pub fn complete_from(self) -> Offset {
        self.end.unwrap_or(self.first.next())
    }

    /// Returns whether the records would be deleted anyway in a log that begins at `log_start`.
    ///
    /// A log that has lost its beginning starts right behind the hole, so a later record must be gone too. Only after a
    /// skip does such a start mean a deletion: the mirror has followed its source.
    pub fn is_expired(self, log_start: Offset) -> bool {
        let end = self.offsets().end;
        log_start > end || (log_start == end && self.cause == LossCause::Skip)
    }

    /// Returns the part of the range within `offsets`. A point at their end counts.
    pub fn within(self, offsets: Range<Offset>) -> Option<Self> {
        let Some(end) = self.end else { return (offsets.start..=offsets.end).contains(&self.first).then_some(self) };
        let (first, end) = (self.first.max(offsets.start), end.min(offsets.end));
        (first < end).then_some(Self { first, end: Some(end), ..self })
    }

    /// Returns whether `other` says nothing new. A later loss at the same place needs its own acknowledgement.
    pub(super) fn covers(self, other: Self) -> bool {
        let is_alike = self.cause == LossCause::Merged || self.end.is_some() == other.end.is_some();
        let is_inside = self.first <= other.first && other.complete_from() <= self.complete_from();
        is_alike && is_inside && (other.at <= self.at || self.is_same_loss(other))
    }

    /// Returns whether both are holes of one loss that touch each other.
    pub(super) fn continues(self, other: Self) -> bool {
        let touches = self.end >= Some(other.first) && other.end >= Some(self.first);
        touches && self.cause == other.cause && self.is_same_loss(other)
    }

    /// Returns whether this range is acknowledged, and `copy` is a part of it that is not yet.
    pub fn acknowledges(self, copy: Self) -> bool {
        self.is_acknowledged && !copy.is_acknowledged && self.at == copy.at && self.covers(copy)
    }

    /// A skip has another time in each attempt of its append.
    fn is_same_loss(self, other: Self) -> bool {
        self.at == other.at || (self.cause == LossCause::Skip && other.cause == LossCause::Skip)
    }

    /// Returns the smallest hole around both ranges.
    pub(super) fn spanning(self, other: Self) -> Self {
        Self {
            first: self.first.min(other.first),
            end: Some(self.complete_from().max(other.complete_from())),
            cause: self.cause,
            at: self.at.max(other.at),
            is_acknowledged: self.is_acknowledged && other.is_acknowledged,
        }
    }

    /// Converts the range for a message.
    pub fn to_pb(self) -> pb::LostRange {
        pb::LostRange {
            first_offset: self.first.get(),
            end_offset: self.end.map(Offset::get),
            cause: self.cause.as_str().to_owned(),
            at_ms: self.at.get(),
            acknowledged: self.is_acknowledged,
        }
    }

    /// Reverses [`Self::to_pb`]. Returns `None` if the offsets are impossible.
    pub fn from_pb(range: &pb::LostRange) -> Option<Self> {
        (0..range.end_offset.unwrap_or(i64::MAX)).contains(&range.first_offset).then(|| Self {
            first: Offset::new(range.first_offset),
            end: range.end_offset.map(Offset::new),
            cause: LossCause::named(&range.cause),
            at: Timestamp::new(range.at_ms),
            is_acknowledged: range.acknowledged,
        })
    }

    pub(super) fn to_text(self) -> String {
        let end = self.end.map(|end| end.to_string()).unwrap_or_default();
        format!("{}/{end}/{}/{}/{}", self.first, self.cause.as_str(), self.at.get(), self.is_acknowledged)
    }

    /// Ignores further fields, which a newer release may add.
    pub(super) fn from_text(text: &str) -> Option<Self> {
        let mut fields = text.split('/');
        Self::from_pb(&pb::LostRange {
            first_offset: fields.next()?.parse().ok()?,
            end_offset: Some(fields.next()?).filter(|end| !end.is_empty()).map(str::parse).transpose().ok()?,
            cause: fields.next()?.to_owned(),
            at_ms: fields.next()?.parse().ok()?,
            acknowledged: fields.next()?.parse().ok()?,
        })
    }
}

/// Completes the sentence "the partition has lost".
impl fmt::Display for LostRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.first;
        match (self.end.map(|end| end.plus(-1)), self.cause) {
            (None, LossCause::Aborted) => write!(f, "the records of aborted transactions before offset {first}"),
            (None, _) => write!(f, "an unknown number of records at offset {first}"),
            (Some(last), LossCause::Merged) => write!(f, "some records of offsets {first} to {last}"),
            (Some(last), _) if last == first => write!(f, "offset {first}"),
            (Some(last), _) => write!(f, "offsets {first} to {last}"),
        }
    }
}
