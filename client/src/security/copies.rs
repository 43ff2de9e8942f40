//! The users, ACLs and quotas that a mirror copies from its source.

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::Security;
use super::acls::Acl;
use crate::error::Result;

impl Security {
    /// Returns the names of the users and groups that follow the source of a mirror.
    ///
    /// # Errors
    /// As [`list_principals`](Self::list_principals).
    pub async fn list_copied_principals(&self) -> Result<Vec<String>> {
        Ok(self.cluster.call_admin(&pb::ListPrincipalsRequest {}).await?.copied)
    }

    /// Returns the ACLs that follow the source of a mirror.
    ///
    /// # Errors
    /// As [`list_acls`](Self::list_acls).
    pub async fn list_copied_acls(&self) -> Result<Vec<Acl>> {
        let request = pb::ListAclsRequest { with_subjects: true };
        self.cluster.call_admin(&request).await?.copied.into_iter().map(Acl::from_pb).collect()
    }

    /// Returns the users, client ids and addresses whose quotas follow the source of a mirror.
    ///
    /// # Errors
    /// As [`list_quotas`](Self::list_quotas).
    pub async fn list_copied_quotas(&self) -> Result<Vec<String>> {
        Ok(self.cluster.call_admin(&pb::ListQuotasRequest { every_key: true }).await?.copied)
    }

    /// Sends a copier's `ReadAccess`. It is no part of this crate's interface.
    #[doc(hidden)]
    #[inline(never)]
    pub fn read_access(&self, request: pb::ReadAccessRequest) -> BoxFuture<'_, Result<pb::ReadAccessResponse>> {
        Box::pin(async move { self.cluster.call_admin(&request).await })
    }

    /// Sends a copier's `CopyAccess`. It is no part of this crate's interface.
    #[doc(hidden)]
    #[inline(never)]
    pub fn copy_access<'a>(
        &'a self,
        request: &'a pb::CopyAccessRequest,
    ) -> BoxFuture<'a, Result<pb::CopyAccessResponse>> {
        Box::pin(self.cluster.call_admin(request))
    }
}
