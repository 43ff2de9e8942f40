//! Finds certificates and private keys in PEM files, and names the cause if a file has another format.

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

/// Returns all certificates of a file in their order. Fails if there is none.
pub(crate) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = normalize(file, "openssl x509 -inform der -in FILE")?;
    let found = CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>().map_err(describe)?;
    if !found.is_empty() {
        return Ok(found);
    }
    Err(if contains(&text, b"CERTIFICATE REQUEST-----") {
        "the file contains a certificate request; use the certificate that the CA issued for it"
    } else if contains(&text, b"BEGIN PKCS7-----") {
        "the file is in PKCS#7 format; convert it with `openssl pkcs7 -print_certs -in FILE`"
    } else if contains(&text, b"BEGIN TRUSTED CERTIFICATE-----") {
        "the file is in OpenSSL's format for trusted certificates; convert it with `openssl x509 -in FILE`"
    } else if contains(&text, b"PRIVATE KEY-----") {
        "the file contains a private key but no certificate; check whether the two paths are swapped"
    } else {
        "the file contains no certificate; it needs a block that starts with `-----BEGIN CERTIFICATE-----`"
    }
    .to_owned())
}

/// Returns the first private key in a PEM file. The key may be in PKCS#8, PKCS#1 or SEC1 format.
pub(crate) fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = normalize(file, "openssl pkey -inform der -in FILE")?;
    if contains(&text, b"BEGIN ENCRYPTED PRIVATE KEY-----") || contains(&text, b"Proc-Type: 4,ENCRYPTED") {
        return Err("the private key is encrypted with a passphrase; decrypt it with `openssl pkey -in FILE`".into());
    }
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        pem::Error::NoItemsFound if contains(&text, b"BEGIN OPENSSH PRIVATE KEY-----") => {
            "the file contains an SSH key; use the key that belongs to the certificate".into()
        }
        pem::Error::NoItemsFound if contains(&text, b"BEGIN CERTIFICATE-----") => {
            "the file contains a certificate but no private key; check whether the two paths are swapped".into()
        }
        pem::Error::NoItemsFound => {
            "the file contains no private key; it needs a block that starts with `-----BEGIN PRIVATE KEY-----`".into()
        }
        error => describe(error),
    })
}

/// Returns a certificate as a PEM block.
#[cfg(feature = "server")]
pub(crate) fn encode_certificate(der: &[u8]) -> String {
    use base64::Engine;
    // 48 bytes make a line of 64 characters.
    let lines: String = der.chunks(48).map(|line| base64::prelude::BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Normalizes a PEM file for parsing: decodes UTF-16, removes byte order marks and indentation, and starts each `-----BEGIN` block on a
/// new line.
///
/// Fails if the file is empty or is recognized as another format. For a DER file, the error suggests converting it with
/// the shell command `der_command`.
fn normalize(file: &[u8], der_command: &str) -> Result<Zeroizing<Vec<u8>>, String> {
    // Binary formats are named below, and comments between the blocks may be in any encoding.
    let decoded = flowstone_basics::text::decode(file).ok().map(|text| Zeroizing::new(text.into_owned()));
    let file = decoded.as_ref().map_or(file, |text| text.as_bytes());
    if file.trim_ascii().is_empty() {
        return Err("the file is empty".into());
    }
    if !contains(file, b"-----BEGIN ")
        && let Some(cause) = other_format(file, der_command)
    {
        return Err(cause);
    }
    // The capacity is never exceeded, so no copy of a key stays in freed memory.
    let mut text = Zeroizing::new(Vec::with_capacity(2 * file.len() + 2));
    for line in file.split(|byte| matches!(byte, b'\n' | b'\r')) {
        // Joining files with `cat` can put a byte order mark or the end of a block in front of the next block.
        let (before, block) = line.split_at(find(line, b"-----BEGIN ").unwrap_or(0));
        // A block that is commented out must stay unused: it may be a CA that is no longer trusted.
        let before = before.strip_suffix(b"\xef\xbb\xbf").unwrap_or(before);
        let before = trim(before);
        let is_joined = before.is_empty() || before.starts_with(b"-----END ");
        for part in if is_joined { [before, block] } else { [line, b""] } {
            if !part.is_empty() {
                text.extend_from_slice(trim(part));
                text.push(b'\n');
            }
        }
    }
    Ok(text)
}

/// Removes the white space around a line. Text that was copied from a web page may have no-break spaces there.
fn trim(line: &[u8]) -> &[u8] {
    str::from_utf8(line).map_or(line.trim_ascii(), |line| line.trim().as_bytes())
}

fn other_format(file: &[u8], der_command: &str) -> Option<String> {
    Some(match file {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'-', 0, ..] => "the file is encoded as UTF-16; save it as UTF-8".into(),
        [0xfe, 0xed, 0xfe, 0xed, ..] => "the file is a Java key store (JKS), not PEM; convert it with `keytool \
                                         -importkeystore -deststoretype pkcs12` and `openssl pkcs12 -nodes -in FILE`"
            .into(),
        // PKCS#12 is an ASN.1 sequence that starts with the version number 3.
        [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x83, _, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..] => {
            "the file is in PKCS#12 format, not PEM; convert it with `openssl pkcs12 -nodes -in FILE`".into()
        }
        [0x30, 0x81..=0x83, ..] | [0x30, _, 2, 1, ..] => {
            format!("the file is in DER format, not PEM; convert it with `{der_command}`")
        }
        _ => return None,
    })
}

/// Returns a message for an error of the PEM parser. The parser's own messages are not used, because they can contain
/// parts of a key.
fn describe(error: pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => "a PEM block has no `-----END` line; copy the whole file again",
        pem::Error::IllegalSectionStart { .. } => "a `-----BEGIN` line is damaged; check the file's line breaks",
        _ => "a PEM block is not valid base64; copy the file again",
    }
    .to_owned()
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    find(bytes, part).is_some()
}
