//! Keeps the file `soft-state` up to date: the generations of all data directories, and how far each replica here is
//! committed. With them, brokers notice that a directory was restored from an older copy.
//!
//! Nothing waits for this file, and it may be a few seconds old. A cluster of one broker has one only
//! after it has gone back.
//!
//! The same task ends the doubt in the data directory once all replicas are confirmed, and then casts its anchor.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_broker_net::beat;
use flowstone_broker_net::peer::PeerBook;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::peer::{ReplicaSoftState, SoftStateFile as Content};
use flowstone_protocol::{BrokerId, DirectoryId, RaftIndex, ReplicaId, Term};
use flowstone_replication::{Shards, SoftState};
use flowstone_storage::DataDir;
use futures::future::BoxFuture;
use prost::Message;
use tokio::sync::watch;

use super::doubt::gone_replicas;

/// Minimum interval between two writes of the file.
const WRITE_EVERY: Duration = Duration::from_secs(1);
/// Minimum interval between two writes for each replica in the file. It limits the writes to about 80 kB a second.
const WRITE_EVERY_PER_REPLICA: Duration = Duration::from_micros(400);

/// The file `soft-state` of this broker's data directory.
#[derive(Debug)]
pub struct SoftStateFile {
    book: PeerBook,
    stored: Content,
    /// The directory's count of promises when its generation last grew.
    promises: u64,
    /// What the anchor was last told about other brokers.
    has_peers: Option<bool>,
    /// Replicas that were gone at a time when the directory had forgotten nothing, and still are. Sorted.
    gone: Vec<u64>,
    /// Replicas that have gone back with the directory. Sorted.
    outdated: Vec<u64>,
}

impl SoftStateFile {
    /// Reads the file, and passes its generations to `book`. A file that cannot be read counts as empty: the directory
    /// then looks like an old copy, which is the safe side.
    pub fn load(data_dir: &DataDir, book: PeerBook) -> Self {
        let read = data_dir.soft_state().map_err(|error| error.to_string());
        let decoded =
            read.and_then(|body| Content::decode(body.unwrap_or_default()).map_err(|error| error.to_string()));
        let stored = decoded.unwrap_or_else(|error| {
            tracing::warn!(error, "cannot read the file `soft-state`: it will be replaced");
            Content::default()
        });
        let generations = book.generations();
        generations.stored(stored.generation);
        generations.note(stored.known.iter().cloned());
        if stored.is_outdated {
            generations.doubt.recall_outdated(stored.outdated_replica_ids.iter().copied().map(ReplicaId::new));
            tracing::warn!(
                "this data directory is an older copy and has not caught up yet: its replicas do not vote; start \
                 all brokers"
            );
        }
        let gone = stored.gone_replica_ids.clone();
        generations.doubt.set_gone(gone.iter().copied().map(ReplicaId::new));
        Self { book, stored, promises: 0, has_peers: None, gone, outdated: Vec::new() }
    }

    /// Updates the lists of replicas that are gone or have gone back. First called before the partitions of `directory`
    /// are opened.
    pub fn follow(&mut self, table: &MetadataTable, directory: DirectoryId) {
        if !gates::UNPROVEN_REPLICAS.is_open_at(table.feature_level()) {
            return;
        }
        let (doubt, gone) = (&self.book.generations().doubt, gone_replicas(table, directory));
        self.outdated = doubt.gone_back().into_iter().map(ReplicaId::get).collect();
        if doubt.exists() {
            // A replica that has left since the last run may share what the directory has forgotten.
            self.gone.retain(|&replica| gone.contains(&ReplicaId::new(replica)));
            doubt.set_gone(self.gone.iter().copied().map(ReplicaId::new));
        } else {
            self.gone = gone.into_iter().map(ReplicaId::get).collect();
        }
    }

    /// Returns the stored soft states of the replicas.
    pub fn soft_states(&self) -> HashMap<ReplicaId, SoftState> {
        let state = |row: &ReplicaSoftState| SoftState {
            committed: RaftIndex::new(row.committed),
            leader: (row.leader_id != 0).then(|| (Term::new(row.leader_term), ReplicaId::new(row.leader_id))),
        };
        self.stored.replicas.iter().map(|row| (ReplicaId::new(row.replica_id), state(row))).collect()
    }

    /// Begins the generation of a start. Called once the broker is registered: starts that reach no other broker must
    /// not let an old copy catch up with the generation that the others know.
    pub async fn begin_generation(&mut self, data_dir: &Arc<DataDir>) {
        if !self.stored.replicas.is_empty() {
            self.store(data_dir, self.stored.replicas.clone(), true).await;
        }
    }

    /// Writes the file whenever its content changes, and a last time when `stops` becomes true. All replicas must
    /// have been passed to the shards.
    #[inline(never)]
    pub fn run(
        mut self,
        data_dir: Arc<DataDir>,
        shards: Weak<Shards<PartitionMachine>>,
        table: Published<MetadataTable>,
        mut stops: watch::Receiver<bool>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut steps_seen, mut is_last) = (None, false);
            let (mut replicas, doubt) = (Vec::new(), Arc::clone(&self.book.generations().doubt));
            loop {
                // Soft states change only in steps, so an idle broker does not ask its shards.
                let steps =
                    shards.upgrade().map(|shards| shards.metrics().iter().map(|shard| shard.steps).sum::<u64>());
                if steps != steps_seen || doubt.exists() {
                    let revocations = doubt.revocations();
                    let Some(found) = collect(&shards).await else { return };
                    (replicas, steps_seen) = (found.rows, steps);
                    doubt.set_awaited(found.awaited);
                    if found.are_confirmed && doubt.exists() && doubt.revocations() == revocations {
                        // A flag that is not stored yet may have been set after the collection, so it stays for another
                        // round.
                        doubt.end(self.stored.is_outdated);
                        if self.stored.is_outdated {
                            tracing::info!("all replicas of the older data directory have caught up or were replaced");
                        }
                    }
                    let (level, brokers) = table.with(|table| (table.feature_level(), table.brokers().count()));
                    if gates::UNPROVEN_REPLICAS.is_open_at(level) && !doubt.exists() {
                        self.keep_anchor(&data_dir, brokers > 1).await;
                    }
                }
                table.with(|table| self.follow(table, data_dir.id()));
                // Only the promises show the writes to partitions that have no other replica.
                let has_advanced =
                    replicas != self.stored.replicas || (!replicas.is_empty() && data_dir.promises() != self.promises);
                let generations = self.book.generations();
                if has_advanced
                    || generations.is_outdated() != self.stored.is_outdated
                    || generations.all() != self.stored.known
                    || self.gone != self.stored.gone_replica_ids
                    || self.outdated != self.stored.outdated_replica_ids
                {
                    self.store(&data_dir, replicas.clone(), has_advanced).await;
                }
                if is_last {
                    return;
                }
                let pause = WRITE_EVERY.max(WRITE_EVERY_PER_REPLICA * replicas.len() as u32);
                is_last = tokio::time::timeout_at(beat::after(pause), stops.wait_for(|stops| *stops)).await.is_ok();
            }
        })
    }

    /// Casts the anchor if there is none, and tells it whether the cluster has other brokers.
    async fn keep_anchor(&mut self, data_dir: &Arc<DataDir>, has_peers: bool) {
        let is_news = self.has_peers.replace(has_peers) != Some(has_peers);
        if !is_news && data_dir.is_anchored() {
            return;
        }
        let data_dir = Arc::clone(data_dir);
        let keep = move || {
            data_dir.note_peers(has_peers);
            if !data_dir.is_anchored() {
                data_dir.cast_anchor();
            }
        };
        // An error means that the broker is stopping.
        drop(tokio::task::spawn_blocking(keep).await);
    }

    async fn store(&mut self, data_dir: &Arc<DataDir>, replicas: Vec<ReplicaSoftState>, has_advanced: bool) {
        let generations = self.book.generations();
        let generation = generations.own() + u64::from(has_advanced);
        let promises = if has_advanced { data_dir.promises() } else { self.promises };
        let content = Content {
            generation,
            is_outdated: generations.is_outdated(),
            known: generations.all(),
            replicas,
            gone_replica_ids: self.gone.clone(),
            outdated_replica_ids: self.outdated.clone(),
        };
        let (data_dir, body) = (Arc::clone(data_dir), content.encode_to_vec());
        match tokio::task::spawn_blocking(move || data_dir.set_soft_state(&body)).await {
            Ok(Ok(())) => {
                generations.stored(generation);
                (self.stored, self.promises) = (content, promises);
            }
            // A full or failing disk is reported by the replicas.
            Ok(Err(error)) => tracing::debug!(%error, "cannot write the file `soft-state`; trying again"),
            Err(error) => tracing::debug!(%error, "the write of the file `soft-state` was cancelled"),
        }
    }
}

/// What the shards say about their replicas that have peers.
struct Collected {
    /// Sorted by id.
    rows: Vec<ReplicaSoftState>,
    are_confirmed: bool,
    awaited: Vec<BrokerId>,
}

/// Asks all shards. Returns `None` if they have stopped.
async fn collect(shards: &Weak<Shards<PartitionMachine>>) -> Option<Collected> {
    let answers = shards.upgrade()?.soft_states();
    let (mut rows, mut are_confirmed, mut awaited) = (Vec::new(), true, BTreeSet::new());
    for answer in answers {
        let answer = answer.await.ok()?;
        are_confirmed &= answer.are_confirmed;
        awaited.extend(answer.awaited);
        rows.extend(answer.replicas.into_iter().map(|(replica, state)| {
            let (leader_term, leader_id) = state.leader.map_or((0, 0), |(term, leader)| (term.get(), leader.get()));
            ReplicaSoftState { replica_id: replica.get(), committed: state.committed.get(), leader_term, leader_id }
        }));
    }
    rows.sort_unstable_by_key(|row| row.replica_id);
    Some(Collected { rows, are_confirmed, awaited: awaited.into_iter().collect() })
}
