//! Hands out users, ACLs and quotas at a mirror's source, and stores their copies at its destination.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use flowstone_coordination::access::{AccessCommand, Acl, CopyPlan};
use flowstone_coordination::metadata::commands::check_access_copy;
use flowstone_protocol::{Error, pb};
use flowstone_security::random;
use futures::future::BoxFuture;
use prost::Message;

use super::security::{decide, described_principals};
use super::spread::spread_rules;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::node::Node;

#[inline(never)]
pub fn read<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::ReadAccessRequest,
) -> BoxFuture<'a, Result<pb::ReadAccessResponse, Error>> {
    Box::pin(async move {
        caller.check_reads_keys()?;
        // A broker that is cut off from its cluster would bring back revoked rights.
        node.control.caught_up().await?;
        let rules = node.table.with(|table| Arc::clone(table.access()));
        let principals = described_principals(&rules);
        let lists = pb::AccessLists {
            principals: Some(pb::ListPrincipalsResponse { principals, ..Default::default() }),
            acls: Some(pb::ListAclsResponse { acls: rules.acls().map(Acl::to_pb).collect(), copied: Vec::new() }),
            quotas: Some(pb::ListQuotasResponse { quotas: rules.quotas(), copied: Vec::new() }),
        };
        let mut hasher = DefaultHasher::new();
        hasher.write(&lists.encode_to_vec());
        let digest = hasher.finish().max(1);
        let lists = (digest != request.known_digest).then_some(lists);
        if lists.is_some() {
            caller.record_change(Operation::Read, Resource::Cluster, "read the keys of all passwords".to_owned());
        }
        Ok(pb::ReadAccessResponse { lists, digest, cluster_id: node.cluster.to_string() })
    })
}

#[inline(never)]
pub fn copy<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::CopyAccessRequest,
) -> BoxFuture<'a, Result<pb::CopyAccessResponse, Error>> {
    Box::pin(async move {
        caller.check_admin()?;
        let is_real = !request.validate_only;
        let response = node.control.run(node, caller, calls::CopyAccess(request)).await?;
        if is_real && !response.changes.is_empty() {
            spread_rules(node).await;
        }
        Ok(response)
    })
}

impl Runs<calls::CopyAccess> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::CopyAccess(request): calls::CopyAccess,
    ) -> BoxFuture<'a, Result<pb::CopyAccessResponse, Error>> {
        Box::pin(async move {
            caller.check_admin()?;
            // "Nothing differs" must not rest on the metadata of a deposed controller.
            self.control.caught_up().await?;
            let rules =
                self.table.with(|table| check_access_copy(table, &request).map(|()| Arc::clone(table.access())))?;
            let login = caller.principals().to_vec();
            let level = self.table.with(|table| table.feature_level());
            let response = CopyPlan::new(&rules, &request, &login, level).describe();
            if !request.validate_only && !response.changes.is_empty() {
                for change in &response.changes {
                    caller.record_change(
                        Operation::Alter,
                        Resource::Cluster,
                        format!("mirror {}: {change}", request.mirror),
                    );
                }
                decide(self, AccessCommand::Copy { request: Box::new(request), login, random: random() }).await?;
            }
            Ok(response)
        })
    }
}
