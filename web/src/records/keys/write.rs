//! The routes that append to a key. A request is stored whole or not at all, and with an `Idempotency-Key` only once.

use std::ops::RangeInclusive;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_client::internal::Appended;
use flowstone_client::keys::{HistoryPage, append_id};
use flowstone_client::security::Operation;
use flowstone_client::{Condition, ConsumerRecord, Error, ErrorCode, Event, Version};
use flowstone_notation::record_json::Parsed;
use http::{StatusCode, header};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::Target;
use super::condition::{Wanted, tag};
use super::read::unknown_key;
use crate::admin::read;
use crate::call::Call;
use crate::failure::Failure;
use crate::records::body::{DELIVERY_TIMEOUT, records_in, value_in};
use crate::records::once::{MARK_HEADER, Once, Scope, has_same_key, reused};
use crate::records::schemas;
use crate::response::json;
use crate::route::Answer;

/// The answer to an append reveals the key's state.
const NEEDS: &[Operation] = &[Operation::Write, Operation::Read];
/// Upper limits of the random pauses after another writer was faster.
const PAUSES: RangeInclusive<Duration> = Duration::from_millis(2)..=Duration::from_millis(100);

/// The records of one request, and its condition.
pub(super) struct Append {
    target: Target,
    wanted: Wanted,
    events: Vec<Event<'static>>,
    /// Set if the request may have been sent before.
    repeatable: Option<Repeatable>,
    /// Whether the request fails with 404 if the key is absent.
    needs_key: bool,
    /// Number of the key's newest records among which an earlier request is searched.
    pub(super) searched_max: u32,
}

/// What the last record of a request with an `Idempotency-Key` is recognized by.
struct Repeatable {
    /// The append's id. It is the same only for the same bytes of a request.
    id: [u8; 16],
    /// The first part of the mark, which stands for the user and the `Idempotency-Key`.
    request_id: [u8; 16],
    mark: String,
}

/// Which of a key's records a look reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    /// Only those that may be of an earlier request. That does not show whether compaction has removed any.
    Candidates,
    All,
}

/// What a look at the key has found.
enum Seen {
    /// An earlier request with the same `Idempotency-Key` and records was stored, and gave the key this version.
    Stored(Version),
    /// `is_certain` is false if retention or compaction may have removed an earlier request's records.
    Key { version: Version, is_certain: bool },
}

pub(super) async fn append(call: Call) -> Answer {
    let target = Target::open(&call, NEEDS)?;
    let body = call.bytes().await?;
    let records = records_in(&call, body.clone()).await?;
    Append::of(&call, target, records, [b"POST", &body]).await?.answer().await
}

pub(super) async fn put(call: Call) -> Answer {
    let target = Target::open(&call, NEEDS)?;
    let body = value_in(&call).await?;
    let record = Parsed { value: Some(body.clone()), has_value: true, ..Parsed::default() };
    Append::of(&call, target, vec![record], [b"PUT", &body]).await?.answer().await
}

pub(super) async fn delete(call: Call) -> Answer {
    let (target, dry_run) = (Target::open(&call, NEEDS)?, call.query.flag("dry_run")?);
    call.has_no_body().await?;
    let tombstone = Parsed { has_value: true, ..Parsed::default() };
    let mut append = Append::of(&call, target, vec![tombstone], [b"DELETE", b""]).await?;
    append.needs_key = !append.finds_only_misplaced_values().await?;
    if !dry_run {
        return append.answer().await;
    }
    if !append.needs_key {
        append.target.keys = append.target.keys.clone().own_partition_only();
    }
    read(append.target.keys.get_current(&append.target.key)).await?;
    if let Seen::Key { version, is_certain } = append.look(0, Reading::All).await? {
        append.check(version, is_certain)?;
    }
    Ok(json(StatusCode::OK, &json!({"offset": null, "dry_run": true})))
}

impl Append {
    /// `request` is the method and the body.
    async fn of(call: &Call, target: Target, mut records: Vec<Parsed>, request: [&[u8]; 2]) -> Result<Self, Failure> {
        // Whether a record names its key is a matter of spelling.
        for record in &mut records {
            record.key.take_if(|key| *key == target.key);
        }
        let once = Once::of(call.visitor.principal(), &call.headers, &records)?;
        let records = schemas::encode(call, records).await?;
        Self::new(target, Wanted::of(&call.headers)?, records, once.as_ref().map(|once| (once, once.id(&request))))
    }

    /// `once` comes with the append's id.
    pub(super) fn new(
        target: Target,
        wanted: Wanted,
        records: Vec<Parsed>,
        once: Option<(&Once, [u8; 16])>,
    ) -> Result<Self, Failure> {
        let (repeatable, count) =
            (once.map(|(once, id)| Repeatable { id, request_id: once.id(&[]), mark: once.mark() }), records.len());
        let event = |(index, mut record): (usize, Parsed)| {
            // A copy loses the mark of the request that it came from.
            record.headers.retain(|(name, _)| name != MARK_HEADER);
            let own = repeatable.as_ref().filter(|_| index + 1 == count);
            record.headers.extend(own.map(|own| (MARK_HEADER.into(), Some(own.mark.clone().into()))));
            let event = match record.partition {
                Some(_) => Err("the key decides the partition; leave `partition` out".to_owned()),
                None => record.into_event(&target.key),
            };
            event.map_err(|mistake| Failure::invalid(format!("the body is not valid: records[{index}]: {mistake}")))
        };
        let events = records.into_iter().enumerate().map(event).collect::<Result<_, _>>()?;
        let target = Target { keys: target.keys.timeout(DELIVERY_TIMEOUT), ..target };
        Ok(Self { target, wanted, events, repeatable, needs_key: false, searched_max: u32::MAX })
    }

    /// Returns whether this is a plain request for a key whose values are all in wrong partitions, so that reads fail.
    /// It is also true if the topic has no index, which the next call reports.
    async fn finds_only_misplaced_values(&self) -> Result<bool, Failure> {
        if self.wanted != Wanted::Any || self.repeatable.is_some() {
            return Ok(false);
        }
        match read(self.target.keys.get(&self.target.key)).await {
            Err(failure) if failure.code() == ErrorCode::InvalidConfig => Ok(true),
            found => found.map(|_| false),
        }
    }

    async fn answer(self) -> Answer {
        let is_repeatable = self.repeatable.is_some();
        let stored = self.store().await?.version;
        let mut response = json(StatusCode::OK, &json!({"offset": stored.since() - 1, "dry_run": false}));
        response.headers_mut().insert(header::ETAG, tag(stored, 0));
        if is_repeatable {
            Scope::Cluster.tell(&mut response);
        }
        Ok(response)
    }

    /// Stores the records, unless an earlier request has.
    pub(super) async fn store(mut self) -> Result<Appended, Failure> {
        if self.wanted == Wanted::Any && !self.needs_key {
            // If an earlier attempt is lost, it is right to store the records again.
            self.target.keys = self.target.keys.clone().ignore_losses();
        }
        let tagged = match self.wanted {
            Wanted::Unchanged(version) if version.last_offset().is_some() || !self.needs_key => Some(version),
            _ => None,
        };
        let stored = match (tagged, &self.repeatable) {
            (Some(version), None) => {
                let events = std::mem::take(&mut self.events);
                return self.send(version, events).await.map_err(refusal);
            }
            (None, None) if self.wanted == Wanted::Any && !self.needs_key => {
                let appended = self.target.keys.append(&self.target.key, Condition::Any, self.events).await;
                return appended.map(only_version).map_err(refusal);
            }
            (Some(version), Some(_)) => timeout(DELIVERY_TIMEOUT, self.look_and_send_on(version)).await,
            (None, _) => timeout(DELIVERY_TIMEOUT, self.look_and_send()).await,
        };
        stored.unwrap_or_else(|_| {
            let message = format!("no result after {DELIVERY_TIMEOUT:?}; the records may be stored");
            Err(Failure::new(ErrorCode::TimedOut, message))
        })
    }

    async fn send(&self, version: Version, events: Vec<Event<'static>>) -> Result<Appended, Error> {
        let Target { keys, key } = &self.target;
        match &self.repeatable {
            Some(Repeatable { id, .. }) => keys.append_telling(key, version, events, *id).await,
            None => keys.append(key, version, events).await.map(only_version),
        }
    }

    /// Appends on the caller's version. The broker alone would miss a repetition that has read the key again, and one
    /// that is spelled differently.
    async fn look_and_send_on(&self, tagged: Version) -> Result<Appended, Failure> {
        let mut seen = self.look(0, Reading::Candidates).await?;
        if let Seen::Key { version, .. } = seen
            && version.since() < tagged.since()
        {
            // An open transaction hides records that the tag covers.
            read(self.target.keys.get_current(&self.target.key)).await?;
            seen = self.look(version.since(), Reading::Candidates).await?;
        }
        let looked_to = match seen {
            Seen::Stored(version) => return Ok(only_version(version)),
            Seen::Key { version, .. } => version.since(),
        };
        match self.send(tagged, self.events.clone()).await {
            Err(error) if error.code() == ErrorCode::KeyChanged => {
                match self.look(looked_to, Reading::Candidates).await? {
                    Seen::Stored(version) => Ok(only_version(version)),
                    Seen::Key { .. } => Err(refusal(error)),
                }
            }
            result => result.map_err(refusal),
        }
    }

    /// Appends on the version that it has read, until no other writer comes in between. So a copy of the request that
    /// runs at the same time is found by this look, or by the next one after the conflict.
    async fn look_and_send(&self) -> Result<Appended, Failure> {
        let (mut from, mut is_all_certain, mut backoff) = (0, true, Backoff::default());
        let mut reading = Reading::Candidates;
        loop {
            let version = match self.look(from, reading).await? {
                Seen::Stored(version) => return Ok(only_version(version)),
                Seen::Key { version, is_certain } => {
                    is_all_certain &= is_certain;
                    version
                }
            };
            if self.check(version, is_all_certain).is_err() && reading == Reading::Candidates {
                // An open transaction may hide the record that meets the condition.
                read(self.target.keys.get_current(&self.target.key)).await?;
                // A refusal says whether an earlier request is ruled out.
                (from, reading) = (0, Reading::All);
                continue;
            }
            self.check(version, is_all_certain)?;
            match self.send(version, self.events.clone()).await {
                Err(error) if error.code() == ErrorCode::KeyChanged => from = version.since(),
                result => return result.map_err(refusal),
            }
            sleep(backoff.failed(PAUSES).mul_f64(rand::random())).await;
        }
    }

    /// Reads the key's version, and searches its records from the offset `from` on for an earlier request.
    async fn look(&self, from: i64, reading: Reading) -> Result<Seen, Failure> {
        let Target { keys, key } = &self.target;
        let Some(repeatable) = &self.repeatable else {
            return Ok(Seen::Key { version: read(keys.get(key)).await?.version(), is_certain: true });
        };
        let mut wanted = HistoryPage::new().from(from).newest_first(true);
        if reading == Reading::Candidates {
            wanted = wanted.seeking(repeatable.request_id, repeatable.id);
        }
        let (mut first_version, mut is_certain, mut left) = (None, true, self.searched_max);
        loop {
            let page = read(keys.history_page(key, wanted.limit(left))).await?;
            // Later pages may have a newer version, whose records were not searched.
            let version = *first_version.get_or_insert(page.version());
            for record in page.records() {
                if repeatable.has_written(record)? {
                    return Ok(Seen::Stored(
                        version.at(record.value.as_ref().map(|_| record.offset), record.offset + 1),
                    ));
                }
            }
            is_certain &= page.is_usable();
            left = left.saturating_sub(page.records().len() as u32);
            let Some(next) = page.next().filter(|_| left > 0) else {
                // The other conditions fail by themselves if an earlier attempt is in another partition.
                let doubt = page.doubt().filter(|_| matches!(self.wanted, Wanted::Any | Wanted::Present));
                return doubt.map_or(Ok(Seen::Key { version, is_certain }), |doubt| Err(maybe_elsewhere(doubt)));
            };
            wanted = wanted.until(next);
        }
    }

    /// Fails if the request must not be stored while the key has this version.
    fn check(&self, version: Version, is_certain: bool) -> Result<(), Failure> {
        let is_absent = version.last_offset().is_none();
        if self.wanted.holds_for(version) {
            return if self.needs_key && is_absent { Err(unknown_key(&self.target, version)) } else { Ok(()) };
        }
        let state = version.last_offset().map_or("no record".to_owned(), |last| format!("a record at offset {last}"));
        if is_certain {
            return Err(Failure::new(ErrorCode::KeyChanged, format!("the key has {state}, so nothing was written")));
        }
        let message = format!(
            "the key has {state}, so nothing was written now; whether this request was stored before is unknown, since \
             retention, compaction or a loss has removed older records; read the key"
        );
        Err(Failure::new(ErrorCode::TimedOut, message).with_status(StatusCode::CONFLICT))
    }
}

impl Repeatable {
    /// Returns whether `record` ends an earlier attempt. Fails if it ends another change with this `Idempotency-Key`.
    fn has_written(&self, record: &ConsumerRecord) -> Result<bool, Failure> {
        let mark = record.headers.iter().rfind(|(name, _)| name == MARK_HEADER).and_then(|(_, mark)| mark.as_deref());
        // STORED(0.2.0): Its records have the id of their append, and no mark.
        if append_id(record) == Some(self.id) || mark == Some(self.mark.as_bytes()) {
            return Ok(true);
        }
        if mark.is_some_and(|mark| has_same_key(mark, self.mark.as_bytes())) {
            return Err(reused(&format!("which end at offset {}", record.offset)));
        }
        Ok(false)
    }
}

/// Stands for an append of which only its version is known.
fn only_version(version: Version) -> Appended {
    Appended { version, keeps_timestamps: false }
}

/// Refuses a request whose earlier attempt may be in another partition, as after a change of the partitioner.
fn maybe_elsewhere(doubt: &Error) -> Failure {
    let message =
        format!("nothing was written now, since an earlier attempt may be in another partition: {}", doubt.message());
    match doubt.is_retriable() {
        true => Failure::new(doubt.code(), message),
        false => Failure::new(ErrorCode::TimedOut, message).with_status(StatusCode::CONFLICT),
    }
}

fn refusal(error: Error) -> Failure {
    // Repeating does not help if the evidence of an earlier attempt is gone, or the version is beyond the log's end.
    let is_final = error.code() == ErrorCode::TimedOut && !error.is_retriable();
    let is_conflict = is_final || error.code() == ErrorCode::OffsetOutOfRange;
    let failure = Failure::from(error);
    if is_conflict { failure.with_status(StatusCode::CONFLICT) } else { failure }
}
