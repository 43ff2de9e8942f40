//! Decides who may use the admin listener.

use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use flowstone_broker_config::{Config, is_off_loopback, split_address};
use flowstone_broker_net::sockets::acceptor::Acceptor;
use flowstone_broker_node::access::{Access, Caller, Channel, Mode, Operation, Origin, Resource};
use flowstone_protocol::{Error, ErrorCode};
use http::uri::Authority;
use http::{HeaderMap, StatusCode, header};

use crate::credentials::Credentials;

/// Decides whether an HTTP request to the admin listener is allowed. Checks that the request uses TLS where required,
/// that a browser did not send it for another website, and that its sender has the needed permission.
#[derive(Debug)]
pub(super) struct Guard {
    access: Arc<Access>,
    tls: Option<Acceptor>,
    /// Hosts that an HTTP request may be addressed to, taken from the settings `listen.admin` and `advertise.admin`.
    /// `None` if the admin listener is not on a loopback address; any host is then accepted.
    own_hosts: Option<Vec<String>>,
}

/// Status and text of the response to a refused request.
#[derive(Debug)]
pub(super) struct Refusal(StatusCode, String);

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let Self(status, text) = self;
        let challenge =
            (status == StatusCode::UNAUTHORIZED).then_some([(header::WWW_AUTHENTICATE, "Basic realm=\"Flowstone\"")]);
        (status, challenge, format!("{text}\n")).into_response()
    }
}

impl Guard {
    pub(super) fn new(config: &Config, access: Arc<Access>, tls: Option<Acceptor>, is_on_loopback: bool) -> Self {
        let addresses = [&config.listen.admin, &config.advertise.admin];
        let hosts = addresses.into_iter().filter_map(|address| split_address(address).ok()).map(|(host, _)| host);
        Self { access, tls, own_hosts: is_on_loopback.then(|| hosts.collect()) }
    }

    /// Refuses requests that a browser sends on behalf of another website, unless the access mode (`security.access`)
    /// is `open`.
    ///
    /// Checking the `Origin` header is not enough, because a website can point its own name at 127.0.0.1 (DNS
    /// rebinding). `Origin` then matches `Host`, so `Host` must be checked too.
    pub(super) fn check_site(&self, origin: &Origin, headers: &HeaderMap) -> Result<(), Refusal> {
        if self.access.mode(origin) == Mode::Open {
            return Ok(());
        }
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = text(header::HOST);
        if host.is_some_and(|host| !self.is_own(host)) {
            let why = "the header `Host` names another machine; use `localhost`, or set advertise.admin to this name";
            return Err(Refusal(StatusCode::FORBIDDEN, why.to_owned()));
        }
        let scheme = if origin.channel == Channel::Tls { "https://" } else { "http://" };
        let is_same = |site: &str| {
            site.strip_prefix(scheme).zip(host).is_some_and(|(site, host)| site.eq_ignore_ascii_case(host))
        };
        if text(header::ORIGIN).is_some_and(|site| !is_same(site)) {
            let why = "the header `Origin` names another website, which may not use this listener";
            return Err(Refusal(StatusCode::FORBIDDEN, why.to_owned()));
        }
        Ok(())
    }

    /// Returns whether `authority`, the value of the header `Host`, names this listener.
    fn is_own(&self, authority: &str) -> bool {
        let Some(own_hosts) = &self.own_hosts else { return true };
        let Ok(authority) = authority.parse::<Authority>() else { return false };
        let host = authority.host().trim_matches(['[', ']']);
        !is_off_loopback(host)
            || own_hosts.iter().any(|own| own.eq_ignore_ascii_case(host))
            || self.tls.as_ref().is_some_and(|tls| tls.certificates().covers(host))
    }

    /// Checks that the sender of an HTTP request may describe the cluster, which is required for reading all metrics.
    /// Returns the sender if it only owns a space, and so gets a part of them.
    pub(super) async fn check_describe(&self, origin: &Origin, headers: &HeaderMap) -> Result<Option<Caller>, Refusal> {
        if self.lacks_tls(origin) {
            return Err(Refusal(StatusCode::BAD_REQUEST, "this listener requires TLS; use https://".to_owned()));
        }
        if self.access.mode(origin) == Mode::Open {
            return Ok(None);
        }
        let caller = self.caller(origin, headers).await.map_err(|error| match error.code {
            ErrorCode::Overloaded => Refusal(StatusCode::SERVICE_UNAVAILABLE, error.message),
            _ => Refusal(StatusCode::UNAUTHORIZED, error.message),
        })?;
        if caller.is_confined(Operation::Describe) {
            return Ok(Some(caller));
        }
        caller.check(Operation::Describe, Resource::Cluster).map(|()| None).map_err(|error| {
            if caller.is_authenticated() {
                return Refusal(StatusCode::FORBIDDEN, error.message);
            }
            let why = "log in as a user who may describe the cluster: send a password (Basic), a token (Bearer) or a \
                       client certificate";
            Refusal(StatusCode::UNAUTHORIZED, why.to_owned())
        })
    }

    /// Returns whether the sender of an HTTP request may see the reasons why the broker is not ready. Access to them is
    /// restricted because they reveal topic names and broker ids.
    pub(super) async fn shows_reasons(&self, origin: &Origin, headers: &HeaderMap) -> bool {
        self.access.mode(origin) != Mode::Enforce
            || (!self.lacks_tls(origin)
                && self
                    .caller(origin, headers)
                    .await
                    .is_ok_and(|caller| caller.may(Operation::Describe, Resource::Cluster)))
    }

    fn lacks_tls(&self, origin: &Origin) -> bool {
        origin.channel == Channel::Plain && self.tls.as_ref().is_some_and(Acceptor::requires_tls)
    }

    /// Authenticates an HTTP request by its `Authorization` header. Without that header, the caller is identified by
    /// the connection `origin`: by its client certificate, or else as an anonymous client.
    async fn caller(&self, origin: &Origin, headers: &HeaderMap) -> Result<Caller, Error> {
        match Credentials::read(headers)? {
            Some(Credentials::Token(token)) => self.access.with_token(origin, token).await,
            Some(Credentials::Password(user, password)) => self.access.with_password(origin, &user, &password).await,
            None => self.access.caller(origin),
        }
    }
}
