//! Tests certificates as the program `openssl` creates them: which are accepted, and which are not.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};

use super::tests::{assert_fails, handshake};
use super::trust::provider;
use super::verifier::{CommonName, ServerVerifier};
use super::*;
use crate::authority::Validity;
use crate::certificate::Certificate;
use crate::{pem, random};

const DAY_MS: i64 = 86_400_000;
const RSA: &str = "rsa:2048";
const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

/// A temporary folder with the files `NAME.crt` and `NAME.key`.
struct Folder(PathBuf);

impl Folder {
    /// Returns `None`, and says so, if `openssl` is not installed.
    fn new() -> Option<Folder> {
        if Command::new("openssl").arg("version").output().is_err() {
            eprintln!("skipped: `openssl` is not installed");
            return None;
        }
        let path = std::env::temp_dir().join(format!("flowstone-openssl-{:x}", u64::from_le_bytes(random())));
        std::fs::create_dir(&path).unwrap();
        Some(Folder(path))
    }

    fn run(&self, line: &str) {
        let output = Command::new("sh").args(["-ec", line]).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn self_signed(&self, name: &str, common_name: &str, options: &str) {
        self.run(&format!(
            "openssl req -x509 -newkey {P256} -nodes -subj /CN={common_name} -keyout {name}.key -out {name}.crt {options}"
        ));
    }

    /// Has `ca` sign a new key of the type `key`. Without `extensions`, the certificate is of version 1.
    fn issue(&self, name: &str, common_name: &str, (ca, key): (&str, &str), extensions: &str) {
        // Since OpenSSL 3.2, only `req` creates version 1, and only if it is asked to.
        let sign = match extensions {
            "" => {
                "if openssl req -help 2>&1 | grep -q x509v1; then openssl req -x509v1 -config /dev/null \"$@\"; \
                   else openssl x509 -req \"$@\"; fi"
            }
            _ => "openssl x509 -req -extfile extensions \"$@\"",
        };
        self.run(&format!(
            "echo '{extensions}' >extensions
             openssl req -new -newkey {key} -nodes -subj /CN={common_name} -keyout {name}.key -out request
             set -- -in request -CA {ca}.crt -CAkey {ca}.key -days 10 -out {name}.crt; {sign}"
        ));
    }

    fn read(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.0.join(file)).unwrap()
    }

    fn identity(&self, name: &str) -> Identity {
        Identity::from_pem(&self.read(&format!("{name}.crt")), &self.read(&format!("{name}.key"))).unwrap()
    }

    fn roots(&self, name: &str) -> Roots {
        Roots::from_pem(&self.read(&format!("{name}.crt"))).unwrap()
    }

    /// Connects to `host`, which presents the certificate `server`, as a client that trusts `ca`.
    fn connect(&self, server: &str, ca: &str, host: &str) -> Result<(), String> {
        let server = server_config(&self.identity(server), ClientCertificates::Ignored, &[]);
        handshake(&client_config(&self.roots(ca), None, &[]), &server, host).map(drop)
    }

    /// Logs in at a server that trusts `ca`, with the chain `certificate` and the private key `key`. The two need not
    /// match.
    fn log_in(
        &self,
        (certificate, key): (&str, &str),
        ca: &str,
        version: &'static SupportedProtocolVersion,
    ) -> Result<(), String> {
        self.self_signed("server", "localhost", "");
        let chain = pem::certificates(&self.read(&format!("{certificate}.crt"))).unwrap();
        let key = pem::private_key(&self.read(&format!("{key}.key"))).unwrap();
        let pair = CertifiedKey::new(chain, provider().key_provider.load_private_key(key).unwrap());
        let client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[version])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier {
                roots: self.roots("server"),
                common_name: CommonName::InExceptions,
            }))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        let server = server_config(&self.identity("server"), ClientCertificates::Required(&self.roots(ca)), &[]);
        handshake(&Arc::new(client), &server, "localhost").map(drop)
    }

    #[track_caller]
    fn assert_dates_are_checked(&self, name: &str, ca: &str) {
        let (own, roots, now_ms) = (self.identity(name), self.roots(ca), Validity::days(0).until_ms);
        for verify in [Identity::verify_as_server, Identity::verify_as_client] {
            assert_eq!(verify(&own, &roots, now_ms + DAY_MS), Ok(()));
            assert_fails(verify(&own, &roots, now_ms - DAY_MS), "not valid yet");
            assert_fails(verify(&own, &roots, now_ms + 31 * DAY_MS), "has expired");
        }
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

#[test]
fn version_1_certificate_logs_in_only_with_its_key() {
    let Some(folder) = Folder::new() else { return };
    folder.self_signed("ca", "ca", "");
    for key in [RSA, P256, "ed25519"] {
        folder.issue("client", "billing", ("ca", key), "");
        folder.issue("other", "billing", ("ca", key), "");
        assert!(Parsed::new(&folder.identity("client").chain()[0]).unwrap().is_version_1());
        for version in [&TLS12, &TLS13] {
            assert_eq!(folder.log_in(("client", "client"), "ca", version), Ok(()), "{key} {version:?}");
            assert!(folder.log_in(("client", "other"), "ca", version).is_err(), "{key} {version:?}");
        }
        assert_fails(Identity::from_pem(&folder.read("client.crt"), &folder.read("other.key")), "does not match");
    }
    folder.assert_dates_are_checked("client", "ca");
}

#[test]
fn version_1_certificate_is_accepted_only_as_a_leaf_directly_under_a_configured_ca() {
    let Some(folder) = Folder::new() else { return };
    let log_in = |name, ca| folder.log_in((name, name), ca, &TLS13);
    folder.self_signed("ca", "ca", "");
    folder.self_signed("same-name", "ca", "");
    folder.issue("leaf", "billing", ("ca", P256), "");
    assert_fails(log_in("leaf", "same-name"), "not signed by a trusted CA");

    folder.issue("middle", "middle", ("ca", P256), "basicConstraints=CA:true");
    folder.issue("deep", "billing", ("middle", P256), "");
    folder.issue("under-leaf", "admin", ("leaf", P256), "extendedKeyUsage=clientAuth");
    folder.run("cat middle.crt >>deep.crt; cat leaf.crt >>under-leaf.crt");
    assert_fails(log_in("deep", "ca"), "version 1");
    assert_eq!(log_in("deep", "middle"), Ok(()));
    assert!(log_in("under-leaf", "ca").is_err());

    folder.issue("no-ca", "no-ca", ("ca", P256), "basicConstraints=CA:false");
    folder.self_signed("constrained", "constrained", "-addext 'nameConstraints=permitted;DNS:example.com'");
    for ca in ["no-ca", "constrained"] {
        folder.issue("refused", "billing", (ca, P256), "");
        assert_fails(log_in("refused", ca), "version 1");
    }
    let of_system = Roots { configured: Arc::default(), ..folder.roots("ca") };
    assert_fails(folder.identity("leaf").verify_as_server(&of_system, Validity::days(1).until_ms), "version 1");
}

#[test]
fn changed_version_1_certificate_is_refused() {
    let Some(folder) = Folder::new() else { return };
    folder.self_signed("ca", "ca", "");
    folder.issue("leaf", "billing", ("ca", P256), "");
    let (der, roots) = (folder.identity("leaf").chain()[0].to_vec(), folder.roots("ca"));
    let verify = |der: &[u8]| {
        verifier::verify_server_chain(&roots, &CertificateDer::from(der), &[], rustls::pki_types::UnixTime::now())
    };
    assert_eq!(verify(&der), Ok(()));
    for index in 0..der.len() {
        assert!(verify(&der[..index]).is_err(), "the first {index} bytes");
        for bit in 0..8 {
            let mut changed = der.clone();
            changed[index] ^= 1 << bit;
            assert!(verify(&changed).is_err(), "bit {bit} of byte {index}");
        }
    }
    assert!(verify(&[&der[..], &[0]].concat()).is_err());
}

#[test]
fn self_signed_certificate_is_accepted_only_if_it_is_the_trusted_one() {
    let Some(folder) = Folder::new() else { return };
    let hosts = "-addext subjectAltName=DNS:b1,IP:10.0.0.7";
    folder.self_signed("own", "localhost", hosts);
    folder.self_signed("other", "localhost", hosts);
    folder.run(&format!(
        "cp own.key again.key; openssl req -x509 -key own.key -subj /CN=localhost -days 99 {hosts} >again.crt"
    ));
    assert_eq!(folder.connect("own", "own", "b1").and(folder.connect("own", "own", "10.0.0.7")), Ok(()));
    assert_eq!(folder.log_in(("own", "own"), "own", &TLS13), Ok(()));
    assert!(folder.log_in(("own", "other"), "own", &TLS13).is_err());
    for host in ["b2", "10.0.0.8", "localhost"] {
        assert_fails(folder.connect("own", "own", host), "is not valid for");
    }
    for name in ["other", "again"] {
        assert_fails(folder.connect(name, "own", "b1"), "not signed by a trusted CA");
        assert_fails(folder.log_in((name, name), "own", &TLS13), "not signed by a trusted CA");
    }
    folder.assert_dates_are_checked("own", "own");

    folder.self_signed("client", "b1", &format!("{hosts} -addext extendedKeyUsage=clientAuth"));
    assert_fails(folder.connect("client", "client", "b1"), "usage");
    folder.self_signed("unknown", "b1", &format!("{hosts} -addext 1.2.3.4=critical,DER:05:00"));
    assert!(folder.log_in(("unknown", "unknown"), "unknown", &TLS13).is_err());
    folder.issue("marked", "b1", ("own", P256), "basicConstraints=CA:true");
    assert_fails(folder.log_in(("marked", "marked"), "own", &TLS13), "is a CA's certificate");
}

#[test]
fn users_certificate_in_the_file_is_named_as_an_issuer_or_issues_nothing() {
    let Some(folder) = Folder::new() else { return };
    folder.self_signed("ca", "ca", "-addext keyUsage=keyCertSign");
    folder.self_signed("ann", "ann", "");
    folder.self_signed("bob", "bob", "-config /dev/null -addext basicConstraints=CA:FALSE");
    folder.run("cat ca.crt ann.crt bob.crt >all.crt");
    let trusted = TrustedClients::new(&folder.roots("all"));
    let issuers = |name: &str| {
        let issuers = trusted.verify(folder.identity(name).chain(), Validity::days(1).until_ms)?;
        Ok::<_, String>(Vec::from_iter(issuers.into_iter().map(|der| Certificate::parse(der).unwrap().subject)))
    };
    for (issuer, extensions) in [("ca", ""), ("ann", ""), ("ann", "extendedKeyUsage=clientAuth")] {
        folder.issue("leaf", "admin", (issuer, P256), extensions);
        assert_eq!(issuers("leaf"), Ok(Vec::from_iter((issuer == "ann").then(|| "CN=ann".to_owned()))));
    }
    folder.issue("leaf", "admin", ("bob", P256), "extendedKeyUsage=clientAuth");
    assert_fails(issuers("leaf"), "is no CA");
    assert_eq!([issuers("ann"), issuers("bob")], [Ok(Vec::new()), Ok(Vec::new())]);
}

#[test]
fn common_name_is_a_host_only_in_the_two_exceptions_and_never_between_brokers() {
    let Some(folder) = Folder::new() else { return };
    folder.self_signed("ca", "ca", "");
    folder.self_signed("own", "b1.example.com", "");
    folder.issue("old", "b1.example.com", ("ca", P256), "");
    for (name, ca) in [("own", "own"), ("old", "ca")] {
        assert_eq!(folder.connect(name, ca, "B1.example.com"), Ok(()));
        assert_fails(folder.connect(name, ca, "b2.example.com"), "(it names b1.example.com)");
        let server = server_config(&folder.identity(name), ClientCertificates::Ignored, &[]);
        let peer = peer_config(&folder.roots(ca), &folder.identity(name), &[]);
        assert_fails(handshake(&peer, &server, "b1.example.com"), "`subjectAltName`");
        let details = Certificate::parse(&folder.identity(name).chain()[0]).unwrap();
        assert!(details.is_accepted_for("b1.example.com") && !details.is_valid_for("b1.example.com"));
    }
    folder.issue("new", "b1.example.com", ("ca", P256), "basicConstraints=CA:false");
    folder.issue("address", "10.0.0.7", ("ca", P256), "");
    folder.issue("pattern", "\\*.example.com", ("ca", P256), "");
    for (name, host) in [("new", "b1.example.com"), ("address", "10.0.0.7"), ("pattern", "b1.example.com")] {
        assert_fails(folder.connect(name, "ca", host), "is not valid for");
    }
}

#[test]
fn common_name_on_request_keeps_the_checks_of_ca_host_and_constraints() {
    let Some(folder) = Folder::new() else { return };
    let connect = |name: &str, ca: &str, host: &str| {
        let server = server_config(&folder.identity(name), ClientCertificates::Ignored, &[]);
        handshake(&common_name_config(&folder.roots(ca), None, &[]), &server, host).map(drop)
    };
    let (usage, constraint) = ("extendedKeyUsage=serverAuth", "nameConstraints=permitted;DNS:example.org");
    folder.self_signed("ca", "ca", "");
    folder.self_signed("other", "ca", "");
    folder.self_signed("narrow", "narrow", &format!("-addext '{constraint}'"));
    folder.issue("middle", "middle", ("ca", P256), &format!("basicConstraints=CA:true\n{constraint}"));
    for (name, ca, extensions) in [
        ("plain", "ca", usage),
        ("address", "ca", "subjectAltName=IP:10.0.0.7"),
        ("named", "ca", "subjectAltName=DNS:b2.example.com"),
        ("client", "ca", "extendedKeyUsage=clientAuth"),
        ("under-narrow", "narrow", usage),
        ("under-middle", "middle", usage),
    ] {
        folder.issue(name, "b1.example.com", (ca, P256), extensions);
    }
    folder.issue("pattern", "\\*.example.com", ("ca", P256), usage);
    folder.run("cat middle.crt >>under-middle.crt");
    for name in ["plain", "address", "pattern"] {
        assert_eq!(connect(name, "ca", "B1.example.com"), Ok(()), "{name}");
    }
    for (name, ca, host, why) in [
        ("plain", "other", "b1.example.com", "not signed by a trusted CA"),
        ("plain", "ca", "b2.example.com", "(it names b1.example.com)"),
        ("named", "ca", "b1.example.com", "(it names b2.example.com)"),
        ("pattern", "ca", "a.b1.example.com", "is not valid for"),
        ("client", "ca", "b1.example.com", "usage"),
        ("under-narrow", "narrow", "b1.example.com", "is not valid for"),
        ("under-middle", "ca", "b1.example.com", "is not valid for"),
    ] {
        assert_fails(connect(name, ca, host), why);
    }
}

#[test]
fn chain_expires_with_its_first_certificate() {
    let Some(folder) = Folder::new() else { return };
    let first = |name: &str, cas: &[&str]| {
        let (own, roots) = (folder.identity(name), Vec::from_iter(cas.iter().map(|ca| folder.roots(ca))));
        Certificate::parse(own.first_to_expire(&roots)).unwrap().subject
    };
    folder.self_signed("short", "ca", "-days 2");
    folder.self_signed("same-name", "ca", "-days 1");
    folder.run("openssl req -x509 -key short.key -subj /CN=ca -days 99 >renewed.crt");
    folder.issue("middle", "middle", ("short", P256), "basicConstraints=CA:true");
    folder.run("openssl x509 -req -in request -CA short.crt -CAkey short.key -extfile extensions -days 5 >middle.crt");
    folder.issue("leaf", "leaf", ("middle", P256), "basicConstraints=CA:false");
    folder.run("cat leaf.crt middle.crt >chain.crt; cp leaf.key chain.key");
    assert_eq!(first("leaf", &[]), "CN=leaf");
    assert_eq!(first("chain", &[]), "CN=middle");
    assert_eq!(first("chain", &["short"]), "CN=ca");
    assert_eq!(first("leaf", &["middle", "short"]), "CN=ca");
    assert_eq!(first("chain", &["short", "renewed", "same-name"]), "CN=middle");
}
