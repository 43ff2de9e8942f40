//! Begins, renews and verifies logins to the console. No broker stores them: the browser's cookie holds a signed token.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use flowstone_broker_net::sockets::origin::Origin;
use flowstone_coordination::access::AccessRules;
use flowstone_protocol::{BrokerId, Error};
use flowstone_security::Secret;
use flowstone_security::jwt::Groups;
use flowstone_security::session::{self, NAMES_BYTES_MAX, Session};

use super::authentication::{Access, UNKNOWN};
use super::caller::Caller;
use super::identity::{Identity, unauthenticated};
use super::token_keys::LIFETIME;
use crate::clock::now;

const PASSWORD_LOGIN_MAX: Duration = Duration::from_secs(8 * 3600);
/// An OIDC login is shorter, because brokers do not learn that the provider has locked the user out.
const OIDC_LOGIN_MAX: Duration = Duration::from_secs(3600);

impl Access {
    /// Logs a user in to the console with a password. The caller must have checked that the password was not readable
    /// on the network.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the login fails.
    pub async fn session_by_password(&self, origin: &Origin, user: &str, password: &Secret) -> Result<Session, Error> {
        let caller = self.with_protected_password(origin, "console", user, password).await?;
        Ok(begin(user.to_owned(), Groups::default(), caller.credential_version(), PASSWORD_LOGIN_MAX))
    }

    /// Logs a user in to the console with the ID token that the identity provider issued for the login with `nonce`.
    ///
    /// Okta and others name one person differently in its ID token and in its access token, which programs log in with.
    /// So the name is that of the access token, if that is one for this cluster. The same ACLs then apply to both.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the token is refused. `OVERLOADED` if it cannot be verified yet.
    pub async fn session_by_id_token(
        &self,
        origin: &Origin,
        (token, access_token): &(Secret, Option<Secret>),
        client_id: &str,
        nonce: &Secret,
    ) -> Result<Session, Error> {
        let oidc = self.oidc.as_ref().ok_or_else(|| unauthenticated("this broker has no `oidc.issuer`"))?;
        let mut jwt = oidc.verify_id_token(token.expose(), client_id, nonce.expose()).await;
        if let (Ok(jwt), Some(access_token)) = (&mut jwt, access_token)
            && let Ok(of_programs) = oidc.verify(access_token.expose()).await
        {
            jwt.user = of_programs.user;
        }
        self.admit(origin, "OIDC", jwt.as_ref().map_err(Error::clone).and_then(Identity::of_jwt))?;
        let jwt = jwt?;
        let groups = fitting(jwt.groups, NAMES_BYTES_MAX.saturating_sub(jwt.user.len()), &self.rules());
        Ok(begin(jwt.user, groups, None, OIDC_LOGIN_MAX))
    }

    /// Returns a new token for `session`, and how long that token is valid.
    pub fn sign_session(&self, session: &Session) -> (Secret, Duration) {
        let expires_ms = after(LIFETIME).min(session.ends_ms);
        let key = self.token_keys.signing(Instant::now());
        let token = session::sign(&Session { expires_ms, ..session.clone() }, self.me.get(), &key);
        let left_ms = u64::try_from(expires_ms - now().get()).unwrap_or(0);
        (Secret::new(token), Duration::from_millis(left_ms))
    }

    /// Authenticates a browser by the token in its cookie.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the token or the login is no longer valid.
    pub async fn with_session(&self, origin: &Origin, token: &str) -> Result<(Caller, Session), Error> {
        let key = match session::signer(token) {
            Some((issuer, id)) => self.token_keys.find(BrokerId::new(issuer), id, Instant::now()).await,
            None => None,
        };
        let Some(session) = key.and_then(|key| session::verify(token, &key, now().get())) else {
            self.audit.login(UNKNOWN, origin.ip(), "cookie", Some("expired or forged cookie"));
            return Err(unauthenticated("the login has expired, or its broker has restarted; log in again"));
        };
        Ok((self.caller_of(origin, &session)?, session))
    }

    /// Returns the caller for a session that this broker has begun or verified.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the user is disabled, has a new password, or has logged out.
    pub fn caller_of(&self, origin: &Origin, session: &Session) -> Result<Caller, Error> {
        self.resume(origin, "cookie", Identity::of_session(session)?)
    }
}

/// Returns whether the token of `session` has been in use for so long that the browser should get a new one.
pub fn is_due_for_renewal(session: &Session) -> bool {
    session.expires_ms < after(LIFETIME - LIFETIME / 6).min(session.ends_ms)
}

fn begin(user: String, groups: Groups, credential_version: Option<u64>, lasts: Duration) -> Session {
    Session { user, groups, credential_version, expires_ms: after(LIFETIME), ends_ms: after(lasts) }
}

fn after(time: Duration) -> i64 {
    now().get().saturating_add(time.as_millis() as i64)
}

/// Returns as many groups as fit into `bytes_max`, first those that have a role or an ACL. If a group is left out, the
/// result counts as partial, so that ACLs which deny something to a group still apply.
fn fitting(mut groups: Groups, bytes_max: usize, rules: &AccessRules) -> Groups {
    let principals = rules.principals().map(|(name, _)| name).chain(rules.acls().map(|acl| acl.principal.as_str()));
    let named: HashSet<&str> = principals.filter_map(|principal| principal.strip_prefix("Group:")).collect();
    groups.names.sort_by_key(|name| !named.contains(name.as_str()));
    let mut bytes = 0;
    let fits = |name: &&String| {
        bytes += 1 + name.len();
        bytes <= bytes_max
    };
    let count = groups.names.iter().take_while(fits).count();
    groups.is_partial |= count < groups.names.len();
    groups.names.truncate(count);
    groups
}
