//! Commands about mirror topics and frozen topics. Each of them may be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{
    CopiedEnd, CopiedEndsStored, LostRangesChanged, MirrorBegan, MirrorEnded, MirrorReported, MirrorSourceChanged,
    TopicFrozen,
};
use flowstone_protocol::lost::{LossCause, LostRange};
use flowstone_protocol::pb::{ErasureOrder, KnownMirror, MirrorHistory};
use flowstone_protocol::{ControlFormat, Error, ErrorCode, Offset, Timestamp, TopicId, TopicName, TopicPartition};

use super::super::mirror::{Mirror, MirrorProgress, MirrorSource};
use super::super::records::{show_created, show_lost, show_topic};
use super::super::skipped;
use super::super::table::{MetadataTable, Topic};
use super::super::usage::Usage;
use super::known_mirrors::{forget, order, register};
use super::schemas::is_promotion_a_loss;
use super::topics::{alter, planned, user_topic};
use super::{AlterTopic, CreateTopic, Decided, MetadataReply, unknown_partition, unknown_topic_id};

/// Maximum length of a source's cluster id, and of its topic's name.
const SOURCE_BYTES_MAX: usize = 249;

/// A change of mirror topics or frozen topics.
#[derive(Clone, Debug)]
pub enum MirrorCommand {
    /// Creates a mirror topic, unless it exists with this mirror and source. The reply is [`MetadataReply::Topic`].
    Create { topic: CreateTopic, mirror: String, source: MirrorSource, awaits_queues: bool },
    /// Like `Create`, but makes the frozen topic with the id `topic.topic_id` the mirror topic.
    Reverse { topic: CreateTopic, mirror: String, source: MirrorSource },
    /// Changes a topic for the copier of `mirror`, even if it is protected. The reply is [`MetadataReply::Topic`].
    Follow { change: AlterTopic, mirror: String },
    /// Lets a mirror topic continue from a topic that was restored from its source.
    ChangeSource { topic: TopicId, from: MirrorSource, to: MirrorSource },
    /// Stores a copier's report, if a partition has changed or the stored times are old. Skips promoted topics.
    Report(Vec<(TopicId, MirrorProgress)>),
    /// Replaces what a mirror knows of its source's history, if `history` has the next revision.
    History { mirror: String, history: Box<MirrorHistory> },
    /// Promotes topics of a mirror.
    End { mirror: String, topics: Vec<String>, validate_only: bool },
    /// Stores where the copied records of promoted partitions end. Skips those whose ends are known.
    StoreEnds(Vec<PromotedEnd>),
    /// Makes topics read-only, or with `undo` writable again.
    Freeze { topics: Vec<String>, undo: bool, validate_only: bool },
    /// At a source: stores that these mirrors exist, and how far they have erased.
    Register(Vec<KnownMirror>),
    /// At a source: orders the mirrors of some topics to erase keys.
    Order(ErasureOrder),
    /// At a source: forgets these mirrors.
    Forget(Vec<KnownMirror>),
}

/// Where the copied records of a promoted partition end, as its leader has read it in the log.
#[derive(Clone, Copy, Debug)]
pub struct PromotedEnd {
    pub tp: TopicPartition,
    /// The log's last change of writers.
    pub writers_version: u64,
    pub offset: Offset,
}

pub(super) fn decide(
    table: &MetadataTable,
    usage: &Usage,
    command: MirrorCommand,
    now: Timestamp,
) -> Result<Decided, Error> {
    let (records, validate_only) = match command {
        MirrorCommand::Create { topic, mirror, source, awaits_queues } => {
            return create(table, usage, topic, mirror, source, awaits_queues, now);
        }
        MirrorCommand::Reverse { topic, mirror, source } => return reverse(table, &topic, mirror, source, now),
        MirrorCommand::Follow { change, mirror } => return alter(table, usage, change, &mirror),
        MirrorCommand::ChangeSource { topic, from, to } => (change_source(table, topic, &from, &to)?, false),
        MirrorCommand::History { mirror, history } => (table.next_mirror_history(mirror, *history)?, false),
        MirrorCommand::Report(reports) => (report(table, reports), false),
        MirrorCommand::End { mirror, topics, validate_only } => (end(table, &mirror, topics, now)?, validate_only),
        MirrorCommand::StoreEnds(ends) => (store_ends(table, &ends), false),
        MirrorCommand::Freeze { topics, undo, validate_only } => (freeze(table, topics, !undo, now)?, validate_only),
        MirrorCommand::Register(reports) => (register(table, reports, now), false),
        MirrorCommand::Order(erasure) => (order(table, erasure, now)?, false),
        MirrorCommand::Forget(mirrors) => (forget(&mirrors), false),
    };
    Ok((if validate_only { Vec::new() } else { records }, MetadataReply::Done))
}

/// Returns the topic of `tp`, if a copier may store a group's offset of that partition.
///
/// # Errors
/// `NOT_A_MIRROR` if the topic is promoted or an ordinary one; `UNKNOWN_TOPIC` or `UNKNOWN_PARTITION`.
pub fn copy_target(table: &MetadataTable, tp: TopicPartition) -> Result<&Arc<Topic>, Error> {
    let topic = table.topic(tp.topic).ok_or_else(|| unknown_topic_id(tp.topic))?;
    topic.live_mirror().ok_or_else(|| not_a_mirror(topic))?;
    topic.partition(tp.partition).ok_or_else(|| unknown_partition(topic, tp.partition.get()))?;
    Ok(topic)
}

fn not_a_mirror(topic: &Topic) -> Error {
    let name = &topic.name;
    let text = match &topic.mirror {
        Some(mirror) => format!(
            "topic `{name}` was promoted, so mirror `{}` copies nothing into it any more; to copy it again, delete it",
            mirror.name
        ),
        None => format!("topic `{name}` is no mirror topic; `flowstone mirror list` shows the mirrors"),
    };
    Error::new(ErrorCode::NotAMirror, text).with_topic(name.as_str())
}

fn check_source(source: &MirrorSource) -> Result<(), Error> {
    let is_valid = |text: &str| (1..=SOURCE_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control);
    if is_valid(&source.cluster) && is_valid(&source.topic) {
        return Ok(());
    }
    let text = format!(
        "a source's cluster id and topic name have 1 to {SOURCE_BYTES_MAX} bytes and no control characters; send both \
         as the source reports them"
    );
    Err(Error::new(ErrorCode::InvalidRequest, text))
}

fn create(
    table: &MetadataTable,
    usage: &Usage,
    create: CreateTopic,
    name: String,
    source: MirrorSource,
    awaits_queues: bool,
    now: Timestamp,
) -> Result<Decided, Error> {
    check_names(&name, &source)?;
    if let Some(existing) = table.topic_named(&create.name).filter(|topic| !topic.internal) {
        check_same(existing, &name, &source)?;
        return Ok((Vec::new(), MetadataReply::Topic(Arc::clone(existing))));
    }
    check_siblings(table, &name, &source).map_err(|error| error.with_topic(create.name.as_str()))?;
    let validate_only = create.validate_only;
    let mirror = Mirror { awaits_queues, ..Mirror::new(name, source, now) };
    // An election must not take an offset, since all offsets belong to the source.
    let control_format = ControlFormat::WithoutOffset;
    let topic = Topic { mirror: Some(Arc::new(mirror)), control_format, ..planned(table, usage, create, None)? };
    let records = if validate_only { Vec::new() } else { vec![show_created(&topic)] };
    Ok((records, MetadataReply::Topic(Arc::new(topic))))
}

fn reverse(
    table: &MetadataTable,
    wanted: &CreateTopic,
    name: String,
    source: MirrorSource,
    now: Timestamp,
) -> Result<Decided, Error> {
    check_names(&name, &source)?;
    let topic = user_topic(table, &wanted.name)?;
    let why = match topic.live_mirror() {
        _ if topic.id != wanted.topic_id => "is not the topic that was mirrored; delete it to copy it from the start",
        Some(_) => {
            check_same(topic, &name, &source)?;
            return Ok((Vec::new(), MetadataReply::Topic(Arc::clone(topic))));
        }
        None if topic.control_format != ControlFormat::WithoutOffset => {
            "has no dense offsets, so it cannot be a mirror; delete it to copy it from the start"
        }
        None if !topic.is_frozen => "still takes records; run `flowstone topic freeze` for it first",
        None => {
            check_siblings(table, &name, &source)?;
            let mirror = Mirror::new(name, source, now);
            let (topic_id, writers_version) = (show_topic(topic.id), topic.next_writers_version(now));
            let record = Kind::MirrorBegan(MirrorBegan { topic_id, mirror: Some(mirror.show()), writers_version });
            let changed = Topic { mirror: Some(Arc::new(mirror)), ..Topic::clone(topic) };
            return Ok((
                Vec::from_iter((!wanted.validate_only).then_some(record)),
                MetadataReply::Topic(Arc::new(changed)),
            ));
        }
    };
    Err(Error::new(ErrorCode::InvalidRequest, format!("topic `{}` {why}", topic.name)).with_topic(topic.name.as_str()))
}

fn check_names(mirror: &str, source: &MirrorSource) -> Result<(), Error> {
    if TopicName::new(mirror).is_err() {
        let text = "a mirror's name has 1 to 249 letters, digits, `.`, `_` and `-`; choose another one";
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    check_source(source)
}

/// Checks that the mirror `name` copies from the cluster of `source`, if it has topics.
pub(super) fn check_siblings(table: &MetadataTable, name: &str, source: &MirrorSource) -> Result<(), Error> {
    let siblings = table.topics().filter_map(|topic| topic.live_mirror()).filter(|mirror| mirror.name == name);
    let clusters: BTreeSet<&str> = siblings.map(|mirror| mirror.source.cluster.as_str()).collect();
    let Some(other) = clusters.first().filter(|_| !clusters.contains(source.cluster.as_str())) else { return Ok(()) };
    let text = format!(
        "mirror `{name}` copies from cluster {other}, not from {}; check the source's address, or give this mirror \
         another name",
        source.cluster
    );
    Err(Error::new(ErrorCode::InvalidRequest, text))
}

/// Checks that the topic `existing` is the mirror topic that a copier wants to create.
fn check_same(existing: &Topic, name: &str, source: &MirrorSource) -> Result<(), Error> {
    const PREFIX: &str = "set another `prefix` in the copier's file, or delete the topic";
    let why = match existing.mirror.as_deref() {
        None if existing.is_frozen => {
            format!(
                "is frozen; if the source was promoted from it, run `flowstone mirror reverse`, and otherwise {PREFIX}"
            )
        }
        None => format!("is no mirror topic; {PREFIX}"),
        Some(mirror) if mirror.name != name => format!("belongs to mirror `{}`; {PREFIX}", mirror.name),
        Some(mirror) if mirror.end.is_some() => return Err(not_a_mirror(existing)),
        Some(mirror) if mirror.source == *source => return Ok(()),
        Some(mirror) if (&mirror.source.cluster, &mirror.source.topic) == (&source.cluster, &source.topic) => {
            "copies an earlier topic of that name, which the source has deleted; to copy the new one, delete this topic"
                .to_owned()
        }
        Some(Mirror { source, .. }) => format!("copies `{}` of cluster {}; {PREFIX}", source.topic, source.cluster),
    };
    let text = format!("topic `{}` exists already and {why}", existing.name);
    Err(Error::new(ErrorCode::TopicAlreadyExists, text).with_topic(existing.name.as_str()))
}

fn change_source(
    table: &MetadataTable,
    id: TopicId,
    from: &MirrorSource,
    to: &MirrorSource,
) -> Result<Vec<Kind>, Error> {
    check_source(to)?;
    let topic = table.topic(id).ok_or_else(|| unknown_topic_id(id))?;
    let source = &topic.live_mirror().ok_or_else(|| not_a_mirror(topic))?.source;
    if source == to {
        return Ok(Vec::new());
    }
    if source != from {
        let text = format!("topic `{}` has another source by now; list the mirror again", topic.name);
        return Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.name.as_str()));
    }
    Ok(vec![Kind::MirrorSourceChanged(MirrorSourceChanged { topic_id: show_topic(id), source: Some(to.show()) })])
}

fn report(table: &MetadataTable, reports: Vec<(TopicId, MirrorProgress)>) -> Vec<Kind> {
    let (mut records, mut is_due) = (Vec::new(), false);
    for (id, mut report) in reports {
        let Some(topic) = table.topic(id) else { continue };
        let Some(mirror) = topic.live_mirror() else { continue };
        report.partitions.retain(|partition, _| topic.partition(*partition).is_some());
        if !gates::SOURCE_NUMBERS.is_open_at(table.feature_level()) {
            (report.source_ends, report.imports_schemas) = (BTreeMap::new(), None);
        }
        report.source_ends.retain(|partition, _| topic.partition(*partition).is_some());
        let news = mirror.progress.news_in(report);
        if news != MirrorProgress::default() {
            is_due |= mirror.progress.is_due(&news);
            records
                .push(Kind::MirrorReported(MirrorReported { topic_id: show_topic(id), progress: Some(news.show()) }));
        }
    }
    // All topics are stored together, so that they become due together.
    if is_due { records } else { Vec::new() }
}

fn end(table: &MetadataTable, name: &str, topics: Vec<String>, now: Timestamp) -> Result<Vec<Kind>, Error> {
    let mut records = Vec::new();
    for topic in BTreeSet::from_iter(topics) {
        let topic = user_topic(table, &topic)?;
        let mirror = topic.mirror.as_deref().ok_or_else(|| not_a_mirror(topic))?;
        if mirror.name != name {
            let text = format!("topic `{}` belongs to mirror `{}`; promote it with that one", topic.name, mirror.name);
            return Err(Error::new(ErrorCode::NotAMirror, text).with_topic(topic.name.as_str()));
        }
        if mirror.end.is_none() {
            let (topic_id, writers_version) = (show_topic(topic.id), topic.next_writers_version(now));
            let ended = MirrorEnded { topic_id, at: now.get(), writers_version, is_schema_loss: false };
            records.push(Kind::MirrorEnded(ended));
        }
    }
    let is_loss = is_promotion_a_loss(table, name, records.len());
    if let Some(Kind::MirrorEnded(first)) = records.first_mut() {
        first.is_schema_loss = is_loss;
    }
    Ok(records)
}

fn store_ends(table: &MetadataTable, ends: &[PromotedEnd]) -> Vec<Kind> {
    let mut by_topic = BTreeMap::<TopicId, Vec<CopiedEnd>>::new();
    let mut records = Vec::new();
    for end in ends {
        let Some(topic) = table.topic(end.tp.topic) else { continue };
        // A late report may be about an earlier promotion of a topic that was reversed since.
        if topic.lacks_copied_end(end.tp.partition) && end.writers_version >= topic.writers_version {
            let shown = CopiedEnd { partition: end.tp.partition.get(), offset: end.offset.get() };
            by_topic.entry(topic.id).or_default().push(shown);
            if let Some(hole) = topic.mirror.as_deref().and_then(|mirror| uncopied(mirror, end)) {
                let lost = Some(show_lost((&end.tp.partition, &table.lost(end.tp).with([hole]))));
                records.push(Kind::LostRangesChanged(LostRangesChanged { topic_id: show_topic(topic.id), lost }));
            }
        }
    }
    let record = |(id, ends)| Kind::CopiedEndsStored(CopiedEndsStored { topic_id: show_topic(id), ends });
    records.extend(by_topic.into_iter().map(record));
    records
}

/// Returns the offsets that a promoted partition has skipped. The operator has accepted their loss with the promotion.
fn uncopied(mirror: &Mirror, end: &PromotedEnd) -> Option<LostRange> {
    let next = skipped::continues_at(end.offset, mirror.progress.source_end(end.tp.partition));
    let hole = LostRange::hole(end.offset..next, LossCause::Promotion, mirror.end?.at)?;
    Some(LostRange { is_acknowledged: true, ..hole })
}

/// Checks that the deletion of `topic` does not end the verdict of its mirror, which goes with the last topic. The
/// standby would then follow the source in everything, and get its revoked rights back.
pub(super) fn check_keeps_verdict(table: &MetadataTable, topic: &Topic) -> Result<(), Error> {
    let Some(Mirror { name, .. }) = topic.live_mirror() else { return Ok(()) };
    let has_verdict = table.mirror_history(name).is_some_and(|history| history.verdict.is_some());
    let mut parts = table.topics().filter(|other| other.live_mirror().is_some_and(|mirror| mirror.name == *name));
    if !has_verdict || parts.any(|other| other.id != topic.id) {
        return Ok(());
    }
    let text = format!(
        "topic `{}` is the last of mirror `{name}`, whose source has another history; without it, revoked rights \
         would return; first choose a side with `flowstone mirror choose`, or promote the topic with `--force`",
        topic.name
    );
    Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.name.as_str()))
}

/// Promotes a mirror topic that is undeleted as `name`, unless that is its own name. No copier looks for it under another
/// one, and its source may have got a new mirror topic meanwhile.
pub(super) fn end_if_renamed(topic: &Topic, name: &str, now: Timestamp) -> Option<Kind> {
    topic.live_mirror().filter(|_| topic.name != name)?;
    let (topic_id, writers_version) = (show_topic(topic.id), topic.next_writers_version(now));
    Some(Kind::MirrorEnded(MirrorEnded { topic_id, at: now.get(), writers_version, is_schema_loss: false }))
}

fn freeze(table: &MetadataTable, topics: Vec<String>, is_frozen: bool, now: Timestamp) -> Result<Vec<Kind>, Error> {
    let mut records = Vec::new();
    for topic in BTreeSet::from_iter(topics) {
        let topic = user_topic(table, &topic)?;
        if let Some(mirror) = topic.live_mirror() {
            let text = format!(
                "topic `{}` belongs to mirror `{}`, so only its copier writes to it; stop the copier to hold it still, \
                 or promote it to let clients write",
                topic.name, mirror.name
            );
            return Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.name.as_str()));
        }
        if topic.is_frozen != is_frozen {
            let (topic_id, writers_version) = (show_topic(topic.id), topic.next_writers_version(now));
            records.push(Kind::TopicFrozen(TopicFrozen { topic_id, is_frozen, writers_version }));
        }
    }
    Ok(records)
}
