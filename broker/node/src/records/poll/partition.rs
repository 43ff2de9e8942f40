//! Handles one partition of a long-polling fetch: checks the client's position, and holds the batches read so far.

use std::sync::Arc;

use flowstone_protocol::{BrokerId, Error, LeaderEpoch, Offset, ProducerId, TopicPartition};
use flowstone_replication::{OffsetQuery, ReadAnswer, ReadBytes, ReplicaStatus};
use flowstone_usage::Tally;
use futures::FutureExt;

use super::PollSettings;
use crate::access::{Caller, Operation};
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::records::archived::Loading;
use crate::records::leader_epoch::{Refusal, check};
use crate::records::lookup::find_offset;
use crate::records::offsets::confirm_leadership;
use crate::records::preferred_replica::preferred_replica;
use crate::records::read::{Attempt, PartitionReader, ReadFrom};
use crate::routing::find;

/// A client's position in a partition.
#[derive(Clone, Copy, Debug)]
pub struct PollFrom {
    pub tp: TopicPartition,
    pub offset: Offset,
    /// Maximum total size of the batches to return for this partition, in bytes. The first batch may exceed it.
    pub bytes_max: usize,
    /// Epoch of the leader, according to the client's metadata.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Epoch of the last record that the client has read.
    pub last_epoch: Option<LeaderEpoch>,
}

/// One partition's part of a fetch response: its offsets, such as the high watermark, and what the fetch found.
#[derive(Debug)]
pub struct Polled {
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub content: Content,
}

impl Polled {
    fn new(from: Offset, answer: ReadAnswer) -> Self {
        let ReadAnswer { bytes, log_start, high_watermark, last_stable_offset, aborted, .. } = answer;
        Self { log_start, high_watermark, last_stable_offset, content: Content::Batches { from, bytes, aborted } }
    }
}

/// What a fetch has found in one partition at the offset that the client requested.
#[derive(Debug)]
pub enum Content {
    /// No records are returned: the partition has no new ones, they are still being loaded from the archive, or the
    /// fetch response has no space left for them.
    Nothing,
    /// Record batches whose checksums have been verified. `aborted` lists the aborted transactions in these batches,
    /// each with its producer id and first offset. `from` is the offset that the client requested.
    Batches { from: Offset, bytes: ReadBytes, aborted: Vec<(ProducerId, Offset)> },
    /// The client has read records that are not in this log. It must rewind at least to `end`, the end offset of leader
    /// epoch `epoch`.
    Diverged { epoch: LeaderEpoch, end: Offset },
    /// The client should fetch from the given broker instead, which has a replica in the client's rack.
    Nearer(BrokerId),
}

/// State of one partition while a fetch request waits for enough records (a long poll).
pub(super) struct PolledPartition {
    partition: Arc<OpenPartition>,
    reader: PartitionReader,
    from: PollFrom,
    committed: bool,
    /// The replica's status, such as its high watermark, as this fetch last saw it.
    status: ReplicaStatus,
    /// Whether `status` is newer than the check of the client's position.
    is_refreshed: bool,
    /// Batches that this fetch last read from the partition.
    answer: Option<Box<ReadAnswer>>,
    /// Whether `answer` has passed [`ReadBytes::verify`].
    is_verified: bool,
    /// Result to return instead of records, if the client must continue at another offset or at another broker.
    redirect: Option<Box<Content>>,
    /// The load from the archive for which the last read must be repeated.
    loading: Option<Loading>,
    /// Whether `loading` was ever set.
    has_loaded: bool,
}

impl PolledPartition {
    /// Starts a fetch from one partition: finds this broker's replica, and checks that the replica may serve the
    /// client.
    ///
    /// `previous` has the tally of the previous partition's topic. It saves most lookups, since clients group their
    /// partitions by topic.
    pub(super) fn open(
        node: &Node,
        caller: &Caller,
        settings: &PollSettings,
        from: PollFrom,
        previous: &mut Option<Tally>,
    ) -> Result<Self, Refusal> {
        let &PollSettings { committed, any_replica, .. } = settings;
        let partition = find(node, caller, Operation::Read, from.tp)?;
        let status = partition.replica.status();
        check(&status, from.leader_epoch, any_replica)?;
        let start =
            ReadFrom { offset: from.offset, last_epoch: None, any_replica, known_high_watermark: None, committed };
        previous.take_if(|tally| tally.topic() != from.tp.topic);
        let tally = previous.get_or_insert_with(|| node.tally_reads_from(caller, &partition, settings.side)).clone();
        let reader = PartitionReader::new(Arc::clone(&partition), start).counting(tally);
        Ok(Self {
            partition,
            reader,
            from,
            committed,
            status,
            is_refreshed: false,
            answer: None,
            is_verified: false,
            redirect: None,
            loading: None,
            has_loaded: false,
        })
    }

    /// Returns whether this replica must check for a redirect before it serves the fetch. Only the leader checks, and
    /// only in two cases:
    ///
    /// - The client's position may have diverged from the log.
    /// - `nearer`, the list of brokers in the client's rack, is not empty.
    pub(super) fn must_ask_leader(&self, nearer: &[BrokerId]) -> bool {
        self.status.is_ready() && (self.is_beyond_end() || self.doubtful_epoch().is_some() || !nearer.is_empty())
    }

    /// Returns the leader epoch of the last record that the client read, if the client's position may have diverged
    /// from this log. Otherwise returns `None`. Divergence is possible if that epoch is not the current leader epoch,
    /// or if the client's offset is past the end of the log.
    fn doubtful_epoch(&self) -> Option<LeaderEpoch> {
        self.from.last_epoch.filter(|epoch| *epoch != self.status.leader_epoch() || self.is_beyond_end())
    }

    /// Returns whether the client's offset is past the end of the log. Always `false` on a follower, whose log may lag.
    fn is_beyond_end(&self) -> bool {
        self.status.is_ready() && self.from.offset > self.status.end_offset
    }

    /// Decides whether to redirect a fetching client, and stores the result in the field `redirect`. Runs on the
    /// partition's leader.
    ///
    /// The client is redirected if its position has diverged from the log. It is also redirected if a broker in the
    /// client's rack has an in-sync replica. `nearer` lists the brokers in the client's rack.
    pub(super) async fn ask_leader(&mut self, node: &Node, nearer: &[BrokerId]) -> Result<(), Refusal> {
        if self.is_beyond_end() {
            // A deposed leader must not call the offset invalid: the client would give up a position that is valid at
            // the new leader.
            confirm_leadership(node, &self.partition).await?;
        }
        if let Some(epoch) = self.doubtful_epoch() {
            let end = find_offset(node, &self.partition, OffsetQuery::EpochEnd(epoch)).await?;
            let end = end.ok_or(Refusal::NewerEpoch)?;
            if end.leader_epoch < epoch || end.offset < self.from.offset {
                self.redirect = Some(Box::new(Content::Diverged { epoch: end.leader_epoch, end: end.offset }));
                return Ok(());
            }
        }
        if (self.status.log_start..=self.status.high_watermark).contains(&self.from.offset) {
            self.redirect = preferred_replica(node, &self.partition, nearer).await.map(Content::Nearer).map(Box::new);
        }
        Ok(())
    }

    pub(super) fn is_redirected(&self) -> bool {
        self.redirect.is_some()
    }

    /// Waits until the replica's status, such as its high watermark, differs from the status that this fetch last read.
    pub(super) fn progressed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.partition.replica.awaits_records(self.status.clone())
    }

    /// Waits until another read may return more: until the load from the archive has ended, if there is one.
    pub(super) fn changed(&mut self) -> impl Future<Output = ()> + Send + use<> {
        match self.loading.take() {
            Some(loading) => loading.left_future(),
            None => self.progressed().right_future(),
        }
    }

    /// Notes that a read has found its records missing in memory.
    pub(super) fn wait_for(&mut self, loading: Loading) {
        (self.loading, self.has_loaded) = (Some(loading), true);
    }

    /// Returns whether the client's offset is offloaded, and this fetch has not waited for it yet.
    pub(super) fn may_begin_loading(&self) -> bool {
        !self.has_loaded && (self.status.log_start..self.status.local_start()).contains(&self.from.offset)
    }

    /// Reads the replica's status again, and checks that the replica may still serve this fetch.
    pub(super) fn refresh(&mut self, any_replica: bool) -> Result<(), Refusal> {
        (self.status, self.is_refreshed) = (self.partition.replica.status(), true);
        check(&self.status, self.from.leader_epoch, any_replica)
    }

    /// Returns whether this fetch should read the partition. That is the case if the partition has new batches. It is
    /// also the case if the client's offset is past the end of the log, because the read then reports that error.
    pub(super) fn has_news(&self) -> bool {
        let readable = if self.committed { self.status.last_stable_offset } else { self.status.high_watermark };
        let next = self.answer.as_ref().map_or(self.from.offset, |answer| answer.bytes.next);
        !self.is_redirected() && (next < readable || self.is_beyond_end())
    }

    /// Returns whether a fetch from the same position finds nothing until [`Self::progressed`] completes.
    pub(super) fn is_idle(&self) -> bool {
        let has_result = self.answer.is_some() || self.is_redirected() || self.is_ahead_of_follower();
        !(has_result || self.has_news() || self.is_refreshed)
    }

    fn is_ahead_of_follower(&self) -> bool {
        !self.status.is_ready() && self.from.offset > self.status.high_watermark
    }

    /// Returns the size of the batches that were read.
    pub(super) fn bytes(&self) -> usize {
        self.answer.as_ref().map_or(0, |answer| answer.bytes.len())
    }

    /// Returns how many more bytes the client accepts from this partition.
    pub(super) fn bytes_wanted(&self) -> usize {
        self.from.bytes_max.saturating_sub(self.bytes())
    }

    /// Estimates the size of all records after the client's offset, from the average size of the log's records.
    pub(super) fn bytes_expected(&self) -> u64 {
        let ReplicaStatus { high_watermark, size_bytes, records, .. } = self.status;
        let offsets = u64::try_from(high_watermark.get().saturating_sub(self.from.offset.get())).unwrap_or_default();
        size_bytes.div_ceil(records.max(1)).saturating_mul(offsets)
    }

    /// Starts a new read of the partition, from the offset that the client requested. The size limit of the new read is
    /// the size of the previous read's result plus `more` bytes.
    pub(super) fn read<'a>(
        &self,
        node: &'a Node,
        more: usize,
    ) -> impl Future<Output = Result<Attempt, Error>> + Send + use<'a> {
        self.reader.read_past_gaps(node, self.bytes() + more)
    }

    /// Stores the result of a log read as this partition's batches for the fetch response, replacing any earlier
    /// result.
    pub(super) fn keep(&mut self, answer: ReadAnswer) {
        self.answer = Some(Box::new(answer));
        self.is_verified = false;
    }

    /// Runs [`ReadBytes::verify`] ahead of [`Self::finish`], on any thread. Damage is left for `finish` to handle.
    pub(super) fn verify(mut self) -> Self {
        self.is_verified = self.answer.as_mut().is_some_and(|answer| answer.bytes.verify().is_ok());
        self
    }

    /// Returns the partition's part of the fetch response. Verifies the checksums, unless that is done already.
    pub(super) async fn finish(mut self, node: &Node) -> Result<Polled, Refusal> {
        let ReplicaStatus { log_start, high_watermark, last_stable_offset, .. } = self.status;
        let Some(mut answer) = self.answer else {
            if self.is_ahead_of_follower() {
                return Err(Refusal::FollowerBehind);
            }
            let content = self.redirect.map_or(Content::Nothing, |content| *content);
            return Ok(Polled { log_start, high_watermark, last_stable_offset, content });
        };
        if self.is_verified {
            self.reader.hide_erased(&mut answer)?;
            self.reader.count(node, &answer);
            // The reader is dropped here, so its position need not advance.
            return Ok(Polled::new(self.from.offset, *answer));
        }
        let bytes_max = answer.bytes.len();
        let mut read = Ok(*answer);
        loop {
            if let Some(answer) = self.reader.finish(node, read)? {
                return Ok(Polled::new(self.from.offset, answer));
            }
            if self.reader.is_loading() {
                // The damaged segment was offloaded meanwhile.
                return Ok(Polled { log_start, high_watermark, last_stable_offset, content: Content::Nothing });
            }
            read = self.reader.read_now(bytes_max).await;
        }
    }
}
