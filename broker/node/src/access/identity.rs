//! Who a client has proved to be, and how long this proof is valid.

use std::time::Duration;

use flowstone_broker_net::sockets::origin::Origin;
use flowstone_coordination::access::{ANONYMOUS, AccessRules, UNKNOWN_GROUPS};
use flowstone_protocol::{Error, ErrorCode};
use flowstone_security::jwt;
use flowstone_security::session::Session;

use crate::clock::now;

/// Principal of every client that connects through the broker's Unix socket.
const LOCAL: &str = "Socket:local";
/// Maximum length of a user's name in a certificate or a JWT, in bytes.
const NAME_BYTES_MAX: usize = 1024;

/// A client's principals (its user and groups), and how the client authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    /// The client's principals: first its user, such as `User:billing`, then the groups of that user. Never empty.
    pub(super) principals: Vec<String>,
    pub(super) proof: Proof,
}

/// How a client has proved its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// The client has not logged in.
    None,
    LocalSocket,
    Certificate,
    /// The client has logged in with a password, by SCRAM or PLAIN. The login ends when no password of the user has
    /// this `credential_version` any more.
    Password {
        credential_version: u64,
    },
    /// The client has logged in with an OpenID Connect JWT. `expires_ms` is the JWT's expiry time, in milliseconds
    /// since 1970.
    Oidc {
        expires_ms: i64,
    },
    /// The client is a browser with the console's cookie. It has logged in with a password if there is a
    /// `credential_version`, and otherwise at the identity provider. The login ends at `ends_ms` at the latest.
    Cookie {
        credential_version: Option<u64>,
        ends_ms: i64,
    },
    /// Another broker has verified the client's identity and forwarded its call.
    Forwarded,
}

impl Identity {
    pub(super) fn anonymous() -> Self {
        Self { principals: vec![ANONYMOUS.to_owned()], proof: Proof::None }
    }

    pub(super) fn local() -> Self {
        Self { principals: vec![LOCAL.to_owned()], proof: Proof::LocalSocket }
    }

    /// Creates the identity of the user `name`. Neither `name` nor `groups` has a prefix such as `User:`.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the name is malformed, or has a special meaning in ACLs.
    pub(super) fn user(name: &str, groups: &[String], proof: Proof) -> Result<Self, Error> {
        let user = format!("User:{name}");
        let is_malformed = name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control);
        if is_malformed || name == "*" || user == ANONYMOUS {
            return Err(unauthenticated(format!(
                "the user's name is empty, longer than {NAME_BYTES_MAX} bytes, `*` or `ANONYMOUS`, or has a control \
                 character; use another name"
            )));
        }
        let groups = groups.iter().map(|group| format!("Group:{group}"));
        Ok(Self { principals: std::iter::once(user).chain(groups).collect(), proof })
    }

    /// Creates the identity that a verified JWT proves. Fails like [`Self::user`].
    pub(super) fn of_jwt(jwt: &jwt::Identity) -> Result<Self, Error> {
        Self::with_groups(&jwt.user, &jwt.groups, Proof::Oidc { expires_ms: jwt.expires_ms })
    }

    /// Creates the identity that a verified cookie proves. Fails like [`Self::user`].
    pub(super) fn of_session(session: &Session) -> Result<Self, Error> {
        let proof = Proof::Cookie { credential_version: session.credential_version, ends_ms: session.ends_ms };
        Self::with_groups(&session.user, &session.groups, proof)
    }

    fn with_groups(name: &str, groups: &jwt::Groups, proof: Proof) -> Result<Self, Error> {
        let mut identity = Self::user(name, &groups.names, proof)?;
        identity.principals.extend(groups.is_partial.then(|| UNKNOWN_GROUPS.to_owned()));
        Ok(identity)
    }

    /// Returns whether the client's token leaves out some of its groups.
    pub(super) fn has_unknown_groups(&self) -> bool {
        self.principals.last().is_some_and(|last| last == UNKNOWN_GROUPS)
    }

    /// Returns the client's user, such as `User:billing`.
    pub(super) fn principal(&self) -> &str {
        &self.principals[0]
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.principal() == ANONYMOUS
    }

    /// Returns the name of the login method, for `whoami` and the audit log.
    pub(super) fn method(&self) -> &'static str {
        match self.proof {
            Proof::None => "none",
            Proof::LocalSocket => "local socket",
            Proof::Certificate => "certificate",
            Proof::Password { .. } | Proof::Cookie { credential_version: Some(_), .. } => "password",
            Proof::Oidc { .. } | Proof::Cookie { credential_version: None, .. } => "OIDC",
            Proof::Forwarded => "forwarded",
        }
    }

    /// Returns when the login ends, in milliseconds since 1970. `None` unless the client has a JWT or a cookie.
    pub(super) fn ends_ms(&self) -> Option<i64> {
        match self.proof {
            Proof::Oidc { expires_ms: ends_ms } | Proof::Cookie { ends_ms, .. } => Some(ends_ms),
            _ => None,
        }
    }

    /// Returns the time until [`Self::ends_ms`].
    pub(super) fn expires_in(&self) -> Option<Duration> {
        Some(Duration::from_millis(u64::try_from(self.ends_ms()?.saturating_sub(now().get())).unwrap_or(0)))
    }

    /// Checks that the credentials with which the client logged in are still valid.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the user is disabled or deleted, has a new password or has logged out, or if its JWT or
    /// cookie has expired.
    pub(super) fn check_valid(&self, rules: &AccessRules) -> Result<(), Error> {
        let user = self.principal();
        let stored = rules.principal(user);
        if stored.is_some_and(|stored| stored.is_deleted) {
            return Err(unauthenticated(format!("{user} was deleted; ask an administrator to create it again")));
        }
        if stored.is_some_and(|stored| stored.disabled) {
            return Err(unauthenticated(format!("{user} is disabled; ask an administrator to enable it")));
        }
        if let Proof::Password { credential_version }
        | Proof::Cookie { credential_version: Some(credential_version), .. } = self.proof
            && stored.is_none_or(|stored| stored.passwords().all(|(_, version)| version != credential_version))
        {
            return Err(unauthenticated(format!("{user} has a new password or was deleted; log in again")));
        }
        if let Proof::Cookie { ends_ms, .. } = self.proof
            && rules.has_logged_out(user, ends_ms)
        {
            return Err(unauthenticated(format!("{user} has logged out; log in again")));
        }
        if self.expires_in() == Some(Duration::ZERO) {
            return Err(unauthenticated(match self.proof {
                Proof::Cookie { .. } => format!("the login of {user} has expired; log in again"),
                _ => format!("the JWT of {user} has expired; log in with a new one"),
            }));
        }
        Ok(())
    }
}

/// Checks that no user has issued the certificate of the connection `origin`.
///
/// # Errors
/// `UNAUTHENTICATED`.
pub(super) fn check_issuers(origin: &Origin, rules: &AccessRules) -> Result<(), Error> {
    match origin.certificate_issuers.iter().find(|issuer| rules.knows_user(&format!("User:{issuer}"))) {
        Some(issuer) => Err(unauthenticated(format!(
            "the certificate is issued by `{issuer}`, which is the name of a user; have a CA with another name issue it"
        ))),
        None => Ok(()),
    }
}

pub(super) fn unauthenticated(message: impl Into<String>) -> Error {
    Error::new(ErrorCode::Unauthenticated, message.into())
}
