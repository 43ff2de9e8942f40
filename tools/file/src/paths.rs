//! Finds the other files that a file names.

use std::path::{Path, PathBuf};

use flowstone_client::Secret;
use flowstone_client::internal::passwords;

/// Returns the secret in the file at `path`, if that can be read now.
pub fn secret(folder: &Path, path: &str) -> Result<Secret, String> {
    let secret = Secret::file(existing(folder, path)?);
    passwords(&secret).map_err(|error| error.message().to_owned())?;
    Ok(secret)
}

/// Resolves `path`, and checks that it names a file.
pub fn existing(folder: &Path, path: &str) -> Result<PathBuf, String> {
    let resolved = resolve(folder, path);
    match resolved.metadata() {
        Ok(found) if found.is_dir() => Err(format!("`{}` is a folder; name a file", resolved.display())),
        Ok(_) => Ok(resolved),
        Err(error) => {
            let hint = if Path::new(path).is_relative() { "; paths are relative to this file" } else { "" };
            Err(format!("cannot read `{}`: {error}{hint}", resolved.display()))
        }
    }
}

/// Returns the path that `path` stands for in a file in `folder`. `~/` stands for the home directory.
pub fn resolve(folder: &Path, path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => folder.join(path),
    }
}
