//! The sender of a request, as the site gets it.

use std::fmt;
use std::sync::Arc;

use flowstone_basics::levels::gates;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::relay::Relay;
use flowstone_protocol::{Error, pb};
use futures::future::BoxFuture;
use tokio::io::DuplexStream;
use tokio::sync::watch;

type Found = BoxFuture<'static, Option<pb::GetSchemaResponse>>;

/// The function behind [`Visitor::local_schema`].
#[derive(Clone)]
pub struct LocalSchemas(pub Arc<dyn Fn(Caller, pb::GetSchemaRequest) -> Found + Send + Sync>);

impl fmt::Debug for LocalSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LocalSchemas")
    }
}

/// The authenticated or anonymous sender of one request to the HTTP port. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Visitor {
    pub(super) caller: Caller,
    pub(super) relay: Relay,
    /// The cluster's feature level when the request arrived.
    pub(super) feature_level: i32,
    pub(super) schemas: LocalSchemas,
    pub(super) drain: watch::Receiver<bool>,
}

impl Visitor {
    /// Returns the principal, such as `User:ann`.
    pub fn principal(&self) -> &str {
        self.caller.principal()
    }

    /// Returns a text that is equal for two visitors only if all permissions and quotas are the same for both. With
    /// `by_address`, visitors from different addresses always differ.
    pub fn sharing_key(&self, by_address: bool) -> String {
        self.caller.sharing_key(by_address)
    }

    /// Returns the id of the broker that serves the request.
    pub fn broker_id(&self) -> i32 {
        self.relay.broker_id()
    }

    /// Returns whether the cluster's feature level lets partitions recognize a repeated request.
    pub fn may_store_requests(&self) -> bool {
        gates::STORED_REQUESTS.is_open_at(self.feature_level)
    }

    /// Opens a connection to the gRPC services of `broker`, on which all calls are made as this visitor. The connection
    /// does not end with the visitor's login: see [`Self::revoked`].
    pub fn open(&self, broker: i32) -> BoxFuture<'static, Result<DuplexStream, Error>> {
        self.relay.open(broker, &self.caller)
    }

    /// Answers the call `GetSchema` without a connection, with this visitor's permissions and quotas. Returns `None` if
    /// that call would not succeed on this broker.
    pub fn local_schema(&self, request: pb::GetSchemaRequest) -> Found {
        (self.schemas.0)(self.caller.clone(), request)
    }

    /// Checks a permission, and writes a denial to the audit log.
    ///
    /// # Errors
    /// The visitor may not perform `operation` on `resource`.
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Error> {
        self.caller.check(operation, resource)
    }

    /// Returns whether [`Self::check`] would pass, without writing to the audit log.
    pub fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.caller.may(operation, resource)
    }

    /// Waits until the login has ended, the visitor has lost `operation` on `resource`, or the broker stops. Returns
    /// the reason.
    pub async fn revoked(&self, operation: Operation, resource: Resource<'_>) -> Error {
        let (mut rules, mut drain) = (self.caller.watch(), self.drain.clone());
        loop {
            let changed = tokio::select! {
                // An error means that the broker has shut down completely.
                _ = drain.wait_for(|drains| *drains) => return Error::shutting_down(),
                changed = rules.changed() => changed,
            };
            // In the mode `observe`, `check` would record a denial at each change of the rules.
            let check = |()| if self.may(operation, resource) { Ok(()) } else { self.check(operation, resource) };
            if let Err(error) = changed.and_then(check) {
                return error;
            }
        }
    }
}
