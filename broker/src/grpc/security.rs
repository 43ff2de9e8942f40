//! The service `flowstone.v1.Security`: manages users, roles, ACLs and quotas. [`crate::admin::security`] has the
//! functions behind the calls.

use std::sync::Arc;

use flowstone_protocol::pb;
use flowstone_protocol::pb::security_server::Security;

use super::admin::admin_calls;
use crate::admin::security;
use crate::node::Node;

/// Implements the gRPC service `flowstone.v1.Security`.
#[derive(Clone, Debug)]
pub(super) struct SecurityService {
    pub(super) node: Arc<Node>,
}

admin_calls! {
    Security for SecurityService:
    alter_principals(AlterPrincipalsRequest) -> AlterPrincipalsResponse = security::alter_principals;
    list_principals(ListPrincipalsRequest) -> ListPrincipalsResponse = security::list_principals;
    alter_acls(AlterAclsRequest) -> AlterAclsResponse = security::alter_acls;
    list_acls(ListAclsRequest) -> ListAclsResponse = security::list_acls;
    alter_quotas(AlterQuotasRequest) -> AlterQuotasResponse = security::alter_quotas;
    list_quotas(ListQuotasRequest) -> ListQuotasResponse = security::list_quotas;
    test_access(TestAccessRequest) -> TestAccessResponse = security::test_access;
    list_denials(ListDenialsRequest) -> ListDenialsResponse = security::list_denials;
}
