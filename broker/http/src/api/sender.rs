//! Determines where a request comes from, and whether the network could read it. Trusted proxies tell both.

use std::net::{IpAddr, SocketAddr};

use flowstone_broker_config::Network;
use flowstone_broker_net::sockets::listener::canonical;
use flowstone_broker_node::access::{Channel, Origin};
use http::HeaderMap;

use super::refusal::Refusal;

/// The client that sent a request, which may have passed proxies.
#[derive(Debug)]
pub(super) struct Sender {
    /// The client's own address and channel, not those of a trusted proxy.
    pub(super) origin: Origin,
    /// Whether the request may carry a password: it came with TLS, from this machine, or through a trusted proxy that
    /// does not report plain HTTP.
    pub(super) is_protected: bool,
}

impl Sender {
    /// Returns the sender of a request with `headers` that has arrived on `connection`.
    pub(super) fn new(connection: Origin, headers: &HeaderMap, proxies: &[Network]) -> Result<Self, Refusal> {
        let is_trusted = |address: IpAddr| proxies.iter().any(|network| network.contains(address));
        let mut origin = connection;
        let mut is_vouched_for = false;
        if origin.ip().is_some_and(is_trusted) {
            // Each proxy appends the address of its client. So all entries before the last untrusted one may be lies.
            for entry in entries(headers, "x-forwarded-for").rev() {
                let malformed = || Refusal::invalid("the header `X-Forwarded-For` has something else than addresses");
                let address = parse_address(entry).ok_or_else(malformed)?;
                // The connection's certificate is that of the proxy.
                (origin.address, origin.certificate_user) = (Some(address), None);
                if !is_trusted(address.ip()) {
                    break;
                }
            }
            match entries(headers, "x-forwarded-proto").next() {
                Some(scheme) if scheme.eq_ignore_ascii_case("https") => origin.channel = Channel::Tls,
                Some(_) => origin.channel = Channel::Plain,
                None => is_vouched_for = true,
            }
        }
        Ok(Self { is_protected: is_vouched_for || is_local(&origin) || origin.channel == Channel::Tls, origin })
    }

    /// Returns the scheme of the URL that the client has used.
    pub(super) fn scheme(&self) -> &'static str {
        if self.origin.channel == Channel::Tls { "https" } else { "http" }
    }
}

/// Returns whether a client is on the broker's machine.
pub(super) fn is_local(origin: &Origin) -> bool {
    origin.ip().is_some_and(|address| address.is_loopback())
}

/// Returns the entries of all headers `name`, which are lists.
fn entries<'a>(headers: &'a HeaderMap, name: &'static str) -> impl DoubleEndedIterator<Item = &'a str> {
    let entries = headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    entries.map(|entry| str::from_utf8(entry).unwrap_or_default().trim())
}

/// Parses an IP address. Some proxies add its port.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let without_port = || Some(SocketAddr::new(text.trim_matches(['[', ']']).parse().ok()?, 0));
    text.parse().ok().or_else(without_port).map(canonical)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn sender(peer: &str, forwarded: &[&[u8]], scheme: Option<&'static str>) -> Result<Sender, Refusal> {
        let (address, certificate_user) = (parse_address(peer), Some("proxy".to_owned()));
        let connection = Origin { certificate_user, ..Origin::new(address, Channel::Plain, false) };
        let mut headers = HeaderMap::new();
        for value in forwarded {
            headers.append("x-forwarded-for", HeaderValue::from_bytes(value).expect("a header"));
        }
        if let Some(scheme) = scheme {
            headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme));
        }
        Sender::new(connection, &headers, &["10.0.0.0/8".parse().expect("a network")])
    }

    #[test]
    fn sender_is_the_last_address_that_is_no_trusted_proxy() {
        let check = |peer, forwarded: &[&[u8]], scheme, wanted: (&str, bool, bool)| {
            let Sender { origin, is_protected } = sender(peer, forwarded, scheme).expect("valid");
            let address = origin.ip().expect("an address").to_string();
            assert_eq!((address.as_str(), is_protected, origin.certificate_user.is_some()), wanted);
        };
        check("192.0.2.1", &[b"127.0.0.1"], Some("https"), ("192.0.2.1", false, true));
        check("127.0.0.1", &[b"192.0.2.1"], None, ("127.0.0.1", true, true));
        check("10.0.0.1", &[], None, ("10.0.0.1", true, true));
        check("10.0.0.1", &[b"127.0.0.1, 192.0.2.1", b"10.0.0.2"], Some("https"), ("192.0.2.1", true, false));
        check("10.0.0.1", &[b"192.0.2.1:4711"], Some("http"), ("192.0.2.1", false, false));
        check("10.0.0.1", &[b"[2001:db8::1]"], None, ("2001:db8::1", true, false));
        assert!(sender("10.0.0.1", &[b"192.0.2.1, unknown"], None).is_err());
    }

    #[test]
    fn nothing_that_a_client_puts_in_front_changes_its_address() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let mut header = b"127.0.0.1, [::1]:80,10.0.0.3".to_vec();
            for _ in 0..random.random_range(0..4) {
                let at = random.random_range(0..header.len());
                header[at] = b",.:[] 1\xff"[random.random_range(0..8)];
            }
            header.extend(b", 192.0.2.1");
            let origin = sender("10.0.0.1", &[&header], None).expect("valid").origin;
            assert_eq!(origin.ip(), Some([192, 0, 2, 1].into()));
        }
    }
}
