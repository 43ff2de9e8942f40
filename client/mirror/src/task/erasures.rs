//! Beside the state machine: registers the mirror at a Flowstone source, repeats that source's erasures if the file asks
//! for that, and tells it how far they have come. The erasures come from its brokers' lists, never from records.

mod cursor;
mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Client;
use flowstone_protocol::{Error, ErrorCode, TopicId, TopicPartition, pb};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use self::topic::{Sides, TopicErasures};
use super::LOG_TARGET;
use super::destination_calls::DestinationCalls;
use crate::file::MirrorFile;
use crate::requests::{Answer, Request};
use crate::settings::{Mode, Settings};
use crate::source::Source;

/// Number of topics in one registration.
const TOPICS_PER_CALL: usize = 50;
/// Factor by which passes become rarer if the source takes no registration.
const SELDOM: u32 = 12;

type Failure = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Erasures {
    file: MirrorFile,
    source: Source,
    destination: Arc<DestinationCalls>,
    timeout: Duration,
    /// By the ids of the source's topic and of its mirror. Held during a pass.
    topics: Mutex<BTreeMap<(Bytes, Bytes), TopicErasures>>,
    problem: watch::Sender<Option<String>>,
    begun: watch::Sender<BTreeSet<TopicPartition>>,
    /// The ids of the topics in the last answer of [`Self::list`].
    listed: watch::Sender<Option<BTreeSet<Bytes>>>,
}

/// The result of a pass. Topics have their names at the destination.
#[derive(Default)]
struct Pass {
    /// Whether the source is not Flowstone, or below feature level 5.
    is_unsupported: bool,
    /// Why a topic's erasures could not be read or repeated.
    failures: BTreeMap<String, String>,
    /// The topics that have yet to copy up to the end of an erasure.
    behind: BTreeSet<String>,
}

impl Erasures {
    /// Starts the passes of a running copier. They end when the set is dropped.
    pub(super) fn start(
        file: &MirrorFile,
        (settings, mode): (&Settings, &Mode),
        destination: Arc<DestinationCalls>,
        timeout: Duration,
    ) -> (Arc<Self>, JoinSet<()>) {
        let (file, source, (topics, problem, begun, listed)) =
            (file.clone(), Source::new(file.from.clone()), Default::default());
        let (erasures, mut task) =
            (Arc::new(Self { file, source, destination, timeout, topics, problem, begun, listed }), JoinSet::new());
        if matches!(mode, Mode::Run | Mode::Promote(_)) {
            task.spawn(Arc::clone(&erasures).run(settings.round_interval));
        }
        (erasures, task)
    }

    /// Returns why the last pass has failed, if the file asks for erasures.
    pub(super) fn problem(&self) -> Option<String> {
        let problem = self.problem.borrow().clone().filter(|_| self.file.erasures);
        problem.map(|why| format!("cannot repeat the source's erasures: {why}"))
    }

    /// Returns the partitions of the mirror that have begun an erasure since the last call.
    pub(super) fn take_begun(&self) -> BTreeSet<TopicPartition> {
        self.begun.send_replace(BTreeSet::new())
    }

    /// Answers [`Request::Mirror`]. A new topic is registered before the copier learns of it, and so before it has
    /// records. The topics of the first answer are left to the pass that begins at the start.
    pub(super) async fn list(&self) -> Answer {
        let answer = self.destination.ask(Request::Mirror).await;
        let Answer::Mirror(Ok(destination)) = &answer else { return answer };
        let topics = destination.listed.mirrors.iter().flat_map(|mirror| &mirror.topics);
        let ids: BTreeSet<Bytes> = topics.map(|topic| topic.topic_id.clone()).collect();
        let has_new = self.listed.send_replace(Some(ids.clone())).is_some_and(|before| !ids.is_subset(&before));
        let is_futile = !self.file.erasures && self.problem.borrow().is_some();
        if has_new && !is_futile {
            // A failure does not stop the copying. The next regular pass tries again, and warns.
            drop(tokio::time::timeout(self.timeout, self.pass()).await);
        }
        answer
    }

    /// Promotes topics once they have all erasures, and then tells the source.
    pub(super) async fn promote(&self, request: pb::EndMirrorRequest) -> Answer {
        if self.file.erasures {
            let obstacle = match self.pass().await {
                Err(why) => Some(why.to_string()),
                Ok(mut pass) => request.topics.iter().find_map(|name| {
                    let behind =
                        pass.behind.contains(name).then(|| format!("topic {name} has not caught up with them"));
                    pass.failures.remove(name).or(behind)
                }),
            };
            if let Some(why) = obstacle {
                let text = format!("it may lack erasures, which `erasures = false` in the file accepts: {why}");
                return Answer::Done(Err(Error::new(ErrorCode::InvalidRequest, text)));
            }
        }
        let answer = self.destination.ask(Request::End(request)).await;
        // If this fails, the source still lists the mirror, only not as a promoted one.
        drop(tokio::time::timeout(Duration::from_secs(2), self.pass()).await);
        answer
    }

    async fn run(self: Arc<Self>, interval: Duration) {
        let mirror = &self.file.name;
        loop {
            let (is_futile, problem) = match self.pass().await {
                Ok(pass) => (pass.is_unsupported, pass.failures.into_values().next()),
                Err(why) => {
                    self.source.forget_client();
                    // Such a copier may reach only Kafka's port.
                    (!self.file.erasures, Some(why.to_string()))
                }
            };
            if let (None, Some(why)) = (self.problem.send_replace(problem.clone()), problem) {
                tracing::warn!(target: LOG_TARGET, mirror, "the source's erasures may miss this mirror: {why}");
            }
            tokio::time::sleep(if is_futile { interval * SELDOM } else { interval }).await;
        }
    }

    async fn pass(&self) -> Result<Pass, Failure> {
        let (mut topics, mut pass) = (self.topics.lock().await, Pass::default());
        let to = self.destination.client().await?;
        let mirrors = self.mirrors(to).await?;
        if mirrors.is_empty() {
            return Ok(pass);
        }
        let cluster = self.source.cluster(&|name| self.file.topics.matches(name)).await?;
        let Some(from) = self.source.client(&cluster, self.timeout).await? else {
            return Ok(Pass { is_unsupported: true, ..pass });
        };
        // A topic that was undeleted under another name still has its id, and its old mirror still has its keys.
        let names: BTreeMap<TopicId, &str> = cluster.topics.iter().map(|topic| (topic.id, &*topic.name)).collect();
        let named = |mirror: pb::KnownMirror| Some((*names.get(&TopicId::from_slice(&mirror.topic_id)?)?, mirror));
        let mirrors: Vec<_> = mirrors.into_iter().filter_map(named).collect();
        let present: BTreeSet<_> = mirrors.iter().map(|(_, mirror)| ids(mirror)).collect();
        topics.retain(|ids, _| present.contains(ids));
        let copying = from.mirrors().copying();
        for mirrors in mirrors.chunks(TOPICS_PER_CALL) {
            let registered = match copying.register(registration(mirrors, &topics)).await {
                Err(error) if error.code() == flowstone_client::ErrorCode::Unsupported => {
                    return Ok(Pass { is_unsupported: true, ..pass });
                }
                registered => registered?.topics,
            };
            let mut has_changed = false;
            for ((source_topic, mirror), registered) in mirrors.iter().zip(registered) {
                let sides = Sides { from: &from, to, source_topic, mirror };
                has_changed |= self.follow(topics.entry(ids(mirror)).or_default(), sides, registered, &mut pass).await;
            }
            if has_changed {
                copying.register(registration(mirrors, &topics)).await?;
            }
        }
        Ok(pass)
    }

    /// Returns the mirror's topics.
    async fn mirrors(&self, to: &Client) -> Result<Vec<pb::KnownMirror>, Failure> {
        let request = pb::ListMirrorsRequest { name: self.file.name.clone(), with_partitions: false };
        let listed = to.mirrors().copying().list(request).await?.mirrors;
        let mirrors = listed.into_iter().flat_map(|mirror| mirror.topics).filter_map(|topic| {
            let origin = topic.origin?;
            let source = origin.source?;
            Some(pb::KnownMirror {
                topic_id: source.topic_id,
                cluster_id: to.cluster_id(),
                mirror: origin.mirror,
                mirror_topic: topic.name,
                mirror_topic_id: topic.topic_id,
                repeats: self.file.erasures,
                is_promoted: origin.promoted_at_ms != 0,
                ..Default::default()
            })
        });
        Ok(mirrors.collect())
    }

    /// Does one topic's part of a pass. Returns whether its progress has changed.
    async fn follow(
        &self,
        topic: &mut TopicErasures,
        sides: Sides<'_>,
        source: pb::RegisteredMirror,
        pass: &mut Pass,
    ) -> bool {
        let (mirror, mut is_behind) = (sides.mirror, false);
        let mut failure = Some(source.problem).filter(|problem| !problem.is_empty());
        for latest in &source.partitions {
            let tp = TopicPartition::from_fields(&mirror.mirror_topic_id, latest.partition);
            match topic.repeat(sides, latest, &|| self.begun.send_modify(|begun| begun.extend(tp))).await {
                Ok(has_all) => is_behind |= !has_all,
                Err(error) => failure = Some(error.to_string()),
            }
        }
        let advanced = topic.advance(sides).await.inspect_err(|error| _ = failure.get_or_insert(error.to_string()));
        if !mirror.is_promoted {
            let name = &mirror.mirror_topic;
            pass.behind.extend(is_behind.then(|| name.clone()));
            pass.failures.extend(failure.map(|why| (name.clone(), format!("topic {name}: {why}"))));
        }
        advanced.unwrap_or_default()
    }
}

fn ids(mirror: &pb::KnownMirror) -> (Bytes, Bytes) {
    (mirror.topic_id.clone(), mirror.mirror_topic_id.clone())
}

fn registration(
    mirrors: &[(&str, pb::KnownMirror)],
    topics: &BTreeMap<(Bytes, Bytes), TopicErasures>,
) -> pb::RegisterMirrorRequest {
    let with_progress = mirrors.iter().map(|(_, mirror)| {
        let partitions = topics.get(&ids(mirror)).map(TopicErasures::progress).unwrap_or_default();
        pb::KnownMirror { partitions, ..mirror.clone() }
    });
    pb::RegisterMirrorRequest { topics: with_progress.collect() }
}
