//! Passwords and tokens, given as text or as the path of a file.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::error::{Error, ErrorCode, Result};
use crate::locked;

/// The text of a secret. It prints as `***`, and is overwritten when the last reference is dropped.
pub(crate) type SecretText = Arc<flowstone_security::Secret>;

/// A password or a token. Its [`Debug`](std::fmt::Debug) form never shows the text.
#[derive(Clone, Debug)]
pub struct Secret(Source);

#[derive(Clone, Debug)]
enum Source {
    Text(SecretText),
    File(Arc<SecretFile>),
}

#[derive(Debug)]
struct SecretFile {
    path: PathBuf,
    /// The readings of the secret's file when it was last read successfully. The lock is not held while the file is
    /// read.
    last: Mutex<Option<Vec<SecretText>>>,
}

impl Secret {
    /// Creates a secret with this text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(Source::Text(Arc::new(flowstone_security::Secret::new(text))))
    }

    /// Creates a secret whose text is the content of a file, without the empty lines around it. If a broker refuses
    /// that password and the file has further white space around it, the client also tries it with and without that space.
    ///
    /// The file is read again for each login, so it can be replaced while the program runs. If it cannot be read then,
    /// the previous content is used.
    pub fn file(path: impl Into<PathBuf>) -> Self {
        Self(Source::File(Arc::new(SecretFile { path: path.into(), last: Mutex::default() })))
    }

    /// Creates a random password.
    pub fn generate() -> Self {
        Self(Source::Text(Arc::new(flowstone_security::Secret::generate())))
    }

    /// Returns the secret as plain text, for example to hand a generated password to its user.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the secret's file cannot be read or is empty.
    pub async fn reveal(&self) -> Result<String> {
        Ok(self.text().await?.expose().to_owned())
    }

    /// Returns the secret's current text. If the secret is stored in a file, reads the file on the thread pool for
    /// blocking work.
    pub(crate) async fn text(&self) -> Result<SecretText> {
        Ok(self.readings().await?.swap_remove(0))
    }

    /// Returns [`Self::text`], followed by the other passwords that the secret's file may stand for.
    pub(crate) async fn readings(&self) -> Result<Vec<SecretText>> {
        match &self.0 {
            Source::Text(text) => Ok(vec![text.clone()]),
            Source::File(file) => {
                let file = file.clone();
                crate::run_blocking(move || file.read()).await?
            }
        }
    }

    /// Returns the secret's current text. If the secret is stored in a file, blocks the calling thread to read the
    /// file.
    pub(crate) fn text_blocking(&self) -> Result<SecretText> {
        Ok(passwords(self)?.swap_remove(0))
    }
}

/// Returns the passwords that `secret` may stand for, the likeliest first. Blocks the calling thread to read a file.
pub fn passwords(secret: &Secret) -> Result<Vec<SecretText>> {
    match &secret.0 {
        Source::Text(text) => Ok(vec![text.clone()]),
        Source::File(file) => file.read(),
    }
}

impl SecretFile {
    fn read(&self) -> Result<Vec<SecretText>> {
        let last = locked(&self.last).clone();
        // A pipe can be read only once.
        if let Some(last) = last.clone().filter(|_| !self.path.is_file()) {
            return Ok(last);
        }
        match flowstone_security::Secret::readings(&self.path) {
            Ok(readings) => Ok(locked(&self.last).insert(readings.into_iter().map(Arc::new).collect()).clone()),
            Err(error) => {
                let error = unreadable(&self.path, error);
                let Some(last) = last else { return Err(error) };
                tracing::warn!("{error}; using its previous content");
                Ok(last)
            }
        }
    }
}

fn unreadable(path: &Path, error: std::io::Error) -> Error {
    let message = format!("cannot read the password or token in `{}`: {error}", path.display());
    Error::new(ErrorCode::InvalidRequest, message).caused_by(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_is_read_again_and_keeps_its_last_valid_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("password");
        let secret = Secret::file(&path);
        let missing = secret.reveal().await.unwrap_err();
        assert!(missing.message().contains(path.to_str().unwrap()), "{missing}");
        for (content, expected) in [("first\n", "first"), ("", "first"), ("second", "second")] {
            std::fs::write(&path, content).unwrap();
            assert_eq!(secret.reveal().await.unwrap(), expected);
        }
        assert!(!format!("{secret:?} {:?}", Secret::new("second")).contains("second"));
    }
}
