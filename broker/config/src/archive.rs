//! Settings of the archive, and their checks.

use std::path::{Path, PathBuf};

use super::check_security::is_off_loopback;
use super::http::WebAddress;
use super::origin::ConfigError;
use super::settings::Config;
use super::values::optional_path;

/// Beginnings of the URLs of buckets.
const BUCKET_SCHEMES: [&str; 3] = ["s3://", "gs://", "az://"];
/// With less memory, a reader or an upload could not hold the largest batch beside an index.
const MEMORY_MIN: usize = 32 << 20;

/// Settings of the archive: section `[archive]`, and the keys `limits.archive_*`. An empty value is not set.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ArchiveConfig {
    /// A directory's path, or a bucket's URL with its scheme in lower case.
    pub url: String,
    /// URL of the bucket's server, if that is not the cloud's own.
    pub endpoint: String,
    /// Region of an S3 bucket.
    pub region: String,
    /// PEM file with the CAs to trust for the bucket's server, instead of the system's.
    pub ca: PathBuf,
    /// `environment`, `platform`, or the path of a file.
    pub credentials: String,
    /// Memory for reading from the archive, in bytes.
    pub cache_bytes: usize,
    /// Memory for the objects that are being uploaded, in bytes.
    pub upload_bytes: usize,
    /// Highest rate of uploads; 0 is no limit.
    pub bytes_per_second: u64,
}

impl ArchiveConfig {
    /// Returns whether the archive is a bucket.
    pub fn is_bucket(&self) -> bool {
        BUCKET_SCHEMES.iter().any(|scheme| self.url.starts_with(scheme))
    }

    /// Returns the archive's directory; `None` for a bucket, or without an archive.
    pub fn directory(&self) -> Option<&Path> {
        (!self.url.is_empty() && !self.is_bucket()).then(|| Path::new(&self.url))
    }
}

impl Config {
    pub(super) fn check_archive(&self) -> Result<(), ConfigError> {
        let archive = &self.archive;
        let conflict = |text: String| Err(ConfigError::Conflict(text));
        for (key, bytes) in [("cache", archive.cache_bytes), ("upload", archive.upload_bytes)] {
            if bytes < MEMORY_MIN {
                return conflict(format!("limits.archive_{key}_bytes must be at least {} MiB", MEMORY_MIN >> 20));
            }
        }
        if self.topic.get("remote.storage.enable").is_some_and(|value| value == "true") {
            let text = "topic.remote.storage.enable cannot be set in a broker's file; run `flowstone archive enable`";
            return conflict(text.to_owned());
        }
        if !archive.is_bucket() {
            return self.check_without_bucket();
        }
        if archive.credentials.is_empty() {
            return conflict(format!(
                "archive.credentials is not set, but the bucket {} needs it; name a file with the keys, or write \
                 `environment`, or `platform` for the identity that the cloud gives this machine",
                archive.url
            ));
        }
        let is_plain = archive.endpoint.starts_with("http://") && !self.security.insecure;
        if is_plain && archive.endpoint.parse::<WebAddress>().is_ok_and(|url| is_off_loopback(url.host())) {
            return conflict(format!(
                "archive.endpoint = `{}` would send records unencrypted to another machine; use https://, or set \
                 security.insecure = true",
                archive.endpoint
            ));
        }
        Ok(())
    }

    fn check_without_bucket(&self) -> Result<(), ConfigError> {
        let archive = &self.archive;
        let for_buckets = [
            ("endpoint", archive.endpoint.is_empty()),
            ("region", archive.region.is_empty()),
            ("ca", archive.ca.as_os_str().is_empty()),
            ("credentials", archive.credentials.is_empty()),
        ];
        if let Some((key, _)) = for_buckets.iter().find(|(_, is_empty)| !is_empty) {
            return Err(ConfigError::Conflict(format!(
                "archive.{key} is set, but archive.url names no bucket; write it as s3://BUCKET/PREFIX, gs://… or \
                 az://…, or remove archive.{key}"
            )));
        }
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        match archive.directory() {
            Some(directory) if absolute(directory).starts_with(absolute(&self.node.data_dir)) => {
                Err(ConfigError::Conflict(format!(
                    "archive.url = `{}` is inside node.data_dir, and would be lost with it; choose a directory on \
                     another disk, which all brokers share",
                    archive.url
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Parses `archive.url`.
pub(super) fn archive_url(text: &str) -> Result<String, String> {
    let Some((scheme, rest)) = text.split_once("://") else {
        if let Some(scheme) = ["s3:", "gs:", "az:"].iter().find(|scheme| text.to_lowercase().starts_with(**scheme)) {
            return Err(format!("a bucket's URL begins with {scheme}//"));
        }
        return optional_path(text).map(|path| path.display().to_string());
    };
    let scheme = format!("{}://", scheme.to_ascii_lowercase());
    if scheme == "file://" && rest.starts_with('/') {
        return Ok(rest.to_owned());
    }
    if scheme.starts_with("http") {
        return Err("write the bucket as s3://BUCKET/PREFIX, and its server's address as archive.endpoint".to_owned());
    }
    if !BUCKET_SCHEMES.contains(&scheme.as_str()) {
        return Err("write a directory's path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX".into());
    }
    if rest.is_empty() || rest.starts_with('/') {
        return Err(format!("the bucket's name is missing, as in {scheme}backups/flowstone"));
    }
    if rest.contains(['@', '?', '#']) {
        return Err("name only the bucket and a prefix; keys go into the file archive.credentials".to_owned());
    }
    Ok(format!("{scheme}{}", rest.trim_end_matches('/')))
}

/// Parses `archive.endpoint`.
pub(super) fn endpoint(text: &str) -> Result<String, String> {
    if text.is_empty() { Ok(String::new()) } else { text.parse::<WebAddress>().map(|url| url.to_string()) }
}

/// Parses `archive.credentials`.
pub(super) fn credentials(text: &str) -> Result<String, String> {
    match ["environment", "platform"].into_iter().find(|word| word.eq_ignore_ascii_case(text)) {
        Some(word) => Ok(word.to_owned()),
        None => optional_path(text).map(|path| path.display().to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(sets: &[&str]) -> Result<Config, String> {
        let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
        Config::load(None, [], &sets).map_err(|error| error.to_string())
    }

    #[test]
    fn urls_are_normalized_or_refused_with_their_cause() {
        for (text, url) in [("S3://b/Prefix/", "s3://b/Prefix"), ("file:///mnt/a", "/mnt/a"), ("/mnt/a", "/mnt/a")] {
            assert_eq!(archive_url(text).as_deref(), Ok(url));
        }
        for (text, cause) in [
            ("s3:/b", "s3://"),
            ("s3://", "name is missing"),
            ("https://b.example.com", "archive.endpoint"),
            ("s3://key:secret@b", "archive.credentials"),
            ("ftp://b", "gs://"),
        ] {
            assert!(archive_url(text).is_err_and(|error| error.contains(cause)), "{text}");
        }
    }

    #[test]
    fn bucket_needs_credentials_and_encryption_off_loopback() {
        let bucket = ["archive.url=s3://b", "archive.credentials=environment"];
        let with = |more: &[&str]| load(&[&bucket, more].concat());
        assert!(load(&bucket[..1]).is_err_and(|error| error.contains("archive.credentials")));
        assert!(load(&bucket[1..]).is_err_and(|error| error.contains("names no bucket")));
        let remote = "archive.endpoint=HTTP://store.example.com:9000";
        assert!(with(&[remote]).is_err_and(|error| error.contains("archive.endpoint")));
        assert!(with(&[remote, "security.insecure=true"]).is_ok());
        assert!(with(&["archive.endpoint=http://127.0.0.1:9000"]).is_ok());
    }

    #[test]
    fn directory_inside_the_data_is_refused() {
        assert!(load(&["node.data_dir=/a/data", "archive.url=/a/data/b"]).is_err_and(|it| it.contains("inside")));
        assert!(load(&["node.data_dir=/a/data", "archive.url=/a/data-archive"]).is_ok());
    }
}
