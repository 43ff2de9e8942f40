//! Lists, describes and deletes consumer groups.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Admin, Error, ErrorCode, GroupDescription, GroupMember, GroupSummary, PartitionLag};
use http::StatusCode;
use serde::Serialize;
use serde_json::json;

use super::answers::{done, ok};
use super::asking::read;
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

/// How long the description of a group waits for the leaders of its partitions.
const LAG_MAX: Duration = Duration::from_secs(2);
/// Maximum number of members that an error's message names.
const NAMED_MAX: usize = 5;

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    summary: GroupSummary,
    allowed: Vec<Operation>,
}

impl Listed for GroupSummary {
    const SORTS: &'static [&'static str] = &["group", "members", "lag", "lag_seconds"];

    fn name(&self) -> String {
        self.group.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        match sort {
            "members" => self.members.try_into().ok(),
            "lag" => self.lag,
            _ => self.lag_seconds,
        }
    }
}

pub(super) async fn list(call: Call) -> Answer {
    let (listing, topic) = (Listing::of::<GroupSummary>(&call.query)?, call.query.text("topic")?);
    call.has_no_empty(&["topic"])?;
    let has_members: Option<bool> = call.query.get("members")?;
    let mut groups = read(call.admin()?.survey_groups(topic)).await?;
    groups.items.retain(|group| has_members.is_none_or(|wanted| wanted == (group.members > 0)));
    if let Some(topic) = topic {
        for group in &mut groups.items {
            let own = group.topics.iter().find(|it| it.topic == topic);
            (group.lag, group.lag_seconds) = own.map_or((None, None), |own| (own.lag, own.lag_seconds));
        }
    }
    let page = listing.page(groups.items, groups.missing)?;
    ok(&page.map(|summary| Row { allowed: call.allowed(&Resource::group(&summary.group)), summary }))
}

/// A group's place in one partition.
#[derive(Default, Serialize)]
struct Progress<'a> {
    topic: &'a str,
    partition: i32,
    offset: Option<i64>,
    metadata: &'a str,
    committed_at: Option<i64>,
    end: Option<i64>,
    lag: Option<u64>,
    lag_seconds: Option<u64>,
    subscribed: bool,
}

pub(super) async fn describe(call: Call) -> Answer {
    let admin = call.admin()?;
    let group = read(admin.describe_group(call.name("group"))).await?;
    let lags = admin.known_lag_of(&group, LAG_MAX).await;
    let offsets = progress(&group, &lags);
    let silent = offsets.iter().filter(|it| it.end.is_none()).count();
    let missing = (silent > 0).then(|| format!("the lag in {silent} of its partitions is missing: no leader answered"));
    let mut described = json!(group);
    described["offsets"] = json!(offsets);
    described["missing"] = json!(missing.as_slice());
    described["allowed"] = json!(call.allowed(&Resource::group(&group.group)));
    ok(&described)
}

/// Returns a row for each partition that has a committed offset or is assigned to a member.
fn progress<'a>(group: &'a GroupDescription, lags: &'a [PartitionLag]) -> Vec<Progress<'a>> {
    let assigned = group.members.iter().flat_map(|member| &member.target);
    let mut rows: BTreeMap<_, _> =
        assigned.map(|it| ((it.topic.as_str(), it.partition), Progress::default())).collect();
    for it in &group.offsets {
        let row = rows.entry((it.topic.as_str(), it.partition)).or_default();
        (row.offset, row.metadata, row.committed_at) = (Some(it.offset), &it.metadata, Some(it.committed_at));
    }
    for it in lags {
        let row = rows.entry((it.topic.as_str(), it.partition)).or_default();
        (row.end, row.lag, row.lag_seconds) = (Some(it.end), Some(it.lag), it.lag_seconds);
    }
    let named =
        |((topic, partition), row)| Progress { topic, partition, subscribed: group.subscribes_to(topic), ..row };
    rows.into_iter().map(named).collect()
}

pub(super) async fn delete(call: Call) -> Answer {
    call.has_no_body().await?;
    let (admin, group, dry_run) = (call.admin()?, call.name("group"), call.is_dry_run()?);
    call.needs(Operation::Delete, &Resource::group(group))?;
    if dry_run {
        let members = admin.describe_group(group).await?.members;
        if !members.is_empty() {
            return Err(has_members(group, &members));
        }
    } else if let Err(error) = admin.delete_group(group).await {
        return Err(naming_members(&admin, group, error).await);
    }
    done(group, "deleted", dry_run)
}

pub(super) async fn remove_member(call: Call) -> Answer {
    call.has_no_body().await?;
    let (admin, group) = (call.admin()?, call.name("group"));
    let id =
        call.query.text("member")?.ok_or_else(|| Failure::invalid("give `member`: a member id or an instance id"))?;
    call.needs(Operation::Read, &Resource::group(group))?;
    let described = read(admin.describe_group(group)).await?;
    let member = described.member(id).map_err(|error| Failure::from(error).with_status(StatusCode::NOT_FOUND))?;
    admin.remove_members(group, std::slice::from_ref(&member.member_id)).await?;
    done(&member.member_id, "removed", false)
}

pub(super) async fn delete_offsets(call: Call) -> Answer {
    call.has_no_body().await?;
    let (admin, group, topic) = (call.admin()?, call.name("group"), call.name("topic"));
    call.needs(Operation::Delete, &Resource::group(group))?;
    call.needs(Operation::Read, &Resource::topic(topic))?;
    if let Err(error) = admin.delete_offsets(group, topic).await {
        return Err(naming_members(&admin, group, error).await);
    }
    done(topic, "deleted", false)
}

/// Converts the error of a change to `group`. If its members were in the way, the failure names them.
pub(crate) async fn naming_members(admin: &Admin, group: &str, error: Error) -> Failure {
    if error.code() == ErrorCode::GroupNotEmpty
        && let Ok(described) = read(admin.describe_group(group)).await
        && !described.members.is_empty()
    {
        return has_members(group, &described.members);
    }
    error.into()
}

fn has_members(group: &str, members: &[GroupMember]) -> Failure {
    let name =
        |member: &GroupMember| format!("`{}` (client `{}` at {})", member.member_id, member.client_id, member.host);
    let mut names: Vec<_> = members.iter().take(NAMED_MAX).map(name).collect();
    names.extend((members.len() > NAMED_MAX).then(|| format!("{} more", members.len() - NAMED_MAX)));
    let message = format!("group `{group}` has members; stop them first: {}", names.join(", "));
    let ids: Vec<_> = members.iter().map(|member| member.member_id.as_str()).collect();
    Failure::new(ErrorCode::GroupNotEmpty, message).with("members", ids)
}
