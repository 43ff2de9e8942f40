//! Reads Kafka's consumer groups and share groups. Each function adds to `facts`, which has a gap if some are hidden.

use flowstone_kafka::messages::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup, ListGroupsRequest, OffsetFetchRequest, OffsetFetchRequestGroup,
};
use flowstone_mirror::source::{Broker, Link, Source};

use super::metadata::accepted;
use crate::calls::{Known, each};
use crate::facts::{Facts, Jobs, Value};
use crate::options::View;
use crate::read::spelling::queue_setting;
use crate::side::reworded;

// Kafka's numbers for a group among the resources that have settings, and for a setting that is set on a group.
const GROUP_RESOURCE: i8 = 32;
const SET_ON_GROUP: i8 = 8;

pub(super) async fn offsets(source: &Source, brokers: &[Broker], view: View<'_>, mut facts: Facts) -> Facts {
    for (mut link, groups) in listed(source, brokers, false, &mut facts).await {
        for (name, group) in groups.iter().filter_map(|group| Some((view.group(group)?, group))) {
            let read = add_offsets(&mut link, view, [name, group], &mut facts).await;
            facts.known(&[name], read);
        }
    }
    facts
}

async fn add_offsets(link: &mut Link, view: View<'_>, [name, group]: [&str; 2], facts: &mut Facts) -> Known<()> {
    // Versions up to 7 have one group, and later ones a list. Each leaves out the fields of the other.
    let groups = vec![OffsetFetchRequestGroup { group_id: group.into(), ..Default::default() }];
    let request = OffsetFetchRequest { group_id: group.into(), topics: None, groups, require_stable: false };
    let answer = link.call(&request).await.map_err(reworded)?;
    for code in answer.groups.iter().map(|group| group.error_code).chain([answer.error_code]) {
        accepted(code, "send the offsets")?;
    }
    let old = answer.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|row| (&topic.name, row.partition_index, row.committed_offset, &row.metadata, row.error_code))
    });
    let new = answer.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions.map(|row| (&topic.name, row.partition_index, row.committed_offset, &row.metadata, row.error_code))
    });
    for (topic, partition, offset, metadata, code) in old.chain(new) {
        let Some(topic) = view.topic(topic) else { continue };
        let item = [name, topic, &partition.to_string()];
        if facts.known(&item, accepted(code, "send the offset")).is_some() && offset >= 0 {
            facts.set(&item, Value::Offset(offset, metadata.as_deref().unwrap_or_default().to_owned()));
        }
    }
    Ok(())
}

pub(super) async fn queues(source: &Source, brokers: &[Broker], view: View<'_>, mut facts: Facts) -> Facts {
    for (mut link, groups) in listed(source, brokers, true, &mut facts).await {
        for (name, group) in groups.iter().filter_map(|group| Some((view.group(group)?, group))) {
            let read = add_queue(&mut link, view, [name, group], &mut facts).await;
            facts.known(&[name], read);
        }
    }
    facts
}

async fn add_queue(link: &mut Link, view: View<'_>, [name, group]: [&str; 2], facts: &mut Facts) -> Known<()> {
    let starts = starts(link, view, group).await?;
    if starts.is_empty() && view.options.topics.is_some() {
        return Ok(());
    }
    facts.set(&[name], Value::Present);
    for (topic, ..) in &starts {
        facts.set(&[name, "topics", topic], Value::Present);
    }
    let resource = DescribeConfigsResource {
        resource_type: GROUP_RESOURCE,
        resource_name: group.into(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let result = link.call(&request).await.map_err(reworded)?.results.pop().ok_or("a broker sent no settings")?;
    accepted(result.error_code, "describe the settings")?;
    for setting in &result.configs {
        let value = setting.value.as_deref().unwrap_or_default();
        queue_setting(facts, view, [name, &setting.name, value], setting.config_source != SET_ON_GROUP);
    }
    Ok(())
}

pub(super) async fn progress(source: &Source, brokers: &[Broker], view: View<'_>, mut facts: Facts) -> Facts {
    for (mut link, groups) in listed(source, brokers, true, &mut facts).await {
        for (name, group) in groups.iter().filter_map(|group| Some((view.group(group)?, group))) {
            let read = starts(&mut link, view, group).await;
            for (topic, partition, next) in facts.known(&[name], read).unwrap_or_default() {
                let item = [name, &topic, &partition.to_string()];
                match next {
                    0.. => facts.set(&item, Value::Jobs(Jobs { next, is_rough: true, ..Jobs::default() })),
                    _ => facts.gap(&item, "the share group has no position yet"),
                }
            }
        }
    }
    facts
}

/// Marks the progress as exact where no record follows the lowest unfinished offset.
pub(super) fn mark_finished(progress: &mut Facts, logs: &Facts) {
    for (item, value) in &mut progress.values {
        if let (Value::Jobs(jobs), Some(Value::Log(log))) = (value, logs.values.get(&item[1..])) {
            jobs.start = log.start;
            jobs.is_rough = jobs.next.max(log.start) < log.end;
        }
    }
}

/// Returns topic, partition and lowest unfinished offset of a share group in the selected topics.
async fn starts(link: &mut Link, view: View<'_>, group: &str) -> Known<Vec<(String, i32, i64)>> {
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics: None }];
    let mut answer = link.call(&DescribeShareGroupOffsetsRequest { groups }).await.map_err(reworded)?;
    let group = answer.groups.pop().ok_or("a broker left out the share group")?;
    accepted(group.error_code, "describe the share group")?;

    let mut starts = Vec::new();
    for topic in &group.topics {
        let Some(name) = view.topic(&topic.topic_name) else { continue };
        for partition in &topic.partitions {
            accepted(partition.error_code, "describe the share group")?;
            starts.push((name.to_owned(), partition.partition_index, partition.start_offset));
        }
    }
    Ok(starts)
}

/// Returns a connection to each broker that answers, with the share groups or the other groups that it coordinates.
async fn listed(source: &Source, brokers: &[Broker], shares: bool, facts: &mut Facts) -> Vec<(Link, Vec<String>)> {
    let calls = brokers.iter().map(|broker| async move {
        let mut link = source.connect(broker).await.map_err(reworded)?;
        let answer = link.call(&ListGroupsRequest::default()).await.map_err(reworded)?;
        accepted(answer.error_code, "list its groups")?;
        let groups = answer.groups.iter().filter(|group| (group.protocol_type == "share") == shares);
        Known::Ok((link, Vec::from_iter(groups.map(|group| group.group_id.to_string()))))
    });
    each(calls).await.into_iter().filter_map(|answer| facts.known(&[], answer)).collect()
}
