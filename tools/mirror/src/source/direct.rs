//! Lends the connections and logins to a program that asks its own questions, as `flowstone cluster compare` does.

use std::sync::Arc;

use flowstone_client::internal::TlsFiles;
use flowstone_client::{Secret, Tls};
use flowstone_kafka::Request;
use flowstone_security::plain;
use flowstone_security::scram::Hash;

use super::answers::{Cluster, Result};
use super::client::Source;
use super::flowstone::Product;
use super::link::Link;
use super::login::{Login, Mechanism};
use super::settings::SourceSettings;
use super::tokens::Tokens;

impl Link {
    /// Sends `request` in the newest version that both sides know, and returns the answer as it is.
    pub async fn call<R: Request + Sync>(&mut self, request: &R) -> Result<R::Response> {
        self.ready().await?.call(request).await
    }
}

impl Source {
    /// Returns whether the source has shown that it is Flowstone.
    pub async fn is_flowstone(&self, cluster: &Cluster) -> Result<bool> {
        Ok(matches!(self.product(cluster).await?, Product::Flowstone(_)))
    }
}

impl SourceSettings {
    /// Turns on TLS.
    ///
    /// # Errors
    /// If a file of `tls` cannot be used.
    pub fn with_tls(self, tls: Tls) -> flowstone_client::Result<Self> {
        Ok(Self { tls: Some(Arc::new(TlsFiles::read(tls)?)), ..self })
    }

    /// Logs in with a password. Returns `None` unless `mechanism` is SASL's name of PLAIN or of a SCRAM mechanism.
    pub fn with_password(self, user: &str, password: Secret, mechanism: &str) -> Option<Self> {
        let mechanism = match mechanism {
            plain::MECHANISM => Mechanism::Plain,
            name => Mechanism::Scram(Hash::from_mechanism(name)?),
        };
        Some(Self { login: Some(Arc::new(Login::new(user.to_owned(), password, mechanism))), ..self })
    }

    /// Logs in with OAUTHBEARER.
    #[must_use]
    pub fn with_token(self, token: Secret) -> Self {
        Self { login: Some(Arc::new(Login::Token(Tokens::File(token), Default::default()))), ..self }
    }
}
