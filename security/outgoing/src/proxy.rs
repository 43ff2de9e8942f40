//! Selects the HTTP proxy for a server from the variables `HTTPS_PROXY` and `NO_PROXY`.

use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;

/// A proxy that opens tunnels with the method `CONNECT`.
#[derive(Clone, Debug)]
pub struct Proxy {
    /// Scheme, host and port of the proxy, without credentials.
    pub(super) url: Uri,
    /// Value of the header `Proxy-Authorization`. It is marked as sensitive, so `Debug` hides it.
    pub(super) authorization: Option<HeaderValue>,
}

impl Proxy {
    /// Returns the proxy through which `url` is reached, or `None` for a direct connection. `variable` returns the value
    /// of an environment variable. Each variable may be in upper or lower case.
    ///
    /// # Errors
    /// The proxy's URL is invalid. The message does not quote it, because it may contain a password.
    pub fn select(url: &Uri, variable: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, String> {
        let value = |name: &str| {
            let values = [variable(name), variable(&name.to_lowercase())];
            values.into_iter().flatten().map(|value| value.trim().to_owned()).find(|value| !value.is_empty())
        };
        let Some(proxy) = value("HTTPS_PROXY") else { return Ok(None) };
        if is_exempt(url, &value("NO_PROXY").unwrap_or_default()) {
            return Ok(None);
        }
        // A `/` or `@` in the password would make a part of the credentials pass for the host.
        let found = Matcher::builder().https(&proxy).build_lossy().intercept(url).filter(|found| {
            matches!(found.uri().scheme_str(), Some("http" | "https"))
                && proxy.matches('@').count() == usize::from(found.basic_auth().is_some())
        });
        let found = found.ok_or(
            "`HTTPS_PROXY` is not a URL like `http://HOST:PORT` or `http://USER:PASSWORD@HOST:PORT`; write special \
             characters of a password like `%40` for `@`",
        )?;
        Ok(Some(Self { url: found.uri().clone(), authorization: found.basic_auth().cloned() }))
    }
}

/// Returns whether the list `no_proxy` covers the host of `url`.
fn is_exempt(url: &Uri, no_proxy: &str) -> bool {
    // The matcher knows neither `*.example.com` nor `example.com:443`, and its `*` covers no IP address.
    let port = format!(":{}", url.port_u16().unwrap_or(443));
    let entries: Vec<&str> = no_proxy
        .split([',', ' '])
        .map(|entry| entry.strip_suffix(&port).unwrap_or(entry))
        .map(|entry| entry.strip_prefix("*.").unwrap_or(entry).trim_matches(['[', ']']))
        .collect();
    entries.contains(&"*")
        || Matcher::builder().https("proxy").no(entries.join(",")).build_lossy().intercept(url).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(url: &str, variables: &[(&str, &str)]) -> Result<Option<Proxy>, String> {
        let variable = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.to_string());
        Proxy::select(&url.parse().unwrap(), variable)
    }

    #[test]
    fn no_proxy_covers_hosts_domains_and_networks() {
        for (host, no_proxy, is_direct) in [
            ("id.example.com", "", false),
            ("id.example.com", "localhost, ID.example.com", true),
            ("id.example.com", "example.com", true),
            ("id.example.com", ".example.com", true),
            ("id.example.com", "*.example.com", true),
            ("id.example.com", "ample.com", false),
            ("id.example.com", "id.example.com:443", true),
            ("id.example.com:8443", "id.example.com:443", false),
            ("10.1.2.3", "10.0.0.0/8", true),
            ("10.1.2.3", "10.0.0.0/16", false),
            ("10.1.2.3", "*", true),
            ("[::1]:8443", "[::1]", true),
        ] {
            let proxy =
                select(&format!("https://{host}/keys"), &[("HTTPS_PROXY", "proxy:3128"), ("no_proxy", no_proxy)]);
            assert_eq!(proxy.unwrap().is_none(), is_direct, "{host} with `{no_proxy}`");
        }
    }

    #[test]
    fn credentials_are_decoded_and_never_shown() {
        let url = "https://id.example.com/keys";
        assert!(select(url, &[("HTTP_PROXY", "http://proxy:3128"), ("HTTPS_PROXY", "")]).unwrap().is_none());
        let proxy =
            select(url, &[("HTTPS_PROXY", ""), ("https_proxy", "http://ann:p%40ss@proxy:3128/")]).unwrap().unwrap();
        assert_eq!(proxy.url, "http://proxy:3128/");
        assert!(!format!("{proxy:?}").contains("YW5u"));
        assert_eq!(proxy.authorization.unwrap(), "Basic YW5uOnBAc3M=");
        for invalid in ["socks5://proxy:1080", "http://ann:p@ss@proxy:3128", "http://ann:p/ss@proxy:3128", "a b"] {
            let error = select(url, &[("HTTPS_PROXY", invalid)]).unwrap_err();
            assert!(error.contains("`HTTPS_PROXY`") && !error.contains("ann"), "{error}");
        }
    }
}
