//! Creates mirror topics, changes their sources, promotes them, and freezes topics.

use std::fmt::Arguments;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::admin::creation::{Created, wait_for_leaders};
use flowstone_broker_node::admin::describe::well_named;
use flowstone_broker_node::admin::odd_answer;
use flowstone_broker_node::admin::topics::{entries, fresh_id, refuse_given};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_coordination::metadata::commands::{CreateTopic, MetadataReply, MirrorCommand, unknown_topic_id};
use flowstone_coordination::metadata::mirror::MirrorSource;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::future::BoxFuture;

use crate::broker_calls::{ChangeMirrorSource, CreateMirrorTopic, EndMirror, FreezeTopics};
use crate::{COPIER, Mirrors, check_copier, invalid, look_up, parse_id, source_ends, status, writers};

/// Maximum number of topics that one call promotes or freezes.
const TOPICS_MAX: usize = 1_000;
/// Maximum time for which the answer about a new topic waits for its leaders.
const LEADERS_MAX: Duration = Duration::from_secs(5);

pub fn create<'a>(
    mirrors: &'a Mirrors,
    caller: &'a Caller,
    request: pb::CreateMirrorTopicRequest,
) -> BoxFuture<'a, Result<pb::CreateMirrorTopicResponse, Error>> {
    Box::pin(async move {
        well_named(&request.name)?;
        caller.check_change(Operation::Create, Resource::Topic(&request.name), &request)?;
        let is_reversal = !request.frozen_topic_id.is_empty();
        if is_reversal {
            check_copier(caller, &request.name)?;
        }
        refuse_given(&request.name, request.configs.iter().map(|entry| &entry.key))?;
        mirrors.node.table.with(|table| check_may_join(table, caller, &request))?;
        check_may_pass_limits(mirrors, caller, &request.name)?;
        let reversed = Vec::from_iter((is_reversal && !request.validate_only).then(|| request.name.clone()));
        // The freeze must be in each log before the topic becomes a mirror.
        if !reversed.is_empty() {
            writers::settle(&mirrors.node, &reversed).await?;
        }
        let response = mirrors.at_controller(&CreateMirrorTopic(request.clone())).await?;
        if !reversed.is_empty() {
            writers::settle(&mirrors.node, &reversed).await?;
        } else if let Some(topic) = response.topic.as_ref().filter(|_| !request.validate_only) {
            let created = Created { id: parse_id(&topic.topic_id)?, partitions: topic.partition_count as usize };
            wait_for_leaders(&mirrors.node, vec![created], LEADERS_MAX).await;
        }
        Ok(response)
    })
}

/// No limit or rule of a space refuses a mirror topic. So it takes more than owning the space to make one there.
fn check_may_pass_limits(mirrors: &Mirrors, caller: &Caller, name: &str) -> Result<(), Error> {
    let space = mirrors.node.table.with(|table| {
        let is_new = table.topic_named(name).is_none_or(|topic| topic.live_mirror().is_none());
        table.space_of_topic(name).filter(|_| is_new).cloned()
    });
    let Some(space) = space.filter(|space| space.limits != pb::SpaceLimits::default() || !space.rules.is_empty())
    else {
        return Ok(());
    };
    caller.check(Operation::Create, Resource::Cluster).map_err(|mut denial| {
        denial.message =
            format!("a mirror topic is exempt from the limits of space `{}`, and {}", space.name, denial.message);
        denial
    })
}

/// Checks that a caller who adds a topic to an existing mirror is a copier of one of its topics. The new topic counts
/// for the mirror's recovery point and alerts, and lets its writers report in the mirror's name.
fn check_may_join(table: &MetadataTable, caller: &Caller, request: &pb::CreateMirrorTopicRequest) -> Result<(), Error> {
    let is_part = |topic: &Topic| topic.live_mirror().is_some_and(|mirror| mirror.name == request.mirror);
    let may_copy = |name: &str| COPIER.into_iter().all(|operation| caller.may(operation, Resource::Topic(name)));
    let mut parts = table.topics().filter(|topic| is_part(topic)).peekable();
    if parts.peek().is_none() || parts.any(|topic| topic.name == request.name || may_copy(&topic.name)) {
        return Ok(());
    }
    let text = format!(
        "mirror `{}` exists, and this user has the permissions write and alter on none of its topics; give the new \
         mirror another `name`, or grant them with `flowstone acl allow USER write alter --topic TOPIC`, which lets \
         the user write to that topic, freeze it, and end its mirroring",
        request.mirror
    );
    Err(Error::new(ErrorCode::PermissionDenied, text))
}

impl Runs<CreateMirrorTopic> for Mirrors {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        CreateMirrorTopic(request): CreateMirrorTopic,
    ) -> Running<'a, CreateMirrorTopic> {
        Box::pin(async move {
            let frozen =
                (!request.frozen_topic_id.is_empty()).then(|| parse_id(&request.frozen_topic_id)).transpose()?;
            let topic = CreateTopic {
                name: request.name,
                partitions: request.partitions,
                replication_factor: request.replication_factor,
                configs: entries(request.configs),
                topic_id: frozen.unwrap_or_else(fresh_id),
                seed: rand::random(),
                validate_only: request.validate_only,
            };
            let mirror = request.mirror;
            let source = parse_source(request.source)?;
            let command = match frozen {
                Some(_) => MirrorCommand::Reverse { topic, mirror, source },
                None => MirrorCommand::Create { topic, mirror, source, awaits_queues: request.awaits_queues },
            };
            let MetadataReply::Topic(topic) = self.decide(command).await? else { return Err(odd_answer()) };
            let heard = self.heard();
            let topic = self.node.table.with(|table| status::of_topic(table, &heard, &topic, false));
            Ok(pb::CreateMirrorTopicResponse { topic })
        })
    }
}

pub fn change_source<'a>(
    mirrors: &'a Mirrors,
    caller: &'a Caller,
    request: pb::ChangeMirrorSourceRequest,
) -> BoxFuture<'a, Result<pb::ChangeMirrorSourceResponse, Error>> {
    Box::pin(async move {
        let id = parse_id(&request.topic_id)?;
        look_up(&mirrors.node, &mut [&request.topic_id].into_iter()).await;
        let topic = mirrors.node.table.with(|table| table.topic(id).cloned()).ok_or_else(|| unknown_topic_id(id))?;
        check_copier(caller, &topic.name)?;
        caller.check_change(Operation::Alter, Resource::Topic(&topic.name), &request)?;
        mirrors.at_controller(&ChangeMirrorSource(request)).await
    })
}

impl Runs<ChangeMirrorSource> for Mirrors {
    fn run<'a>(
        &'a self,
        _caller: &'a Caller,
        ChangeMirrorSource(request): ChangeMirrorSource,
    ) -> Running<'a, ChangeMirrorSource> {
        Box::pin(async move {
            let topic = parse_id(&request.topic_id)?;
            let from = parse_source(request.from)?;
            let to = parse_source(request.to)?;
            self.decide(MirrorCommand::ChangeSource { topic, from, to }).await?;
            Ok(pb::ChangeMirrorSourceResponse {})
        })
    }
}

pub fn end<'a>(
    mirrors: &'a Mirrors,
    caller: &'a Caller,
    request: pb::EndMirrorRequest,
) -> BoxFuture<'a, Result<pb::EndMirrorResponse, Error>> {
    Box::pin(async move {
        let pb::EndMirrorRequest { mirror, topics, validate_only } = &request;
        well_named(mirror).map_err(|_| invalid("no mirror has such a name; see `flowstone mirror list`"))?;
        check_all(caller, topics, format_args!("EndMirror {{ mirror: {mirror:?}, validate_only: {validate_only} }}"))?;
        let response = mirrors.at_controller(&EndMirror(request.clone())).await?;
        if !validate_only {
            tracing::info!(%mirror, topics = topics.len(), by = %caller, "promoted mirror topics");
            writers::settle(&mirrors.node, topics).await?;
        }
        Ok(response)
    })
}

impl Runs<EndMirror> for Mirrors {
    fn run<'a>(&'a self, _caller: &'a Caller, EndMirror(request): EndMirror) -> Running<'a, EndMirror> {
        Box::pin(async move {
            let pb::EndMirrorRequest { mirror, topics, validate_only } = request;
            if !validate_only {
                source_ends::store(self, &mirror, &topics).await?;
            }
            self.decide(MirrorCommand::End { mirror, topics, validate_only }).await?;
            Ok(pb::EndMirrorResponse {})
        })
    }
}

pub fn freeze<'a>(
    mirrors: &'a Mirrors,
    caller: &'a Caller,
    request: pb::FreezeTopicsRequest,
) -> BoxFuture<'a, Result<pb::FreezeTopicsResponse, Error>> {
    Box::pin(async move {
        let pb::FreezeTopicsRequest { topics, undo, validate_only } = &request;
        check_all(caller, topics, format_args!("FreezeTopics {{ undo: {undo}, validate_only: {validate_only} }}"))?;
        let response = mirrors.at_controller(&FreezeTopics(request.clone())).await?;
        if !validate_only {
            tracing::info!(topics = topics.len(), by = %caller, "{} topics", if *undo { "unfroze" } else { "froze" });
            writers::settle(&mirrors.node, topics).await?;
        }
        Ok(response)
    })
}

impl Runs<FreezeTopics> for Mirrors {
    fn run<'a>(&'a self, _caller: &'a Caller, FreezeTopics(request): FreezeTopics) -> Running<'a, FreezeTopics> {
        Box::pin(async move {
            let pb::FreezeTopicsRequest { topics, undo, validate_only } = request;
            self.decide(MirrorCommand::Freeze { topics, undo, validate_only }).await?;
            Ok(pb::FreezeTopicsResponse {})
        })
    }
}

/// Checks that the caller may alter all `topics`. Only then writes the change `what` of each to the audit log.
fn check_all(caller: &Caller, topics: &[String], what: Arguments<'_>) -> Result<(), Error> {
    if !(1..=TOPICS_MAX).contains(&topics.len()) {
        return Err(invalid(format!("the request names {} topics; name 1 to {TOPICS_MAX}", topics.len())));
    }
    for topic in topics {
        well_named(topic)?;
        caller.check(Operation::Alter, Resource::Topic(topic))?;
    }
    topics.iter().try_for_each(|topic| caller.check_change(Operation::Alter, Resource::Topic(topic), &what))
}

fn parse_source(source: Option<pb::MirrorSource>) -> Result<MirrorSource, Error> {
    let source = source.ok_or_else(|| invalid("the request names no source; send its cluster, topic and topic id"))?;
    Ok(MirrorSource { topic_id: parse_id(&source.topic_id)?, cluster: source.cluster_id, topic: source.topic })
}
