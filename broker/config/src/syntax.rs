//! How addresses and empty lists are written in every setting.

/// How an empty list is written in the configuration file, in environment variables and in `--set`.
pub(super) const EMPTY_LIST: &str = "[]";

/// Splits an address into its host (without brackets) and its port.
pub fn split_address(address: &str) -> Result<(String, u16), String> {
    let example = "write host:port, as in 127.0.0.1:7070 or [::1]:7070";
    let (host, port) = address.rsplit_once(':').ok_or_else(|| format!("the port is missing; {example}"))?;
    let host = match host.strip_prefix('[') {
        Some(inner) => {
            let inner = inner.strip_suffix(']').ok_or_else(|| format!("a bracket is missing; {example}"))?;
            inner.parse::<std::net::Ipv6Addr>().map_err(|_| format!("`{inner}` is not an IPv6 address; {example}"))?;
            inner
        }
        None if host.contains(':') => return Err(format!("an IPv6 host needs brackets; {example}")),
        None => host,
    };
    if host.is_empty() {
        return Err(format!("the host is missing; {example}"));
    }
    let port = port.parse().map_err(|_| format!("`{port}` is not a port; {example}"))?;
    Ok((host.to_owned(), port))
}
