//! The calls that a mirror's source answers: `RegisterMirror`, `ForgetMirror` and `ReadErasures`.

use std::collections::BTreeSet;

use flowstone_archive::erasures::{history, show_erasure};
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::metadata::commands::{MetadataCommand, MirrorCommand};
use flowstone_coordination::metadata::known_mirrors::KnownMirrors;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{ClusterId, Error, TopicId, TopicName, pb};
use flowstone_storage::{Erasure, ErasureChange, Erasures};

use crate::broker_calls::{ForgetMirrors, RegisterMirrors};
use crate::replicas::Answers;
use crate::{Answer, Copies, invalid, topic};

/// Maximum number of topics in a request.
const TOPICS_MAX: usize = 1_000;
/// Number of mirrors in one command to the controller.
const MIRRORS_PER_COMMAND: usize = 50;

pub fn register<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::RegisterMirrorRequest,
) -> Answer<'a, pb::RegisterMirrorResponse> {
    Box::pin(async move {
        if request.topics.len() > TOPICS_MAX {
            return Err(invalid(format!("a request has at most {TOPICS_MAX} topics; send several")));
        }
        let (table, mut checked, mut news) = (copies.table().await?, Vec::new(), Vec::new());
        for mirror in request.topics {
            let topic = check(&table, caller, &mirror);
            let mirror = pb::KnownMirror { reported_by: caller.principal().to_owned(), ..mirror };
            news.extend(topic.as_ref().ok().and_then(|topic| table.known_mirrors().news_in(topic.id, mirror)));
            checked.push(topic);
        }
        for topics in news.chunks(MIRRORS_PER_COMMAND) {
            call_controller(&copies.node, &RegisterMirrors(pb::RegisterMirrorRequest { topics: topics.to_vec() }))
                .await?;
        }
        let topics: Vec<&Topic> = checked.iter().flatten().copied().collect();
        let answers = copies.ask(&topics, Vec::new()).await;
        let topics = checked.into_iter().map(|topic| match topic {
            Ok(topic) => latest(topic, &answers),
            Err(error) => pb::RegisteredMirror { partitions: Vec::new(), problem: error.message },
        });
        Ok(pb::RegisterMirrorResponse { topics: topics.collect() })
    })
}

fn check<'a>(table: &'a MetadataTable, caller: &Caller, mirror: &pb::KnownMirror) -> Result<&'a Topic, Error> {
    let topic = topic(table, caller, Operation::Read, &mirror.topic_id)?;
    let is_valid = [&mirror.mirror, &mirror.mirror_topic].iter().all(|name| TopicName::new(name.as_str()).is_ok())
        && mirror.cluster_id.parse::<ClusterId>().is_ok()
        && TopicId::from_slice(&mirror.mirror_topic_id).is_some()
        && mirror.partitions.len() <= topic.partitions.len();
    if !is_valid {
        return Err(invalid("a name, an id or a partition is malformed; send them as the destination lists them"));
    }
    let others = table.known_mirrors().of(topic.id).filter(|it| it.mirror_topic_id != mirror.mirror_topic_id);
    match others.count() {
        count @ KnownMirrors::PER_TOPIC_MAX.. => Err(invalid(format!(
            "the source knows {count} mirrors of the topic, which is its limit; run `flowstone mirror forget` there"
        ))),
        _ => Ok(topic),
    }
}

fn latest(topic: &Topic, answers: &Answers) -> pb::RegisteredMirror {
    let mut found = pb::RegisteredMirror::default();
    for (tp, _) in topic.entries() {
        match answers.latest(tp) {
            None => found.problem = format!("partition {} has no leader at the source", tp.partition),
            Some(it) if it.last_index == 0 => {}
            Some(it) => {
                found.partitions.push(pb::LatestErasure {
                    partition: it.partition,
                    history: it.history,
                    index: it.last_index,
                });
            }
        }
    }
    found
}

pub fn forget<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::ForgetMirrorRequest,
) -> Answer<'a, pb::ForgetMirrorResponse> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        let (table, mut topics, mut mirrors) = (copies.table().await?, BTreeSet::new(), Vec::new());
        let wanted: BTreeSet<&String> = request.topics.iter().collect();
        for topic in table.topics().filter(|topic| wanted.is_empty() || wanted.contains(&topic.name)) {
            for mirror in table.known_mirrors().of(topic.id).filter(|it| it.mirror == request.mirror) {
                if request.cluster_id.is_empty() || request.cluster_id == mirror.cluster_id {
                    topics.insert(topic.name.clone());
                    mirrors.push(pb::KnownMirror { partitions: Vec::new(), ..mirror.clone() });
                }
            }
        }
        let clusters: BTreeSet<&str> = mirrors.iter().map(|mirror| mirror.cluster_id.as_str()).collect();
        if clusters.len() > 1 {
            let clusters = Vec::from_iter(clusters).join(", ");
            return Err(invalid(format!(
                "the clusters {clusters} have a mirror of that name; choose one with `--cluster`"
            )));
        }
        if !request.validate_only {
            for topics in mirrors.chunks(MIRRORS_PER_COMMAND) {
                call_controller(&copies.node, &ForgetMirrors(pb::RegisterMirrorRequest { topics: topics.to_vec() }))
                    .await?;
            }
        }
        Ok(pb::ForgetMirrorResponse { topics: topics.into_iter().collect() })
    })
}

impl Runs<RegisterMirrors> for Copies {
    fn run<'a>(&'a self, _caller: &'a Caller, call: RegisterMirrors) -> Running<'a, RegisterMirrors> {
        Box::pin(self.decide(MirrorCommand::Register(call.0.topics)))
    }
}

impl Runs<ForgetMirrors> for Copies {
    fn run<'a>(&'a self, _caller: &'a Caller, call: ForgetMirrors) -> Running<'a, ForgetMirrors> {
        Box::pin(self.decide(MirrorCommand::Forget(call.0.topics)))
    }
}

impl Copies {
    async fn decide(&self, command: MirrorCommand) -> Result<(), Error> {
        self.node.control.command(MetadataCommand::Mirror(command)).await.map(drop)
    }
}

pub fn read<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::ReadErasuresRequest,
) -> Answer<'a, pb::ReadErasuresResponse> {
    Box::pin(async move {
        let partition = find(&copies.node, caller, Operation::Read, parse_tp(&request.topic_id, request.partition)?)?;
        copies.check_level()?;
        confirm_leadership(&copies.node, &partition).await?;
        let (history, erasures) = (history(partition.replica.status().term), partition.replica.erasures());
        tokio::task::spawn_blocking(move || page(&erasures, history, &request))
            .await
            .map_err(|_| Error::shutting_down())
    })
}

fn page(erasures: &Erasures, history: u64, request: &pb::ReadErasuresRequest) -> pb::ReadErasuresResponse {
    let after = (request.from_index, &request.after_hash[..]);
    let mut page: Vec<&Erasure> = erasures.all().iter().filter(|it| (it.index.get(), &it.key.0[..]) > after).collect();
    let has_more = page.len() > ErasureChange::KEYS_MAX;
    if has_more {
        page.select_nth_unstable_by_key(ErasureChange::KEYS_MAX, |it| (it.index, it.key));
        page.truncate(ErasureChange::KEYS_MAX);
    }
    page.sort_unstable_by_key(|it| (it.index, it.key));
    let latest = pb::LatestErasure { partition: request.partition, history, index: erasures.last_index().get() };
    pb::ReadErasuresResponse { erasures: page.into_iter().map(show_erasure).collect(), has_more, latest: Some(latest) }
}
