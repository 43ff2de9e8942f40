//! Asks the server for TLS, and checks its certificate as `sslmode` says.

use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::digest;
use flowstone_security::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use flowstone_security::rustls::client::verify_server_cert_signed_by_trust_anchor;
use flowstone_security::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use flowstone_security::rustls::pki_types::pem::PemObject;
use flowstone_security::rustls::pki_types::{
    CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use flowstone_security::rustls::server::ParsedCertificate;
use flowstone_security::rustls::{self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use flowstone_security::small_file;
use flowstone_security::tls::{self, Identity, Roots};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::error::Error;
use crate::target::{Host, SslMode, Target};
use crate::wire::Wire;

/// The message `SSLRequest`.
const REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// Returns the connection, and the hash that binds a login to the server's certificate if there is one.
pub(crate) async fn negotiate(
    mut socket: TcpStream,
    target: &Target,
    host: &Host,
) -> Result<(Wire, Option<Vec<u8>>), Error> {
    let mode = target.ssl_mode(host);
    if mode == SslMode::Disable {
        return Ok((Wire::new(socket), None));
    }
    let lost = |error: std::io::Error| match tls::explain(&error) {
        Some(cause) => Error::Refused(format!("no TLS with PostgreSQL at {host}: {cause}")),
        None => Error::Unreachable(format!("lost the connection to PostgreSQL at {host}: {error}")),
    };
    socket.write_all(&REQUEST).await.map_err(lost)?;
    // Only one byte is read, so that nothing from before the handshake can pass for the server's words.
    match socket.read_u8().await.map_err(lost)? {
        b'S' => {}
        b'N' if mode == SslMode::Prefer => return Ok((Wire::new(socket), None)),
        b'N' => {
            return Err(Error::Refused(format!(
                "PostgreSQL at {host} offers no TLS; turn on `ssl` there, or add `?sslmode=disable` to the address"
            )));
        }
        b'E' => return Err(Error::Unreachable(format!("PostgreSQL at {host} cannot take a connection now"))),
        _ => return Err(Error::Protocol(format!("{host} speaks another protocol; check the port"))),
    }
    let name = tls::server_name(&host.name).map_err(Error::Settings)?;
    let stream = TlsConnector::from(config(target, mode)?).connect(name, socket).await.map_err(lost)?;
    let hash = stream.get_ref().1.peer_certificates().and_then(|chain| end_point_hash(chain.first()?));
    Ok((Wire::new(stream), hash))
}

fn config(target: &Target, mode: SslMode) -> Result<Arc<ClientConfig>, Error> {
    let invalid = |error: tls::TlsError| Error::Settings(format!("cannot set up TLS for PostgreSQL: {error}"));
    let read = |path: &Path| {
        small_file::read(path).map_err(|error| Error::Settings(format!("cannot read {}: {error}", path.display())))
    };
    let files = target.identity.as_ref().map(|(certificate, key)| Ok::<_, Error>((read(certificate)?, read(key)?)));
    let files = files.transpose()?;
    let identity = files.as_ref().map(|(chain, key)| Identity::from_pem(chain, key)).transpose().map_err(invalid)?;
    let ca = target.ca.as_deref().map(read).transpose()?;
    // Anybody can get a certificate from one of the system's CAs, so those always need the host's name too.
    if mode == SslMode::VerifyFull || (mode == SslMode::VerifyCa && ca.is_none()) {
        let roots = ca.as_deref().map_or_else(Roots::system, Roots::from_pem).map_err(invalid)?;
        return Ok(tls::common_name_config(&roots, identity.as_ref(), &[]));
    }
    let provider = crypto::aws_lc_rs::default_provider();
    let trusted = ca.map(|file| CertificateDer::pem_slice_iter(&file).flatten().collect());
    let verifier = AnyHost { trusted, algorithms: provider.signature_verification_algorithms };
    let unusable = |error: rustls::Error| Error::Settings(format!("cannot set up TLS for PostgreSQL: {error}"));
    let builder = ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
    let builder = builder.map_err(unusable)?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let config = match identity.zip(files) {
        Some((identity, (_, key))) => {
            let key = PrivateKeyDer::from_pem_slice(&key).map_err(|error| rustls::Error::General(error.to_string()));
            key.and_then(|key| builder.with_client_auth_cert(identity.chain().to_vec(), key)).map_err(unusable)?
        }
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

/// Returns the data of the channel binding `tls-server-end-point` (RFC 5929), unless the signature names no hash.
fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let algorithm = match parsed.signature_algorithm.algorithm.to_id_string().as_str() {
        "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, certificate).as_ref().to_vec())
}

/// Accepts a certificate for any host. The server must still prove that it has the certificate's key.
#[derive(Debug)]
struct AnyHost {
    /// The CAs of `verify-ca`; `None` if any issuer will do.
    trusted: Option<Vec<CertificateDer<'static>>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyHost {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(trusted) = self.trusted.as_ref().filter(|trusted| trusted.iter().all(|it| it[..] != leaf[..])) {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted.iter().cloned());
            let leaf = ParsedCertificate::try_from(leaf)?;
            verify_server_cert_signed_by_trust_anchor(&leaf, &roots, intermediates, now, self.algorithms.all)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // rustls reads no certificate of version 1, which older releases of `openssl` make by default.
        let (_, parsed) =
            x509_parser::parse_x509_certificate(leaf).map_err(|_| rustls::CertificateError::BadEncoding)?;
        let key = SubjectPublicKeyInfoDer::from(parsed.public_key().raw);
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
