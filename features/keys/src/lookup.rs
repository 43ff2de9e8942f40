//! What all calls share: waiting for the index, searching it, and confirming the leader. Also a key's newest record.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::env::timeout;
use flowstone_protocol::{Error, ErrorCode, Offset, Record, Term};
use flowstone_replication::{ReadAnswer, ReplicaStatus};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::future::{self, BoxFuture};

use crate::batches::{INLINE_BYTES_MAX, Reading, batches};
use crate::cache::{Opener, Ticket};
use crate::entry::{Entry, KeyHash, Wanted};
use crate::losses::KeyLosses;
use crate::opened::{Opened, Pick, Picked};
use crate::run::Fault;
use crate::shared::Shared;
use crate::span::Span;

/// Maximum number of times that a call begins, if retention or compaction removes the records that it has found.
pub(crate) const ATTEMPTS_MAX: usize = 8;

/// The state of a key at the time of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// Offset of the key's newest record; `None` if it has none, or if that is a tombstone.
    pub last: Option<Offset>,
    /// The read has seen all records below this offset.
    pub since: Offset,
}

/// The answer of [`Index::get`](crate::Index::get).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newest {
    /// The key's newest record; `None` if it has none, or if that is a tombstone.
    pub record: Option<Record>,
    /// The version on which an append can follow.
    pub version: Version,
    /// Offset below which retention, compaction or a loss is known to have removed records.
    pub complete_from: Offset,
    /// A key without a `record` is absent only if [`KeyLosses::check_absent`] agrees.
    pub losses: KeyLosses,
}

/// The result of a search.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) entries: Vec<Entry>,
    /// The whole index at the time of the search.
    pub(crate) span: Span,
    pub(crate) generation: u64,
}

impl Found {
    /// Returns the first entry, if its record has a value and is not below `log_start`.
    pub(crate) fn live(&self, log_start: Offset) -> Option<Entry> {
        self.entries.first().copied().filter(|entry| entry.is_live(log_start))
    }

    /// Returns the losses that concern a key whose newest entry was searched, and whose records begin at `start`.
    pub(crate) fn losses(&self, shared: &Shared, start: Offset) -> KeyLosses {
        KeyLosses::of(&shared.parts.remote.lost(), start, self.entries.first().map(|entry| entry.offset()))
    }
}

/// Where a key's newest record comes from.
enum Source {
    Cache(Arc<Opened>),
    Log(Reading),
}

/// One call in progress.
pub(crate) struct Call<'a> {
    pub(crate) shared: &'a Shared,
    /// The term in which the replica must lead throughout; `None` if it need not lead.
    pub(crate) term: Option<Term>,
    pub(crate) ticket: Ticket,
    /// Whether the uncompressed batches that the call reads are kept in the cache.
    keeps_plain: bool,
    /// Set at the first wait.
    deadline: Option<Duration>,
    /// The newest entry of the key, if its record was gone in the previous attempt.
    gone: Option<Entry>,
}

impl<'a> Call<'a> {
    pub(crate) fn on_any_replica(shared: &'a Shared) -> Self {
        Self { shared, term: None, ticket: shared.cache.ticket(), keeps_plain: false, deadline: None, gone: None }
    }

    pub(crate) async fn on_leader(shared: &'a Shared) -> Result<Self, Error> {
        let replica = &shared.parts.replica;
        let mut status = replica.status();
        if !status.is_ready() {
            // The replica's own refusal is the most exact one.
            replica.read_index().await?;
            status = replica.status();
        }
        shared.asked.notify_one();
        Ok(Self { term: Some(status.term), ..Self::on_any_replica(shared) })
    }

    /// Returns the replica's status. Fails if it no longer leads in the call's term.
    pub(crate) fn status(&self) -> Result<ReplicaStatus, Error> {
        let status = self.shared.parts.replica.status();
        if self.term.is_none_or(|term| status.is_ready() && status.term == term) {
            Ok(status)
        } else {
            Err(self.deposed())
        }
    }

    /// Asks a majority to confirm the leader. Pass the result to [`Self::confirmed`].
    pub(crate) fn confirm(&self) -> BoxFuture<'static, Result<Offset, Error>> {
        let replica = &self.shared.parts.replica;
        if is_injected(Bug::LookupWithoutQuorum) {
            return Box::pin(future::ok(replica.status().high_watermark));
        }
        replica.read_index()
    }

    /// Returns the offset up to which the index must have read, for an answer that is not older than the call.
    pub(crate) fn confirmed(&self, high_watermark: Offset) -> Result<Offset, Error> {
        let status = self.status()?;
        if status.high_watermark < high_watermark {
            return Err(self.deposed());
        }
        Ok(if is_injected(Bug::LookupBeforeIndexed) {
            Offset::ZERO
        } else {
            high_watermark.min(status.last_stable_offset)
        })
    }

    /// Returns whether an open transaction may hide a record of `key` from a read that needs the index only up to `to`.
    pub(crate) async fn may_hide(&self, key: &[u8], to: Offset, high_watermark: Offset) -> Result<bool, Error> {
        Ok(to < high_watermark && !self.shared.parts.replica.is_unchanged(key, to).await?)
    }

    /// Waits until the index has read the log up to `to` and may answer. Then searches it.
    pub(crate) async fn find(&mut self, to: Offset, wanted: &Wanted) -> Result<Found, Error> {
        let shared = self.shared;
        loop {
            let changed = shared.changed.notified();
            self.status()?;
            let begun = {
                let state = shared.state.lock();
                let span = state.span();
                let is_in_use = state.is_open && state.stop.is_none();
                let is_checked = self.term.is_none() || state.checked_in == self.term;
                let may_answer = is_in_use && is_checked && span.to >= to.max(span.sound_from);
                may_answer.then(|| (state.begin_search(wanted.clone()), span, state.generation))
            };
            let Some((search, span, generation)) = begun else {
                shared.asked.notify_one();
                timeout(&*shared.parts.env, self.time_left(to)?, changed).await;
                continue;
            };
            let searched = match search.finish(false) {
                Err(failed) if matches!(failed.fault, Fault::WouldWait) => {
                    shared.parts.budget.searching.run(&*shared.parts.env, move || search.finish(true)).await
                }
                searched => searched,
            };
            match searched {
                Ok(entries) => return Ok(Found { entries, span, generation }),
                Err(failed) if matches!(failed.fault, Fault::Passing(_)) => {
                    return Err(shared.error(ErrorCode::StorageFailed, format!("{}; try again", shared.handle(failed))));
                }
                Err(failed) => drop(shared.handle(failed)),
            }
        }
    }

    /// Returns the time for which the call may still wait for the index to reach `to`, or the error that ends it.
    pub(crate) fn time_left(&mut self, to: Offset) -> Result<Duration, Error> {
        let parts = &self.shared.parts;
        let now = parts.env.elapsed();
        let left = self.deadline.get_or_insert(now + parts.settings.wait_max).saturating_sub(now);
        if !left.is_zero() {
            return Ok(left);
        }
        let (status, state) = (parts.replica.status(), self.shared.state.lock());
        let (end, stable) = (state.table.span.to.max(status.log_start), status.last_stable_offset);
        let why = if end < stable {
            let done = 100 * i128::from(end.get() - status.log_start.get())
                / i128::from(stable.get() - status.log_start.get());
            format!("it has read {done}% of the log, up to offset {end} of {stable}")
        } else if to > stable && stable < status.high_watermark {
            format!("it waits for the end of the transaction that is open since offset {stable}")
        } else {
            format!("it waits for the log to be committed and checked up to offset {}", to.max(end))
        };
        let problem = state.problem().map(|problem| format!(" ({problem})")).unwrap_or_default();
        Err(self
            .shared
            .error(ErrorCode::IndexNotReady, format!("the key index is not ready: {why}{problem}; try again")))
    }

    /// Returns the offset from which the index with this `span` has every record that was ever written.
    ///
    /// A mirror's holes are mostly aborted transactions, but also records that the source deleted before they were
    /// copied. Only the leader knows where those end. It is asked again whenever the index has read new holes.
    pub(crate) async fn complete_from(&self, span: &Span, log_start: Offset) -> Result<Offset, Error> {
        let (complete_from, question) = (span.complete_from().max(log_start), (self.term, span.sound_from));
        if span.sound_from <= complete_from {
            return Ok(complete_from);
        }
        let known = self.shared.state.lock().skipped_to.filter(|(asked, _)| *asked == question);
        let skipped_to = match known {
            Some((_, skipped_to)) => skipped_to,
            None => {
                let skipped_to = self.shared.parts.replica.skipped_to().await?;
                self.shared.state.lock().skipped_to = Some((question, skipped_to));
                skipped_to
            }
        };
        Ok(complete_from.max(skipped_to))
    }

    /// Returns the records of `key` within `offsets` from the batch of `entry`; `None` if retention has removed it.
    pub(crate) async fn pick(
        &self,
        reading: Reading,
        key: &Bytes,
        entry: Entry,
        offsets: Range<Offset>,
    ) -> Result<Option<Picked>, Error> {
        let answer = match self.shared.receive(reading).await {
            Ok(answer) if answer.log_start > entry.offset() => return Ok(None),
            // The replica was reopened, and has yet to learn that the batch is committed.
            Ok(answer) if answer.bytes.next <= entry.offset() => return Err(self.deposed()),
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => return Ok(None),
            answer => answer?,
        };
        // In a log that was never compacted, a batch has lost only the records of erased keys.
        let is_compacted = answer.clean_to > answer.bytes.first || self.shared.state.lock().topic.is_compacted;
        let pick = Pick { key: key.clone(), entry, offsets };
        // A batch that compaction or an erasure has changed has another checksum.
        let header = batches(&answer).next().and_then(Result::ok).map(|(header, _)| header);
        let kept = self.shared.cache.opened(self.term, entry.offset()).filter(|kept| Some(kept.header) == header);
        let picked = match kept {
            Some(opened) => self.pick_kept(opened, pick).await?,
            None => self.pick_read(answer, pick).await?,
        };
        Ok(Some(Picked { is_thinned: picked.is_thinned && is_compacted, ..picked }))
    }

    /// Checks and opens the batch of `answer`, and picks from it.
    async fn pick_read(&self, answer: ReadAnswer, pick: Pick) -> Result<Picked, Error> {
        let opener = Opener { ticket: self.ticket, term: self.term, keeps_plain: self.keeps_plain };
        let (cache, erasures) = (Arc::clone(&self.shared.cache), self.shared.parts.replica.erasures());
        let parse = move |answer: &ReadAnswer| match batches(answer).next().transpose()? {
            Some(batch) if batch.0.data_records() > 0 => {
                cache.open(opener, batch, pick.entry.offset(), &erasures)?.pick(&pick)
            }
            other => Ok(Picked::nothing(other.as_ref().map(|(header, _)| header))),
        };
        let picked = self.shared.parse(answer, parse).await?;
        // Another term's log may have other records at these offsets.
        self.status().map(|_| picked)
    }

    /// Picks from a batch of the cache.
    async fn pick_kept(&self, opened: Arc<Opened>, pick: Pick) -> Result<Picked, Error> {
        let (parts, is_quick) = (&self.shared.parts, opened.bytes_for(&pick) <= INLINE_BYTES_MAX);
        let work = move || opened.pick(&pick).expect("the records of a kept batch were parsed before");
        let picked = if is_quick { work() } else { parts.budget.parsing.run(&*parts.env, work).await };
        self.status().map(|_| picked)
    }

    /// Finds the batch of a key's `newest` entry in the cache, or begins to read it.
    fn source(&self, newest: Entry) -> Source {
        let kept = self.shared.cache.opened(self.term, newest.offset());
        kept.map_or_else(|| Source::Log(self.shared.read_batch(newest.offset())), Source::Cache)
    }

    /// Handles a key's `newest` entry whose record is gone. Compaction has then found a later record, which the next
    /// attempt will see. If that attempt finds the same entry, the index is wrong.
    pub(crate) fn note_gone(&mut self, newest: Entry, generation: u64) {
        if self.gone.replace(newest) == Some(newest) {
            let why = format!("the log lacks the record at offset {} that the index names", newest.offset());
            self.shared.change(|state| (state.generation == generation).then(|| self.shared.rebuild(state, 0, &why)));
        }
    }

    /// Returns the error of a call that has made [`ATTEMPTS_MAX`] attempts.
    pub(crate) fn outrun(&self) -> Error {
        let message =
            "retention or compaction has removed the key's records again and again during the read; try again";
        self.shared.error(ErrorCode::IndexNotReady, message)
    }

    fn deposed(&self) -> Error {
        self.shared
            .error(ErrorCode::NotLeader, "this broker no longer leads the partition; look up the leader and try again")
    }
}

/// Returns the newest record of `key`. With `is_current`, no open transaction hides one that was committed before.
pub(crate) async fn get(shared: &Shared, key: &[u8], is_current: bool) -> Result<Newest, Error> {
    let mut call = Call { keeps_plain: true, ..Call::on_leader(shared).await? };
    let (wanted, key) = (Wanted::newest(KeyHash::of(key)), Bytes::copy_from_slice(key));
    for _ in 0..ATTEMPTS_MAX {
        // Taken first: a later log start could hide a record whose successor the index has not read.
        let log_start = call.status()?.log_start;
        // The batch is read while the leader is confirmed. Mostly the key has not changed by then.
        let confirming = call.confirm();
        let mut found = call.find(Offset::ZERO, &wanted).await?;
        let early = found.live(log_start).map(|entry| (entry, call.source(entry)));
        let high_watermark = confirming.await?;
        let mut to = call.confirmed(high_watermark)?;
        if is_current && call.may_hide(&key, to, high_watermark).await? {
            to = high_watermark;
        }
        if found.span.to < to {
            found = call.find(to, &wanted).await?;
        }
        if found.span.start > log_start {
            continue;
        }
        let complete_from = call.complete_from(&found.span, log_start).await?;
        let erased_to = shared.erased_to(wanted.hash);
        let answer = |record: Option<Record>| {
            // An open transaction may keep the index below the erasure's end.
            let since = found.span.to.max(erased_to);
            let version = Version { last: record.as_ref().map(|record| record.offset), since };
            let mut losses = found.losses(shared, log_start.max(erased_to));
            Ok(Newest { record, version, complete_from: losses.limit(complete_from), losses })
        };
        let Some(entry) = found.live(log_start.max(erased_to)) else { return answer(None) };
        let source =
            early.filter(|(early, _)| *early == entry).map_or_else(|| call.source(entry), |(_, source)| source);
        let offsets = entry.offset()..entry.offset().next();
        let picked = match source {
            Source::Cache(opened) => Some(call.pick_kept(opened, Pick { key: key.clone(), entry, offsets }).await?),
            Source::Log(reading) => call.pick(reading, &key, entry, offsets).await?,
        };
        match picked {
            Some(mut picked) if !picked.is_gone => return answer(picked.records.pop()),
            Some(_) if is_injected(Bug::GoneRecordIsAbsent) => return answer(None),
            Some(_) => call.note_gone(entry, found.generation),
            None => {}
        }
    }
    Err(call.outrun())
}
