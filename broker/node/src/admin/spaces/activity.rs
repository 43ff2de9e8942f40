//! Gathers the activity of a space: its users and their quotas from the metadata, and the events from all brokers.

use flowstone_basics::levels::gates;
use flowstone_coordination::access::AccessRules;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::spaces::Space;
use flowstone_protocol::pb;
use flowstone_security::scram::Hash;
use futures::future::join_all;

use crate::access::{Caller, newest_events};
use crate::admin::spread::{ANSWER_MAX, other_brokers};
use crate::cluster::broker_calls::{Running, Runs, SpaceActivity, send};
use crate::node::Node;

pub(super) async fn gather(node: &Node, table: &MetadataTable, space: &Space) -> pb::SpaceActivity {
    let call = &SpaceActivity(pb::DescribeSpaceRequest { name: space.name.clone() });
    let all_know_call = gates::OWNERS.is_open_at(table.feature_level());
    let answers = other_brokers(node).into_iter().map(|(broker, is_alive)| async move {
        match is_alive && all_know_call {
            true => (broker, send(&node.control.peers, broker, call, ANSWER_MAX).await.ok()),
            false => (broker, None),
        }
    });
    let (mut parts, mut silent_brokers) = (vec![node.access.activity(&space.name)], Vec::new());
    for (broker, answer) in join_all(answers).await {
        match answer {
            Some(part) => parts.push(part),
            None => silent_brokers.push(broker.get()),
        }
    }
    let (rules, events) = (table.access(), newest_events(parts));
    let users = rules.users_of(&space.name).map(|(name, user)| pb::SpaceUser {
        principal: name.to_owned(),
        has_old_password: !user.old_keys.is_empty(),
        disabled: user.disabled,
        mechanisms: user.keys.iter().map(mechanism).collect(),
    });
    pb::SpaceActivity {
        users: users.collect(),
        quotas: rules.quotas().into_iter().filter(|quota| can_apply(rules, &space.name, &quota.entity)).collect(),
        in_bytes_per_second: space.limits.in_bytes_per_second.and(events.in_bytes_per_second),
        out_bytes_per_second: space.limits.out_bytes_per_second.and(events.out_bytes_per_second),
        silent_brokers,
        ..events
    }
}

fn mechanism(key: &pb::ScramKey) -> String {
    let hash = if key.hash() == pb::ScramHash::Sha512 { Hash::Sha512 } else { Hash::Sha256 };
    hash.mechanism().to_owned()
}

/// Returns whether the quotas of `entity` are defaults, or name a user or an owner of `space`.
fn can_apply(rules: &AccessRules, space: &str, entity: &str) -> bool {
    let of_client_id = entity.strip_prefix("ClientId:").and_then(|id| Some(&id[id.find("@User:")? + 1..]));
    let user = of_client_id.unwrap_or(entity);
    ["User:*", "Ip:*", "ClientId:*"].contains(&user)
        || rules.space_of_user(user) == Some(space)
        || rules.owns(&[user.to_owned()], space)
}

impl Runs<SpaceActivity> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, SpaceActivity(request): SpaceActivity) -> Running<'a, SpaceActivity> {
        Box::pin(async move { Ok(self.access.activity(&request.name)) })
    }
}
