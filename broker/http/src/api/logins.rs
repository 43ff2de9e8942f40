//! Authenticates a request: by its header `Authorization`, else by the console's cookie, else by its certificate.

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::node::Node;
use flowstone_protocol::ErrorCode;
use flowstone_security::session::Session;
use http::HeaderMap;
use http::request::Parts;

use super::cookies::Cookie;
use super::refusal::Refusal;
use super::sender::Sender;
use super::websites::{Website, check_change_by_cookie};
use crate::credentials::Credentials;

/// A request that has passed the checks against other websites.
#[derive(Debug)]
pub(super) struct Visit<'a> {
    pub(super) node: &'a Node,
    pub(super) sender: Sender,
    pub(super) website: Website,
    pub(super) head: &'a Parts,
}

/// What a request has proved.
#[derive(Debug)]
pub(super) enum Login {
    /// The request has `Authorization`, a certificate, or nothing.
    Direct(Caller),
    Cookie(Caller, Session),
    /// The request's cookie is no longer valid.
    Ended(Refusal),
}

impl Visit<'_> {
    pub(super) async fn login(&self) -> Result<Login, Refusal> {
        let (access, origin, headers) = (&self.node.access, &self.sender.origin, &self.head.headers);
        // In a cluster without any security, the header may be meant for a proxy that has passed it on.
        let credentials = if access.expects_tokens(origin) { Credentials::read(headers)? } else { None };
        let caller = match credentials {
            Some(Credentials::Token(token)) => access.with_token(origin, token).await?,
            Some(Credentials::Password(user, password)) => {
                self.check_protected()?;
                access.with_protected_password(origin, "Basic", &user, &password).await?
            }
            None => match self.cookie().read(headers).filter(|_| self.website != Website::Allowed) {
                Some(token) => {
                    check_change_by_cookie(self.website, &self.head.method)?;
                    return Ok(match access.with_session(origin, token).await {
                        Ok((caller, session)) => Login::Cookie(caller, session),
                        Err(error) => Login::Ended(error.into()),
                    });
                }
                None => access.caller(origin)?,
            },
        };
        Ok(Login::Direct(caller))
    }

    /// Refuses a login on a connection that the network can read.
    pub(super) fn check_protected(&self) -> Result<(), Refusal> {
        if self.sender.is_protected {
            return Ok(());
        }
        let why = "this login needs TLS; use https://, connect from the broker's machine, or list the proxy in \
                   `http.trusted_proxies`";
        Err(Refusal::new(ErrorCode::Unauthenticated, why))
    }

    pub(super) fn cookie(&self) -> Cookie {
        Cookie::session(self.node.cluster)
    }

    /// Adds a cookie with a new token for `session` to the headers of an answer.
    pub(super) fn keep(&self, session: &Session, answer: &mut HeaderMap) {
        let (token, lifetime) = self.node.access.sign_session(session);
        self.cookie().write(answer, token.expose(), lifetime);
    }
}
