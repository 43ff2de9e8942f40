//! Lets scenario tests run transactions and offset commits step by step.
//!
//! The transactions write to the simulated cluster's only compacted test topic. The anomaly check at the end of a run
//! does not cover that topic, so it does not report these records as unexpected.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::coordination::Answered;
use bytes::Bytes;
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId,
    RecordBatchBuilder, Sequence,
};
use flowstone_replication::{Acks, Reply};

use super::clients::Client;
use super::scenario::SOON;
use crate::World;
use crate::broker::outbox::Answer;
use crate::messages::{Ask, Committing, Request};
use crate::names::Kind;

/// Id and epoch of a transactional producer.
pub type Owner = (ProducerId, ProducerEpoch);

fn owner_from(answer: Answer) -> Result<Owner, ErrorCode> {
    match answer {
        Answer::Asked(Ok(Answered::Producer { producer, epoch })) => Ok((producer, epoch)),
        Answer::Asked(Err(error)) => Err(error.code),
        other => unreachable!("no coordinator answers {other:?}"),
    }
}

fn offset_from(answer: Answer) -> Result<Offset, ErrorCode> {
    match answer {
        Answer::Produced(Ok(produced)) => Ok(produced.base_offset),
        Answer::Produced(Err(error)) => Err(error.code),
        other => unreachable!("no partition answers {other:?}"),
    }
}

/// Returns whether `answer` is a temporary failure, so that the client should retry.
fn passes(answer: &Answer) -> bool {
    match answer {
        Answer::Lost | Answer::NotTaken | Answer::Asked(Ok(Answered::Busy)) => true,
        Answer::Asked(Err(error)) | Answer::Produced(Err(error)) => error.is_retriable(),
        _ => false,
    }
}

impl World {
    /// Finds the simulated topic of the given kind, such as the topic of group coordinators. Returns the position of
    /// that topic's first partition in the simulation's list of all partitions.
    pub(crate) fn partition_of(&self, kind: Kind) -> usize {
        self.group_with(kind).expect("the plan has such a topic")
    }

    /// Sends a request to a partition's leader, and retries until it succeeds or fails permanently.
    pub(crate) fn ask_until_answered(&mut self, group: usize, request: &Request) -> Answer {
        self.ask_while(group, request, passes)
    }

    /// Sends a request to a partition's leader, and repeats it while `is_retried` holds for the answer.
    fn ask_while(&mut self, group: usize, request: &Request, is_retried: fn(&Answer) -> bool) -> Answer {
        let until = self.now + SOON;
        let script = self.clients.iter().position(|client| matches!(client, Client::Script { .. }));
        let client = script.unwrap_or_else(|| {
            self.add_client(Client::Script { answer: None });
            self.clients.len() - 1
        });
        loop {
            assert!(self.now < until, "not answered within {SOON:?}: {request:?}: {:?}", self.broken());
            let broker = self.wait_for_leader(group);
            self.ask(client, group, broker, request.clone(), 0, None);
            self.run_until(until, |world| matches!(&world.clients[client], Client::Script { answer: Some(_) }));
            let asked = std::mem::replace(&mut self.clients[client], Client::Script { answer: None });
            if let Client::Script { answer: Some(answer) } = asked
                && !is_retried(&answer)
            {
                return answer;
            }
            self.run_for(Duration::from_millis(20));
        }
    }

    /// Requests a producer id and epoch for a transactional id.
    ///
    /// # Errors
    /// The coordinator's error code.
    pub fn begin_with(&mut self, id: &str) -> Result<Owner, ErrorCode> {
        let request = Request::Ask(Ask::Init { id: id.to_owned() });
        owner_from(self.ask_until_answered(self.partition_of(Kind::Transactions), &request))
    }

    /// Like [`World::begin_with`], without a retry.
    ///
    /// # Errors
    /// The coordinator's error code, also a retriable one.
    pub fn begin_once(&mut self, id: &str) -> Result<Owner, ErrorCode> {
        let request = Request::Ask(Ask::InitOnce { id: id.to_owned() });
        owner_from(self.ask_while(self.partition_of(Kind::Transactions), &request, |_| false))
    }

    /// Bumps the producer epoch of a transactional id to the highest usable value. Returns the producer id and that
    /// epoch.
    pub fn use_up_epochs(&mut self, id: &str) -> Owner {
        let group = self.partition_of(Kind::Transactions);
        loop {
            let owner = self.begin_with(id).expect("an identity");
            let left = i16::MAX - 1 - owner.1.get();
            if left == 0 {
                return owner;
            }
            let leader = self.wait_for_leader(group);
            // Sends many requests at once, without waiting for answers. Sending them one after the other would take
            // minutes in a debug build.
            for _ in 1..left.min(1_000) {
                self.on_ask(leader, 0, self.groups[group].tp, &Ask::Init { id: id.to_owned() });
            }
            self.after(leader);
        }
    }

    /// Commits or aborts a transaction. Returns the producer id and epoch for the next transaction.
    ///
    /// # Errors
    /// The coordinator's error code.
    pub fn end_with(&mut self, id: &str, owner: Owner, commit: bool) -> Result<Owner, ErrorCode> {
        let request = Request::Ask(Ask::End {
            id: id.to_owned(),
            owner,
            commit,
            begins_next: false,
            version: TransactionVersion::V2,
        });
        owner_from(self.ask_until_answered(self.partition_of(Kind::Transactions), &request))
    }

    fn one_record(&self, owner: Owner, sequence: i32, is_transactional: bool) -> (Bytes, BatchHeader) {
        let mut builder =
            RecordBatchBuilder::new(Compression::None).producer(owner.0, owner.1, Sequence::new(sequence));
        if is_transactional {
            builder = builder.transactional();
        }
        let appended = builder.append(self.brokers[0].clock.wall(), Some(b"1"), Some(b"1"), []);
        appended.expect("a record is far below any limit");
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        (batch, header)
    }

    /// Writes one record in the transaction of the transactional id `id`. `owner` is the producer's id and epoch, and
    /// `sequence` the record's sequence number. The partition's leader first adds the partition to the transaction, as
    /// it does for a real client.
    ///
    /// # Errors
    /// The error code that the producer receives.
    pub fn write_with(&mut self, id: &str, owner: Owner, sequence: i32) -> Result<Offset, ErrorCode> {
        let (batch, header) = self.one_record(owner, sequence, true);
        let group = self.partition_of(Kind::Keyed);
        let request = Request::Transact { group, id: id.to_owned(), version: TransactionVersion::V2, batch, header };
        offset_from(self.ask_until_answered(group, &request))
    }

    /// Writes one record without adding the partition to a transaction first. Tests use this for a transactional write
    /// that arrives too late, and for a write outside of any transaction.
    ///
    /// # Errors
    /// The error code of the partition's leader.
    pub fn write_unasked(&mut self, owner: Owner, sequence: i32, is_transactional: bool) -> Result<Offset, ErrorCode> {
        let (batch, header) = self.one_record(owner, sequence, is_transactional);
        let group = self.partition_of(Kind::Keyed);
        let request = Request::Produce { batch, header, acks: Acks::Quorum };
        offset_from(self.ask_until_answered(group, &request))
    }

    /// Sends a commit or abort marker directly to the leader of the simulation's compacted test topic. `coordinator` is
    /// the coordinator epoch to put in the marker.
    ///
    /// # Errors
    /// The error code of the partition's leader.
    pub fn mark(&mut self, owner: Owner, commit: bool, coordinator: i32) -> Result<(), ErrorCode> {
        let group = self.partition_of(Kind::Keyed);
        let leader = self.wait_for_leader(group);
        let marker = Marker {
            producer_id: owner.0,
            producer_epoch: owner.1,
            number: None,
            commit,
            coordinator_epoch: LeaderEpoch::new(coordinator),
        };
        let heard: Arc<Mutex<Option<Result<(), Error>>>> = Arc::default();
        let told = Arc::clone(&heard);
        let handle = self.brokers[leader].handle(self.groups[group].tp).expect("it leads");
        let reply = Reply::new(move |answer: Result<(), Error>| {
            *told.lock().unwrap_or_else(PoisonError::into_inner) = Some(answer);
        });
        handle.marker(marker, reply);
        self.after(leader);
        let until = self.now + SOON;
        self.run_until(until, |_| heard.lock().unwrap_or_else(PoisonError::into_inner).is_some());
        let answer = heard.lock().unwrap_or_else(PoisonError::into_inner).take();
        answer.expect("a leader answers").map_err(|error| error.code)
    }

    /// Returns the last stable offset and the high watermark of the simulation's compacted test topic, according to the
    /// leader of its only partition.
    pub fn stable_and_end(&mut self) -> (i64, i64) {
        let group = self.partition_of(Kind::Keyed);
        let leader = self.wait_for_leader(group);
        let status = self.brokers[leader].handle(self.groups[group].tp).expect("it leads").status();
        (status.last_stable_offset.get(), status.high_watermark.get())
    }

    /// Waits until the simulation's compacted test topic has no open transaction.
    ///
    /// # Panics
    /// A transaction stays open for too long.
    pub fn wait_until_stable(&mut self) {
        let group = self.partition_of(Kind::Keyed);
        let tp = self.groups[group].tp;
        self.wait_until("nothing is open any more", |world| {
            let status = world.leader_of(group).and_then(|leader| Some(world.brokers[leader].handle(tp)?.status()));
            status.is_some_and(|status| status.last_stable_offset == status.high_watermark)
        });
    }

    /// Kills the coordinator of transactions, and waits until another broker has taken over.
    pub fn change_coordinator(&mut self) {
        let group = self.partition_of(Kind::Transactions);
        let leader = self.wait_for_leader(group);
        self.kill_process(leader);
        self.wait_for_another_leader(group, leader);
        self.start_broker(leader);
    }

    /// Commits an offset for a consumer group that has no members. For a commit within a transaction, `of` holds the
    /// transactional id, the producer id and the producer epoch.
    ///
    /// # Errors
    /// The coordinator's error code.
    pub fn commit_offset(&mut self, group: &str, offset: i64, of: Option<(&str, Owner)>) -> Result<(), ErrorCode> {
        let ask = Ask::Commit(Committing {
            group: group.to_owned(),
            member: None,
            tp: self.groups[0].tp,
            offset: Offset::new(offset),
            transaction: of.map(|(id, owner)| (id.to_owned(), owner, TransactionVersion::V2)),
        });
        match self.ask_until_answered(self.partition_of(Kind::Groups), &Request::Ask(ask)) {
            Answer::Asked(Ok(Answered::Offsets(refused))) => {
                refused.into_iter().next().map_or(Ok(()), |(_, error)| Err(error.code))
            }
            Answer::Asked(Err(error)) => Err(error.code),
            other => unreachable!("no coordinator answers {other:?}"),
        }
    }

    /// Deletes all expired offsets of consumer groups.
    pub fn expire_offsets(&mut self) {
        self.ask_until_answered(self.partition_of(Kind::Groups), &Request::Ask(Ask::Expire));
    }

    /// Returns a consumer group's committed offset, and whether it is stable (no open transaction is about to change
    /// it).
    pub fn offset_of(&mut self, group: &str) -> (Option<i64>, bool) {
        let leader = self.wait_for_leader(self.partition_of(Kind::Groups));
        let view = self.groups_view(leader).expect("it coordinates");
        let (offset, is_stable) = view.offset(group, self.groups[0].tp);
        (offset.map(Offset::get), is_stable)
    }

    /// Returns whether a consumer group's committed offset equals `offset` and its stability equals `is_stable`. An
    /// offset is stable if no open transaction is about to change it. Returns false if there is no coordinator.
    pub fn is_offset(&self, group: &str, offset: Option<i64>, is_stable: bool) -> bool {
        let leader = self.leader_of(self.partition_of(Kind::Groups));
        let view = leader.and_then(|leader| self.groups_view(leader));
        let is = view.map(|view| view.offset(group, self.groups[0].tp));
        is == Some((offset.map(Offset::new), is_stable))
    }
}
