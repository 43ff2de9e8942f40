//! Creates a private CA, and certificates for brokers and clients. All new keys are P-256.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::ServerName;
use time::OffsetDateTime;

use crate::certificate::Certificate;
use crate::secret::Secret;
use crate::{pem, tls};

/// Default validity period of a certificate authority (CA), in days.
pub const CA_DAYS: u32 = 3650;
/// Default validity period of a broker's or a client's certificate, in days.
pub const CERTIFICATE_DAYS: u32 = 365;

const HOUR_MS: i64 = 3_600_000;
/// Maximum length of a certificate's common name, as set by RFC 5280.
const MAX_COMMON_NAME_CHARACTERS: usize = 64;

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the certificate's validity, in milliseconds since 1970.
    pub from_ms: i64,
    /// The end of the certificate's validity, in milliseconds since 1970.
    pub until_ms: i64,
}

impl Validity {
    /// Returns a validity period that starts one hour ago and ends `days` days from now. The early start allows for
    /// machines whose clocks are behind.
    pub fn days(days: u32) -> Validity {
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64);
        Validity { from_ms: now_ms - HOUR_MS, until_ms: now_ms + i64::from(days) * 24 * HOUR_MS }
    }
}

/// A new certificate and its private key.
#[derive(Debug, Clone)]
pub struct Issued {
    /// The new certificate as PEM. If an intermediate CA issued it, the text also contains that CA's certificate, after
    /// the new one.
    pub certificate: String,
    /// The private key as PEM (PKCS#8).
    pub key: Secret,
}

/// A CA with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    details: Certificate,
    certificate: String,
    key: Secret,
}

impl Authority {
    /// Creates a CA with the common name `name`.
    pub fn create(name: &str, validity: Validity) -> Result<Authority, String> {
        let mut params = base_params(name, validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(creation_failed)?;
        let certificate = params.self_signed(&key).map_err(creation_failed)?;
        Authority::from_pem(certificate.pem().as_bytes(), Secret::new(key.serialize_pem()).expose().as_bytes())
    }

    /// Loads a CA from the contents of two PEM files. If `certificate` contains several certificates, uses the one that
    /// matches `key`.
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Authority, String> {
        let key = KeyPair::try_from(&pem::private_key(key)?)
            .map_err(|_| "the CA's private key is damaged or of an unsupported type".to_owned())?;
        let has_key = |der: &[u8]| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, parsed)| *parsed.public_key().subject_public_key.data == *key.public_key_raw())
        };
        let der = pem::certificates(certificate)?
            .into_iter()
            .find(|der| has_key(der))
            .ok_or("the private key does not match the CA's certificate; use the key that was created with it")?;
        let details = Certificate::parse(&der)?;
        if !details.is_ca {
            return Err("the certificate is not a CA's; create a CA with `flowstone cert create-ca`".into());
        }
        let key_pem = Secret::new(key.serialize_pem());
        let issuer = Issuer::from_ca_cert_der(&der, key)
            .map_err(|error| format!("the CA's certificate is not supported ({error})"))?;
        Ok(Authority { issuer, details, certificate: pem::encode_certificate(&der), key: key_pem })
    }

    /// Returns the CA's certificate as PEM.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Returns the CA's private key as PEM.
    pub fn key(&self) -> &Secret {
        &self.key
    }

    /// Issues a certificate for a broker whose DNS names and IP addresses are `hosts`. The certificate is valid for
    /// both a TLS server and a TLS client, because brokers connect to each other.
    pub fn broker(&self, hosts: &[impl AsRef<str>], validity: Validity) -> Result<Issued, String> {
        let first = hosts.first().ok_or("a broker's certificate needs at least one host")?.as_ref();
        let names = hosts.iter().map(|host| alternative_name(host.as_ref())).collect::<Result<_, _>>()?;
        let common_name = if first.len() > MAX_COMMON_NAME_CHARACTERS { "Flowstone broker" } else { first };
        let mut params = base_params(common_name, validity)?;
        params.subject_alt_names = names;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    /// Issues a client certificate with the common name `name`. The certificate names no host and is valid only for a
    /// TLS client, so a broker cannot use it as its own.
    pub fn client(&self, name: &str, validity: Validity) -> Result<Issued, String> {
        let mut params = base_params(name, validity)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params)
    }

    fn issue(&self, mut params: CertificateParams) -> Result<Issued, String> {
        if params.not_before.unix_timestamp() * 1000 > self.details.not_after_ms {
            return Err("the CA has expired; create a new one with `flowstone cert create-ca`".into());
        }
        // Strict verifiers, such as Python's since 3.13, demand the key identifiers and the key usage.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(creation_failed)?;
        let signed = params.signed_by(&key, &self.issuer).map_err(creation_failed)?;
        let details = Certificate::parse(signed.der())?;
        if details.subject == self.details.subject {
            return Err("the certificate would have the same name as its CA; choose another name".into());
        }
        // rcgen keeps only one attribute of each type, so it cannot repeat a name such as `DC=example,DC=com`.
        if details.issuer != self.details.subject {
            return Err("the CA's name is not supported; issue the certificate with the CA's own tools".into());
        }
        let mut certificate = signed.pem();
        if self.details.subject != self.details.issuer {
            certificate.push_str(&self.certificate);
        }
        Ok(Issued { certificate, key: Secret::new(key.serialize_pem()) })
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("subject", &self.details.subject).finish_non_exhaustive()
    }
}

fn base_params(name: &str, validity: Validity) -> Result<CertificateParams, String> {
    if !(1..=MAX_COMMON_NAME_CHARACTERS).contains(&name.chars().count()) || name.contains(char::is_control) {
        return Err("the name in a certificate must have between 1 and 64 printable characters".into());
    }
    let time = |ms: i64| OffsetDateTime::from_unix_timestamp(ms / 1000).ok().filter(|time| time.year() >= 1970);
    let (Some(from), Some(until)) = (time(validity.from_ms), time(validity.until_ms)) else {
        return Err("a certificate's dates must be between the years 1970 and 9999; choose fewer days".into());
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (from, until);
    Ok(params)
}

fn alternative_name(host: &str) -> Result<SanType, String> {
    let invalid = || format!("`{host}` is neither a host name nor an IP address; give the host without a port");
    let domain = host.strip_prefix("*.");
    match tls::server_name(domain.unwrap_or(host)).map_err(|_| invalid())? {
        ServerName::IpAddress(address) if domain.is_none() => Ok(SanType::IpAddress(address.into())),
        ServerName::DnsName(_) => host.trim_end_matches('.').try_into().map(SanType::DnsName).map_err(|_| invalid()),
        _ => Err(invalid()),
    }
}

fn creation_failed(error: rcgen::Error) -> String {
    format!("cannot create the certificate: {error}")
}
