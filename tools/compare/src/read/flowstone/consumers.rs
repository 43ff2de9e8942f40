//! Reads consumer groups and queues. Each function adds to `facts`, which has a gap if the login sees only some.

use flowstone_client::Admin;
use flowstone_protocol::pb::{self, OpenJobState};

use crate::calls::{Known, each, why};
use crate::facts::{Facts, Job, Jobs, Value};
use crate::options::View;
use crate::read::spelling::queue_setting;

pub(super) async fn offsets(admin: &Admin, view: View<'_>, mut facts: Facts) -> Known<Facts> {
    let groups = match facts.known(&[], admin.list_groups().await) {
        Some(groups) => groups,
        None => admin.survey_groups(None).await.map_err(why)?.items,
    };
    let selected = groups.iter().filter_map(|listed| Some((view.group(&listed.group)?, &listed.group)));
    let calls = selected.map(|(name, own_name)| async move { (name, admin.describe_group(own_name).await) });

    for (name, answer) in each(calls).await {
        let offsets = facts.known(&[name], answer).map(|group| group.offsets).unwrap_or_default();
        for commit in offsets.into_iter().filter(|commit| commit.offset >= 0) {
            if let Some(topic) = view.topic(&commit.topic) {
                facts.set(&[name, topic, &commit.partition.to_string()], Value::Offset(commit.offset, commit.metadata));
            }
        }
    }
    Ok(facts)
}

pub(super) async fn queues(admin: &Admin, view: View<'_>, mut facts: Facts) -> Known<Facts> {
    for (name, queue) in &selected_queues(admin, view).await? {
        facts.set(&[name], Value::Present);
        for topic in topics(queue, view) {
            facts.set(&[name, "topics", topic], Value::Present);
        }
        if queue.configs.is_empty() {
            facts.gap(&[name, "settings"], "the login lacks `describe-configs` on the queue");
        }
        for setting in &queue.configs {
            let is_default = setting.source() == pb::ConfigSource::Default;
            queue_setting(&mut facts, view, [name, &setting.key, &setting.value], is_default);
        }
    }
    Ok(facts)
}

pub(super) async fn progress(admin: &Admin, view: View<'_>, mut facts: Facts) -> Known<Facts> {
    let queues = selected_queues(admin, view).await?;
    let answers = each(queues.iter().map(|(_, queue)| pages(admin, queue))).await;
    for ((name, _), answer) in queues.iter().zip(answers) {
        for stored in facts.known(&[name], answer).unwrap_or_default() {
            let Some(topic) = view.topic(&stored.topic) else { continue };
            let item = [name.as_str(), topic, &stored.partition.to_string()];
            if let Some(error) = &stored.error {
                facts.gap(&item, &error.message);
                continue;
            }
            let jobs = Jobs {
                start: stored.log_start,
                next: stored.next,
                open: stored.jobs.iter().map(|open| (open.offset, job(open, view.now_ms))).collect(),
                returned: stored.returned.clone(),
                is_rough: false,
            };
            facts.set(&item, Value::Jobs(jobs));
        }
    }
    Ok(facts)
}

/// A lock belongs to a worker of one cluster, so a running delivery does not count. The delay of an untried job is part
/// of its record.
fn job(stored: &pb::StoredJob, now_ms: i64) -> Job {
    let state = stored.state();
    let attempts = stored.deliveries.saturating_sub((state == OpenJobState::Locked).into());
    let waits = state == OpenJobState::Waiting && attempts > 0 && stored.wait_until_ms > now_ms;
    Job { attempts, is_dying: state == OpenJobState::Dying, waits_until_ms: waits.then_some(stored.wait_until_ms) }
}

async fn pages(admin: &Admin, queue: &pb::QueueDefinition) -> Known<Vec<pb::StoredProgress>> {
    let mut request = pb::GetQueueProgressRequest { name: queue.name.clone(), from: None };
    let mut all = Vec::new();
    loop {
        let page = admin.call_controller(&request).await.map_err(why)?;
        if page.queue.is_none_or(|now| now.queue_id != queue.queue_id) {
            return Err("the queue was created again while it was read".to_owned());
        }
        all.extend(page.partitions);
        request.from = page.more;
        if request.from.is_none() {
            return Ok(all);
        }
    }
}

/// Returns the selected queues, with the names that they have in A.
async fn selected_queues(admin: &Admin, view: View<'_>) -> Known<Vec<(String, pb::QueueDefinition)>> {
    let listed = admin.call_controller(&pb::ListQueuesRequest::default()).await.map_err(why)?.queues;
    let queues = listed.into_iter().filter_map(|listing| listing.queue);
    let selected = queues.filter(|queue| view.options.topics.is_none() || !topics(queue, view).is_empty());
    Ok(selected.filter_map(|queue| Some((view.group(&queue.name)?.to_owned(), queue))).collect())
}

/// Returns the queue's selected topics. A hidden one has no name.
fn topics<'q>(queue: &'q pb::QueueDefinition, view: View<'_>) -> Vec<&'q str> {
    queue.topics.iter().filter(|topic| !topic.name.is_empty()).filter_map(|topic| view.topic(&topic.name)).collect()
}
