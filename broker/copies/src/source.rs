//! The calls that a mirror's source answers: `RegisterMirror`, `ForgetMirror` and `ReadErasures`.

use std::collections::BTreeSet;

use flowstone_archive::erasures::{history, show_erasure};
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call_controller;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::metadata::commands::MirrorCommand;
use flowstone_coordination::metadata::known_mirrors::KnownMirrors;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{ClusterId, Error, TopicId, TopicName, pb};
use flowstone_storage::{Erasure, ErasureChange, Erasures};

use crate::broker_calls::{ForgetMirrors, RegisterMirrors};
use crate::kinship::continues;
use crate::replicas::Answers;
use crate::{Answer, Copies, id_bytes, invalid, orders, unknown_topic};

/// Maximum number of topics in a request.
const TOPICS_MAX: usize = 1_000;
/// Number of mirrors in one command to the controller.
const MIRRORS_PER_COMMAND: usize = 50;
/// Number of mirrors of deleted topics from which on no unknown topic is taken. Any reader can make one up.
const ORPHANS_MAX: usize = 100_000;

/// A checked report about one mirror topic.
struct Registration<'a> {
    /// The copied topic.
    topic: TopicId,
    report: pb::KnownMirror,
    /// The living topic whose lists of erasures hold for the mirror.
    living: Option<&'a Topic>,
}

pub fn register<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::RegisterMirrorRequest,
) -> Answer<'a, pb::RegisterMirrorResponse> {
    Box::pin(async move {
        if request.topics.len() > TOPICS_MAX {
            return Err(invalid(format!("a request has at most {TOPICS_MAX} topics; send several")));
        }
        let table = copies.table().await?;
        let checked: Vec<_> = request.topics.into_iter().map(|report| check(&table, caller, report)).collect();

        let mut news = Vec::new();
        let mut living = Vec::new();
        for registration in checked.iter().flatten() {
            news.extend(table.known_mirrors().news_in(registration.topic, registration.report.clone()));
            living.extend(registration.living);
        }
        for some in news.chunks(MIRRORS_PER_COMMAND) {
            let call = RegisterMirrors(pb::RegisterMirrorRequest { topics: some.to_vec() });
            call_controller(&copies.node, &call).await?;
        }

        // The replicas are asked after the metadata was read, so they have the erasures of all listed orders.
        let answers = copies.ask(&living, Vec::new()).await;
        let topics = checked.into_iter().map(|registration| match registration {
            Ok(registration) => copies.registered(&table, &registration, &answers),
            Err(error) => pb::RegisteredMirror { problem: error.message, ..Default::default() },
        });
        Ok(pb::RegisterMirrorResponse { topics: topics.collect(), has_orders: true })
    })
}

fn check<'a>(
    table: &'a MetadataTable,
    caller: &Caller,
    mut report: pb::KnownMirror,
) -> Result<Registration<'a>, Error> {
    let topic = parse_tp(&report.topic_id, 0)?.topic;
    let name = match orders::known_name(table, topic) {
        Some(name) => name.to_owned(),
        None if takes_unknown(table, topic, &report) => report.topic.clone(),
        None => return Err(unknown_topic(topic)),
    };
    caller.check(Operation::Read, Resource::Topic(&name))?;

    let partitions = table.topic(topic).map(|living| living.partitions.len());
    if partitions.is_none() {
        // This progress counts in the indexes of another topic, if any.
        report.partitions.clear();
    }
    if !is_well_formed(&report) || report.partitions.len() > partitions.unwrap_or(0) {
        return Err(invalid("a name, an id or a partition is malformed; send them as the destination lists them"));
    }
    check_room(table, topic, &report)?;

    report.reported_by = caller.principal().to_owned();
    report.topic = name;

    let living = successor(table, topic).filter(|living| caller.may(Operation::Read, Resource::Topic(&living.name)));
    Ok(Registration { topic, report, living })
}

/// Returns whether the cluster may once have had `topic`, although it knows nothing of it. An older disk or a backup
/// lacks the later topics. A copier that has reached an unrelated cluster must not take orders from it.
fn takes_unknown(table: &MetadataTable, topic: TopicId, report: &pb::KnownMirror) -> bool {
    let Ok(source) = report.source_cluster_id.parse::<ClusterId>() else { return false };
    let restored_from = table.archive().restore().map(|restore| restore.hold.backup.cluster);
    let is_related =
        table.cluster_id() == Some(source) || restored_from == Some(source) || successor(table, topic).is_some();

    is_related && TopicName::new(report.topic.as_str()).is_ok() && table.orphaned_mirrors().count() < ORPHANS_MAX
}

/// Returns `topic` if it lives, and otherwise a topic that was restored from it.
fn successor(table: &MetadataTable, topic: TopicId) -> Option<&Topic> {
    let living = table.topic(topic).or_else(|| table.topics().find(|other| continues(other, topic)));
    living.map(|living| &**living)
}

fn is_well_formed(report: &pb::KnownMirror) -> bool {
    TopicName::new(report.mirror.as_str()).is_ok()
        && TopicName::new(report.mirror_topic.as_str()).is_ok()
        && report.cluster_id.parse::<ClusterId>().is_ok()
        && TopicId::from_slice(&report.mirror_topic_id).is_some()
}

fn check_room(table: &MetadataTable, topic: TopicId, report: &pb::KnownMirror) -> Result<(), Error> {
    let others = table.known_mirrors().of(topic).filter(|other| other.mirror_topic_id != report.mirror_topic_id);
    let count = others.count();
    if count < KnownMirrors::PER_TOPIC_MAX {
        return Ok(());
    }
    Err(invalid(format!(
        "the source knows {count} mirrors of the topic, which is its limit; run `flowstone mirror forget` there"
    )))
}

impl Copies {
    /// Tells a copier which erasures and orders there are for one mirror topic.
    fn registered(
        &self,
        table: &MetadataTable,
        registration: &Registration<'_>,
        answers: &Answers,
    ) -> pb::RegisteredMirror {
        let stored = table.known_mirrors().get(registration.topic, &registration.report.mirror_topic_id);
        let gone_to = stored.map_or(0, |stored| stored.orders_gone_to);
        let mut registered = pb::RegisteredMirror {
            orders: orders::listed(table, registration.topic, gone_to, self.node.clock.stamp()),
            orders_records_to: stored.map_or(0, |stored| stored.orders_records_to),
            ..Default::default()
        };

        let Some(living) = registration.living else { return registered };
        registered.topic.clone_from(&living.name);
        registered.topic_id = id_bytes(living.id);
        for (tp, _) in living.entries() {
            match answers.latest(tp) {
                None => registered.problem = format!("partition {} has no leader at the source", tp.partition),
                Some(replica) if replica.last_index == 0 => {}
                Some(replica) => registered.partitions.push(pb::LatestErasure {
                    partition: replica.partition,
                    history: replica.history,
                    index: replica.last_index,
                }),
            }
        }
        registered
    }
}

pub fn forget<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::ForgetMirrorRequest,
) -> Answer<'a, pb::ForgetMirrorResponse> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        let table = copies.table().await?;
        let wanted: BTreeSet<&str> = request.topics.iter().map(String::as_str).collect();

        let mut names = BTreeSet::new();
        let mut mirrors = Vec::new();
        for (topic, mirror) in table.known_mirrors().all() {
            let name = table.topic(topic).map_or(table.copied_name(topic, mirror), |living| living.name.as_str());
            let is_selected = mirror.mirror == request.mirror
                && (request.cluster_id.is_empty() || request.cluster_id == mirror.cluster_id)
                && (wanted.is_empty() || wanted.contains(name));
            if is_selected {
                names.insert(name.to_owned());
                mirrors.push(pb::KnownMirror { partitions: Vec::new(), ..mirror.clone() });
            }
        }
        check_one_cluster(&mirrors)?;

        if !request.validate_only {
            for some in mirrors.chunks(MIRRORS_PER_COMMAND) {
                let call = ForgetMirrors(pb::RegisterMirrorRequest { topics: some.to_vec() });
                call_controller(&copies.node, &call).await?;
            }
        }
        Ok(pb::ForgetMirrorResponse { topics: Vec::from_iter(names) })
    })
}

fn check_one_cluster(mirrors: &[pb::KnownMirror]) -> Result<(), Error> {
    let clusters: BTreeSet<&str> = mirrors.iter().map(|mirror| mirror.cluster_id.as_str()).collect();
    if clusters.len() <= 1 {
        return Ok(());
    }
    let clusters = Vec::from_iter(clusters).join(", ");
    Err(invalid(format!("the clusters {clusters} have a mirror of that name; choose one with `--cluster`")))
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

pub fn read<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::ReadErasuresRequest,
) -> Answer<'a, pb::ReadErasuresResponse> {
    Box::pin(async move {
        let tp = parse_tp(&request.topic_id, request.partition)?;
        let partition = find(&copies.node, caller, Operation::Read, tp)?;
        confirm_leadership(&copies.node, &partition).await?;

        let history = history(partition.replica.status().term);
        let erasures = partition.replica.erasures();
        let paging = tokio::task::spawn_blocking(move || page(&erasures, history, &request));
        paging.await.map_err(|_| Error::shutting_down())
    })
}

/// The list is sorted by key and may have millions of erasures, so only those of the page are sorted by index.
fn page(erasures: &Erasures, history: u64, request: &pb::ReadErasuresRequest) -> pb::ReadErasuresResponse {
    let after = (request.from_index, &request.after_hash[..]);
    let is_later = |erasure: &&Erasure| (erasure.index.get(), &erasure.key.0[..]) > after;
    let mut page: Vec<&Erasure> = erasures.all().iter().filter(is_later).collect();

    let has_more = page.len() > ErasureChange::KEYS_MAX;
    if has_more {
        page.select_nth_unstable_by_key(ErasureChange::KEYS_MAX, |erasure| (erasure.index, erasure.key));
        page.truncate(ErasureChange::KEYS_MAX);
    }
    page.sort_unstable_by_key(|erasure| (erasure.index, erasure.key));

    let latest = pb::LatestErasure { partition: request.partition, history, index: erasures.last_index().get() };
    pb::ReadErasuresResponse { erasures: page.into_iter().map(show_erasure).collect(), has_more, latest: Some(latest) }
}
