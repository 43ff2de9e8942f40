//! The call `SumSpaceUsage`.

use std::collections::{BTreeMap, HashMap};

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::pb;
use flowstone_usage::{Activity, Detail};

use crate::survey::{Survey, question, survey};
use crate::{Answer, TopicUsage};

/// The sums of one space.
#[derive(Default)]
struct Account {
    /// Bytes in and out, by principal.
    users: BTreeMap<String, (u64, u64)>,
    disk_bytes: u64,
    /// By topic and partition. Each replica names them, and one that lags names fewer.
    archive_bytes: HashMap<(String, i32), u64>,
}

impl Account {
    fn show(self, space: String, has_all_sizes: bool) -> pb::SpaceTraffic {
        let user = |(principal, (in_bytes, out_bytes))| pb::UserTraffic { principal, in_bytes, out_bytes };
        let users: Vec<_> = self.users.into_iter().map(user).collect();
        pb::SpaceTraffic {
            space,
            in_bytes: users.iter().map(|user| user.in_bytes).sum(),
            out_bytes: users.iter().map(|user| user.out_bytes).sum(),
            disk_bytes: has_all_sizes.then_some(self.disk_bytes),
            archive_bytes: has_all_sizes.then(|| self.archive_bytes.values().sum()),
            users,
        }
    }
}

pub fn sum<'a>(
    usage: &'a TopicUsage,
    caller: &'a Caller,
    request: pb::SumSpaceUsageRequest,
) -> Answer<'a, pb::SumSpaceUsageResponse> {
    Box::pin(async move {
        let node = &*usage.node;
        let mut question = question(Detail::Users, request.window_ms, 30)?;
        node.control.caught_up_soon().await;
        let table = node.table.with(MetadataTable::clone);
        let sees_all = caller.may(Operation::Describe, Resource::Cluster);
        // An owner does not see who has used a prefix before it got that.
        for space in table.spaces().all().filter(|space| !sees_all && caller.may_see_space(&space.name)) {
            for prefix in space.prefixes() {
                let since_ms = space.owned_since.get(prefix).copied().unwrap_or_default();
                question.prefixes_from_ms.insert(prefix.to_owned(), since_ms);
            }
        }
        let Survey { rows, sizes, coverage, .. } = survey(node, question).await;
        let space_of = |topic: &str| {
            let name = table.space_of_topic(topic).map(|space| space.name.to_string()).unwrap_or_default();
            (!table.access().is_internal_topic(topic)).then_some(name)
        };

        let mut accounts: BTreeMap<String, Account> =
            table.spaces().all().map(|space| (space.name.to_string(), Account::default())).collect();
        for row in rows {
            let Some(space) = space_of(&row.topic) else { continue };
            let is_in = row.activity() == Activity::Writes;
            let (in_bytes, out_bytes) = accounts.entry(space).or_default().users.entry(row.user).or_default();
            *(if is_in { in_bytes } else { out_bytes }) += row.bytes;
        }
        for size in sizes.into_iter().filter(|size| size.disk_bytes > 0 || !size.archive_bytes.is_empty()) {
            let Some(space) = space_of(&size.topic) else { continue };
            let account = accounts.entry(space).or_default();
            account.disk_bytes += size.disk_bytes;
            for (partition, bytes) in size.archive_bytes {
                let most = account.archive_bytes.entry((size.topic.clone(), partition)).or_default();
                *most = bytes.max(*most);
            }
        }

        accounts.retain(|space, _| sees_all || (!space.is_empty() && caller.may_see_space(space)));
        let has_all_sizes = coverage.silent_broker_ids.is_empty();
        let spaces = accounts.into_iter().map(|(space, account)| account.show(space, has_all_sizes)).collect();
        Ok(pb::SumSpaceUsageResponse { spaces, coverage: Some(coverage) })
    })
}
