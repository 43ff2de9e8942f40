//! Encodes and decodes the list of erased keys and its changes. `docs/internals/formats.md` describes the bytes.

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::{Offset, RaftIndex, Timestamp};

use super::{ErasedKey, Erasure, ErasureChange, Erasures, Finding, KeyHash};
use crate::disk::small_file::{Fields, FrameError};

const ERASURE_BYTES: usize = 48;
const FINDING_BYTES: usize = 16;

/// Kinds of changes: the first field of an `Erasure` entry.
const BEGIN: u32 = 1;
const EXPIRE: u32 = 2;
const ARCHIVED: u32 = 3;
const BEGIN_ALL: u32 = 4;

impl Erasures {
    /// Returns whether the list is stored with its findings. Each list has one stored form.
    // STORED(0.3.0): Its erasures have no findings.
    pub(crate) fn has_findings(&self) -> bool {
        self.all().iter().any(|erasure| erasure.finding != Finding::default())
    }

    /// Returns the most bytes that the keys take in a checkpoint.
    pub fn stored_bytes(&self) -> usize {
        self.all().len() * (ERASURE_BYTES + FINDING_BYTES)
    }

    pub(crate) fn put(&self, body: &mut BytesMut, has_findings: bool) {
        body.reserve(20 + self.stored_bytes());
        body.put_u64_le(self.changed_at().get());
        body.put_u64_le(self.archived_to().get());
        body.put_u32_le(u32::try_from(self.all().len()).expect("a partition has far fewer than 2^32 erased keys"));
        for erasure in self.all() {
            put_target(body, erasure.key, erasure.end, erasure.tombstone_until);
            body.put_u64_le(erasure.index.get());
            body.put_u64_le(erasure.last_index.get());
            if has_findings {
                put_finding(body, erasure.finding);
            }
        }
    }

    pub(crate) fn take(fields: &mut Fields<'_>, has_findings: bool) -> Result<Self, FrameError> {
        let (changed_at, archived_to) = (RaftIndex::new(fields.u64()?), RaftIndex::new(fields.u64()?));
        let count = fields.u32()? as usize;
        let take_erasure = |bytes| -> Result<Erasure, FrameError> {
            let fields = &mut Fields(bytes);
            let (key, end, tombstone_until) = take_target(fields)?;
            let (index, last_index) = (RaftIndex::new(fields.u64()?), RaftIndex::new(fields.u64()?));
            let finding = if has_findings { take_finding(fields)? } else { Finding::default() };
            Ok(Erasure { key, end, tombstone_until, index, last_index, finding })
        };
        let bytes = ERASURE_BYTES + if has_findings { FINDING_BYTES } else { 0 };
        let keys = fields.take(count.saturating_mul(bytes))?.chunks(bytes);
        let keys = keys.map(take_erasure).collect::<Result<Vec<_>, _>>()?;
        let is_valid = |it: &Erasure| it.index <= it.last_index && it.last_index <= changed_at;
        if keys.is_empty() || !keys.iter().all(is_valid) || !keys.is_sorted_by(|before, after| before.key < after.key) {
            return Err(FrameError::Invalid("the erased keys are missing, inconsistent or out of order"));
        }
        let erasures = Self::new(keys, changed_at, archived_to);
        if has_findings && !erasures.has_findings() {
            return Err(FrameError::Invalid("the erased keys have a newer format than they need"));
        }
        Ok(erasures)
    }
}

impl ErasureChange {
    /// Returns the payload of an `Erasure` entry.
    pub fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        match *self {
            Self::Begin { key, end, tombstone_until } => {
                body.put_u32_le(BEGIN);
                put_target(&mut body, key, end, tombstone_until);
            }
            Self::BeginAll { now, ref keys } => {
                body.put_u32_le(BEGIN_ALL);
                body.put_i64_le(now.get());
                for erased in keys {
                    put_target(&mut body, erased.key, erased.end, erased.tombstone_until);
                    put_finding(&mut body, erased.finding);
                }
            }
            Self::Expire { now, begun_to } => {
                body.put_u32_le(EXPIRE);
                body.put_i64_le(now.get());
                body.put_u64_le(begun_to.get());
            }
            Self::Archived(to) => {
                body.put_u32_le(ARCHIVED);
                body.put_u64_le(to.get());
            }
        }
        body.freeze()
    }

    /// Decodes the payload of an `Erasure` entry. The error describes what is wrong with it.
    pub fn decode(payload: &[u8]) -> Result<Self, String> {
        Self::parse(Fields(payload)).map_err(|error| match error {
            FrameError::Invalid(detail) => detail.to_owned(),
            FrameError::Newer { found } => format!("unknown kind of change {found}"),
        })
    }

    fn parse(mut body: Fields<'_>) -> Result<Self, FrameError> {
        let change = match body.u32()? {
            BEGIN => {
                let (key, end, tombstone_until) = take_target(&mut body)?;
                Self::Begin { key, end, tombstone_until }
            }
            BEGIN_ALL => {
                let (now, mut keys) = (Timestamp::new(body.i64()?), Vec::new());
                while !body.0.is_empty() {
                    let (key, end, tombstone_until) = take_target(&mut body)?;
                    keys.push(ErasedKey { key, end, tombstone_until, finding: take_finding(&mut body)? });
                }
                Self::BeginAll { now, keys }
            }
            EXPIRE => Self::Expire { now: Timestamp::new(body.i64()?), begun_to: RaftIndex::new(body.u64()?) },
            ARCHIVED => Self::Archived(RaftIndex::new(body.u64()?)),
            found => return Err(FrameError::Newer { found }),
        };
        body.end()?;
        Ok(change)
    }
}

fn put_target(body: &mut BytesMut, key: KeyHash, end: Offset, tombstone_until: Option<Timestamp>) {
    body.put_slice(&key.0);
    body.put_i64_le(end.get());
    body.put_i64_le(tombstone_until.unwrap_or(Timestamp::NONE).get());
}

fn take_target(fields: &mut Fields<'_>) -> Result<(KeyHash, Offset, Option<Timestamp>), FrameError> {
    let (key, end) = (KeyHash(fields.u128()?.to_le_bytes()), Offset::new(fields.i64()?));
    let tombstone_until = Some(Timestamp::new(fields.i64()?)).filter(|until| *until != Timestamp::NONE);
    if end.get() < i64::from(tombstone_until.is_some()) {
        return Err(FrameError::Invalid("an erasure ends below its log's first offset"));
    }
    Ok((key, end, tombstone_until))
}

fn put_finding(body: &mut BytesMut, finding: Finding) {
    body.put_i64_le(finding.at.unwrap_or(Timestamp::NONE).get());
    body.put_i64_le(finding.records.map_or(-1, i64::from));
}

fn take_finding(fields: &mut Fields<'_>) -> Result<Finding, FrameError> {
    let at = Some(Timestamp::new(fields.i64()?)).filter(|at| *at != Timestamp::NONE);
    let records = Some(fields.i64()?).filter(|records| *records != -1).map(u32::try_from).transpose();
    Ok(Finding { at, records: records.map_err(|_| FrameError::Invalid("an erasure has a wrong number of records"))? })
}
