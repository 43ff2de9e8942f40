//! Verifies certificates, passwords and tokens, and turns them into a [`Caller`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_net::sockets::origin::{Channel, Origin};
use flowstone_coordination::access::{AccessRules, Mode};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::peer::ForwardedClient;
use flowstone_protocol::{BrokerId, Error, ErrorCode, pb};
use flowstone_security::scram::{Hash, Keys};
use flowstone_security::token::{self, Claims, Key, Unverified};
use flowstone_security::{Secret, random};

use super::audit::Audit;
use super::caller::Caller;
use super::identity::{Identity, Proof, check_issuers, unauthenticated};
use super::oidc::Oidc;
use super::passwords::{Failures, Passwords};
use super::policy::Policy;
use super::quotas::ConnectionQuota;
use super::token_keys::{KeySource, LIFETIME, TokenKeys};
use super::user_counters::UserMetrics;
use crate::clock::now;
use crate::names::repeated;

/// Answer to every failed password login. It does not reveal whether the user exists.
const LOGIN_FAILED: &str = "the user is unknown or disabled, or the password is wrong";
/// Principal in the audit log for a login that names no valid user.
pub(super) const UNKNOWN: &str = "unknown";

/// Authenticates the clients of all listeners of one broker.
#[derive(Debug)]
pub struct Access {
    pub(super) me: BrokerId,
    pub(super) policy: Arc<Policy>,
    pub audit: Arc<Audit>,
    pub(super) token_keys: TokenKeys,
    /// Verifier of JWTs from the OIDC provider. `None` if the setting `oidc.issuer` is not set.
    pub(super) oidc: Option<Arc<Oidc>>,
    passwords: Passwords,
    failures: Failures,
    /// Fallback key for deriving fake SCRAM salts for unknown users. The broker uses it until the cluster has its own
    /// key for this purpose. The cluster gets that key when its first user is created.
    spare_decoy_key: [u8; 32],
}

/// A password login whose password has not been verified yet.
#[derive(Debug)]
pub(super) struct Attempt {
    user: String,
    /// Version of the user's credentials. `Err` if the login must fail even with the right password; the error is the
    /// reason to write to the audit log.
    version: Result<u64, &'static str>,
}

impl Access {
    /// Creates the authenticator of broker `me`. If `has_tls` is true, permissions are enforced on all connections as a
    /// precaution, until [`Self::follow`] has loaded the cluster's access rules.
    pub fn new(me: BrokerId, has_tls: bool, oidc: Option<Arc<Oidc>>) -> Arc<Self> {
        let audit = Arc::new(Audit::new(me));
        Arc::new(Self {
            me,
            policy: Arc::new(Policy::new(Arc::clone(&audit), has_tls)),
            audit,
            token_keys: TokenKeys::new(me),
            oidc,
            passwords: Passwords::default(),
            failures: Failures::default(),
            spare_decoy_key: random(),
        })
    }

    /// Loads the users, ACLs and quotas from the cluster metadata `table`, which must be up to date. The returned
    /// future reloads them whenever the metadata changes. From now on, `keys` is used to fetch the keys with which
    /// other brokers sign login tokens.
    pub fn follow(
        self: &Arc<Self>,
        table: Published<MetadataTable>,
        keys: Box<dyn KeySource>,
    ) -> impl Future<Output = ()> + use<> {
        let (policy, mut changes) = (Arc::clone(&self.policy), table.changes());
        policy.refresh(&table);
        policy.trust_rules();
        self.token_keys.attach(keys);
        async move {
            while changes.changed().await.is_ok() {
                policy.refresh(&table);
            }
        }
    }

    /// Reloads the users, ACLs and quotas from the cluster metadata `table` immediately.
    pub fn refresh(&self, table: &Published<MetadataTable>) {
        self.policy.refresh(table);
    }

    /// Returns the users, ACLs and quotas that this broker applies.
    pub fn rules(&self) -> Arc<AccessRules> {
        Arc::clone(&self.policy.rules())
    }

    pub(crate) fn user_metrics(&self) -> &UserMetrics {
        &self.policy.users
    }

    /// Returns the mode of permission checks for the client connection `origin`: ignored, only observed, or enforced.
    pub fn mode(&self, origin: &Origin) -> Mode {
        self.policy.mode(&self.policy.rules(), origin)
    }

    /// Returns the names of the SASL mechanisms that a client may use on the connection `origin`.
    pub fn mechanisms(&self, origin: &Origin) -> Vec<&'static str> {
        let plain = (origin.channel != Channel::Plain).then_some("PLAIN");
        let oauth = self.oidc.as_ref().map(|_| "OAUTHBEARER");
        Hash::ALL.iter().map(|hash| hash.mechanism()).chain(plain).chain(oauth).collect()
    }

    /// Returns whether bearer tokens are verified on the connection `origin`. Tokens are ignored on the local socket.
    /// They are also ignored in a cluster without any security, because a proxy in front of the cluster may forward
    /// tokens that are meant for the proxy.
    pub fn expects_tokens(&self, origin: &Origin) -> bool {
        let rules = self.policy.rules();
        let is_secured =
            self.oidc.is_some() || rules.decoy_key().is_some() || self.policy.mode(&rules, origin) != Mode::Open;
        is_secured && origin.channel != Channel::Local
    }

    /// Counts a new connection against the quotas of the client's IP address. The connection counts until the returned
    /// guard is dropped.
    ///
    /// # Errors
    /// The address has too many connections, or opens them too quickly.
    pub(crate) fn admit_address(&self, address: IpAddr) -> Result<ConnectionQuota, Error> {
        self.policy.quotas.admit_address(&self.policy.rules(), address.to_canonical(), Instant::now())
    }

    /// Identifies the caller of a request that has no password or token. The caller is a user of the local socket, the
    /// user named in the client's certificate, or an anonymous client.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the certificate's user is disabled or has an invalid name, or if a user has issued it.
    pub fn caller(&self, origin: &Origin) -> Result<Caller, Error> {
        match (origin.channel, &origin.certificate_user) {
            (Channel::Local, _) => Ok(Caller::client(&self.policy, origin, Identity::local())),
            (_, Some(user)) => {
                let checked = check_issuers(origin, &self.policy.rules());
                self.admit(origin, "certificate", checked.and_then(|()| Identity::user(user, &[], Proof::Certificate)))
            }
            (_, None) => Ok(Caller::client(&self.policy, origin, Identity::anonymous())),
        }
    }

    /// Returns the `Caller` for a request that another broker has forwarded. That broker has already authenticated the
    /// client.
    pub(crate) fn forwarded(&self, client: ForwardedClient) -> Caller {
        let ForwardedClient { principals, address, is_exposed, is_local } = client;
        let channel = if is_local { Channel::Local } else { Channel::Plain };
        let origin = Origin::new(address.parse().ok(), channel, is_exposed);
        let identity = if principals.is_empty() {
            Identity::anonymous()
        } else {
            Identity { principals, proof: Proof::Forwarded }
        };
        Caller::client(&self.policy, &origin, identity)
    }

    /// Authenticates a client by a bearer token, which is either a token that a broker issued at login, or a JWT.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the token is not valid. `OVERLOADED` if a JWT cannot be verified yet.
    pub async fn with_token(&self, origin: &Origin, token: &str) -> Result<Caller, Error> {
        let Some(token) = Unverified::parse(token) else { return self.with_jwt(origin, token).await };
        let key = self.token_keys.find(BrokerId::new(token.issuer()), token.key_id(), Instant::now()).await;
        let Some(Claims { user, credential_version, .. }) = key.and_then(|key| token.verify(&key, now().get())) else {
            self.audit.login(UNKNOWN, origin.ip(), "token", Some("expired or forged token"));
            return Err(unauthenticated("the token has expired, or is not from a running broker; log in again"));
        };
        self.resume(origin, "token", Identity::user(&user, &[], Proof::Password { credential_version })?)
    }

    /// Continues an earlier login, whose token has been verified. Writes only a failure to the audit log.
    pub(super) fn resume(&self, origin: &Origin, method: &str, identity: Identity) -> Result<Caller, Error> {
        let record = |error: &Error| self.audit.login(identity.principal(), origin.ip(), method, Some(&error.message));
        identity.check_valid(&self.policy.rules()).inspect_err(record)?;
        Ok(Caller::client(&self.policy, origin, identity))
    }

    /// Authenticates a client by a JWT from the OIDC provider.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the JWT is not valid, or OIDC is not set up. `OVERLOADED` if it cannot be verified yet.
    pub(super) async fn with_jwt(&self, origin: &Origin, token: &str) -> Result<Caller, Error> {
        let verified = match &self.oidc {
            Some(oidc) => oidc.verify(token).await,
            None => Err(unauthenticated(
                "the token is refused: it is not from `Login`, and this broker has no `oidc.issuer` for JWTs",
            )),
        };
        self.admit(origin, "OIDC", verified.and_then(|jwt| Identity::of_jwt(&jwt)))
    }

    /// Authenticates a client by user name and plaintext password, as in SASL PLAIN.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the connection has no TLS, or the login fails.
    pub async fn with_password(&self, origin: &Origin, user: &str, password: &Secret) -> Result<Caller, Error> {
        if origin.channel == Channel::Plain {
            return Err(unauthenticated("a plain password needs TLS; connect with TLS, or log in with SCRAM"));
        }
        self.with_protected_password(origin, "PLAIN", user, password).await
    }

    /// Like [`Self::with_password`], for a listener that decides itself whether the connection may carry a password.
    /// `mechanism` names the login in the audit log.
    pub async fn with_protected_password(
        &self,
        origin: &Origin,
        mechanism: &str,
        user: &str,
        password: &Secret,
    ) -> Result<Caller, Error> {
        let mut failed = None;
        for (mut keys, attempt) in self.begin(user, &Hash::ALL) {
            if attempt.version.is_err() {
                // Right passwords are cached. That of a disabled user must not fail faster than a wrong one.
                keys = Keys::decoy(keys.hash, &self.spare_decoy_key, user);
            }
            if self.passwords.verify(keys, password).await? {
                return self.finish(origin, mechanism, attempt, true).await;
            }
            failed = Some(attempt);
        }
        self.finish(origin, mechanism, failed.expect("even an unknown user has keys"), false).await
    }

    /// Begins a password login. Returns, for each password of the user, its SCRAM keys for the first of `hashes` that it
    /// has, and the login attempt to pass to `finish`. An unknown user gets fake keys, so that the login fails like one
    /// with a wrong password.
    pub(super) fn begin(&self, user: &str, hashes: &[Hash]) -> Vec<(Keys, Attempt)> {
        let rules = self.policy.rules();
        let stored = rules.principal(&format!("User:{user}"));
        let obstacle = match stored {
            None => Some("unknown user"),
            Some(stored) if stored.is_deleted => Some("deleted user"),
            Some(stored) if stored.disabled => Some("disabled user"),
            Some(_) => None,
        };
        let attempt = |version| Attempt { user: user.to_owned(), version: obstacle.map_or(version, Err) };
        let passwords = stored.into_iter().flat_map(|stored| stored.passwords());
        let mut begun = Vec::from_iter(passwords.filter_map(|(keys, version)| {
            Some((hashes.iter().find_map(|hash| stored_keys(keys, *hash))?, attempt(Ok(version))))
        }));
        if begun.is_empty() {
            let decoy = Keys::decoy(hashes[0], rules.decoy_key().unwrap_or(&self.spare_decoy_key), user);
            begun.push((decoy, attempt(Err("the user has no password for this mechanism"))));
        }
        begun
    }

    /// Completes a password login. `is_right` is true if the client's password matches the SCRAM keys that
    /// [`Self::begin`] returned.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, with the same message for every cause.
    pub(super) async fn finish(
        &self,
        origin: &Origin,
        mechanism: &str,
        Attempt { user, version }: Attempt,
        is_right: bool,
    ) -> Result<Caller, Error> {
        let address = origin.ip();
        let delay = self.failures.delay(address, &user, Instant::now());
        let identity = version.and_then(|credential_version| {
            let identity = Identity::user(&user, &[], Proof::Password { credential_version }).ok().filter(|_| is_right);
            let identity = identity.ok_or("wrong password")?;
            identity.check_valid(&self.policy.rules()).map_err(|_| "the password changed during the login")?;
            Ok(identity)
        });
        // A client that disconnects cancels this future. So a failure counts before the delay, and a success only after
        // it. Otherwise the delay of the next attempt would reveal the result of a cancelled one.
        if identity.is_err() {
            self.failures.failed(address, &user, Instant::now());
        }
        let (principal, failure) = (format!("User:{}", repeated(&user)), identity.as_ref().err().copied());
        self.audit.login(&principal, address, mechanism, failure);
        // Invented names must not displace the failures that an owner looks for.
        if let Some(reason) = failure.filter(|_| self.policy.rules().principal(&principal).is_some()) {
            self.policy.failed_logins.lock().note((principal, address, reason), 1, now());
        }
        // A right password waits, too. Otherwise the delay itself would tell a guesser that the password is wrong.
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        if identity.is_ok() {
            self.failures.succeeded(address, &user);
        }
        identity
            .map(|identity| Caller::client(&self.policy, origin, identity))
            .map_err(|_| unauthenticated(LOGIN_FAILED))
    }

    /// Completes a login by certificate or JWT. `identity` is the result of verifying the certificate or JWT, and
    /// `method` names the login method. Checks that the user may log in, and writes the success or failure to the audit
    /// log.
    pub(super) fn admit(
        &self,
        origin: &Origin,
        method: &str,
        identity: Result<Identity, Error>,
    ) -> Result<Caller, Error> {
        let principal = identity.as_ref().map_or(UNKNOWN, Identity::principal).to_owned();
        let identity = identity.and_then(|identity| identity.check_valid(&self.policy.rules()).map(|()| identity));
        self.audit.login(&principal, origin.ip(), method, identity.as_ref().err().map(|error| error.message.as_str()));
        Ok(Caller::client(&self.policy, origin, identity?))
    }

    /// Issues a token to a client that has logged in with a password. The token authenticates its later gRPC calls.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the caller has not logged in with a password.
    pub fn issue_token(&self, caller: &Caller) -> Result<String, Error> {
        let (Some(user), Some(credential_version)) =
            (caller.principal().strip_prefix("User:"), caller.credential_version())
        else {
            let message = "a JWT needs no login; send it with each call as `authorization: Bearer JWT`";
            return Err(Error::new(ErrorCode::InvalidRequest, message));
        };
        let key = self.token_keys.signing(Instant::now());
        let expires_ms = now().get().saturating_add(LIFETIME.as_millis() as i64);
        let claims =
            Claims { issuer: self.me.get(), key_id: key.id, user: user.to_owned(), credential_version, expires_ms };
        Ok(token::sign(&claims, &key))
    }

    /// Returns this broker's keys that may have signed an unexpired login token. Other brokers need them to verify such
    /// tokens.
    pub fn token_keys(&self) -> Vec<Key> {
        self.token_keys.own(Instant::now())
    }
}

/// Returns those of a password's stored `keys` that are for the hash function `hash`.
fn stored_keys(keys: &[pb::ScramKey], hash: Hash) -> Option<Keys> {
    let wanted = match hash {
        Hash::Sha256 => pb::ScramHash::Sha256,
        Hash::Sha512 => pb::ScramHash::Sha512,
    };
    let key = keys.iter().find(|key| key.hash() == wanted)?;
    Some(Keys {
        hash,
        salt: key.salt.to_vec(),
        iterations: key.iterations,
        stored_key: key.stored_key.to_vec(),
        server_key: key.server_key.to_vec(),
    })
}
