//! Moves the committed offsets of a group: to a position, by some records, to those of another group, or to the exact
//! offsets that a dry run has shown.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Boundary, CommittedOffset, ErrorCode, OffsetChange, Position, SeekPlan, SeekTo};
use flowstone_notation::{position, preview};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answers::ok;
use super::asking::{Id, given, not_empty};
use super::groups::naming_members;
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Reset {
    #[serde(deserialize_with = "given")]
    to: Option<String>,
    #[serde(deserialize_with = "given")]
    shift_by: Option<i64>,
    #[serde(deserialize_with = "given")]
    topics: Option<Vec<String>>,
    #[serde(deserialize_with = "given")]
    partitions: Option<Vec<Id>>,
    #[serde(deserialize_with = "given")]
    offsets: Option<Vec<Exact>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Exact {
    pub(super) topic: String,
    pub(super) partition: Id,
    pub(super) offset: u64,
}

#[derive(Serialize)]
struct Change {
    topic: String,
    partition: i32,
    from: Option<i64>,
    to: i64,
    records: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stopped_at: Option<Boundary>,
}

impl From<OffsetChange> for Change {
    fn from(OffsetChange { topic, partition, from, to, records, stopped_at, .. }: OffsetChange) -> Self {
        Self { topic, partition, from, to, records: Some(records), stopped_at }
    }
}

pub(super) async fn reset(call: Call) -> Answer {
    // 410 would say that the offset has existed, which one beyond the end has not.
    plan_and_reset(&call).await.map_err(|failure| match failure.code() {
        ErrorCode::OffsetOutOfRange => failure.with_status(StatusCode::CONFLICT),
        _ => failure,
    })
}

async fn plan_and_reset(call: &Call) -> Answer {
    let (admin, group, dry_run) = (call.admin()?, call.name("group"), call.is_dry_run()?);
    let reset: Reset = call.json().await?;
    call.needs(Operation::Read, &Resource::group(group))?;
    let exact_topics = reset.offsets.iter().flatten().map(|exact| &exact.topic);
    for topic in BTreeSet::from_iter(reset.topics.iter().flatten().chain(exact_topics)) {
        call.needs(Operation::Read, &Resource::topic(topic))?;
    }
    let (committed, members) = match admin.describe_group(group).await {
        Ok(described) => (described.offsets, described.members),
        // A reset creates the group.
        Err(error) if error.code() == ErrorCode::UnknownGroup => (Vec::new(), Vec::new()),
        Err(error) => return Err(error.into()),
    };
    let Reset { to, shift_by, topics, partitions, offsets } = reset;
    let to = to.map(|to| position::seek_to(&to).map_err(|why| Failure::invalid(format!("`to` is not valid: {why}"))));
    let (items, plan) = match (to.transpose()?, shift_by.map(SeekTo::Shift), offsets) {
        (None, None, Some(offsets)) if topics.is_none() && partitions.is_none() => {
            (exactly(&offsets, &committed)?, SeekPlan::default())
        }
        (Some(to), None, None) | (None, Some(to), None) => {
            let partitions: Vec<_> = partitions.into_iter().flatten().map(|partition| partition.0).collect();
            let mut plan = admin.plan_seek(group, &to, &topics.unwrap_or_default(), &partitions).await?;
            if let Some(meant) = &plan.probably_meant
                && call.query.get("create")? != Some(true)
            {
                let what = format!("there is no group `{group}`; did you mean `{meant}`? `create=true` creates it");
                return Err(Failure::new(ErrorCode::UnknownGroup, what));
            }
            (plan.changes.drain(..).map(Change::from).collect(), plan)
        }
        _ => {
            return Err(Failure::invalid(
                "give either `to` or `shift_by`, perhaps with `topics` and `partitions`, or `offsets`",
            ));
        }
    };
    let positions: Vec<_> = items.iter().map(|it| Position::new(&it.topic, it.partition, it.to)).collect();
    let members: Vec<_> = match admin.reset_offsets(group, &positions, dry_run).await {
        Ok(()) => Vec::new(),
        // People look at the plan before they decide to stop the members.
        Err(error) if dry_run && error.code() == ErrorCode::GroupNotEmpty => members,
        Err(error) => return Err(naming_members(&admin, group, error).await),
    };
    let members: Vec<_> = members.into_iter().map(|member| member.member_id).collect();
    ok(&json!({
        "items": items,
        "untouched": plan.untouched,
        "skipped": preview::objects(&plan.skipped),
        "notes": plan.notes,
        "members": members,
        "dry_run": dry_run,
    }))
}

fn exactly(offsets: &[Exact], committed: &[CommittedOffset]) -> Result<Vec<Change>, Failure> {
    not_empty("offsets", offsets)?;
    let wanted: BTreeMap<_, _> = offsets.iter().map(|it| ((it.topic.as_str(), it.partition.0), it.offset)).collect();
    if wanted.len() < offsets.len() {
        return Err(Failure::invalid("`offsets` has a partition twice; give each once"));
    }
    let before: HashMap<_, _> = committed.iter().map(|it| ((it.topic.as_str(), it.partition), it.offset)).collect();
    let change = |((topic, partition), to): ((&str, i32), u64)| Change {
        topic: topic.to_owned(),
        partition,
        from: before.get(&(topic, partition)).copied(),
        to: to.try_into().unwrap_or(i64::MAX),
        records: None,
        stopped_at: None,
    };
    Ok(wanted.into_iter().map(change).collect())
}
