//! Which settings a mirror topic takes from its source, and what the source's settings say about it.

use std::time::Duration;

use flowstone_coordination::config::guards::{self, Guard};
use flowstone_coordination::config::topic::topic_key;
use flowstone_inventory::{Answer, SettingGroup, TOPIC_SETTINGS, Way};
use flowstone_protocol::protection::PROTECTED;
use flowstone_protocol::{Offset, TopicId, pb};

use crate::context::Context;
use crate::settings::Job;
use crate::source::Setting;

const RETENTION: [&str; 2] = ["retention.bytes", "retention.ms"];
/// Its limit depends on the number of replicas, which is known only once the mirror topic exists.
pub(crate) const MIN_INSYNC: &str = "min.insync.replicas";

/// Returns whether every copier sets or unsets the topic setting `name` by the source's topic.
pub fn is_copied_setting(name: &str) -> bool {
    name != PROTECTED && SettingGroup::of(name).is_some_and(|group| is_followed(group, false))
}

/// Returns whether a copier with or without `everything` carries the settings of `group`.
pub(crate) fn is_followed(group: SettingGroup, everything: bool) -> bool {
    match Way::Copier.setting(group) {
        Answer::Carried | Answer::Partly(_) => true,
        Answer::OnRequest(_) => everything,
        Answer::LeftOut(_) => false,
    }
}

/// Returns whether the mirror topic sets a setting that it follows, instead of taking the destination's default.
fn is_set(job: &Job, Setting { name, value, is_own }: &Setting) -> bool {
    let is_usual = || topic_key(name).is_some_and(|key| key.default == value);
    // The destination's defaults must not decide which records the topic keeps and takes.
    *is_own || SettingGroup::of(name) == Some(SettingGroup::Keeping) || (job.everything && !is_usual())
}

/// Returns whether the mirror keeps records as long as the source does.
pub(super) fn follows_retention(job: &Job) -> bool {
    !RETENTION.iter().any(|name| job.topic_settings.contains_key(*name))
}

/// Returns the settings that the mirror topic should have, and `None` for those that it should not set.
pub(crate) fn for_mirror(cx: &Context, source: &[Setting]) -> Vec<(String, Option<String>)> {
    let job = &cx.job;
    // The destination refuses a limit above its own. Only a batch that is that large stops its partition.
    let fitting = |Setting { name, value, .. }: &Setting| match value.parse::<usize>() {
        Ok(bytes) if name == "max.message.bytes" => bytes.min(cx.batch_bytes_max).to_string(),
        _ => value.clone(),
    };
    let groups = TOPIC_SETTINGS.iter().filter(|(group, _)| is_followed(*group, job.everything));
    let followed = groups.flat_map(|(_, names)| *names).filter(|name| !job.topic_settings.contains_key(**name));
    // A protection is never ended: that may have been the first step of a mistake at the source.
    let followed = followed.filter(|name| **name != PROTECTED || value(source, PROTECTED) == Some("true"));
    let followed = followed.map(|name| {
        let setting = source.iter().find(|setting| setting.name == *name && is_set(job, setting));
        let setting = setting.filter(|_| follows_retention(job) || !RETENTION.contains(name));
        let must_wait = Guard::named(name).is_some() && is_dormant(source, name);
        ((*name).to_owned(), setting.filter(|_| !must_wait).map(fitting))
    });
    followed.chain(job.topic_settings.iter().map(|(name, value)| (name.clone(), Some(value.clone())))).collect()
}

/// Returns whether the source has no effect of the guard `name`, whatever value it shows. A copy of the value would make
/// the standby refuse records that the source takes. Kafka honours all its settings, and Flowstone lists those that it does.
fn is_dormant(source: &[Setting], name: &str) -> bool {
    let is_listed = value(source, guards::IN_EFFECT).is_some_and(|list| list.split(',').any(|listed| listed == name));
    is_of_flowstone(source) && !is_listed
}

/// Returns whether these are the settings of a topic in a Flowstone cluster.
pub(super) fn is_of_flowstone(source: &[Setting]) -> bool {
    value(source, "flowstone.flush").is_some()
}

fn value<'a>(source: &'a [Setting], name: &str) -> Option<&'a str> {
    source.iter().find(|setting| setting.name == name).map(|setting| setting.value.as_str())
}

/// Returns for how long a compacted source keeps tombstones; `None` if it is not compacted, or keeps them for ever.
pub(super) fn tombstone_time(source: &[Setting]) -> Option<Duration> {
    value(source, "cleanup.policy").filter(|policy| policy.contains("compact"))?;
    value(source, "delete.retention.ms")?.parse().ok().map(Duration::from_millis)
}

/// Returns whether the source has offsets without records for another reason than compaction.
pub(super) fn has_other_gaps(source: &[Setting]) -> bool {
    mirror_of(source).is_some() || value(source, "flowstone.dense.offsets") == Some("false")
}

/// Returns the id of the cluster that the source's topic is a mirror of, if it is one.
pub(super) fn mirror_of(source: &[Setting]) -> Option<&str> {
    value(source, "flowstone.mirror.of")
}

/// Returns the offsets up to which the source's topic has the records of `old`, if it was restored from that.
pub(crate) fn restored_ends(source: &[Setting], old: &pb::MirrorSource) -> Option<Vec<Offset>> {
    value(source, "flowstone.restored.from")?.split(';').find_map(|origin| {
        let [cluster, topic, ends] = origin.split('/').collect::<Vec<_>>()[..] else { return None };
        let is_old = cluster == old.cluster_id && topic.parse().ok() == TopicId::from_slice(&old.topic_id);
        ends.split(',').map(|end| end.parse().ok()).collect::<Option<_>>().filter(|_| is_old)
    })
}
