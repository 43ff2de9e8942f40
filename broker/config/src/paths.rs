//! Interprets paths that no shell has expanded: those in files, in environment variables and after `--flag=`.
//!
//! A path that exists exactly as it is written always keeps that meaning, because a broker's data may be there.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the user's home directory.
///
/// # Errors
/// The home directory is unknown, or the path begins with `~USER/`. The error is a message for the user.
pub fn expand_home(path: &Path) -> Result<PathBuf, String> {
    let text = path.as_os_str().as_encoded_bytes();
    if !text.starts_with(b"~") || path.exists() {
        return Ok(path.to_owned());
    }
    match path.strip_prefix("~") {
        Ok(rest) => match std::env::home_dir().filter(|home| home.is_absolute()) {
            Some(home) => Ok(home.join(rest)),
            None => Err("`~` stands for the home directory, but HOME names none; write the full path".to_owned()),
        },
        Err(_) if text.contains(&b'/') => Err("`~USER` is not expanded; write the full path, or `~/`".to_owned()),
        Err(_) => Ok(path.to_owned()),
    }
}

/// Returns the data directory that `path` names. Expands `~` like [`expand_home`].
///
/// # Errors
/// As [`expand_home`], and for a list of directories such as Kafka's `log.dirs`.
pub fn resolve_data_dir(path: &Path) -> Result<PathBuf, String> {
    let path = expand_home(path)?;
    if first_of_list(&path.to_string_lossy()).is_some_and(|first| !Path::new(first).exists()) {
        return Err("this is a list, but a broker has one data directory; join the disks with RAID or LVM, or run a \
                    broker for each disk"
            .to_owned());
    }
    Ok(path)
}

/// Returns a warning if a data directory from [`resolve_data_dir`] is probably not the one that was meant.
pub fn data_dir_warning(path: &Path) -> Option<String> {
    let text = path.to_string_lossy();
    let why = if path.starts_with("~") {
        "a folder named `~` in the working directory has it, so `~` is not your home directory here"
    } else if text.contains("${") || text.split('/').any(|name| name.starts_with('$')) {
        "variables in it are not expanded"
    } else if text.contains(',') || first_of_list(&text).is_some() {
        "it is one directory, not a list"
    } else {
        return None;
    };
    Some(format!("the data directory `{text}` is used as it is written: {why}"))
}

/// If `text` looks like a list of paths, returns the folder that its first separator would be part of: `/a,` for
/// `/a,/b`.
fn first_of_list(text: &str) -> Option<&str> {
    let is_separator = |c: char| matches!(c, ',' | ';' | ':' | ' ');
    let ends_item = |folder: &&str| {
        let before_next = folder.strip_suffix(['~', '.']).unwrap_or(folder);
        before_next.strip_suffix('.').unwrap_or(before_next).ends_with(is_separator)
    };
    text.match_indices('/').map(|(at, _)| &text[..at]).find(ends_item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_told_from_name_with_separator() {
        for (text, first) in [
            ("/mnt/a,/mnt/b", Some("/mnt/a,")),
            ("/mnt/a/, /mnt/b", Some("/mnt/a/, ")),
            ("/a:/b", Some("/a:")),
            ("/a;/b", Some("/a;")),
            ("/a /b", Some("/a ")),
            ("./a,./b", Some("./a,.")),
            ("../a,../b", Some("../a,..")),
            ("/home/ann/a,~/b", Some("/home/ann/a,~")),
            ("/my data/a,b/12:00", None),
            ("../data", None),
        ] {
            assert_eq!(first_of_list(text), first, "{text}");
        }
    }
}
