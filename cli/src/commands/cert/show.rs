//! `flowstone cert show`: prints the names, validity periods and usages of the certificates in a file.

use crate::command_line::args::Common;
use crate::failure::{Failure, Outcome};
use crate::output::{self, OneOrMore, Shown};
use crate::values::moment;
use flowstone_security::certificate::{Certificate, format_time};
use flowstone_security::small_file;
use serde::Serialize;
use std::path::Path;

#[derive(Debug, Serialize)]
struct Described {
    subject: String,
    issuer: String,
    /// DNS names and IP addresses for which the certificate is valid.
    hosts: Vec<String>,
    uris: Vec<String>,
    /// Permitted uses of the certificate. A CA certificate has only `ca`. Any other certificate may have `server`,
    /// `client`, or both.
    usages: Vec<String>,
    valid_from: String,
    expires: String,
    /// Whether the present time is within the certificate's period of validity. The signature is not verified.
    valid_now: bool,
    serial: String,
    sha256: String,
    /// Text that shows the time left until the certificate expires, or why it is not valid now.
    #[serde(skip)]
    state: String,
}

impl Described {
    fn new(certificate: Certificate, now_ms: i64) -> Self {
        let is_ca = certificate.is_ca;
        let usages = [
            ("ca", is_ca),
            ("server", !is_ca && certificate.has_server_usage),
            ("client", !is_ca && certificate.has_client_usage),
        ];
        let validity = certificate.check_validity(now_ms);
        Described {
            hosts: certificate.hosts(),
            usages: usages.iter().filter(|(_, has)| *has).map(|(usage, _)| (*usage).to_owned()).collect(),
            valid_from: format_time(certificate.not_before_ms),
            expires: format_time(certificate.not_after_ms),
            valid_now: validity.is_ok(),
            state: validity
                .err()
                .unwrap_or_else(|| format!("valid for {}", moment::span(certificate.not_after_ms - now_ms))),
            subject: certificate.subject,
            issuer: certificate.issuer,
            uris: certificate.uris,
            serial: certificate.serial,
            sha256: certificate.fingerprint,
        }
    }
}

impl Shown for Described {
    fn table(&self, _wide: bool) -> String {
        let names = |names: &[String]| output::words(names).escape_debug().to_string();
        output::pairs([
            ("subject", self.subject.clone()),
            ("issuer", self.issuer.clone()),
            ("hosts", names(&self.hosts)),
            ("URIs", names(&self.uris)),
            ("usages", output::words(&self.usages)),
            ("valid from", self.valid_from.clone()),
            ("expires", self.expires.clone()),
            ("state", self.state.clone()),
            ("serial", self.serial.clone()),
            ("SHA-256", self.sha256.clone()),
        ])
    }

    fn name(&self) -> String {
        self.subject.clone()
    }
}

pub(super) fn run(file: &Path, common: &Common) -> Outcome {
    let bytes = small_file::read(file).map_err(|error| error.to_string());
    let certificates = bytes
        .and_then(|bytes| Certificate::from_pem(&bytes))
        .map_err(|why| Failure::usage(format!("cannot read {}: {why}", file.display())))?;
    let described = certificates.into_iter().map(|certificate| Described::new(certificate, moment::now_ms()));
    output::print(common.output, &OneOrMore::More(described.collect()))
}
