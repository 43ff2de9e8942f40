//! The sender of a request, as the broker has authenticated it. This trait is all that the API knows of the broker.

use flowstone_client::schemas::{GetSchema, Schema};
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Client, Error};
use futures::future::BoxFuture;

/// Which requests may use the same client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// Requests of one user, from any address, unless an ACL names a host. This lets their records share batches. The
    /// route must call [`Visitor::check`] first, so that the audit log has the true address of a denial.
    User,
    /// Requests of one user from one address. Brokers then write the true address of a change to the audit log.
    Address,
}

/// The authenticated or anonymous sender of one request.
pub trait Visitor: Send + Sync + 'static {
    /// Returns the principal, such as `User:ann`.
    fn principal(&self) -> &str;

    /// Returns a text that is equal for two visitors only if brokers decide the same for both, so that one may use a
    /// client that the other has connected.
    fn client_key(&self, sharing: Sharing) -> String;

    /// Creates a client that acts as this visitor on every broker. It connects at its first call. It outlives the
    /// request, so it does not end with this visitor's login: see [`Self::revoked`].
    fn connect(&self) -> Result<Client, Error>;

    /// Returns whether the cluster's feature level lets partitions recognize a repeated request.
    fn may_store_requests(&self) -> bool;

    /// Returns a schema that this broker can give to the visitor without a client's call. After `None`, ask a client.
    fn local_schema(&self, request: &GetSchema) -> BoxFuture<'static, Option<Schema>>;

    /// Checks that the visitor may perform `operation` on `resource`, and writes a denial to the audit log.
    fn check(&self, operation: Operation, resource: &Resource) -> Result<(), Error>;

    /// Returns whether [`Self::check`] would pass. Writes nothing to the audit log.
    fn may(&self, operation: Operation, resource: &Resource) -> bool;

    /// Waits until the login has ended, the visitor has lost `operation` on `resource`, or the broker stops. Returns
    /// the reason.
    fn revoked(&self, operation: Operation, resource: Resource) -> BoxFuture<'static, Error>;
}
