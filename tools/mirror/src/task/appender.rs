//! Sends appends to the leaders of their partitions, over one stream for each broker.
//!
//! Each append gets exactly one result, and is never sent twice. The queues have no limit of their own: the copier
//! limits what is unanswered.

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_protocol::{BrokerId, Error, ErrorCode, pb};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::destination_calls::{DestinationCalls, plain};
use super::finished;

type Topic = Arc<str>;
type Append = (Topic, pb::AppendCopiedRequest);

enum Event {
    Leaders(Topic, Result<Vec<Option<BrokerId>>, Error>),
    /// Each with its topic and partition.
    Results(Vec<(Topic, i32, pb::AppendCopiedResult)>),
}

#[derive(Default)]
struct Route {
    /// By partition. A leader is forgotten when an append to it fails.
    leaders: Vec<Option<BrokerId>>,
    /// The appends that wait for a running request for the leaders.
    waiting: Vec<pb::AppendCopiedRequest>,
}

pub(super) struct Appender {
    destination: Arc<DestinationCalls>,
    routes: HashMap<Topic, Route>,
    streams: HashMap<BrokerId, mpsc::UnboundedSender<Append>>,
    events: (mpsc::UnboundedSender<Event>, mpsc::UnboundedReceiver<Event>),
    tasks: JoinSet<()>,
}

impl Appender {
    pub(super) fn new(destination: Arc<DestinationCalls>) -> Self {
        Self {
            destination,
            routes: HashMap::new(),
            streams: HashMap::new(),
            events: mpsc::unbounded_channel(),
            tasks: JoinSet::new(),
        }
    }

    pub(super) fn send(&mut self, topic: Topic, request: pb::AppendCopiedRequest) {
        let known = || Route { leaders: self.destination.known_leaders(&topic), waiting: Vec::new() };
        let route = self.routes.entry(topic.clone()).or_insert_with(known);
        if let Some(&Some(leader)) = route.leaders.get(request.partition as usize) {
            return self.send_to(leader, (topic, request));
        }
        route.waiting.push(request);
        if route.waiting.len() == 1 {
            let destination = self.destination.clone();
            let events = self.events.0.clone();
            self.tasks.spawn(async move {
                let leaders = async { destination.copying().await?.leaders(&topic).await }.await;
                drop(events.send(Event::Leaders(topic, leaders.map_err(plain))));
            });
        }
    }

    fn send_to(&mut self, broker: BrokerId, mut append: Append) {
        if let Some(stream) = self.streams.get(&broker) {
            match stream.send(append) {
                Ok(()) => return,
                Err(mpsc::error::SendError(unsent)) => append = unsent,
            }
        }
        let (stream, appends) = mpsc::unbounded_channel();
        drop(stream.send(append));
        self.streams.insert(broker, stream);
        self.tasks.spawn(run_stream(self.destination.clone(), broker, appends, self.events.0.clone()));
    }

    /// Waits for results. Cancel-safe.
    pub(super) async fn results(&mut self) -> Vec<pb::AppendCopiedResult> {
        loop {
            let event = tokio::select! {
                Some(event) = self.events.1.recv() => event,
                Some(joined) = self.tasks.join_next() => {
                    finished(joined);
                    continue;
                }
            };
            let results = match event {
                Event::Leaders(topic, leaders) => self.found_leaders(&topic, leaders),
                Event::Results(results) => results.into_iter().map(|result| self.note_failure(result)).collect(),
            };
            if !results.is_empty() {
                return results;
            }
        }
    }

    /// Sends the appends that have waited for the topic's leaders. Returns the results of those that have none.
    fn found_leaders(
        &mut self,
        topic: &Topic,
        found: Result<Vec<Option<BrokerId>>, Error>,
    ) -> Vec<pb::AppendCopiedResult> {
        let Route { waiting, .. } = self.routes.remove(topic).unwrap_or_default();
        let leaders = match found {
            Ok(leaders) => leaders,
            Err(error) => return waiting.iter().map(|request| failed(request.request_id, &error)).collect(),
        };
        let mut results = Vec::new();
        for request in waiting {
            match leaders.get(request.partition as usize) {
                Some(&Some(leader)) => self.send_to(leader, (topic.clone(), request)),
                _ => {
                    let error = Error::new(ErrorCode::NoLeader, format!("a partition of {topic} has no leader"));
                    results.push(failed(request.request_id, &error));
                }
            }
        }
        self.routes.insert(topic.clone(), Route { leaders, waiting: Vec::new() });
        results
    }

    fn note_failure(
        &mut self,
        (topic, partition, result): (Topic, i32, pb::AppendCopiedResult),
    ) -> pb::AppendCopiedResult {
        if result.error.as_ref().is_some_and(|error| error.code() != ErrorCode::UnexpectedOffset)
            && let Some(leader) =
                self.routes.get_mut(&topic).and_then(|route| route.leaders.get_mut(partition as usize))
        {
            *leader = None;
        }
        result
    }
}

fn failed(request_id: u64, error: &Error) -> pb::AppendCopiedResult {
    pb::AppendCopiedResult { request_id, error: Some(error.to_detail()), ..Default::default() }
}

/// Runs one stream until it fails, and then fails the appends that it has not answered.
async fn run_stream(
    destination: Arc<DestinationCalls>,
    broker: BrokerId,
    mut appends: mpsc::UnboundedReceiver<Append>,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut unanswered = HashMap::new();
    let streaming = async {
        let (sender, mut answers) = destination.copying().await?.append_stream(broker).await?;
        loop {
            tokio::select! {
                Some((topic, request)) = appends.recv() => {
                    unanswered.insert(request.request_id, (topic, request.partition));
                    // If the stream has ended, its answers say why.
                    sender.send(request);
                }
                results = answers.next() => {
                    let results = results?.into_iter().filter_map(|result| {
                        unanswered.remove(&result.request_id).map(|(topic, partition)| (topic, partition, result))
                    });
                    drop(events.send(Event::Results(results.collect())));
                }
            }
        }
    };
    let Err::<std::convert::Infallible, flowstone_client::Error>(error) = streaming.await;
    // The stream's own code says nothing about a single append, which may or may not be stored.
    let error = Error::new(ErrorCode::TimedOut, error.message());
    appends.close();
    while let Some((topic, request)) = appends.recv().await {
        unanswered.insert(request.request_id, (topic, request.partition));
    }
    let results = unanswered.into_iter().map(|(id, (topic, partition))| (topic, partition, failed(id, &error)));
    drop(events.send(Event::Results(results.collect())));
}
