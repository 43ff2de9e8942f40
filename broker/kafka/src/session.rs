//! Tracks the identity of the client on a Kafka connection, and whether that client may send requests.

use std::sync::Arc;

use flowstone_broker_net::sockets::connections::ConnectionCalls;
use flowstone_broker_net::sockets::rare::Rare;
use flowstone_broker_node::access::{Access, Caller};
use flowstone_kafka::ApiKey;
use flowstone_protocol::Error;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::closed::Closed;

/// The login of one connection.
pub(super) struct Session {
    /// The connection's current user, as set by the last SASL login. Before the first SASL login, this is the user of
    /// the client's certificate, or the anonymous user.
    caller: Caller,
    calls: ConnectionCalls,
    has_sasl_login: bool,
    /// Future that completes when the client's login is no longer valid. `None` until the client logs in with SASL or
    /// sends a request that needs permissions.
    revoked: Option<Rare<BoxFuture<'static, Error>>>,
    /// Why this connection's login is no longer valid, for example because it expired. Once this is set, the connection
    /// starts no more requests.
    ended: Option<Error>,
}

impl Session {
    /// Creates the login state of a new Kafka connection, once its first bytes have arrived. The client starts as the
    /// user of its TLS certificate, or as anonymous.
    pub(super) fn new(access: &Arc<Access>, calls: ConnectionCalls) -> Result<Self, Closed> {
        if calls.refusal().is_some() {
            return Err(Closed::NeedsTls);
        }
        let caller = access.caller(&calls.origin()).map_err(|error| Closed::LoginFailed(error.message))?;
        Ok(Self { caller, calls, has_sasl_login: false, revoked: None, ended: None })
    }

    pub(super) const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the user of this connection's last SASL login, if any. The client may re-authenticate only as the same
    /// user.
    pub(super) fn sasl_user(&self) -> Option<String> {
        self.has_sasl_login.then(|| self.caller.principal().to_owned())
    }

    /// Returns whether the client has to log in before its first request that needs permissions.
    pub(super) fn needs_login(&self) -> bool {
        self.revoked.is_none() && self.caller.must_log_in().is_err()
    }

    /// Makes `caller` the user of this connection after a SASL login. Fails if that user's connection quota is
    /// exhausted.
    pub(super) fn logged_in(&mut self, caller: Caller) -> Result<(), Closed> {
        (self.caller, self.has_sasl_login) = (caller, true);
        self.accept_caller()
    }

    /// Counts this connection against its user's quotas, and starts watching for that user's login to become invalid.
    fn accept_caller(&mut self) -> Result<(), Closed> {
        let caller = self.caller.clone();
        let counted = self.calls.hold_quota(caller.principal(), || caller.admit_connection());
        counted.map_err(|error| Closed::OverQuota(error.message))?;
        if caller.is_authenticated() {
            self.calls.mark_authenticated();
        }
        self.revoked = Some(Rare::new(async move { caller.revoked().await }.boxed()));
        Ok(())
    }

    /// Returns whether a request to `api` may start on this connection; `false` if the client's login is no longer
    /// valid. Fails if a login is required and the client never logged in, or if the user's connection quota is
    /// exhausted. The request's `client_id` selects its quotas.
    pub(super) fn admit(&mut self, api: ApiKey, client_id: &str) -> Result<bool, Closed> {
        self.caller.set_client_id(client_id);
        if self.revoked.is_none() {
            self.caller.require_login().map_err(|_| Closed::NeedsLogin(api))?;
            self.accept_caller()?;
        }
        self.ended = self.caller.still_valid().err();
        Ok(self.ended.is_none())
    }

    /// Waits until this connection's login expires or is revoked. Completes only once for each login. Cancel-safe.
    pub(super) async fn ends(&mut self) {
        match &mut self.revoked {
            Some(revoked) if self.ended.is_none() => self.ended = Some(revoked.await),
            _ => std::future::pending().await,
        }
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.ended.is_some()
    }

    /// Fails if this connection's login was found to be expired or revoked.
    pub(super) fn check_not_ended(&self) -> Result<(), Closed> {
        self.ended.as_ref().map_or(Ok(()), |error| Err(Closed::Revoked(error.message.clone())))
    }
}
