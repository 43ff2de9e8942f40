//! Represents the client that sent a request, and checks that client's permissions.

mod throttle;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use flowstone_broker_net::sockets::origin::{Channel, Origin};
use flowstone_coordination::access::{AccessRules, Authority, Decision, Mode, Operation, Resource};
use flowstone_coordination::internal_topics::AUDIT_TOPIC;
use flowstone_coordination::metadata::commands::internal_topic;
use flowstone_coordination::metadata::table::METADATA_TOPIC;
use flowstone_protocol::peer::ForwardedClient;
use flowstone_protocol::{BrokerId, Error, ErrorCode, pb};
use tokio::sync::watch;

use super::denial::{denied, for_administrators, login_needed};
use super::identity::{Identity, Proof, check_issuers};
use super::policy::Policy;
use super::quotas::ConnectionQuota;
use super::user_counters::UserCounters;

/// The sender of a request: a client, or another broker of the cluster. Cloning is cheap.
#[derive(Clone)]
pub struct Caller(Sender);

#[derive(Clone)]
enum Sender {
    /// Another broker that sends a request on its own behalf, not for a client. It has all permissions.
    Broker(BrokerId),
    Client(Arc<Client>),
}

#[derive(Clone)]
struct Client {
    identity: Identity,
    /// The id that the client has chosen; empty if it has sent none. It selects quotas, and proves nothing.
    id: String,
    /// The rack that the client has named with its call; empty if none. It only says how its bytes are counted.
    rack: String,
    origin: Origin,
    policy: Arc<Policy>,
    /// Counters of the user. Set when the client first transfers records or is throttled.
    counters: OnceLock<Arc<UserCounters>>,
}

impl Client {
    fn mode(&self, rules: &AccessRules) -> Mode {
        self.policy.mode(rules, &self.origin)
    }

    fn is_local(&self) -> bool {
        self.origin.channel == Channel::Local
    }

    fn is_admin(&self, rules: &AccessRules) -> bool {
        self.is_local() || rules.is_admin(&self.identity.principals)
    }

    /// Checks this client's `operation` on `resource` against the ACLs, and returns the decision if it is a denial.
    /// Returns `None` if the ACLs allow the operation or do not apply to this client.
    fn denial<'a>(&self, rules: &'a AccessRules, operation: Operation, resource: Resource<'_>) -> Option<Decision<'a>> {
        if self.mode(rules) == Mode::Open || self.is_local() {
            return None;
        }
        let decision = rules.authorize(&self.identity.principals, self.origin.ip(), operation, resource);
        (!decision.is_allowed()).then_some(decision)
    }

    /// Refuses an operation that changes an internal topic. Also refuses to let a client read the metadata log, unless
    /// the client is an administrator. This check applies even if ACLs are not enforced.
    fn check_internal(&self, rules: &AccessRules, operation: Operation, resource: Resource<'_>) -> Result<(), Error> {
        use Operation::{Alter, AlterConfigs, Create, Delete, Read, Write};

        match (operation, resource) {
            // The metadata log contains the registrations of all brokers and the keys of all users.
            (Read, Resource::Topic(METADATA_TOPIC)) if !self.is_admin(rules) => {
                let message = "only brokers and administrators may read the cluster's metadata; `flowstone \
                    topic list`, `flowstone topic describe` and `flowstone cluster info` show what is in it";
                Err(Error::new(ErrorCode::InternalTopic, message).with_topic(METADATA_TOPIC))
            }
            (Write | Create | Delete | Alter | AlterConfigs, Resource::Topic(name))
                if rules.is_internal_topic(name) =>
            {
                Err(internal_topic(name))
            }
            _ => Ok(()),
        }
    }
}

impl Caller {
    pub(super) fn client(policy: &Arc<Policy>, origin: &Origin, identity: Identity) -> Self {
        let (origin, policy) = (origin.clone(), Arc::clone(policy));
        Self(Sender::Client(Arc::new(Client {
            identity,
            id: String::new(),
            rack: String::new(),
            origin,
            policy,
            counters: OnceLock::new(),
        })))
    }

    /// Creates a `Caller` that represents the broker `id`, for requests that it sends on its own behalf, not for a
    /// client.
    pub fn broker(id: BrokerId) -> Self {
        Self(Sender::Broker(id))
    }

    /// Sets the client id by which quotas are chosen. Earlier clones keep their id.
    pub fn set_client_id(&mut self, id: &str) {
        if let Sender::Client(client) = &mut self.0
            && client.id != id
        {
            id.clone_into(&mut Arc::make_mut(client).id);
        }
    }

    /// Returns the id that the client has chosen; empty if it has sent none, and for a broker.
    pub fn client_id(&self) -> &str {
        self.as_client().map_or("", |client| &client.id)
    }

    /// Sets the rack that the client has named.
    pub fn set_rack(&mut self, rack: &str) {
        if let Sender::Client(client) = &mut self.0
            && client.rack != rack
        {
            rack.clone_into(&mut Arc::make_mut(client).rack);
        }
    }

    /// Returns the rack that the client has named; empty if it has named none, and for a broker.
    pub fn rack(&self) -> &str {
        self.as_client().map_or("", |client| &client.rack)
    }

    fn as_client(&self) -> Option<&Client> {
        match &self.0 {
            Sender::Client(client) => Some(client),
            Sender::Broker(_) => None,
        }
    }

    /// Returns the caller's remote address. Returns `None` if the caller is a broker or is connected through the local
    /// socket.
    pub fn address(&self) -> Option<SocketAddr> {
        self.as_client()?.origin.address
    }

    /// Returns the caller's principal, such as `User:billing`. Returns an empty string if the caller is a broker.
    pub fn principal(&self) -> &str {
        self.as_client().map_or("", |client| client.identity.principal())
    }

    /// Returns the caller's user and its groups; none if the caller is a broker.
    pub(crate) fn principals(&self) -> &[String] {
        self.as_client().map_or(&[], |client| &client.identity.principals[..])
    }

    /// Returns whether the caller has proved who it is.
    pub fn is_authenticated(&self) -> bool {
        self.as_client().is_none_or(|client| !client.identity.is_anonymous())
    }

    /// Returns the version that the user's credentials had when the caller logged in. `None` unless the caller has
    /// logged in with a password.
    pub(super) fn credential_version(&self) -> Option<u64> {
        match self.as_client()?.identity.proof {
            Proof::Password { credential_version } => Some(credential_version),
            _ => None,
        }
    }

    /// Checks whether the caller may perform `operation` on `resource`. If the ACLs do not allow the operation, records
    /// the denial in the audit log.
    ///
    /// # Errors
    /// - `INTERNAL_TOPIC` if a client tries to change an internal topic, or to read the metadata log without being an
    ///   administrator;
    /// - `PERMISSION_DENIED` if permissions are enforced and the ACLs do not allow the operation.
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Error> {
        let Some(client) = self.as_client() else { return Ok(()) };
        let rules = client.policy.rules();
        client.check_internal(&rules, operation, resource)?;
        let Some(denial) = client.denial(&rules, operation, resource) else { return Ok(()) };
        let is_enforced = client.mode(&rules) == Mode::Enforce;
        let principal = client.identity.principal();
        // Clients ask for the coordinators' topics, but do not need them. `acl suggest` must not list these denials.
        let is_internal =
            matches!(resource, Resource::Topic(name) if rules.is_internal_topic(name) && name != AUDIT_TOPIC);
        if !(is_internal && operation == Operation::Describe) {
            client.policy.audit.denied(principal, client.origin.ip(), operation, resource, denial.acl(), is_enforced);
        }
        let is_of_team = || rules.owns_a_space(&client.identity.principals) || rules.space_of_user(principal).is_some();
        match denial {
            _ if !is_enforced => Ok(()),
            Decision::NoAcl if resource == Resource::Cluster && is_of_team() => {
                Err(for_administrators(&client.identity, operation))
            }
            _ => Err(denied(&client.identity, operation, resource, denial.acl())),
        }
    }

    /// Checks that the caller may perform `operation`, which changes `resource`. If so, also writes `request` to the
    /// audit log, unless permission checks are off (access mode `open`). Fails like [`Self::check`].
    pub fn check_change(
        &self,
        operation: Operation,
        resource: Resource<'_>,
        request: &dyn fmt::Debug,
    ) -> Result<(), Error> {
        self.check(operation, resource)?;
        if self.as_client().is_some_and(|client| client.mode(&client.policy.rules()) != Mode::Open) {
            self.record_change(operation, resource, format!("{request:?}"));
        }
        Ok(())
    }

    /// Writes a change that this caller requested to the audit log, even if permission checks are off. `detail`
    /// describes the change and must not contain a secret.
    pub(crate) fn record_change(&self, operation: Operation, resource: Resource<'_>, detail: String) {
        let Some(client) = self.as_client() else { return };
        client.policy.audit.changed(client.identity.principal(), client.origin.ip(), operation, resource, Some(detail));
    }

    /// Returns whether [`Self::check`] would pass, without writing to the audit log. Use it to filter lists.
    pub fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(client) = self.as_client() else { return true };
        let rules = client.policy.rules();
        client.check_internal(&rules, operation, resource).is_ok()
            && (client.mode(&rules) != Mode::Enforce || client.denial(&rules, operation, resource).is_none())
    }

    /// Returns whether the caller may describe the cluster, or owns the space `name`. Writes nothing to the audit log.
    pub fn may_see_space(&self, name: &str) -> bool {
        self.may(Operation::Describe, Resource::Cluster)
            || self.as_client().is_some_and(|client| client.policy.rules().owns(&client.identity.principals, name))
    }

    /// Returns whether the caller owns a space, and no ACL allows it `operation` on the cluster.
    pub(crate) fn acts_as_owner(&self, operation: Operation) -> bool {
        let Some(client) = self.as_client() else { return false };
        let rules = client.policy.rules();
        client.denial(&rules, operation, Resource::Cluster).is_some() && rules.owns_a_space(&client.identity.principals)
    }

    /// Returns whether the caller is refused `operation` on the cluster, but owns a space. A call may then serve it within
    /// its spaces.
    pub fn is_confined(&self, operation: Operation) -> bool {
        !self.may(operation, Resource::Cluster) && self.acts_as_owner(operation)
    }

    /// Returns the owner that the space of `resource` names, if the caller is that owner, or has that role or group.
    pub fn as_owner_of(&self, resource: Resource<'_>) -> Option<String> {
        let client = self.as_client()?;
        let rules = client.policy.rules();
        let (_, owner) = rules.space_of(resource)?;
        rules.owns_resource(&client.identity.principals, resource).then(|| owner.to_owned())
    }

    /// Returns whether `user` is the caller, or a user of one of its spaces.
    pub fn owns_user(&self, user: &str) -> bool {
        let Some(client) = self.as_client() else { return false };
        let rules = client.policy.rules();
        user == self.principal()
            || rules.space_of_user(user).is_some_and(|space| rules.owns(&client.identity.principals, space))
    }

    /// Returns the caller's privilege level, which decides whether it may change administrators and the setting
    /// `security.access`:
    ///
    /// - `Local` for a client of the broker's Unix socket;
    /// - `Admin` for an administrator, a broker, or any other client whose permissions are not enforced;
    /// - `Operator` for all remaining clients.
    pub(crate) fn authority(&self) -> Authority {
        let Some(client) = self.as_client() else { return Authority::Admin };
        let rules = client.policy.rules();
        if client.is_local() {
            Authority::Local
        } else if client.mode(&rules) != Mode::Enforce || client.is_admin(&rules) {
            Authority::Admin
        } else {
            Authority::Operator
        }
    }

    /// Checks that the caller may alter the cluster, and has the role `admin` if permissions are enforced.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`. The denial is written to the audit log.
    pub fn check_admin(&self) -> Result<(), Error> {
        let checked = self.check(Operation::Alter, Resource::Cluster);
        let Some(client) = self.as_client().filter(|_| self.authority() == Authority::Operator) else { return checked };
        let principal = client.identity.principal();
        if checked.is_ok() {
            client.policy.audit.denied(principal, client.origin.ip(), Operation::Alter, Resource::Cluster, None, true);
        } else if client.identity.is_anonymous() {
            return checked;
        }
        // The error in `checked` advises an ACL that opens every topic, and would still not allow this request.
        let text = format!("{principal} may not do this, because it needs the role admin; ask an administrator");
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }

    /// Checks that the caller may read the keys of passwords: it must be an administrator, and use TLS or the local
    /// socket. Unlike [`Self::check_admin`], this applies even if permissions are not enforced.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`. The denial is written to the audit log.
    pub(crate) fn check_reads_keys(&self) -> Result<(), Error> {
        let Some(client) = self.as_client() else { return Ok(()) };
        let why = match client.origin.channel {
            Channel::Plain => "that needs TLS or the broker's local socket",
            _ if !client.is_admin(&client.policy.rules()) => "that needs the role admin",
            _ => return Ok(()),
        };
        let principal = client.identity.principal();
        client.policy.audit.denied(principal, client.origin.ip(), Operation::Alter, Resource::Cluster, None, true);
        let text = format!("{principal} may not read the keys of passwords, because {why}");
        Err(Error::new(ErrorCode::PermissionDenied, text))
    }

    /// Checks that the caller may send requests at all.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller is anonymous, permissions are enforced, and no ACL allows `User:ANONYMOUS`
    /// anything.
    pub fn must_log_in(&self) -> Result<(), Error> {
        let Some(client) = self.as_client().filter(|client| client.identity.is_anonymous()) else { return Ok(()) };
        let rules = client.policy.rules();
        if client.mode(&rules) == Mode::Enforce && !rules.allows_anonymous() { Err(login_needed()) } else { Ok(()) }
    }

    /// Refuses an anonymous caller if the cluster requires a login, like [`Self::must_log_in`]. Also writes the refusal
    /// to the audit log.
    pub fn require_login(&self) -> Result<(), Error> {
        let checked = self.must_log_in();
        if let (Err(_), Some(client)) = (&checked, self.as_client()) {
            client.policy.audit.login(self.principal(), client.origin.ip(), "none", Some("request without a login"));
        }
        checked
    }

    /// Checks that the caller may continue to use its stream or connection.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the caller's login is no longer valid. Also fails if [`Self::must_log_in`] refuses the
    /// caller for being anonymous.
    pub fn still_valid(&self) -> Result<(), Error> {
        let Some(client) = self.as_client() else { return Ok(()) };
        let rules = client.policy.rules();
        client.identity.check_valid(&rules)?;
        if client.identity.proof == Proof::Certificate {
            check_issuers(&client.origin, &rules)?;
        }
        self.must_log_in()
    }

    /// Returns the time until the caller's login expires. `None` if it does not expire by itself.
    pub fn expires_in(&self) -> Option<Duration> {
        self.as_client()?.identity.expires_in()
    }

    /// Returns when the caller's login expires, in milliseconds since 1970. `None` if it does not expire by itself.
    pub fn ends_ms(&self) -> Option<i64> {
        self.as_client()?.identity.ends_ms()
    }

    /// Returns a text that is equal for two clients only if all permissions and quotas are the same for both. With
    /// `by_address`, clients from different addresses always differ.
    pub fn sharing_key(&self, by_address: bool) -> String {
        let Some(client) = self.as_client() else { return String::new() };
        let address = client.origin.ip().filter(|_| by_address || client.policy.names_addresses());
        // No principal has a control character.
        format!("{address:?} {}\n{}", client.origin.is_exposed, client.identity.principals.join("\n"))
    }

    /// Returns a handle that notifies a long-running streaming call when it must check the caller's permissions again.
    pub fn watch(&self) -> CallerWatch {
        let mut changes = self.as_client().map(|client| client.policy.changes());
        // The rules may have changed since the stream's first check.
        changes.iter_mut().for_each(watch::Receiver::mark_changed);
        CallerWatch { caller: self.clone(), changes }
    }

    /// Waits until [`Self::still_valid`] fails, and returns its error.
    pub async fn revoked(&self) -> Error {
        let mut watch = self.watch();
        loop {
            if let Err(error) = watch.changed().await {
                return error;
            }
        }
    }

    /// Counts a connection against the quotas of the caller's user, until the returned guard is dropped.
    ///
    /// # Errors
    /// The user has too many connections, or opens them too quickly.
    pub fn admit_connection(&self) -> Result<ConnectionQuota, Error> {
        let Some(client) = self.as_client() else {
            return Err(Error::new(ErrorCode::Internal, "a broker has no connection quota; report this bug"));
        };
        let policy = &client.policy;
        policy.quotas.admit_user(&policy.rules(), client.identity.principal(), Instant::now())
    }

    /// Returns the client's identity, to be attached to a request that is forwarded to another broker. `None` if the
    /// caller is itself a broker.
    pub(crate) fn to_forwarded(&self) -> Option<ForwardedClient> {
        let client = self.as_client()?;
        Some(ForwardedClient {
            principals: client.identity.principals.clone(),
            address: client.origin.address.map(|address| address.to_string()).unwrap_or_default(),
            is_exposed: client.origin.is_exposed,
            is_local: client.is_local(),
        })
    }

    /// Builds the response to `WhoAmI`, which tells a client its principal, its groups and roles, and how it logged in.
    pub fn describe(&self) -> pb::WhoAmIResponse {
        let Some(client) = self.as_client() else { return pb::WhoAmIResponse::default() };
        let rules = client.policy.rules();
        let memberships = match client.is_local() {
            true => vec!["Role:admin".to_owned()],
            false => rules.memberships(&client.identity.principals),
        };
        pb::WhoAmIResponse {
            principal: client.identity.principal().to_owned(),
            memberships,
            method: client.identity.method().to_owned(),
            is_tls: client.origin.channel == Channel::Tls,
            access: client.mode(&rules).as_str().to_owned(),
            ..pb::WhoAmIResponse::default()
        }
    }
}

/// Tells an open stream that the access rules have changed, or that its caller's login has ended.
#[derive(Debug)]
pub struct CallerWatch {
    caller: Caller,
    /// Receiver that is notified when the access rules change. `None` if the caller is a broker, whose permissions
    /// never change.
    changes: Option<watch::Receiver<()>>,
}

impl CallerWatch {
    /// Waits until the caller's permissions may have changed. For a client, the first call returns at once; for a
    /// broker, no call ever returns. This method is cancel-safe.
    ///
    /// # Errors
    /// The error of [`Caller::still_valid`].
    pub async fn changed(&mut self) -> Result<(), Error> {
        let Some(changes) = &mut self.changes else { return std::future::pending().await };
        // The caller keeps the sender alive, so `changed` cannot fail.
        match self.caller.expires_in() {
            Some(left) => drop(tokio::time::timeout(left, changes.changed()).await),
            None => drop(changes.changed().await),
        }
        self.caller.still_valid()
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Sender::Broker(id) => write!(f, "broker {id}")?,
            Sender::Client(client) if client.identity.is_anonymous() => f.write_str("anonymous client")?,
            Sender::Client(client) => f.write_str(client.identity.principal())?,
        }
        self.address().map_or(Ok(()), |address| write!(f, " at {address}"))
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Caller {
    /// Creates an anonymous client of a cluster without access rules, for tests.
    pub fn anonymous(address: Option<SocketAddr>) -> Self {
        let policy = Policy::new(Arc::new(super::audit::Audit::new(BrokerId::new(1))), false);
        let origin = Origin::new(address, Channel::Plain, false);
        Self::client(&Arc::new(policy), &origin, Identity::anonymous())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_read_internal_topics_but_do_not_change_them() {
        use Operation::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};

        let client = Caller::anonymous(None);
        let broker = Caller::broker(BrokerId::new(1));
        let refused = |operation, topic| {
            assert_eq!(broker.check(operation, Resource::Topic(topic)), Ok(()), "{operation:?} {topic}");
            client.check(operation, Resource::Topic(topic)).err().map(|error| error.code)
        };
        for operation in [Write, Create, Delete, Alter, AlterConfigs] {
            assert_eq!(refused(operation, "orders"), None, "{operation:?}");
            assert_eq!(refused(operation, "__consumer_offsets"), Some(ErrorCode::InternalTopic), "{operation:?}");
            assert_eq!(refused(operation, METADATA_TOPIC), Some(ErrorCode::InternalTopic), "{operation:?}");
        }
        for operation in [Describe, DescribeConfigs] {
            assert_eq!(refused(operation, METADATA_TOPIC), None, "{operation:?}");
        }
        assert_eq!(refused(Read, "__consumer_offsets"), None);
        assert_eq!(refused(Read, METADATA_TOPIC), Some(ErrorCode::InternalTopic));
    }
}
