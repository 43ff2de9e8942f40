//! Validates the configuration sections `[tls]` and `[oidc]`. Also checks that every listener that other machines can
//! reach requires TLS, unless `security.insecure` is set.

use std::net::IpAddr;
use std::path::Path;

use super::origin::ConfigError;
use super::settings::{Config, TlsMode};
use super::tls_files::TlsFiles;

impl Config {
    /// Checks that a listener either binds to a loopback address or requires TLS. Always passes if `security.insecure`
    /// is set. `name` is the listener's key under `listen`, and `host` is the host part of its `address`.
    pub(super) fn check_protected(&self, name: &str, address: &str, host: &str) -> Result<(), ConfigError> {
        let (key, mode) =
            if name == "peer" { ("tls.peers", self.tls.peers) } else { ("tls.clients", self.tls.clients) };
        if !is_off_loopback(host) || self.security.insecure || (self.tls.is_on() && mode == TlsMode::Required) {
            return Ok(());
        }
        let (lack, remedy) = if self.tls.is_on() {
            (format!("{key} is `optional`"), format!("set {key} = \"required\""))
        } else {
            (
                "the broker has no TLS".to_owned(),
                "set tls.certificate and tls.key (see `flowstone cert --help`)".to_owned(),
            )
        };
        Err(ConfigError::Conflict(format!(
            "listen.{name} = `{address}` is not a loopback address, and {lack}: anyone on the network could read and \
             change its traffic; {remedy}, listen on 127.0.0.1 or [::1], or set security.insecure = true if the \
             network is trusted"
        )))
    }

    /// Checks that the settings in the section `[tls]` are consistent, and that the files they name are usable.
    pub(super) fn check_tls(&self) -> Result<(), ConfigError> {
        let conflict = |text: String| Err(ConfigError::Conflict(text));
        let is_set = |path: &Path| !path.as_os_str().is_empty();
        let tls = &self.tls;
        if !tls.is_on() {
            let files = [("key", &tls.key), ("ca", &tls.ca), ("client_ca", &tls.client_ca)];
            return match files.into_iter().find(|(_, path)| is_set(path)) {
                Some((key, _)) => conflict(format!(
                    "tls.{key} is set, but tls.certificate is not, so TLS would be off; set both, or neither"
                )),
                None => Ok(()),
            };
        }
        if !is_set(&tls.key) {
            return conflict(
                "tls.certificate is set, but tls.key is not; name the file with its private key".to_owned(),
            );
        }
        if !is_set(&tls.ca) && self.has_other_seeds(self.peer_address()) {
            return conflict(
                "cluster.seeds names other brokers, but tls.ca is not set; name the file with the CA that has signed \
                 their certificates"
                    .to_owned(),
            );
        }
        TlsFiles::read(self)?.validate(self, crate::now().get()).map(drop)
    }

    /// Checks that the keys in `[oidc]` are either all unset, or enough to verify a token.
    pub(super) fn check_oidc(&self) -> Result<(), ConfigError> {
        let oidc = &self.oidc;
        let keys = [
            ("issuer", &oidc.issuer),
            ("audience", &oidc.audience),
            ("jwks", &oidc.jwks),
            ("principal", &oidc.principal),
            ("audience_claim", &oidc.audience_claim),
            ("groups_claim", &oidc.groups_claim),
        ];
        let has_client = !self.http.oidc_client_id.is_empty();
        if !has_client && !self.http.oidc_client_secret_file.as_os_str().is_empty() {
            return Err(ConfigError::Conflict(
                "oidc.client_secret_file is set, but oidc.client_id is not; set both, or neither".to_owned(),
            ));
        }
        let is_used =
            has_client || keys[..3].iter().any(|(_, value)| !value.is_empty()) || !oidc.ca.as_os_str().is_empty();
        if let Some((key, _)) = keys.iter().find(|(_, value)| is_used && value.is_empty()) {
            return Err(ConfigError::Conflict(format!(
                "oidc.{key} is not set, but other keys in [oidc] are; set oidc.issuer, oidc.audience and oidc.jwks, or \
                 remove the section"
            )));
        }
        if oidc.jwks.contains("://") && !oidc.jwks.starts_with("https://") {
            return Err(ConfigError::Conflict(
                "oidc.jwks is a URL without TLS, so anyone on the network could supply the keys; write an https:// URL \
                 or the path of a file"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Returns the configured address at which other brokers reach this one. Its port may be 0, which stands for a free
    /// port that is chosen when the listener is bound.
    pub fn peer_address(&self) -> &str {
        if self.advertise.peer.is_empty() { &self.listen.peer } else { &self.advertise.peer }
    }
}

/// Returns whether other machines can reach a listener on `host`.
pub fn is_off_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => !ip.is_loopback(),
        Err(_) => !host.eq_ignore_ascii_case("localhost"),
    }
}
