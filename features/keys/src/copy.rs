//! Copies the runs of another replica, which is far cheaper than reading a long log.
//!
//! All runs are taken from one list of one replica, so they fit together as they do there. If the source merges runs
//! meanwhile, the copy asks for a new list, and keeps the files that are still on it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::env::timeout;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset};
use futures::future::join_all;
use prost::Message;

use crate::folder::{Draft, Folder};
use crate::run::{Cursor, Failed, Run};
use crate::shared::Shared;
use crate::span::Span;

/// Time for which the reading of the log waits for a replica's list.
const LIST_WITHIN: Duration = Duration::from_secs(1);
const PIECE_WITHIN: Duration = Duration::from_secs(10);
const PIECE_BYTES_MAX: u64 = 1 << 20;
/// Number of bytes after which a copied file is flushed, and number of entries that one job checks.
const FLUSH_BYTES: u64 = 8 << 20;
const STEP_ENTRIES: usize = 1 << 20;
/// Maximum number of lists of one source that a copy works through.
const LISTS_MAX: usize = 8;
/// Number of entries whose copy costs about as much as reading one record of the log.
const ENTRIES_PER_RECORD: u64 = 16;

/// Asks for a piece of a run, which is answered with its bytes. Without a piece, asks for a [`List`].
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, optional, tag = "1")]
    piece: Option<Piece>,
}

#[derive(Clone, PartialEq, Message)]
struct Piece {
    #[prost(fixed64, tag = "1")]
    run: u64,
    #[prost(uint64, tag = "2")]
    position: u64,
    #[prost(uint64, tag = "3")]
    bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
struct List {
    /// Oldest first.
    #[prost(message, repeated, tag = "1")]
    runs: Vec<Listed>,
    #[prost(int64, tag = "2")]
    end: i64,
    #[prost(uint64, tag = "3")]
    entries: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Listed {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

impl Shared {
    /// Answers a request of another replica.
    pub(crate) async fn serve(&self, request: Bytes) -> Result<Bytes, Error> {
        let invalid = |what: String| self.error(ErrorCode::InvalidRequest, what);
        let request =
            Request::decode(request).map_err(|error| invalid(format!("malformed request for runs: {error}")))?;
        let runs = Arc::clone(&self.state.lock().runs);
        let Some(Piece { run, position, bytes }) = request.piece else {
            let list = List {
                runs: runs.iter().map(|run| Listed { id: run.id(), bytes: run.bytes }).collect(),
                end: runs.last().map_or(0, |run| run.span.to.get()),
                entries: runs.iter().map(|run| run.entries).sum(),
            };
            return Ok(list.encode_to_vec().into());
        };
        let Some(run) = runs.iter().find(|other| other.id() == run).cloned() else {
            return Err(self.error(ErrorCode::IndexNotReady, "the run was merged or discarded"));
        };
        if bytes > PIECE_BYTES_MAX || position > run.bytes || bytes > run.bytes - position {
            return Err(invalid(format!("cannot read {bytes} bytes at {position} of a run of {} bytes", run.bytes)));
        }
        let read = self.parts.budget.searching.run(&*self.parts.env, move || {
            let mut piece = vec![0; bytes as usize];
            let read = run.file.read_exact_at(&mut piece, position);
            read.map(|()| piece.into()).map_err(|error| Failed { run, fault: error.into() })
        });
        read.await.map_err(|failed| self.error(ErrorCode::StorageFailed, self.handle(failed)))
    }

    /// Replaces the index, which ends at `end` and has `lag` offsets to read, if another replica has much more.
    pub(crate) async fn copy_runs(self: &Arc<Self>, end: Offset, lag: u64) {
        let peers = self.parts.remote.peers();
        let lists = join_all(peers.iter().map(|peer| self.list(*peer))).await;
        let is_worth = |list: &List| {
            let gain = u64::try_from(list.end.saturating_sub(end.get())).unwrap_or(0);
            gain >= lag.div_ceil(2) && gain >= list.entries / ENTRIES_PER_RECORD
        };
        let offers = peers.into_iter().zip(lists).filter_map(|(peer, list)| Some((peer, list.ok().filter(is_worth)?)));
        let mut offers: Vec<_> = offers.collect();
        offers.sort_by_key(|(_, list)| list.end);
        while let Some((peer, list)) = offers.pop() {
            let dir = self.parts.replica_dir.display();
            let copied = self.copy_from(peer, list).await;
            self.state.lock().is_untidy = true;
            self.has_work.notify_one();
            match copied {
                Ok(()) => return tracing::info!(%dir, "copied the key index from broker {peer}"),
                Err(error) => tracing::info!(%dir, "cannot copy the key index from broker {peer}: {error}"),
            }
        }
    }

    async fn copy_from(self: &Arc<Self>, peer: BrokerId, mut list: List) -> io::Result<()> {
        let mut copied: BTreeMap<u64, (Draft, Span)> = BTreeMap::new();
        for _ in 0..LISTS_MAX {
            copied.retain(|id, _| list.runs.iter().any(|run| run.id == *id));
            let Err(error) = self.copy_missing(peer, &list, &mut copied).await else {
                let drafts = list.runs.iter().filter_map(|run| copied.remove(&run.id)).collect();
                return self.with_folder(move |shared, folder| shared.adopt(folder, drafts)).await;
            };
            let newer = self.list(peer).await?;
            if newer == list {
                return Err(error);
            }
            list = newer;
        }
        Err(io::Error::other("its runs change faster than they are copied"))
    }

    async fn copy_missing(
        self: &Arc<Self>,
        peer: BrokerId,
        list: &List,
        copied: &mut BTreeMap<u64, (Draft, Span)>,
    ) -> io::Result<()> {
        for (number, &Listed { id, bytes }) in list.runs.iter().enumerate() {
            if copied.contains_key(&id) {
                continue;
            }
            let name = self.parts.env.random() as u64;
            let draft = self.with_folder(move |_, folder| folder.create(name, bytes)).await?;
            let mut position = 0;
            while position < bytes {
                let progress = format!("run {} of {}, byte {position} of {bytes}", number + 1, list.runs.len());
                self.state.lock().read_problem = Some(format!("it is being copied from broker {peer}: {progress}"));
                let wanted =
                    (bytes - position).min((self.parts.settings.read_bytes_max as u64).clamp(1, PIECE_BYTES_MAX));
                let piece = self.ask(peer, Some(Piece { run: id, position, bytes: wanted }), PIECE_WITHIN).await?;
                if piece.len() as u64 != wanted {
                    return Err(io::Error::other("it has sent a piece of the wrong size"));
                }
                let (file, flushes) = (Arc::clone(&draft.file), position % FLUSH_BYTES + wanted >= FLUSH_BYTES);
                let write = move |_: &Self, _: &mut Folder| {
                    file.write_at(&piece, position).and_then(|()| if flushes { file.sync_data() } else { Ok(()) })
                };
                self.with_folder(write).await?;
                position += wanted;
            }
            let span = self.check(&draft).await?;
            copied.insert(id, (draft, span));
        }
        Ok(())
    }

    /// Reads and checks all of a copied run, and returns its span.
    async fn check(self: &Arc<Self>, draft: &Draft) -> io::Result<Span> {
        let file = Arc::clone(&draft.file);
        let run = self.with_folder(move |_, _| Run::open(file)).await.map_err(io::Error::other)?;
        let span = run.span;
        let mut unfinished = Some(Cursor::of_run(Arc::new(run)));
        while let Some(mut cursor) = unfinished {
            let step = move |_: &Self, _: &mut Folder| {
                for _ in 0..STEP_ENTRIES {
                    if cursor.peek()?.is_none() {
                        return Ok(None);
                    }
                    cursor.advance();
                }
                Ok(Some(cursor))
            };
            unfinished = self.with_folder(step).await.map_err(|failed: Failed| io::Error::other(failed.fault))?;
        }
        Ok(span)
    }

    /// Makes the copied files the index. They are compared with the log like runs that were opened.
    fn adopt(&self, folder: &mut Folder, drafts: Vec<(Draft, Span)>) -> io::Result<()> {
        if drafts.is_empty() || !drafts.is_sorted_by(|(_, before), (_, after)| before.to == after.from) {
            return Err(io::Error::other("its runs do not follow each other"));
        }
        self.change(|state| state.reset(Arc::default(), Offset::ZERO));
        self.tidy(folder)?;
        let runs = drafts.into_iter().map(|(draft, span)| folder.publish(draft, &span)).collect::<io::Result<_>>()?;
        self.change(|state| {
            state.reset(runs, Offset::ZERO);
            state.checked_in = None;
            state.copies += 1;
        });
        Ok(())
    }

    async fn list(&self, peer: BrokerId) -> io::Result<List> {
        List::decode(self.ask(peer, None, LIST_WITHIN).await?).map_err(io::Error::other)
    }

    async fn ask(&self, peer: BrokerId, piece: Option<Piece>, within: Duration) -> io::Result<Bytes> {
        let answer = self.parts.remote.call(peer, Request { piece }.encode_to_vec().into());
        timeout(&*self.parts.env, within, answer).await.ok_or(io::ErrorKind::TimedOut)?.map_err(io::Error::other)
    }
}
