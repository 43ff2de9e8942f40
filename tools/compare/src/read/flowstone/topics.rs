//! Reads the kinds that belong to topics and their partitions.

use std::collections::BTreeSet;

use flowstone_client::{Admin, ConfigSource, OffsetSpec, TopicDescription};
use flowstone_protocol::pb;

use crate::calls::{Known, each, why};
use crate::facts::{Facts, Log, Value};
use crate::options::View;
use crate::read::spelling::{CLEANUP_POLICY, topic_setting};
use crate::report::counted;

/// The selected topics.
pub(super) struct Topics {
    listed: Vec<Topic>,
    /// Why there may be more.
    pub(super) hidden: Option<String>,
}

struct Topic {
    /// The name that the topic has in A.
    name: String,
    summary: pb::TopicSummary,
    description: Known<TopicDescription>,
}

impl Topics {
    pub(super) async fn read(admin: &Admin, view: View<'_>, hidden: Option<String>) -> Self {
        let summaries = match admin.call_controller(&pb::ListTopicsRequest { include_internal: false }).await {
            Ok(answer) => answer.topics,
            Err(error) => return Self { listed: Vec::new(), hidden: Some(why(error)) },
        };
        let selected =
            summaries.into_iter().filter_map(|summary| Some((view.topic(&summary.name)?.to_owned(), summary)));
        let listed = each(selected.map(|(name, summary)| async move {
            let description = admin.describe_topic(&summary.name).await.map_err(why);
            Topic { name, summary, description }
        }))
        .await;
        let has_all = view.has_all_topics(&Vec::from_iter(listed.iter().map(|topic| topic.name.as_str())));
        Self { listed, hidden: hidden.filter(|_| !has_all) }
    }

    pub(super) fn names(&self) -> Facts {
        let mut facts = Facts::missing(self.hidden.as_ref());
        for topic in &self.listed {
            facts.text(&[&topic.name], counted(topic.summary.partitions as u64, "partition"));
        }
        facts
    }

    pub(super) fn settings(&self, view: View<'_>) -> Facts {
        let (mut facts, described) = self.described();
        for (Topic { name, .. }, description) in described {
            facts.set(&[name], Value::Present);
            if description.configs.is_empty() {
                facts.gap(&[name], "the login lacks `describe-configs` on the topic");
            }
            for setting in &description.configs {
                let is_default = setting.source == ConfigSource::Default;
                topic_setting(&mut facts, view, [name, &setting.key, &setting.value], is_default);
            }
        }
        facts
    }

    pub(super) async fn logs(&self, admin: &Admin) -> Facts {
        let (mut facts, served) = self.served();
        let answers = each(served.iter().map(|(topic, partitions)| async move {
            let name = topic.summary.name.as_str();
            let ends: Vec<_> = partitions.iter().map(|partition| (name, *partition, OffsetSpec::End)).collect();
            admin.list_offsets_linearizable(&ends).await
        }))
        .await;
        for ((topic, _), answer) in served.iter().zip(answers) {
            let mut settings = topic.description.iter().flat_map(|description| &description.configs);
            let policy = settings.find(|setting| setting.key == CLEANUP_POLICY);
            let is_compacted = policy.map(|policy| policy.value.contains("compact"));
            for found in facts.known(&[&topic.name], answer).unwrap_or_default() {
                let stable = found.last_stable_offset.max(found.log_start);
                let log = Log { start: found.log_start, stable, end: found.high_watermark, is_compacted };
                facts.set(&[&topic.name, &found.partition.to_string()], Value::Log(log));
            }
        }
        facts
    }

    pub(super) async fn erasures(&self, admin: &Admin) -> Facts {
        let (mut facts, served) = self.served();
        let partitions =
            served.iter().flat_map(|(topic, partitions)| partitions.iter().map(move |index| (*topic, *index)));
        let calls = partitions.map(|(topic, partition)| async move {
            let request = pb::ListErasuresRequest { topic_id: topic.summary.topic_id.clone(), partition };
            (topic, partition.to_string(), admin.call_leader(&topic.summary.name, partition, &request).await)
        });
        for (topic, partition, answer) in each(calls).await {
            let item = [topic.name.as_str(), &partition];
            if let Some(answer) = facts.known(&item, answer).filter(|answer| !answer.erasures.is_empty()) {
                facts.set(
                    &item,
                    Value::Erased(answer.erasures.iter().map(|erasure| (erasure.key_mark, erasure.end)).collect()),
                );
            }
        }
        facts
    }

    pub(super) fn lost_ranges(&self) -> Facts {
        let (mut facts, described) = self.described();
        for (topic, description) in described {
            for partition in &description.partitions {
                let current = partition.lost.iter().filter(|range| !range.expired);
                let ranges = BTreeSet::from_iter(
                    current.map(|range| (range.acknowledged, range.first_offset, range.end_offset)),
                );
                let item = [topic.name.as_str(), &partition.partition.to_string()];
                match &partition.error {
                    _ if ranges.is_empty() => {}
                    // Without the log start, it is unknown which ranges have expired.
                    Some(error) => facts.gap(&item, error),
                    None => facts.text(&item, lost_text(ranges, partition.log_start)),
                }
            }
        }
        facts
    }

    pub(super) fn pins(&self) -> Facts {
        let (mut facts, described) = self.described();
        for (topic, description) in described {
            for partition in description.partitions.iter().filter(|partition| partition.pinned) {
                facts.set(&[&topic.name, &partition.partition.to_string()], Value::Present);
            }
        }
        facts
    }

    /// Returns the topics that were described, and facts with a gap for all others.
    fn described(&self) -> (Facts, Vec<(&Topic, &TopicDescription)>) {
        let mut facts = Facts::missing(self.hidden.as_ref());
        let mut described = Vec::new();
        for topic in &self.listed {
            if let Some(description) = facts.known(&[&topic.name], topic.description.as_ref()) {
                described.push((topic, description));
            }
        }
        (facts, described)
    }

    /// Returns the partitions whose leaders have answered, and facts with a gap for all others.
    fn served(&self) -> (Facts, Vec<(&Topic, Vec<i32>)>) {
        let (mut facts, described) = self.described();
        let mut served = Vec::new();
        for (topic, description) in described {
            let mut partitions = Vec::new();
            for partition in &description.partitions {
                match &partition.error {
                    Some(error) => facts.gap(&[&topic.name, &partition.partition.to_string()], error),
                    None => partitions.push(partition.partition),
                }
            }
            served.push((topic, partitions));
        }
        (facts, served)
    }
}

/// Spells lost ranges, given as (acknowledged, first, end). Joins those that touch, since a copy may divide them.
fn lost_text(ranges: BTreeSet<(bool, i64, Option<i64>)>, log_start: i64) -> String {
    let mut joined: Vec<(&str, i64, i64)> = Vec::new();
    let mut texts = Vec::new();
    for (is_acknowledged, first, end) in ranges {
        let state = if is_acknowledged { " (acknowledged)" } else { "" };
        match (end, joined.last_mut()) {
            (None, _) => texts.push(format!("an end at offset {first}{state}")),
            (Some(end), Some(last)) if last.0 == state && first <= last.2 => last.2 = last.2.max(end),
            (Some(end), _) => joined.push((state, if end > log_start { first.max(log_start) } else { first }, end)),
        }
    }
    texts.extend(joined.iter().map(|(state, first, end)| format!("offsets {first} to {}{state}", end - 1)));
    texts.join(", ")
}
