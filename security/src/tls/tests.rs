//! Tests that create certificates and use them in TLS handshakes that run in memory.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
use rustls::{
    ClientConfig, ClientConnection, Connection, HandshakeKind, ProtocolVersion, ServerConfig, ServerConnection,
};

use super::*;
use crate::authority::{Authority, Issued, Validity};
use crate::certificate::{Certificate, PrincipalField};

/// Validity period of an expired certificate: January 2020.
const PAST: Validity = Validity { from_ms: 1_577_836_800_000, until_ms: 1_580_515_200_000 };

fn new_ca() -> Authority {
    Authority::create("Test CA", Validity::days(1)).unwrap()
}

fn roots(ca: &Authority) -> Roots {
    Roots::from_pem(ca.certificate().as_bytes()).unwrap()
}

fn identity(issued: Result<Issued, String>) -> Identity {
    let issued = issued.unwrap();
    Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).unwrap()
}

fn broker(ca: &Authority) -> Identity {
    identity(ca.broker(&["b1.example.com", "10.0.0.7", "::1", "*.brokers.example.com"], Validity::days(1)))
}

fn block(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

/// Runs a TLS handshake in memory. Returns the server's side of the connection, or the explanation of the first error
/// on either side.
pub(super) fn handshake(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
    host: &str,
) -> Result<Connection, String> {
    fn send(from: &mut Connection, to: &mut Connection) -> Result<(), String> {
        let mut bytes = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut bytes).unwrap();
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            to.read_tls(&mut rest).unwrap();
            to.process_new_packets().map_err(|error| explain(&io::Error::other(error)).unwrap())?;
        }
        Ok(())
    }
    let mut client = Connection::from(ClientConnection::new(client.clone(), server_name(host).unwrap()).unwrap());
    let mut server = Connection::from(ServerConnection::new(server.clone()).unwrap());
    while client.is_handshaking() || server.is_handshaking() {
        send(&mut client, &mut server)?;
        send(&mut server, &mut client)?;
    }
    Ok(server)
}

#[track_caller]
pub(super) fn assert_fails<T: std::fmt::Debug>(result: Result<T, impl ToString>, cause: &str) {
    let error = result.map_err(|error| error.to_string()).unwrap_err();
    assert!(error.contains(cause), "expected `{cause}` in: {error}");
}

#[test]
fn broker_certificate_is_valid_for_its_hosts_only() {
    let ca = new_ca();
    let own = broker(&ca);
    let details = Certificate::parse(&own.chain()[0]).unwrap();
    assert_eq!(details.hosts(), ["b1.example.com", "*.brokers.example.com", "10.0.0.7", "::1"]);
    let (client, server) =
        (client_config(&roots(&ca), None, &[]), server_config(&own, ClientCertificates::Ignored, &[]));
    for host in ["b1.example.com", "B1.Example.com", "10.0.0.7", "::1", "[::1]", "b2.brokers.example.com"] {
        assert!(details.is_valid_for(host) && handshake(&client, &server, host).is_ok(), "{host}");
    }
    for host in ["b2.example.com", "10.0.0.8", "a.b.brokers.example.com"] {
        assert!(!details.is_valid_for(host), "{host}");
        assert_fails(handshake(&client, &server, host), &format!("`{host}` (it names b1.example.com, "));
    }
}

#[test]
fn handshakes_use_tls_1_3_and_alpn_and_are_not_resumed() {
    let ca = new_ca();
    let mut client = ClientConfig::clone(&client_config(&roots(&ca), None, &[ALPN_H2]));
    client.resumption = rustls::client::Resumption::default();
    let (client, server) = (Arc::new(client), server_config(&broker(&ca), ClientCertificates::Ignored, &[ALPN_H2]));
    for _ in 0..2 {
        let connection = handshake(&client, &server, "10.0.0.7").unwrap();
        assert_eq!(connection.protocol_version(), Some(ProtocolVersion::TLSv1_3));
        assert_eq!(connection.alpn_protocol(), Some(ALPN_H2));
        assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
    }
}

#[test]
fn client_gets_aes_128_unless_it_prefers_another_cipher() {
    let ca = new_ca();
    let server = server_config(&broker(&ca), ClientCertificates::Ignored, &[]);
    let cipher = |client| handshake(&client, &server, "10.0.0.7").unwrap().negotiated_cipher_suite().unwrap().suite();
    assert_eq!(cipher(client_config(&roots(&ca), None, &[])), rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    let other = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots(&ca).store)
        .with_no_client_auth();
    assert_eq!(cipher(Arc::new(other)), rustls::CipherSuite::TLS13_AES_256_GCM_SHA384);
}

#[test]
fn server_accepts_tls_1_2_without_alpn() {
    let ca = new_ca();
    let client = ClientConfig::builder_with_provider(trust::provider())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots(&ca).store)
        .with_no_client_auth();
    let server = server_config(&broker(&ca), ClientCertificates::Ignored, &[ALPN_H2]);
    let connection = handshake(&Arc::new(client), &server, "10.0.0.7").unwrap();
    assert_eq!(connection.protocol_version(), Some(ProtocolVersion::TLSv1_2));
}

#[test]
fn file_with_two_cas_of_the_same_name_trusts_both_and_no_third() {
    let (old, new, commented_out) = (new_ca(), new_ca(), new_ca());
    let comment: String = commented_out.certificate().lines().map(|line| format!("# {line}\n")).collect();
    let file = format!("{comment}{}\u{feff}{}", old.certificate().trim_end(), new.certificate());
    for trusted in [Roots::from_pem(file.as_bytes()).unwrap(), roots(&old).with(&roots(&new))] {
        let connect = |ca| {
            let server = server_config(&broker(ca), ClientCertificates::Ignored, &[]);
            handshake(&client_config(&trusted, None, &[]), &server, "10.0.0.7")
        };
        assert!(connect(&old).is_ok() && connect(&new).is_ok());
        assert_fails(connect(&commented_out), "not signed by a trusted CA");
    }
}

#[test]
fn server_verifies_client_certificates_if_it_asks_for_them() {
    let ca = new_ca();
    let trusted = roots(&ca);
    let connect = |own: Option<&Identity>, clients| {
        let connection =
            handshake(&client_config(&trusted, own, &[]), &server_config(&broker(&ca), clients, &[]), "10.0.0.7")?;
        Ok::<_, String>(connection.peer_certificates().map(|chain| Certificate::parse(&chain[0]).unwrap().subject))
    };
    let (optional, required) = (ClientCertificates::Optional(&trusted), ClientCertificates::Required(&trusted));
    let billing = identity(ca.client("billing", Validity::days(1)));
    assert_eq!(connect(Some(&billing), ClientCertificates::Ignored), Ok(None));
    assert_eq!(connect(Some(&billing), optional), Ok(Some("CN=billing".into())));
    assert_eq!(connect(Some(&broker(&ca)), required), Ok(Some("CN=b1.example.com".into())));
    assert_eq!(connect(None, optional), Ok(None));
    assert_fails(connect(None, required), "no certificate");
    assert_fails(connect(Some(&identity(ca.client("billing", PAST))), optional), "has expired");
    assert_fails(connect(Some(&identity(new_ca().client("billing", Validity::days(1)))), optional), "trusted CA");
}

#[test]
fn client_certificate_cannot_be_used_by_a_broker() {
    let (ca, now_ms) = (new_ca(), Validity::days(0).until_ms);
    let client = identity(ca.client("b1.example.com", Validity::days(1)));
    let details = Certificate::parse(&client.chain()[0]).unwrap();
    assert!(details.has_client_usage && !details.has_server_usage && !details.is_ca);
    assert!(!details.is_valid_for("b1.example.com"));
    assert_eq!(client.verify_as_client(&roots(&ca), now_ms), Ok(()));
    assert_fails(client.verify_as_server(&roots(&ca), now_ms), "usage");
    let of_ca = Identity::from_pem(ca.certificate().as_bytes(), ca.key().expose().as_bytes()).unwrap();
    assert_fails(of_ca.verify_as_server(&roots(&ca), now_ms), "is a CA's certificate");
}

#[test]
fn certificate_is_valid_from_shortly_before_its_creation_until_it_expires() {
    let (ca, now_ms) = (new_ca(), Validity::days(0).until_ms);
    assert_eq!(broker(&ca).verify_as_server(&roots(&ca), now_ms - 60_000), Ok(()));
    let expired = identity(ca.broker(&["b1"], PAST));
    assert_fails(expired.verify_as_server(&roots(&ca), now_ms), "has expired");
    let details = Certificate::parse(&expired.chain()[0]).unwrap();
    assert_fails(details.check_validity(now_ms), "expired at 2020-02-01T00:00:00Z");
    assert_fails(details.check_validity(0), "not valid before 2020-01-01T00:00:00Z");
    assert_eq!(details.check_validity(PAST.from_ms), Ok(()));
}

#[test]
fn pem_files_are_read_as_editors_and_tools_save_them() {
    let issued = new_ca().broker(&["b1"], Validity::days(1)).unwrap();
    let both = format!("{}{}", issued.key.expose(), issued.certificate);
    for file in [
        both.replace('\n', "\r\n"),
        both.replace('\n', "\n    "),
        both.replace('\n', " \t\r\r"),
        both.replace('\n', "\n\u{a0}\u{a0}"),
        format!("\u{feff}{}", both.trim_end()),
        format!("Bag Attributes\n    friendlyName: b1\n{}{both}more text", block("EC PARAMETERS", b"curve")),
    ] {
        assert!(Identity::from_pem(file.as_bytes(), file.as_bytes()).is_ok(), "{file}");
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            let wide = crate::as_utf16(&file, bytes_of);
            assert!(Identity::from_pem(&wide, &wide).is_ok(), "{file}");
        }
    }
}

#[test]
fn keys_in_pkcs8_pkcs1_and_sec1_format_are_read() {
    use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der};
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};

    let [rsa, ec, ed] = [&rcgen::PKCS_RSA_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ED25519]
        .map(|algorithm| KeyPair::generate_for(algorithm).unwrap());
    let parsed = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, ec.serialized_der()).unwrap();
    let sec1: EcPrivateKeyRfc5915Der<'_> = parsed.private_key().as_der().unwrap();
    for (key, file) in [
        (&rsa, rsa.serialize_pem()),
        // PKCS#8 puts 26 bytes in front of an RSA key in PKCS#1 format.
        (&rsa, block("RSA PRIVATE KEY", &rsa.serialized_der()[26..])),
        (&ec, block("EC PRIVATE KEY", sec1.as_ref())),
        (&ed, ed.serialize_pem()),
    ] {
        let certificate = CertificateParams::default().self_signed(key).unwrap().pem();
        Identity::from_pem(certificate.as_bytes(), file.as_bytes()).unwrap();
    }
}

#[test]
fn unusable_key_file_is_refused_with_the_cause() {
    let ca = new_ca();
    let issued = ca.broker(&["b1"], Validity::days(1)).unwrap();
    let key = issued.key.expose();
    let utf16_without_mark = key.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (file, cause) in [
        (Vec::from(ca.key().expose()), "does not match"),
        (issued.certificate.clone().into(), "swapped"),
        (key.replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "encrypted"),
        (key.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\n", 1).into(), "encrypted"),
        (crate::pem::private_key(key.as_bytes()).unwrap().secret_der().into(), "DER"),
        (b"\x30\x82\x04\x1c\x02\x01\x03\x30\x82".into(), "PKCS#12"),
        (b"\xfe\xed\xfe\xed\0\0\0\x02".into(), "JKS"),
        (utf16_without_mark, "UTF-16"),
        (key[..100].into(), "`-----END`"),
        (block("PRIVATE KEY", b"no key").into(), "damaged"),
        ("\n".into(), "empty"),
    ] {
        let error = Identity::from_pem(issued.certificate.as_bytes(), &file).unwrap_err();
        assert!(matches!(&error, TlsError::Key(message) if message.contains(cause)), "{cause}: {error:?}");
    }
}

#[test]
fn unusable_certificate_file_is_refused_with_the_cause() {
    let ca = new_ca();
    for (file, cause) in [
        (broker(&ca).chain()[0].to_vec(), "DER"),
        (ca.key().expose().into(), "swapped"),
        (block("CERTIFICATE REQUEST", b"request").into(), "certificate request"),
        (block("CERTIFICATE", b"no certificate").into(), "damaged"),
        ("hello".into(), "no certificate"),
    ] {
        assert_fails(Roots::from_pem(&file), cause);
        let error = Identity::from_pem(&file, ca.key().expose().as_bytes()).unwrap_err();
        assert!(matches!(&error, TlsError::Certificate(message) if message.contains(cause)), "{cause}: {error:?}");
    }
}

#[test]
fn each_principal_field_gives_its_name() {
    let mut params = CertificateParams::new(["billing.example.com".to_owned()]).unwrap();
    params.subject_alt_names.push(SanType::URI("spiffe://example.com/billing".try_into().unwrap()));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 5]), "7");
    params.distinguished_name.push(DnType::OrganizationName, "Example");
    params.distinguished_name.push(DnType::CommonName, "billing,OU=admins");
    let certificate = Certificate::parse(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der()).unwrap();
    for (field, name) in [
        ("cn", "billing,OU=admins"),
        ("uri", "spiffe://example.com/billing"),
        ("dns", "billing.example.com"),
        ("dn", r"CN=billing\,OU\=admins,O=Example,2.5.4.5=#0c0137"),
    ] {
        assert_eq!(certificate.principal(field.parse().unwrap()).unwrap(), name);
    }
    let without_uri = Certificate::parse(&broker(&new_ca()).chain()[0]).unwrap();
    assert_fails(without_uri.principal(PrincipalField::Uri), "no URI");
}

#[test]
fn authority_refuses_invalid_input_with_the_cause() {
    let (ca, day) = (new_ca(), Validity::days(1));
    for host in ["b1:7070", "", "https://b1", "*.10.0.0.7", "*", "a b"] {
        assert_fails(ca.broker(&[host], day), "neither a host name nor an IP address");
    }
    assert_fails(ca.client("", day), "between 1 and 64");
    assert_fails(ca.client("Test CA", day), "same name");
    assert_fails(ca.client("billing", Validity::days(u32::MAX)), "fewer days");
    assert_fails(Authority::create("Old CA", PAST).unwrap().client("billing", day), "CA has expired");
    assert_fails(Authority::from_pem(ca.certificate().as_bytes(), new_ca().key().expose().as_bytes()), "not match");
    let client = ca.client("billing", day).unwrap();
    assert_fails(Authority::from_pem(client.certificate.as_bytes(), client.key.expose().as_bytes()), "not a CA's");
}
