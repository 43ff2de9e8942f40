//! [`TlsError`]: a certificate, key or CA file that cannot be used.

/// Error in loading a certificate, key or CA file. The message does not name the file; callers put "cannot use PATH: "
/// in front of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The file with the certificate that this broker or client presents is unusable.
    #[error("{0}")]
    Certificate(String),
    /// The file with the private key is unusable, or does not match the certificate.
    #[error("{0}")]
    Key(String),
    /// The file with the CAs is unusable, or the system has no CAs.
    #[error("{0}")]
    Ca(String),
}
