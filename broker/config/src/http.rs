//! Settings of the HTTP port, and parsers for its URLs and networks.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use super::syntax::{EMPTY_LIST, split_address};

/// Settings of the port for the HTTP API and the console: section `[http]`, and related keys such as `listen.http`.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct HttpConfig {
    /// Addresses on which the broker listens, as `host:port`. An empty list turns the port off.
    pub listen: Vec<String>,
    /// URLs by which people reach the port. The identity provider sends browsers back to the first.
    pub advertise: Vec<WebAddress>,
    /// Networks of the proxies whose headers `X-Forwarded-For` and `X-Forwarded-Proto` count.
    pub trusted_proxies: Vec<Network>,
    /// Other websites whose pages may call the API.
    pub allowed_origins: Vec<WebAddress>,
    /// The console's id at the identity provider. If it is empty, the console offers no OIDC login.
    pub oidc_client_id: String,
    /// File with the console's secret at the identity provider; empty for a public client.
    pub oidc_client_secret_file: PathBuf,
    /// Scopes that the console requests from the identity provider, separated by spaces.
    pub oidc_scopes: String,
    /// URL of a schema registry that is used for records instead of the cluster's; empty for none.
    pub registry: String,
    /// User at that registry.
    pub registry_user: String,
    /// File with that user's password.
    pub registry_password_file: PathBuf,
    /// File with a bearer token for that registry.
    pub registry_token_file: PathBuf,
    /// File with the CAs that are trusted for that registry; empty for the system's.
    pub registry_ca: PathBuf,
    /// Maximum number of connections; 0 stands for `auto`.
    pub connections: usize,
    /// Maximum number of open streams of records.
    pub streams: usize,
    /// Maximum number of searches that run at the same time.
    pub searches: usize,
}

/// An `http://` or `https://` URL without a query, in the form in which browsers write it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebAddress {
    origin: String,
    host: String,
    path: String,
}

impl WebAddress {
    /// Returns scheme, host and port as in the header `Origin`: in lower case, and without a default port.
    pub fn origin(&self) -> &str {
        &self.origin
    }

    /// Returns the host in lower case, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }
}

impl FromStr for WebAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("`{text}` is not a URL like https://example.com or http://localhost:7073");
        let (scheme, rest) = text.split_once("://").ok_or_else(malformed)?;
        let scheme = scheme.to_ascii_lowercase();
        let default_port = match scheme.as_str() {
            "http" => 80,
            "https" => 443,
            _ => return Err(malformed()),
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let authority = authority.to_ascii_lowercase();
        let address = split_address(&authority).or_else(|_| split_address(&format!("{authority}:{default_port}")));
        let (host, port) = address.map_err(|_| malformed())?;
        let has_only = |text: &str, others: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c));
        if port == 0 || !has_only(&host, "-_.:") || !has_only(path, "-_.~%:@/") {
            return Err(malformed());
        }
        let mut origin = if host.contains(':') { format!("{scheme}://[{host}]") } else { format!("{scheme}://{host}") };
        if port != default_port {
            origin = format!("{origin}:{port}");
        }
        Ok(Self { origin, host, path: path.trim_end_matches('/').to_owned() })
    }
}

/// Writes the URL without a slash at its end.
impl fmt::Display for WebAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin, self.path)
    }
}

/// Parses `http.registry`. A login in the URL is masked, and refused at the start: an error here would quote it.
pub(super) fn registry_url(text: &str) -> Result<String, String> {
    match text.rsplit_once('@') {
        Some((_, host)) => Ok(format!("***@{host}")),
        None if text.is_empty() => Ok(String::new()),
        None => text.parse::<WebAddress>().map(|url| url.to_string()),
    }
}

/// A range of IP addresses, written as `10.0.0.0/8`, or as a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    prefix_bits: u32,
}

impl Network {
    /// Returns whether `address` is in this network. `::ffff:10.0.0.7` counts as `10.0.0.7`.
    pub fn contains(&self, address: IpAddr) -> bool {
        let shared_bits = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        shared_bits >= self.prefix_bits
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("`{text}` is not an IP address or a network like 10.0.0.0/8");
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address = address.parse::<IpAddr>().map_err(|_| malformed())?.to_canonical();
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = bits.map_or(Some(bits_max), |bits| bits.parse().ok()).filter(|bits| *bits <= bits_max);
        Ok(Self { address, prefix_bits: prefix_bits.ok_or_else(malformed)? })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_bits)
    }
}

/// Parses a list whose items are separated by commas. An empty text is an empty list.
pub(super) fn list<T: FromStr<Err = String>>(text: &str) -> Result<Vec<T>, String> {
    items(text).map(str::parse).collect()
}

/// Parses `listen.http`.
pub(super) fn http_addresses(text: &str) -> Result<Vec<String>, String> {
    items(text).map(|address| split_address(address).map(|_| address.to_owned())).collect()
}

/// Parses `http.allowed_origins`.
pub(super) fn origins(text: &str) -> Result<Vec<WebAddress>, String> {
    if text.contains('*') {
        return Err("patterns are not supported; name each website, as in https://app.example.com".to_owned());
    }
    let origins: Vec<WebAddress> = list(text)?;
    match origins.iter().find(|origin| !origin.path.is_empty()) {
        Some(url) => Err(format!("`{url}` has a path, but browsers tell only the website; write {}", url.origin)),
        None => Ok(origins),
    }
}

/// Parses `oidc.scopes`.
pub(super) fn scopes(text: &str) -> Result<String, String> {
    let scopes: Vec<&str> = text.split([' ', ',']).filter(|scope| !scope.is_empty()).collect();
    if scopes.contains(&"openid") { Ok(scopes.join(" ")) } else { Err("must include `openid`".to_owned()) }
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    let is_empty = matches!(text.trim(), "" | EMPTY_LIST);
    text.split(',').map(str::trim).filter(move |_| !is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_written_as_browsers_write_them() {
        for (text, origin, shown) in [
            ("HTTPS://Example.com:443/Kafka/", "https://example.com", "https://example.com/Kafka"),
            ("http://localhost:7073/", "http://localhost:7073", "http://localhost:7073"),
            ("http://[::1]", "http://[::1]", "http://[::1]"),
            ("https://[::1]:80", "https://[::1]:80", "https://[::1]:80"),
        ] {
            let url: WebAddress = text.parse().expect(text);
            assert_eq!((url.origin(), url.to_string().as_str()), (origin, shown));
        }
        for text in ["example.com", "ftp://a", "http://", "http://a:b", "http://u@a", "http://a/?b", "http://a#b"] {
            assert!(text.parse::<WebAddress>().is_err(), "{text}");
        }
        assert!(origins("*").is_err() && origins("https://a/b").is_err() && origins("https://a,").is_err());
        assert_eq!(origins(" "), Ok(Vec::new()));
    }

    #[test]
    fn network_contains_addresses_with_its_prefix() {
        for (network, address, is_in) in [
            ("10.0.0.0/9", "10.127.0.1", true),
            ("10.0.0.0/9", "10.128.0.1", false),
            ("10.0.0.7", "::ffff:10.0.0.7", true),
            ("10.0.0.7", "10.0.0.6", false),
            ("0.0.0.0/0", "::1", false),
            ("fd00::/8", "fd12::1", true),
            ("fd00::/8", "fe00::1", false),
        ] {
            let contains = network.parse::<Network>().expect(network).contains(address.parse().expect(address));
            assert_eq!(contains, is_in, "{network} {address}");
        }
        for text in ["10.0.0.0/33", "10.0.0.0/", "proxy", "::/129"] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }
}
