//! Beside the state machine: registers the mirror at a Flowstone source, repeats that source's erasures unless the file
//! forbids that, and tells it how far they have come. The erasures come from its brokers, never from records.
//!
//! | module | job |
//! |---|---|
//! | `condition` | says whether a partition follows its source, or has parted from it |
//! | `topic`, `sides` | do one topic's part of a pass |
//! | `lists`, `cursor` | repeat the list of erasures that each of the source's partitions has |
//! | `orders` | carries out the source's orders in the partitions that have parted |

mod condition;
mod cursor;
mod lists;
mod orders;
mod sides;
mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Client;
use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicPartition, pb};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::condition::{Conditions, has_parted};
use self::sides::{Failure, Sides};
use self::topic::{Followed, TopicErasures};
use super::LOG_TARGET;
use super::destination_calls::DestinationCalls;
use crate::file::MirrorFile;
use crate::releases::check_destination;
use crate::requests::{Answer, Request};
use crate::settings::{Mode, Settings};
use crate::source::Source;
use crate::topics::Topics;

/// Number of topics in one registration.
const TOPICS_PER_CALL: usize = 50;
/// Factor by which passes become rarer if the source takes no registration.
const SELDOM: u32 = 12;
/// Time for which a promotion tries to tell the source of itself.
const FAREWELL_WITHIN: Duration = Duration::from_secs(2);

/// The ids of the source's topic and of its mirror.
type Pair = (Bytes, Bytes);

pub(super) struct Erasures {
    file: MirrorFile,
    source: Source,
    destination: Arc<DestinationCalls>,
    timeout: Duration,
    /// Held during a pass.
    topics: Mutex<BTreeMap<Pair, TopicErasures>>,
    conditions: watch::Sender<Conditions>,
    problem: watch::Sender<Option<String>>,
    begun: watch::Sender<BTreeSet<TopicPartition>>,
    /// The ids of the topics in the last answer of [`Self::list`].
    listed: watch::Sender<Option<BTreeSet<Bytes>>>,
}

/// The result of a pass. Topics have their names at the destination.
#[derive(Default)]
struct Pass {
    /// Whether the source is not Flowstone, and so has no erasures.
    is_kafka: bool,
    /// Why a topic's erasures could not be read or repeated.
    failures: BTreeMap<String, String>,
    /// The topics that have yet to copy up to the end of an erasure.
    behind: BTreeSet<String>,
    /// The topics with a parted partition that has yet to begin an order.
    lacking_orders: BTreeSet<String>,
}

/// What a pass knows before it registers the first topic.
struct Survey<'a> {
    from: Client,
    to: &'a Client,
    /// The destination has read its clock after this moment.
    clock: (Timestamp, Instant),
}

impl Erasures {
    /// Starts the passes of a running copier. They end when the set is dropped.
    pub(super) fn start(
        file: &MirrorFile,
        (settings, mode): (&Settings, &Mode),
        destination: Arc<DestinationCalls>,
        timeout: Duration,
    ) -> (Arc<Self>, JoinSet<()>) {
        let erasures = Arc::new(Self {
            file: file.clone(),
            source: Source::new(file.from.clone()),
            destination,
            timeout,
            topics: Mutex::default(),
            conditions: watch::Sender::default(),
            problem: watch::Sender::default(),
            begun: watch::Sender::default(),
            listed: watch::Sender::default(),
        });

        let mut task = JoinSet::new();
        if matches!(mode, Mode::Run | Mode::Promote(_)) {
            task.spawn(Arc::clone(&erasures).run(settings.round_interval));
        }
        (erasures, task)
    }

    /// Returns why the last pass has failed, unless the file has `erasures = false`.
    pub(super) fn problem(&self) -> Option<String> {
        let problem = self.problem.borrow().clone().filter(|_| self.file.erasures);
        problem.map(|why| format!("cannot repeat the source's erasures, which `erasures = false` accepts: {why}"))
    }

    /// Returns the partitions of the mirror that have begun an erasure since the last call.
    pub(super) fn take_begun(&self) -> BTreeSet<TopicPartition> {
        self.begun.send_replace(BTreeSet::new())
    }

    /// Notes what the state machine knows of each partition.
    pub(super) fn observe(&self, topics: &Topics) {
        self.conditions.send_replace(Conditions::of(topics));
    }

    /// Notes that a verdict holds all topics, although none is stored.
    pub(super) fn observe_verdict(&self, topics: &Topics) {
        self.conditions.send_replace(Conditions::of(topics).all_parted());
    }

    /// Makes one pass for a mirror that has parted, and fails unless that has begun all erasures.
    ///
    /// A topic may stay behind the source's lists, since it never copies up to the ends of the later erasures.
    pub(super) async fn repeat_in_parted(&self) -> Result<(), Failure> {
        let pass = self.pass().await?;
        if let Some(why) = pass.failures.into_values().next() {
            return Err(why.into());
        }
        match pass.lacking_orders.first() {
            Some(topic) => Err(format!("topic {topic} has not begun all of them").into()),
            None => Ok(()),
        }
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
        if self.file.erasures
            && let Some(why) = self.lack_of(&request.topics).await
        {
            let text = format!("it may lack erasures, which `erasures = false` in the file accepts: {why}");
            return Answer::Done(Err(Error::new(ErrorCode::InvalidRequest, text)));
        }

        let answer = self.destination.ask(Request::End(request)).await;
        // If this fails, the source still lists the mirror, only not as a promoted one.
        drop(tokio::time::timeout(FAREWELL_WITHIN, self.pass()).await);
        answer
    }

    /// Makes a pass, and returns why one of `topics` may still lack an erasure.
    async fn lack_of(&self, topics: &[String]) -> Option<String> {
        let mut pass = match self.pass().await {
            Ok(pass) => pass,
            Err(why) => return Some(why.to_string()),
        };
        for name in topics {
            if let Some(failure) = pass.failures.remove(name) {
                return Some(failure);
            }
            if pass.behind.contains(name) {
                return Some(format!("topic {name} has not caught up with them"));
            }
        }
        None
    }

    async fn run(self: Arc<Self>, interval: Duration) {
        let mirror = &self.file.name;
        loop {
            let (is_futile, problem) = match self.pass().await {
                Ok(pass) => (pass.is_kafka, pass.failures.into_values().next()),
                Err(why) => {
                    self.source.forget_client();
                    // Such a copier may reach only Kafka's port.
                    (!self.file.erasures, Some(why.to_string()))
                }
            };

            let earlier = self.problem.send_replace(problem.clone());
            if let Some(why) = problem.filter(|_| earlier.is_none()) {
                tracing::warn!(target: LOG_TARGET, mirror, "the source's erasures may miss this mirror: {why}");
            }
            tokio::time::sleep(if is_futile { interval * SELDOM } else { interval }).await;
        }
    }

    async fn pass(&self) -> Result<Pass, Failure> {
        let mut topics = self.topics.lock().await;
        let mut pass = Pass::default();

        let to = self.destination.client().await?;
        let asked_at = Instant::now();
        let request = pb::ListMirrorsRequest { name: self.file.name.clone(), with_partitions: false };
        let listed = to.mirrors().copying().list(request).await?;
        check_destination(&listed)?;
        let clock = (Timestamp::new(listed.clock_ms), asked_at);
        let mirrors = self.reports(to, listed);

        let present: BTreeSet<Pair> = mirrors.iter().map(pair).collect();
        topics.retain(|ids, _| present.contains(ids));
        if mirrors.is_empty() {
            return Ok(pass);
        }

        let cluster = self.source.cluster(&|name| self.file.topics.matches(name)).await?;
        let Some(from) = self.source.client(&cluster, self.timeout).await? else {
            return Ok(Pass { is_kafka: true, ..pass });
        };
        let survey = Survey { from, to, clock };
        for some in mirrors.chunks(TOPICS_PER_CALL) {
            self.exchange(&survey, some, &mut topics, &mut pass).await?;
        }
        Ok(pass)
    }

    /// Returns a report without progress for each mirror topic whose source the file selects.
    fn reports(&self, to: &Client, listed: pb::ListMirrorsResponse) -> Vec<pb::KnownMirror> {
        let mut reports = Vec::new();
        for topic in listed.mirrors.into_iter().flat_map(|mirror| mirror.topics) {
            let Some(origin) = topic.origin else { continue };
            let Some(source) = origin.source.filter(|source| self.file.topics.matches(&source.topic)) else { continue };
            reports.push(pb::KnownMirror {
                topic_id: source.topic_id,
                topic: source.topic,
                source_cluster_id: source.cluster_id,
                cluster_id: to.cluster_id(),
                mirror: origin.mirror,
                mirror_topic: topic.name,
                has_parted: has_parted(&self.conditions.borrow().of_topic(&topic.topic_id)),
                mirror_topic_id: topic.topic_id,
                repeats: self.file.erasures,
                is_promoted: origin.promoted_at_ms != 0,
                ..Default::default()
            });
        }
        reports
    }

    /// Registers `mirrors`, does what the source answers, and reports the progress.
    ///
    /// The first call has no progress, since the source may have gone back to indexes that the last pass counted as done.
    async fn exchange(
        &self,
        survey: &Survey<'_>,
        mirrors: &[pb::KnownMirror],
        topics: &mut BTreeMap<Pair, TopicErasures>,
        pass: &mut Pass,
    ) -> flowstone_client::Result<()> {
        let copying = survey.from.mirrors().copying();
        let response = copying.register(pb::RegisterMirrorRequest { topics: mirrors.to_vec() }).await?;
        let (read, asked_at) = survey.clock;
        let answered_by = read.after(asked_at.elapsed());

        let mut reports = Vec::new();
        for (mirror, source) in mirrors.iter().zip(response.topics) {
            let sides =
                Sides { from: &survey.from, to: survey.to, mirror, conditions: &self.conditions, begun: &self.begun };
            let followed = topics.entry(pair(mirror)).or_default().follow(sides, &source, answered_by).await;
            if !mirror.is_promoted {
                pass.note(&mirror.mirror_topic, &followed);
            }
            if followed.report != *mirror {
                reports.push(followed.report);
            }
        }

        if !reports.is_empty() {
            copying.register(pb::RegisterMirrorRequest { topics: reports }).await?;
        }
        Ok(())
    }
}

impl Pass {
    fn note(&mut self, topic: &str, followed: &Followed) {
        if followed.is_behind {
            self.behind.insert(topic.to_owned());
        }
        if followed.lacks_order {
            self.lacking_orders.insert(topic.to_owned());
        }
        if let Some(why) = &followed.failure {
            self.failures.insert(topic.to_owned(), format!("topic {topic}: {why}"));
        }
    }
}

fn pair(mirror: &pb::KnownMirror) -> Pair {
    (mirror.topic_id.clone(), mirror.mirror_topic_id.clone())
}
