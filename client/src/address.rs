//! Server addresses as users write them: `HOST:PORT`, several separated by commas, IPv6 hosts in brackets; or
//! `unix:PATH`.

use std::fmt;
use std::net::IpAddr;

use crate::error::{Error, ErrorCode, Result};

/// Address of a server.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ServerAddress {
    /// `HOST:PORT`, `unix:PATH`, or `node ID`. IPv6 hosts keep their brackets.
    text: String,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Kind {
    Network,
    Socket,
    /// The broker with this id, which a relay finds.
    Broker(i32),
}

/// How a client finds the brokers that metadata and errors name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Addressing {
    /// At the addresses that they advertise.
    #[default]
    Advertised,
    /// By their ids, through a relay. Seen from a broker, the advertised addresses may be unreachable, or all the same.
    ById,
}

impl Addressing {
    /// Returns where to find the broker `id`, which advertises the address `advertised`.
    pub(crate) fn locate(self, id: i32, advertised: &str) -> Result<ServerAddress> {
        match self {
            Self::Advertised => ServerAddress::parse(advertised),
            Self::ById => Ok(ServerAddress::of_broker(id)),
        }
    }

    /// Returns where to find the broker that `error` names as the leader; `None` if it names none.
    pub(crate) fn hinted(self, error: &Error) -> Option<ServerAddress> {
        error.leader_hint().and_then(|(id, advertised)| self.locate(id, advertised).ok())
    }
}

const SOCKET_PREFIX: &str = "unix:";

impl ServerAddress {
    /// Parses `HOST:PORT`, and rejects `unix:PATH`. Addresses received from brokers go through this function, so a
    /// broker cannot direct the client to a local socket.
    pub fn parse(text: &str) -> Result<Self> {
        let refuse = |why: &str| {
            Err(Error::new(
                ErrorCode::InvalidRequest,
                format!(
                    "{text:?} is not a valid server address: {why}; write HOST:PORT, such as 127.0.0.1:7070 or \
                     [::1]:7070"
                ),
            ))
        };
        if text.contains("://") {
            return refuse("it has a scheme");
        }
        if text.chars().any(|c| c.is_whitespace() || c.is_control() || matches!(c, '/' | '@' | '?' | '#' | '%')) {
            return refuse("it has characters that no host or port has");
        }
        let (host, port) = if let Some(rest) = text.strip_prefix('[') {
            let Some((host, after)) = rest.split_once(']') else { return refuse("its bracket is not closed") };
            if host.parse::<std::net::Ipv6Addr>().is_err() {
                return refuse("the brackets hold no IPv6 address");
            }
            let Some(port) = after.strip_prefix(':') else { return refuse("the port is missing") };
            (host, port)
        } else {
            let Some((host, port)) = text.rsplit_once(':') else { return refuse("the port is missing") };
            if host.contains(':') {
                return refuse("an IPv6 address needs brackets");
            }
            (host, port)
        };
        if host.is_empty() {
            return refuse("the host is missing");
        }
        match port.parse::<u16>() {
            Ok(0) | Err(_) => refuse("the port must be a number from 1 to 65535"),
            Ok(_) if !port.bytes().all(|digit| digit.is_ascii_digit()) => refuse("the port must contain only digits"),
            Ok(_) => Ok(Self { text: text.to_owned(), kind: Kind::Network }),
        }
    }

    /// Parses a server address supplied by the application, not by a broker: `HOST:PORT` or `unix:PATH`.
    pub(crate) fn parse_given(text: &str) -> Result<Self> {
        match text.strip_prefix(SOCKET_PREFIX) {
            // `unix:7070` is a host with a port. So is `unix:`, whose error shows what is missing.
            Some(path) if !path.bytes().all(|byte| byte.is_ascii_digit()) => {
                Ok(Self { text: text.to_owned(), kind: Kind::Socket })
            }
            _ => Self::parse(text),
        }
    }

    /// Parses a comma-separated list of addresses and drops duplicates. Fails if the list is empty, or if it combines a
    /// `unix:PATH` address with any other address.
    pub fn parse_list(text: &str) -> Result<Vec<Self>> {
        let mut list = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let address = Self::parse_given(part)?;
            if !list.contains(&address) {
                list.push(address);
            }
        }
        if list.is_empty() {
            return Err(Error::new(
                ErrorCode::InvalidRequest,
                "no server address was given; write HOST:PORT, such as 127.0.0.1:7070",
            ));
        }
        if list.len() > 1 && list.iter().any(|address| address.kind == Kind::Socket) {
            let message = format!("{text:?} names a local socket among other servers; write `unix:PATH` alone");
            return Err(Error::new(ErrorCode::InvalidRequest, message));
        }
        Ok(list)
    }

    /// Returns the address under which a relayed client knows the broker `id`.
    pub(crate) fn of_broker(id: i32) -> Self {
        Self { text: format!("node {id}"), kind: Kind::Broker(id) }
    }

    /// Returns the id in an address from [`Self::of_broker`]; `None` for all others.
    pub(crate) fn broker_id(&self) -> Option<i32> {
        match self.kind {
            Kind::Broker(id) => Some(id),
            Kind::Network | Kind::Socket => None,
        }
    }

    /// Returns the path of a local socket; `None` for `HOST:PORT`.
    pub fn socket_path(&self) -> Option<&str> {
        self.text.strip_prefix(SOCKET_PREFIX).filter(|_| self.kind == Kind::Socket)
    }

    /// Returns the host of `HOST:PORT`, without brackets.
    pub fn host(&self) -> &str {
        self.text.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']))
    }

    /// Returns whether the host is `localhost` or a loopback IP address. Other host names are not resolved, because DNS
    /// could give a different answer when the client connects.
    pub fn is_loopback(&self) -> bool {
        let host = self.host();
        host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
    }

    pub(crate) fn uri(&self) -> String {
        if self.kind == Kind::Network { format!("http://{}", self.text) } else { "http://localhost".to_owned() }
    }
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_are_kept_and_duplicates_dropped() {
        for text in ["localhost:7070", "127.0.0.1:1", "[::1]:65535", "broker-1.example.com:7070"] {
            assert_eq!(ServerAddress::parse(text).unwrap().to_string(), text);
        }
        let list = ServerAddress::parse_list("a:1, b:2 ,a:1,").unwrap();
        assert_eq!(list.iter().map(ToString::to_string).collect::<Vec<_>>(), ["a:1", "b:2"]);
    }

    #[test]
    fn socket_is_accepted_only_alone_and_only_from_the_program() {
        assert_eq!(
            ServerAddress::parse_list("unix:/a b/admin.sock").unwrap()[0].socket_path(),
            Some("/a b/admin.sock")
        );
        assert_eq!(ServerAddress::parse_list("unix:7070").unwrap()[0].socket_path(), None);
        assert!(ServerAddress::parse_list("h:1,unix:admin.sock").unwrap_err().message().contains("alone"));
        assert!(ServerAddress::parse("unix:admin.sock").is_err());
    }

    #[test]
    fn only_localhost_and_loopback_addresses_are_loopback() {
        let is_loopback = |text| ServerAddress::parse(text).unwrap().is_loopback();
        assert!(["localhost:1", "127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1"].into_iter().all(is_loopback));
        assert!(!["localhost.example:1", "127.0.0.1.example:1", "192.0.2.1:1", "[::]:1"].into_iter().any(is_loopback));
    }

    #[test]
    fn invalid_address_error_names_cause_and_format() {
        let rows = [
            ("localhost", "port is missing"),
            ("[::1]", "port is missing"),
            ("::1:7070", "brackets"),
            ("[::1:7070", "not closed"),
            ("[nonsense]:7070", "no IPv6 address"),
            (":7070", "host is missing"),
            ("h:0", "from 1 to 65535"),
            ("h:+1", "digits"),
            ("h:65536", "from 1 to 65535"),
            ("http://h:1", "scheme"),
            ("h:1/path", "characters"),
            ("u@h:1", "characters"),
        ];
        for (text, why) in rows {
            let message = ServerAddress::parse(text).unwrap_err().to_string();
            assert!(message.contains(why) && message.contains("HOST:PORT"), "{text}: {message}");
        }
        assert!(ServerAddress::parse_list(" , ").unwrap_err().to_string().contains("HOST:PORT"));
    }
}
