//! The values that tie the steps of an OIDC login to one browser: `state`, `nonce`, and the verifier of PKCE.
//!
//! All are derived from one secret, which the browser keeps in a cookie. So no broker stores anything, and any broker
//! can finish a login.

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::Secret;

/// One attempt to log in at the identity provider.
#[derive(Debug, Clone)]
pub struct CodeFlow {
    /// The secret for the browser's cookie. It never appears in a URL.
    pub secret: Secret,
}

impl CodeFlow {
    /// Begins an attempt with a random secret.
    pub fn generate() -> CodeFlow {
        CodeFlow { secret: Secret::generate() }
    }

    /// Returns the value that the provider sends back through the browser.
    pub fn state(&self) -> Secret {
        self.derived("state")
    }

    /// Returns the value that the provider puts into the ID token.
    pub fn nonce(&self) -> Secret {
        self.derived("nonce")
    }

    /// Returns the value without which the provider does not accept the code.
    pub fn verifier(&self) -> Secret {
        self.derived("verifier")
    }

    /// Returns the hash of the verifier, for the method `S256` of RFC 7636.
    pub fn challenge(&self) -> String {
        URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, self.verifier().expose().as_bytes()))
    }

    fn derived(&self, purpose: &str) -> Secret {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.secret.expose().as_bytes());
        Secret::new(URL_SAFE_NO_PAD.encode(hmac::sign(&key, purpose.as_bytes())))
    }
}
