//! Builds the rustls configurations for TLS clients and servers.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};

use super::material::Identity;
use super::trust::{Roots, provider};
use super::verifier::{ClientVerifier, CommonName, ServerVerifier};

/// The ALPN name of HTTP/2, which gRPC needs.
pub const ALPN_H2: &[u8] = b"h2";
/// The ALPN name of HTTP/1.1.
pub const ALPN_HTTP1: &[u8] = b"http/1.1";

/// The allowed TLS versions. TLS 1.2 is included because older Kafka clients lack TLS 1.3.
const VERSIONS: &[&SupportedProtocolVersion] = &[&TLS13, &TLS12];

/// Whether a server asks clients for a certificate, and which CAs it trusts.
#[derive(Debug, Clone, Copy)]
pub enum ClientCertificates<'a> {
    /// The server does not ask clients for a certificate.
    Ignored,
    /// The server asks for a client certificate, and checks it against these CAs. The handshake succeeds without a
    /// certificate, but fails with an invalid one.
    Optional(&'a Roots),
    /// The handshake succeeds only if the client presents a valid certificate from one of these CAs.
    Required(&'a Roots),
}

/// Builds the rustls configuration of a TLS client that trusts the CAs in `roots`. The client presents `identity` if
/// the server asks for a certificate. `alpn` lists the application protocols that the client offers.
pub fn client_config(roots: &Roots, identity: Option<&Identity>, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    verifying(ServerVerifier { roots: roots.clone(), common_name: CommonName::InExceptions }, identity, alpn)
}

/// Like [`client_config`], but any certificate without DNS names may name its host in its common name, as Kafka's
/// clients allow. All other checks stay.
pub fn common_name_config(roots: &Roots, identity: Option<&Identity>, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    verifying(ServerVerifier { roots: roots.clone(), common_name: CommonName::Always }, identity, alpn)
}

/// Builds the configuration with which a broker connects to other brokers. Unlike [`client_config`], it never takes a
/// common name for a host, because the same CA may issue clients' certificates with any common name.
pub fn peer_config(roots: &Roots, identity: &Identity, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    verifying(ServerVerifier { roots: roots.clone(), common_name: CommonName::Never }, Some(identity), alpn)
}

fn verifying(verifier: ServerVerifier, identity: Option<&Identity>, alpn: &[&[u8]]) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .expect("the provider supports TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity.resolver()),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Arc::new(config)
}

/// Builds the rustls configuration of a TLS server. `alpn` lists the application protocols that the server offers. A
/// client that does not use ALPN is accepted too.
pub fn server_config(identity: &Identity, clients: ClientCertificates<'_>, alpn: &[&[u8]]) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(VERSIONS)
        .expect("the provider supports TLS 1.2 and 1.3");
    let builder = match clients {
        ClientCertificates::Ignored => builder.with_no_client_auth(),
        ClientCertificates::Optional(roots) => {
            builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(roots, false)))
        }
        ClientCertificates::Required(roots) => {
            builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(roots, true)))
        }
    };
    let mut config = builder.with_cert_resolver(identity.resolver());
    config.alpn_protocols = alpn.iter().map(|name| name.to_vec()).collect();
    // A resumed session would accept a client certificate that has expired since the first handshake.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Arc::new(config)
}

/// Converts `host` to the name that a TLS client expects in the server's certificate. `host` is a host name or an IP
/// address, without a port. An IPv6 address may be in brackets.
pub fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    ServerName::try_from(bare.to_owned()).map_err(|_| format!("`{host}` is neither a host name nor an IP address"))
}
