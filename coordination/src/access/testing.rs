//! A metadata table for tests of access rules, and short ways to write requests.

use std::sync::Arc;

use flowstone_basics::levels::OLDEST_SERVED;
use flowstone_protocol::internal::MetadataRecord;
use flowstone_protocol::{ClusterId, Error, Timestamp, pb};
use prost::Message;

use super::{AccessCommand, AccessRules, Authority};
use crate::config::cluster::SECURITY_ACCESS;
use crate::coordinator::StateMachine;
use crate::metadata::commands::{AlterClusterConfig, MetadataCommand, MetadataRules};
use crate::metadata::table::MetadataTable;

/// Test stand-in for a cluster: only a metadata table, with no brokers. The records that a metadata command produces
/// are applied to the table immediately.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) table: MetadataTable,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self::at_level(OLDEST_SERVED.cast_signed())
    }

    pub(crate) fn at_level(feature_level: i32) -> Self {
        let mut cluster = Self { table: MetadataTable::new(MetadataRules::default()) };
        let found = MetadataCommand::Found { cluster: ClusterId::new(9), voters: Vec::new(), feature_level };
        cluster.run(found).expect("bootstrapped");
        cluster
    }

    pub(crate) fn rules(&self) -> &Arc<AccessRules> {
        self.table.access()
    }

    /// Runs a metadata command, applies the log records that it produces, and returns how many there were.
    pub(crate) fn run(&mut self, command: MetadataCommand) -> Result<usize, Error> {
        let (records, reply) = self.table.decide(command, Timestamp::new(1_700_000_000_000));
        for record in &records {
            let stored = MetadataRecord::decode(&*record.encode_to_vec()).expect("its own bytes");
            self.table.apply(stored, self.table.applied().next()).expect("its own record");
        }
        reply.map(|_| records.len())
    }

    pub(crate) fn principals(
        &mut self,
        authority: Authority,
        changes: impl IntoIterator<Item = pb::PrincipalChange>,
    ) -> Result<usize, Error> {
        let random = [self.table.applied().get() as u8; 32];
        self.run(MetadataCommand::Access(AccessCommand::Principals {
            changes: Vec::from_iter(changes),
            authority,
            random,
        }))
    }

    pub(crate) fn acls(&mut self, add: &[pb::Acl], remove: &[pb::Acl]) -> Result<usize, Error> {
        let request = pb::AlterAclsRequest { add: add.to_vec(), remove: remove.to_vec() };
        self.run(MetadataCommand::Access(AccessCommand::Acls(request)))
    }

    pub(crate) fn quotas(&mut self, limits: &[(&str, &str, Option<u64>)]) -> Result<usize, Error> {
        let quotas =
            limits.iter().map(|&(entity, key, value)| pb::Quota { entity: entity.into(), key: key.into(), value });
        let request = pb::AlterQuotasRequest { quotas: quotas.collect(), validate_only: false };
        self.run(MetadataCommand::Access(AccessCommand::Quotas(request)))
    }

    /// Sets the cluster setting `security.access` to `mode`, or unsets it if `mode` is `None`. `authority` is the
    /// privilege level of the requesting client. Returns the number of records written.
    pub(crate) fn set_mode(&mut self, authority: Authority, mode: Option<&str>) -> Result<usize, Error> {
        self.run(MetadataCommand::AlterClusterConfig(AlterClusterConfig {
            set: Vec::from_iter(mode.map(|mode| (SECURITY_ACCESS.to_owned(), mode.to_owned()))),
            unset: Vec::from_iter(mode.is_none().then(|| SECURITY_ACCESS.to_owned())),
            authority,
            validate_only: false,
        }))
    }

    /// Takes a checkpoint of the test cluster's metadata table, and returns a new table restored from that checkpoint.
    pub(crate) fn restored(&self) -> MetadataTable {
        let mut restored = MetadataTable::new(MetadataRules::default());
        restored.restore(&self.table.checkpoint()).expect("its own checkpoint");
        restored
    }
}

/// Returns a `PrincipalChange` with only the name set. Applying it creates `principal` if that does not exist yet.
pub(crate) fn change(principal: &str) -> pb::PrincipalChange {
    pb::PrincipalChange { principal: principal.to_owned(), ..pb::PrincipalChange::default() }
}

pub(crate) fn grant(principal: &str, role: &str) -> pb::PrincipalChange {
    pb::PrincipalChange { grant_roles: vec![role.to_owned()], ..change(principal) }
}

/// Returns an ACL that allows an operation on one topic, from all hosts.
pub(crate) fn allow(principal: &str, operation: pb::AclOperation, topic: &str) -> pb::Acl {
    pb::Acl {
        principal: principal.to_owned(),
        operation: operation.into(),
        resource_type: pb::ResourceType::Topic.into(),
        name: topic.to_owned(),
        ..pb::Acl::default()
    }
}
