//! The routes that append to a key. A request is stored whole or not at all, and with an `Idempotency-Key` only once.

use std::hash::Hasher;
use std::ops::RangeInclusive;
use std::time::Duration;

use flowstone_backoff::Backoff;
use flowstone_client::keys::{HistoryPage, append_id};
use flowstone_client::security::Operation;
use flowstone_client::{Condition, Error, ErrorCode, Event, Version};
use flowstone_notation::record_json::Parsed;
use http::{HeaderName, StatusCode, header};
use serde_json::json;
use siphasher::sip128::{Hasher128, SipHasher24};
use tokio::time::{sleep, timeout};

use super::Target;
use super::condition::{Wanted, single, tag};
use super::read::unknown_key;
use crate::admin::read;
use crate::call::Call;
use crate::failure::Failure;
use crate::records::produce::{DELIVERY_TIMEOUT, records_in};
use crate::response::json;
use crate::route::Answer;

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The answer to an append reveals the key's state.
const NEEDS: &[Operation] = &[Operation::Write, Operation::Read];
/// Upper limits of the random pauses after another writer was faster.
const PAUSES: RangeInclusive<Duration> = Duration::from_millis(2)..=Duration::from_millis(100);

/// The records of one request, and its condition.
struct Append {
    target: Target,
    wanted: Wanted,
    events: Vec<Event<'static>>,
    /// Set if the request may have been sent before.
    id: Option<[u8; 16]>,
    /// Whether the request fails with 404 if the key is absent.
    needs_key: bool,
}

/// What a look at the key has found.
enum Seen {
    /// An earlier request with the same id was stored, and gave the key this version.
    Stored(Version),
    /// `is_certain` is false if retention or compaction may have removed an earlier request's records.
    Key { version: Version, is_certain: bool },
}

pub(super) async fn append(call: Call) -> Answer {
    let target = Target::open(&call, NEEDS)?;
    let body = call.bytes().await?;
    let event = |(index, record): (usize, Parsed)| {
        let event = match record.partition {
            Some(_) => Err("the key decides the partition; leave `partition` out".to_owned()),
            None => record.into_event(&target.key),
        };
        event.map_err(|mistake| Failure::invalid(format!("the body is not valid: records[{index}]: {mistake}")))
    };
    let events = records_in(&call, body.clone()).await?.into_iter().enumerate().map(event).collect::<Result<_, _>>()?;
    Append::new(&call, target, events, ("POST", &body))?.answer().await
}

pub(super) async fn put(call: Call) -> Answer {
    let target = Target::open(&call, NEEDS)?;
    let body = call.bytes().await?;
    Append::new(&call, target, vec![Event::new(body.clone())], ("PUT", &body))?.answer().await
}

pub(super) async fn delete(call: Call) -> Answer {
    let (target, dry_run) = (Target::open(&call, NEEDS)?, call.query.flag("dry_run")?);
    call.has_no_body().await?;
    let mut append = Append::new(&call, target, vec![Event::new(None::<Vec<u8>>)], ("DELETE", b""))?;
    append.needs_key = true;
    if !dry_run {
        return append.answer().await;
    }
    append.check(read(append.target.keys.get(&append.target.key)).await?.version(), true)?;
    Ok(json(StatusCode::OK, &json!({"offset": null, "dry_run": true})))
}

impl Append {
    /// `request` is the method and the body. They and the user are part of the id, so that another request with the
    /// same `Idempotency-Key` is not taken for a repetition, and lost.
    fn new(call: &Call, target: Target, events: Vec<Event<'static>>, request: (&str, &[u8])) -> Result<Self, Failure> {
        let id = single(&call.headers, &IDEMPOTENCY_KEY)?.map(|text| {
            // Brokers of any release and architecture must compute the same id, which `Hash` of a slice would not do.
            let mut hasher = SipHasher24::new();
            for part in [call.visitor.principal().as_bytes(), text.as_bytes(), request.0.as_bytes(), request.1] {
                hasher.write(&(part.len() as u64).to_le_bytes());
                hasher.write(part);
            }
            hasher.finish128().as_bytes()
        });
        let target = Target { keys: target.keys.timeout(DELIVERY_TIMEOUT), ..target };
        Ok(Self { target, wanted: Wanted::of(&call.headers)?, events, id, needs_key: false })
    }

    async fn answer(mut self) -> Answer {
        let Target { keys, key } = &self.target;
        let stored = match (self.wanted, self.id) {
            (Wanted::Unchanged(version), _) if version.last_offset().is_some() || !self.needs_key => {
                let events = std::mem::take(&mut self.events);
                self.send(version, events).await.map_err(refusal)
            }
            (Wanted::Any, None) if !self.needs_key => {
                keys.append(key, Condition::Any, std::mem::take(&mut self.events)).await.map_err(refusal)
            }
            _ => timeout(DELIVERY_TIMEOUT, self.look_and_send()).await.unwrap_or_else(|_| {
                let message = format!("no result after {DELIVERY_TIMEOUT:?}; the records may be stored");
                Err(Failure::new(ErrorCode::TimedOut, message))
            }),
        }?;
        let mut response = json(StatusCode::OK, &json!({"offset": stored.since() - 1, "dry_run": false}));
        response.headers_mut().insert(header::ETAG, tag(stored, 0));
        Ok(response)
    }

    async fn send(&self, version: Version, events: Vec<Event<'static>>) -> Result<Version, Error> {
        let Target { keys, key } = &self.target;
        match self.id {
            Some(id) => keys.append_with_id(key, version, events, id).await,
            None => keys.append(key, version, events).await,
        }
    }

    /// Appends on the version that it has read, until no other writer comes in between. So a copy of the request that
    /// runs at the same time is either found by the look, or is found by the broker after the conflict.
    async fn look_and_send(&self) -> Result<Version, Failure> {
        let (mut from, mut is_all_certain, mut backoff) = (0, true, Backoff::default());
        loop {
            let version = match self.look(from).await? {
                Seen::Stored(version) => return Ok(version),
                Seen::Key { version, is_certain } => {
                    is_all_certain &= is_certain;
                    version
                }
            };
            self.check(version, is_all_certain)?;
            match self.send(version, self.events.clone()).await {
                Err(error) if error.code() == ErrorCode::KeyChanged => from = version.since(),
                result => return result.map_err(refusal),
            }
            sleep(backoff.failed(PAUSES).mul_f64(rand::random())).await;
        }
    }

    /// Reads the key's version, and searches its records from the offset `from` on for the request's id.
    async fn look(&self, mut from: i64) -> Result<Seen, Failure> {
        let Target { keys, key } = &self.target;
        if self.id.is_none() {
            return Ok(Seen::Key { version: read(keys.get(key)).await?.version(), is_certain: true });
        }
        let mut is_certain = true;
        loop {
            let page = read(keys.history_page(key, HistoryPage::new().from(from))).await?;
            if let Some(own) = page.records().iter().find(|record| append_id(record) == self.id) {
                return Ok(Seen::Stored(page.version().at(own.value.as_ref().map(|_| own.offset), own.offset + 1)));
            }
            is_certain &= page.is_complete();
            let Some(next) = page.next() else { return Ok(Seen::Key { version: page.version(), is_certain }) };
            from = next;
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
             retention or compaction has removed older records; read the key"
        );
        Err(Failure::new(ErrorCode::TimedOut, message).with_status(StatusCode::CONFLICT))
    }
}

fn refusal(error: Error) -> Failure {
    // Repeating does not help if the evidence of an earlier attempt is gone, or the version is beyond the log's end.
    let is_final = error.code() == ErrorCode::TimedOut && !error.is_retriable();
    let is_conflict = is_final || error.code() == ErrorCode::OffsetOutOfRange;
    let failure = Failure::from(error);
    if is_conflict { failure.with_status(StatusCode::CONFLICT) } else { failure }
}
