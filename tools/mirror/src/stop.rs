//! Why a partition is not copied any further.

use std::fmt;

use flowstone_protocol::Offset;

const COPY_AGAIN: &str = "delete the topic at the destination to copy it again";
/// Advice for a mirror that has records which its source lacks. A verdict may follow the stop, and deleting the last
/// topic would end that without a choice.
pub(crate) const SAVE_FIRST: &str = "the mirror may have the only copy of some records. If `flowstone mirror describe` \
    shows a verdict, choose a side. Only otherwise, save them with `flowstone consume`, and delete the topic at the \
    destination to copy it again";
/// The part of that advice which all releases have stored.
// STORED(0.4.0): Its copiers have stored this advice with another ending.
const ONLY_COPY: &str = "the mirror may have the only copy of some records";
const REPAIR: &str = "`flowstone mirror repair FILE`";
/// Why a partition stops that has no reason of its own.
pub(crate) const HELD: &str = "the source has another history than the one that was copied, so the whole mirror waits \
    for `flowstone mirror choose FILE --keep standby` or `--keep source`";

/// Returns whether a partition with this reason is stopped only for the verdict on its mirror.
pub fn is_held(why: &str) -> bool {
    why == HELD
}

/// Returns whether a repair can end the stop that has this reason.
pub fn is_repairable(why: &str) -> bool {
    why.contains(REPAIR)
}

/// The reason for which a partition stops. The mirror stays readable, and has everything before the offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The source no longer has the mirror's records from `from` on, or from an unknown offset.
    LostRecords {
        from: Option<Offset>,
        end: Offset,
    },
    /// The source has another record than the mirror at this offset.
    OtherRecords {
        at: Offset,
        end: Offset,
    },
    /// The mirror has keys that the source lacks. The value of one is at the offset `first`.
    DeletedKeys {
        count: usize,
        first: Offset,
        /// Whether both logs have a later record, so that the source has not merely lost the keys.
        is_certain: bool,
    },
    /// The mirror has passed the offsets at which the tombstones of such keys could go.
    NoFreeOffset {
        first: Offset,
    },
    /// The source may have removed a tombstone that the mirror lacks. Copying pauses until the keys are compared.
    MayMissTombstones,
    /// A batch of records begins before the mirror's end, and ends after it.
    Straddles {
        at: Offset,
    },
    /// A batch has one of Kafka's formats 0 and 1.
    OldFormat {
        at: Offset,
        format: u8,
    },
    Damaged {
        at: Offset,
        why: String,
    },
    TooLarge {
        at: Offset,
        bytes: usize,
        bytes_max: usize,
    },
    GapTooLarge {
        at: Offset,
        to: Offset,
    },
    /// The destination does not accept the batches.
    Refused {
        at: Offset,
        why: String,
    },
    /// The destination has stored this reason, which [`Stop::is_for_good`].
    Earlier(String),
}

impl Stop {
    /// Returns whether the mirror has records that the source has lost.
    pub(crate) fn has_only_copy(&self) -> bool {
        match self {
            Self::LostRecords { .. } | Self::OtherRecords { .. } | Self::Straddles { .. } => true,
            Self::Earlier(why) => why.contains(ONLY_COPY),
            _ => false,
        }
    }

    /// Returns whether no copier may ever continue. Such a stop is stored at the destination, because retention or a
    /// changed setting at the source can hide its cause.
    pub(crate) fn is_for_good(&self) -> bool {
        matches!(
            self,
            Self::LostRecords { .. }
                | Self::OtherRecords { .. }
                | Self::Straddles { .. }
                | Self::NoFreeOffset { .. }
                | Self::Earlier(_)
        )
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LostRecords { from: Some(from), end } => write!(
                f,
                "the source has lost records from offset {from} on, and the mirror has them up to offset {end}; \
                 {SAVE_FIRST}"
            ),
            Self::LostRecords { from: None, end } => {
                write!(f, "the source has lost records before offset {end}, where the mirror ends; {SAVE_FIRST}")
            }
            Self::OtherRecords { at, end } => write!(
                f,
                "the source has lost records and written others, as after a return from a copy of its disk: the two \
                 logs differ at offset {at}, and the mirror ends at {end}; {SAVE_FIRST}"
            ),
            Self::DeletedKeys { count, first, is_certain: true } => write!(
                f,
                "the source has deleted {count} key(s) that the mirror has, such as that of offset {first}, and has \
                 removed the tombstones before they were copied; {REPAIR} removes only those keys"
            ),
            Self::DeletedKeys { count, first, is_certain: false } => write!(
                f,
                "the source lacks {count} key(s) that the mirror has, such as that of offset {first}. Either it has \
                 deleted them and removed the tombstones, or it has lost them, as after a return from a copy of its \
                 disk, and the mirror has the only copy; {REPAIR} removes only those keys, so list them with \
                 `--dry-run` first"
            ),
            Self::NoFreeOffset { first } => write!(
                f,
                "the source has deleted keys that the mirror has, such as that of offset {first}, and no offset is \
                 free for their tombstones; {COPY_AGAIN}"
            ),
            Self::MayMissTombstones => f.write_str("its keys must be compared with the source's"),
            Self::Straddles { at } => write!(
                f,
                "the mirror ends at offset {at}, inside one of the source's batches, so the two logs differ; \
                 {SAVE_FIRST}"
            ),
            Self::OldFormat { at, format } => write!(
                f,
                "the records at offset {at} have Kafka's old format {format}, and only format 2 can be copied; delete \
                 these records at the source, and restart the copier"
            ),
            Self::Damaged { at, why } => {
                write!(f, "the source's batch at offset {at} is damaged ({why}); repair it, and restart the copier")
            }
            Self::TooLarge { at, bytes, bytes_max } => write!(
                f,
                "the batch at offset {at} has {bytes} bytes, and the destination takes {bytes_max}; raise \
                 `limits.request_bytes` there, and restart the copier"
            ),
            Self::GapTooLarge { at, to } => write!(
                f,
                "the source has no records from offset {at} to {to}, and a mirror can skip at most 2^44 offsets at \
                 once; leave this topic out"
            ),
            Self::Refused { at, why } => write!(
                f,
                "the destination refuses the batches from offset {at} on ({why}); remove the cause, and restart the \
                 copier"
            ),
            Self::Earlier(why) => f.write_str(why),
        }
    }
}
