//! Reads and writes the port's cookies.

use std::time::Duration;

use flowstone_protocol::ClusterId;
use http::{HeaderMap, HeaderValue, header};

/// A cookie that no script can read, and that no other host can set. Its name has the cluster's id, because all ports
/// of a host share their cookies.
#[derive(Debug)]
pub(super) struct Cookie {
    name: String,
    same_site: &'static str,
}

impl Cookie {
    /// Returns the cookie that holds a login.
    pub(super) fn session(cluster: ClusterId) -> Self {
        Self { name: format!("__Host-flowstone-{cluster}"), same_site: "Strict" }
    }

    /// Returns the cookie of an unfinished OIDC login. The browser must send it when it comes from the provider.
    pub(super) fn oidc(cluster: ClusterId) -> Self {
        Self { name: format!("__Host-flowstone-oidc-{cluster}"), same_site: "Lax" }
    }

    /// Returns this cookie's value in a request. Other programs on the host may have set cookies with any bytes.
    pub(super) fn read<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let lines = headers.get_all(header::COOKIE).into_iter();
        let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        cookies.find_map(|cookie| str::from_utf8(cookie).ok()?.trim().strip_prefix(&self.name)?.strip_prefix('='))
    }

    /// Makes the browser keep `value`, which must be base64url or the like, for `lifetime`.
    pub(super) fn write(&self, headers: &mut HeaderMap, value: &str, lifetime: Duration) {
        let (Self { name, same_site }, seconds) = (self, lifetime.as_secs());
        let line = format!("{name}={value}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite={same_site}");
        let mut line = HeaderValue::try_from(line).expect("the broker's own cookies are ASCII");
        line.set_sensitive(true);
        headers.append(header::SET_COOKIE, line);
    }

    pub(super) fn remove(&self, headers: &mut HeaderMap) {
        self.write(headers, "", Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn cookie_is_found_among_any_others() {
        let cookie = Cookie { name: "own".to_owned(), same_site: "Strict" };
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let mut others = b"a=b; owns=1;down=\"2\"; c".to_vec();
            for _ in 0..random.random_range(0..4) {
                let at = random.random_range(0..4);
                others[at] = b";= \"\xff"[random.random_range(0..5)];
            }
            let mut headers = HeaderMap::new();
            headers.append(header::COOKIE, HeaderValue::from_bytes(&others).expect("a header"));
            assert_eq!(cookie.read(&headers), None);
            others.extend(b"; own=v; z=1");
            headers.append(header::COOKIE, HeaderValue::from_bytes(&others).expect("a header"));
            assert_eq!(cookie.read(&headers), Some("v"));
        }
    }
}
