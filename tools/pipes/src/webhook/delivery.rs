//! Delivers the records of one fetch in order, and commits the position behind them.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_client::{Cursor, Fetched, Lease, LeaseState, RecordRef};
use flowstone_notation::{Decoding, RecordView, record_json};
use flowstone_registry::{Decoder, Part, Registry};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::endpoint::{Answer, Endpoint, Poster};
use super::letters::Letters;
use crate::bad_records::{self, OnBad};
use crate::error::{Error, Result};
use crate::inputs::Progress;
use crate::pipe::Pipe;

const DELAYS: RangeInclusive<Duration> = Duration::from_millis(200)..=Duration::from_secs(60);
/// After a crash, about this much of the work is repeated.
const COMMIT_EVERY: Duration = Duration::from_millis(100);

/// What the deliveries of all partitions share.
pub(super) struct Courier {
    pipe: Pipe,
    poster: Poster,
    registry: Registry,
    /// `None` if a bad record stops the pipe.
    letters: Option<Letters>,
    pub(super) progress: Progress,
    /// Set to end all deliveries after their present request.
    pub(super) closing: watch::Sender<bool>,
}

/// A partition's position, and the last commit of it.
struct Mark<'a> {
    lease: &'a Lease,
    uncommitted: Option<Cursor>,
    committed_at: Instant,
}

impl Courier {
    pub(super) async fn new(pipe: &Pipe, endpoint: &Endpoint, on_bad: OnBad) -> Result<Self> {
        Ok(Self {
            pipe: pipe.clone(),
            poster: Poster::new(endpoint),
            registry: Registry::of(&pipe.client),
            letters: if on_bad == OnBad::Keep { Some(Letters::open(pipe).await?) } else { None },
            progress: Progress::default(),
            closing: watch::Sender::new(false),
        })
    }

    pub(super) async fn deliver(&self, lease: &Lease, topic_id: &str, fetched: &Fetched) -> Result<()> {
        let mut mark = Mark { lease, uncommitted: None, committed_at: Instant::now() };
        let delivered = self.deliver_each(&mut mark, topic_id, fetched).await;
        delivered.and(self.commit(&mut mark).await)
    }

    async fn deliver_each(&self, mark: &mut Mark<'_>, topic_id: &str, fetched: &Fetched) -> Result<()> {
        let mut decoder = Decoder::new(self.registry.clone());
        fetched.batch.iter().for_each(|record| Decoding::note(&mut decoder, record, &Part::ALL));
        decoder.load().await?;

        for record in &fetched.batch {
            // The signature joins the id to the rest with dots, so the id has none.
            let id = format!("{topic_id}_{}_{}", record.partition(), record.offset());
            if !self.deliver_one(mark, record, &id, &body(record, &decoder)).await? {
                return Ok(());
            }
            mark.uncommitted = Some(Cursor { offset: record.offset() + 1, leader_epoch: -1 });
            if mark.committed_at.elapsed() >= COMMIT_EVERY {
                self.commit(mark).await?;
            }
        }
        mark.uncommitted = Some(fetched.next);
        Ok(())
    }

    /// Returns `false` if the deliveries end before the record is taken or set aside.
    async fn deliver_one(&self, mark: &mut Mark<'_>, record: RecordRef<'_>, id: &str, body: &Bytes) -> Result<bool> {
        if let Some(key) = record.key_bytes().filter(|_| record.is_erasure()) {
            bad_records::erase(&self.pipe, key).await?;
        }
        let part = format!("partition {} of {}", record.partition(), record.topic());
        let mut backoff = Backoff::default();
        loop {
            if *self.closing.borrow() || mark.lease.state() != LeaseState::Held {
                return Ok(false);
            }
            match (self.poster.post(id, body).await, &self.letters) {
                (Answer::Taken, _) => self.pipe.update(|status| status.records += 1),
                (Answer::Bad(why), Some(letters)) => letters.keep(record, &why).await?,
                (Answer::Bad(why), None) => return Err(bad_records::stop_at(record, &why)),
                (Answer::Again { why, after }, _) => {
                    self.pipe.obstacle(&part, Some(&format!("{} is sent again: {why}", bad_records::place(record))));
                    self.commit(mark).await?;
                    let delay = backoff.failed(DELAYS).max(after.unwrap_or_default());
                    drop(timeout(delay, self.closing.subscribe().wait_for(|is_closing| *is_closing)).await);
                    continue;
                }
            }
            self.pipe.obstacle(&part, None);
            return Ok(true);
        }
    }

    async fn commit(&self, mark: &mut Mark<'_>) -> Result<()> {
        let Some(next) = mark.uncommitted.take() else { return Ok(()) };
        mark.lease.commit(next).await.map_err(|error| match mark.lease.state() {
            LeaseState::Lost => Error::passing(error.to_string()),
            _ => error.into(),
        })?;
        mark.committed_at = Instant::now();
        self.progress.set(mark.lease.topic(), mark.lease.partition(), next.offset);
        Ok(())
    }
}

/// Returns the record as `flowstone consume --decode -o json` prints it. So the signature covers its key too.
fn body(record: RecordRef<'_>, decoder: &Decoder) -> Bytes {
    let mut body = Vec::new();
    record_json::write_decoded(&Decoding::new(&RecordView::from(record), Some(decoder)), &mut body);
    body.pop_if(|byte| *byte == b'\n');
    body.into()
}
