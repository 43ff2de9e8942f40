//! Reads the partitions of a webhook's topics, and keeps one delivery under way for each.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use flowstone_client::{Cursor, Fetched, Lease, LeaseHolder, LeaseState, OffsetSpec, Reader};
use flowstone_tool_file::names::Names;
use tokio::task::JoinSet;

use super::delivery::Courier;
use crate::election::{LEAVE_MAX, SESSION_TIMEOUT};
use crate::error::{Error, Result};
use crate::inputs::{self, Input};
use crate::pipe::Pipe;
use crate::status::State;

/// How far each broker sends ahead, and how much a lane holds before its partition is paused.
const AHEAD_BYTES: usize = 256 << 10;

/// A topic and a partition.
type Place = (String, i32);

struct Lane {
    lease: Lease,
    topic_id: String,
    waiting: VecDeque<Fetched>,
    waiting_bytes: usize,
    is_busy: bool,
    /// The position at which the lane has begun, if the receiver has had records before it.
    resumed_at: Option<i64>,
}

struct Lanes<'a> {
    pipe: &'a Pipe,
    inputs: &'a [Input],
    courier: Arc<Courier>,
    reader: Reader,
    lanes: HashMap<Place, Lane>,
    deliveries: JoinSet<Result<Place>>,
}

/// Returns the name of the group that has the pipe's positions.
pub(super) fn group(pipe: &Pipe) -> String {
    format!("{}.webhook", pipe.name)
}

/// Delivers records until the runner is told to stop, or its topics or partitions change.
pub(super) async fn run(pipe: &Pipe, names: &Names, courier: Courier) -> Result<()> {
    let inputs = inputs::list(pipe, names).await?;
    pipe.retain_obstacles(|_| false);
    let progress = courier.progress.clone();
    let mut over = pin!(async {
        tokio::select! {
            () = pipe.stopped() => {}
            () = inputs::watch(pipe, names, &inputs, &progress) => {}
        }
    });
    if inputs.is_empty() {
        pipe.update(|status| status.state = State::Running);
        over.await;
        return Ok(());
    }

    let topics = Vec::from_iter(inputs.iter().map(|input| input.name.clone()));
    let reader = pipe.client.consumer().prefetch_bytes(AHEAD_BYTES).reader()?;
    let mut member =
        pipe.client.group(group(pipe)).topics(topics).session_timeout(SESSION_TIMEOUT).join_for_leases().await?;
    let (courier, deliveries) = (Arc::new(courier), JoinSet::new());
    let mut lanes = Lanes { pipe, inputs: &inputs, courier, reader, lanes: HashMap::new(), deliveries };
    let served = tokio::select! {
        () = &mut over => Ok(()),
        served = lanes.serve(&mut member) => served,
    };
    let finished = lanes.finish().await;
    drop(member.leave(LEAVE_MAX).await);
    served.and(finished)
}

impl Lanes<'_> {
    /// Returns when the group takes a partition back.
    async fn serve(&mut self, member: &mut LeaseHolder) -> Result<()> {
        loop {
            let place = tokio::select! {
                granted = member.changed() => {
                    let granted = granted.map_err(inputs::explain)?;
                    if self.lanes.values().any(|lane| lane.lease.state() != LeaseState::Held) {
                        return Ok(());
                    }
                    for lease in granted {
                        self.open(lease).await?;
                    }
                    continue;
                }
                Some(done) = self.deliveries.join_next() => {
                    let place = done.map_err(|error| Error::stop(error.to_string()))??;
                    self.lanes.get_mut(&place).expect("a lane outlives its delivery").is_busy = false;
                    place
                }
                fetched = self.reader.next() => self.take(fetched.map_err(inputs::explain)?),
            };
            self.advance(place);
        }
    }

    async fn open(&mut self, lease: Lease) -> Result<()> {
        let (topic, partition) = (lease.topic().to_owned(), lease.partition());
        let start = match lease.committed() {
            Some(cursor) => cursor,
            None => {
                let found = self.pipe.client.admin().list_offsets(&[(&topic, partition, OffsetSpec::Start)]).await;
                let start = Cursor { offset: found.map_err(inputs::explain)?[0].offset, leader_epoch: -1 };
                // With a position, a later loss of records is noticed even if none was ever sent.
                lease.commit(start).await?;
                start
            }
        };
        self.reader.add(&topic, partition, start).await.map_err(inputs::explain)?;
        self.courier.progress.set(&topic, partition, start.offset);
        let input = self.inputs.iter().find(|input| input.name == topic).expect("the member has named its topics");
        let (topic_id, resumed_at) = (input.id.clone(), lease.committed().map(|cursor| cursor.offset));
        let lane = Lane { lease, topic_id, waiting: VecDeque::new(), waiting_bytes: 0, is_busy: false, resumed_at };
        self.lanes.insert((topic, partition), lane);
        self.pipe.update(|status| status.state = State::Running);
        Ok(())
    }

    fn take(&mut self, fetched: Fetched) -> Place {
        let place = (fetched.batch.topic().to_owned(), fetched.batch.partition());
        let lane = self.lanes.get_mut(&place).expect("only the partitions of lanes are read");
        if lane.resumed_at.take().is_some_and(|offset| offset < fetched.tombstones_removed_to) {
            let (topic, partition) = &place;
            self.pipe.warn(&format!(
                "compaction has removed tombstones from partition {partition} of {topic} that may not have been sent; \
                 raise `delete.retention.ms`"
            ));
        }
        lane.waiting_bytes += weight(&fetched);
        lane.waiting.push_back(fetched);
        place
    }

    /// Starts the lane's next delivery if none is under way, and keeps what waits within its bound.
    fn advance(&mut self, place: Place) {
        let lane = self.lanes.get_mut(&place).expect("lanes are never removed");
        let next = lane.waiting.pop_front_if(|_| !lane.is_busy);
        lane.waiting_bytes -= next.as_ref().map_or(0, weight);
        match lane.waiting_bytes > AHEAD_BYTES {
            true => self.reader.pause(&place.0, place.1),
            false => self.reader.resume(&place.0, place.1),
        }
        if let Some(fetched) = next {
            lane.is_busy = true;
            let (courier, lease, topic_id) = (Arc::clone(&self.courier), lane.lease.clone(), lane.topic_id.clone());
            self.deliveries.spawn(async move { courier.deliver(&lease, &topic_id, &fetched).await.map(|()| place) });
        }
    }

    /// Lets the requests that are under way end, and their positions be committed.
    async fn finish(mut self) -> Result<()> {
        self.courier.closing.send_replace(true);
        let mut finished = Ok(());
        while let Some(done) = self.deliveries.join_next().await {
            finished = finished.and(done.map_err(|error| Error::stop(error.to_string())).flatten().map(drop));
        }
        finished
    }
}

/// Returns the memory that a fetch takes, even if it has no records.
fn weight(fetched: &Fetched) -> usize {
    fetched.batch.memory_bytes() + size_of::<Fetched>()
}
