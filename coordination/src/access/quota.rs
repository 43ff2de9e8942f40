//! Client quotas, such as byte rates and connection counts, stored per user, client id and IP address. Each broker
//! enforces them independently of the other brokers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use flowstone_protocol::Error;
use flowstone_protocol::quota_entity::split_client_id;

use super::acl::{parse_host, show_host};
use super::names::{ANONYMOUS, EVERY_USER, NAME_BYTES_MAX, USER, check_name, check_principal, excerpt, invalid};
use crate::config::units::did_you_mean;

const ADDRESS: &str = "Ip:";
/// Stands for each client id that has no quota of its own.
pub(super) const EVERY_ID: &str = "*";

/// What a quota limits. Rates are per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaKey {
    ProducerByteRate,
    ConsumerByteRate,
    Requests,
    ConnectionCreationRate,
    /// Quota on the number of open connections.
    Connections,
    /// Partitions that are created or deleted.
    ControllerMutationRate,
    /// The broker's time, in percent of one thread.
    RequestPercentage,
}

impl QuotaKey {
    pub const ALL: [Self; 7] = [
        Self::ProducerByteRate,
        Self::ConsumerByteRate,
        Self::Requests,
        Self::ConnectionCreationRate,
        Self::Connections,
        Self::ControllerMutationRate,
        Self::RequestPercentage,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::ProducerByteRate => "producer_byte_rate",
            Self::ConsumerByteRate => "consumer_byte_rate",
            Self::Requests => "requests",
            Self::ConnectionCreationRate => "connection_creation_rate",
            Self::Connections => "connections",
            Self::ControllerMutationRate => "controller_mutation_rate",
            Self::RequestPercentage => "request_percentage",
        }
    }

    /// Returns whether this kind limits the work that a client causes.
    pub fn limits_work(self) -> bool {
        matches!(self, Self::ControllerMutationRate | Self::RequestPercentage)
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

/// The clients whose usage counts together against a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedBy {
    /// All clients of the same user.
    User,
    /// All clients with the same id, whatever their users are.
    ClientId,
    /// All clients with the same user and the same id.
    UserAndClientId,
}

/// Quota values of one [`Entity`]: one optional value for each kind of quota.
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

/// The clients to which a quota applies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entity {
    /// Clients of one user, written `User:NAME`. `User:*` stands for the default that applies to each user.
    User(String),
    /// Clients at one IP address. `None` stands for `Ip:*`, the default that applies to each address.
    Address(Option<IpAddr>),
    /// Clients with one id, or [`EVERY_ID`]. `user` is as in [`Self::User`], or empty for the clients of all users.
    Client { id: String, user: String },
}

impl Entity {
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        if let Some(address) = text.strip_prefix(ADDRESS) {
            parse_host(address).map(Self::Address)
        } else if text.starts_with(USER) {
            check_principal(text).map(|()| Self::User(text.to_owned()))
        } else if let Some((id, user)) = split_client_id(text) {
            check_name("client", id, NAME_BYTES_MAX)?;
            user.map_or(Ok(()), check_principal)?;
            Ok(Self::Client { id: id.to_owned(), user: user.unwrap_or_default().to_owned() })
        } else {
            Err(invalid(format!(
                "`{}` cannot have a quota; write `User:NAME`, `Ip:ADDRESS`, `ClientId:ID` or `ClientId:ID@User:NAME`, \
                 with `*` for a default",
                excerpt(text)
            )))
        }
    }

    /// Returns whether the entity can have the limit `key`. A client id belongs to a request, and not to a connection.
    pub(super) fn can_have(&self, key: QuotaKey) -> bool {
        !matches!((self, key), (Self::Client { .. }, QuotaKey::Connections | QuotaKey::ConnectionCreationRate))
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(principal) => f.write_str(principal),
            Self::Address(address) => write!(f, "{ADDRESS}{}", show_host(*address)),
            Self::Client { id, user } if user.is_empty() => write!(f, "ClientId:{id}"),
            Self::Client { id, user } => write!(f, "ClientId:{id}@{user}"),
        }
    }
}

/// Quotas of all entities that have at least one quota set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct QuotaTable {
    users: BTreeMap<String, Limits>,
    addresses: BTreeMap<Option<IpAddr>, Limits>,
    /// By the user and then the id of [`Entity::Client`]. No inner map is empty.
    clients: BTreeMap<String, BTreeMap<String, Limits>>,
}

impl QuotaTable {
    pub(super) fn count(&self) -> usize {
        self.users.len() + self.addresses.len() + self.clients.values().map(BTreeMap::len).sum::<usize>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.addresses.is_empty() && self.clients.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Entity, Limits)> {
        let users = self.users.iter().map(|(user, limits)| (Entity::User(user.clone()), *limits));
        let addresses = self.addresses.iter().map(|(address, limits)| (Entity::Address(*address), *limits));
        let clients = self.clients.iter().flat_map(|(user, ids)| {
            ids.iter().map(move |(id, limits)| (Entity::Client { id: id.clone(), user: user.clone() }, *limits))
        });
        users.chain(addresses).chain(clients)
    }

    /// Returns the quotas that are set for exactly this entity. Does not fall back to the defaults.
    pub(super) fn get(&self, entity: &Entity) -> Limits {
        let limits = match entity {
            Entity::User(user) => self.users.get(user),
            Entity::Address(address) => self.addresses.get(address),
            Entity::Client { id, user } => self.clients.get(user).and_then(|ids| ids.get(id)),
        };
        limits.copied().unwrap_or_default()
    }

    pub(super) fn set(&mut self, entity: Entity, limits: Limits) {
        match (entity, limits.is_empty()) {
            (Entity::User(user), true) => self.users.remove(&user),
            (Entity::User(user), false) => self.users.insert(user, limits),
            (Entity::Address(address), true) => self.addresses.remove(&address),
            (Entity::Address(address), false) => self.addresses.insert(address, limits),
            (Entity::Client { id, user }, true) => {
                let removed = self.clients.get_mut(&user).and_then(|ids| ids.remove(&id));
                if self.clients.get(&user).is_some_and(BTreeMap::is_empty) {
                    self.clients.remove(&user);
                }
                removed
            }
            (Entity::Client { id, user }, false) => self.clients.entry(user).or_default().insert(id, limits),
        };
    }

    pub(super) fn of_client(&self, user: &str, id: &str, key: QuotaKey) -> Option<(u64, SharedBy)> {
        let with_id = |user: &str| {
            let ids = self.clients.get(user).filter(|_| !id.is_empty())?;
            [id, EVERY_ID].into_iter().find_map(|id| ids.get(id)?.get(key))
        };
        let of_user = |user: &str| match with_id(user) {
            Some(limit) => Some((limit, SharedBy::UserAndClientId)),
            None => Some((self.users.get(user)?.get(key)?, SharedBy::User)),
        };
        of_user(user)
            .or_else(|| of_user(EVERY_USER).filter(|_| user != ANONYMOUS))
            .or_else(|| Some((with_id("")?, SharedBy::ClientId)))
    }

    pub(super) fn of_address(&self, address: IpAddr, key: QuotaKey) -> Option<u64> {
        let limit = |address: Option<IpAddr>| self.addresses.get(&address)?.get(key);
        limit(Some(address.to_canonical())).or_else(|| limit(None))
    }
}
