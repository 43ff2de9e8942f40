//! Client quotas, such as byte rates and connection counts, stored per user and per IP address. Each broker enforces
//! them independently of the other brokers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use flowstone_protocol::Error;

use super::acl::{parse_host, show_host};
use super::names::{ANONYMOUS, EVERY_USER, USER, check_principal, excerpt, invalid};
use crate::config::units::did_you_mean;

const ADDRESS: &str = "Ip:";

/// What a quota limits. Rates are per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    ProducerByteRate,
    ConsumerByteRate,
    Requests,
    ConnectionCreationRate,
    /// Quota on the number of open connections.
    Connections,
}

impl QuotaKey {
    pub const ALL: [Self; 5] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::Requests,
        Self::ConnectionCreationRate,
        Self::Connections,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::Requests => "requests",
            Self::ConnectionCreationRate => "connection_creation_rate",
            Self::Connections => "connections",
        }
    }

    /// Parses the name of a kind of quota, such as the quota on a producer's byte rate.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if no kind of quota has this name.
    pub fn parse(name: &str) -> Result<Self, Error> {
        Self::ALL.into_iter().find(|key| key.as_str() == name).ok_or_else(|| {
            let (shown, known) = (excerpt(name), Self::ALL.map(Self::as_str));
            let hint = match did_you_mean(&shown, known) {
                Some(near) => format!("did you mean `{near}`?"),
                None => format!("known are: {}", known.join(", ")),
            };
            invalid(format!("unknown quota `{shown}`; {hint}"))
        })
    }
}

/// Quota values of one user or IP address (an [`Entity`]): one optional value for each kind of quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits([Option<u64>; QuotaKey::ALL.len()]);

impl Limits {
    pub(super) fn get(&self, key: QuotaKey) -> Option<u64> {
        self.0[key as usize]
    }

    pub(super) fn set(&mut self, key: QuotaKey, value: Option<u64>) {
        self.0[key as usize] = value;
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn entries(self) -> impl Iterator<Item = (QuotaKey, u64)> {
        QuotaKey::ALL.into_iter().filter_map(move |key| Some((key, self.get(key)?)))
    }
}

/// The user or IP address to which a quota applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entity {
    /// Clients of one user, written `User:NAME`. `User:*` stands for the default that applies to each user.
    User(String),
    /// Clients at one IP address. `None` stands for `Ip:*`, the default that applies to each address.
    Address(Option<IpAddr>),
}

impl Entity {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        if let Some(address) = text.strip_prefix(ADDRESS) {
            parse_host(address).map(Self::Address)
        } else if text.starts_with(USER) {
            check_principal(text).map(|()| Self::User(text.to_owned()))
        } else {
            let shown = excerpt(text);
            Err(invalid(format!("`{shown}` cannot have a quota; write `User:NAME`, `User:*`, `Ip:ADDRESS` or `Ip:*`")))
        }
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(principal) => f.write_str(principal),
            Self::Address(address) => write!(f, "{ADDRESS}{}", show_host(*address)),
        }
    }
}

/// Quotas of all users and IP addresses that have at least one quota set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct QuotaTable {
    users: BTreeMap<String, Limits>,
    addresses: BTreeMap<Option<IpAddr>, Limits>,
}

impl QuotaTable {
    pub(super) fn count(&self) -> usize {
        self.users.len() + self.addresses.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Entity, Limits)> {
        let users = self.users.iter().map(|(user, limits)| (Entity::User(user.clone()), *limits));
        users.chain(self.addresses.iter().map(|(address, limits)| (Entity::Address(*address), *limits)))
    }

    /// Returns the quotas that are set for exactly this user or IP address. Does not fall back to the defaults, which
    /// are stored under `User:*` and `Ip:*`.
    pub(super) fn get(&self, entity: &Entity) -> Limits {
        let limits = match entity {
            Entity::User(user) => self.users.get(user),
            Entity::Address(address) => self.addresses.get(address),
        };
        limits.copied().unwrap_or_default()
    }

    pub(super) fn set(&mut self, entity: Entity, limits: Limits) {
        match (entity, limits.is_empty()) {
            (Entity::User(user), true) => self.users.remove(&user),
            (Entity::User(user), false) => self.users.insert(user, limits),
            (Entity::Address(address), true) => self.addresses.remove(&address),
            (Entity::Address(address), false) => self.addresses.insert(address, limits),
        };
    }

    pub(super) fn of_user(&self, user: &str, key: QuotaKey) -> Option<u64> {
        let limit = |user: &str| self.users.get(user)?.get(key);
        limit(user).or_else(|| limit(EVERY_USER).filter(|_| user != ANONYMOUS))
    }

    pub(super) fn of_address(&self, address: IpAddr, key: QuotaKey) -> Option<u64> {
        let limit = |address: Option<IpAddr>| self.addresses.get(&address)?.get(key);
        limit(Some(address.to_canonical())).or_else(|| limit(None))
    }
}
