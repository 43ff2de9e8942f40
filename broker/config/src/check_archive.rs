//! Checks the settings of the archive against each other.

use std::path::Path;

use super::archive::ArchiveConfig;
use super::check_security::is_off_loopback;
use super::http::WebAddress;
use super::origin::ConfigError;
use super::settings::Config;

/// With less memory, a reader or an upload could not hold the largest batch beside an index.
const MEMORY_MIN: usize = 32 << 20;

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
        self.check_store("archive", archive)
    }

    /// Checks the keys of `section` that name a bucket or a directory.
    pub(super) fn check_store(&self, section: &str, store: &ArchiveConfig) -> Result<(), ConfigError> {
        if !store.is_bucket() {
            return self.check_without_bucket(section, store);
        }
        if store.credentials.is_empty() {
            return Err(ConfigError::Conflict(format!(
                "{section}.credentials is not set, but the bucket {} needs it; name a file with the keys, or write \
                 `environment`, or `platform` for the identity that the cloud gives this machine",
                store.url
            )));
        }
        let is_plain = store.endpoint.starts_with("http://") && !self.security.insecure;
        if is_plain && store.endpoint.parse::<WebAddress>().is_ok_and(|url| is_off_loopback(url.host())) {
            let sent = if section == "archive" { "records" } else { "signed requests" };
            return Err(ConfigError::Conflict(format!(
                "{section}.endpoint = `{}` would send {sent} unencrypted to another machine; use https://, or set \
                 security.insecure = true",
                store.endpoint
            )));
        }
        Ok(())
    }

    fn check_without_bucket(&self, section: &str, store: &ArchiveConfig) -> Result<(), ConfigError> {
        let for_buckets = [
            ("endpoint", store.endpoint.is_empty()),
            ("region", store.region.is_empty()),
            ("virtual_hosted", !store.virtual_hosted),
            ("kms_key", store.kms_key.is_empty()),
            ("ca", store.ca.as_os_str().is_empty()),
            ("credentials", store.credentials.is_empty()),
        ];
        if let Some((key, _)) = for_buckets.iter().find(|(_, is_empty)| !is_empty) {
            return Err(ConfigError::Conflict(format!(
                "{section}.{key} is set, but {section}.url names no bucket; write it as s3://BUCKET/PREFIX, gs://… or \
                 az://…, or remove {section}.{key}"
            )));
        }
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        match store.directory() {
            Some(directory) if absolute(directory).starts_with(absolute(&self.node.data_dir)) => {
                Err(ConfigError::Conflict(format!(
                    "{section}.url = `{}` is inside node.data_dir, and would be lost with it; choose a directory on \
                     another disk, which all brokers share",
                    store.url
                )))
            }
            _ => Ok(()),
        }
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
    fn bucket_needs_credentials_and_encryption_off_loopback() {
        let bucket = ["archive.url=s3://b", "archive.credentials=environment"];
        let with = |more: &[&str]| load(&[&bucket, more].concat());
        assert!(load(&bucket[..1]).is_err_and(|error| error.contains("archive.credentials")));
        assert!(load(&bucket[1..]).is_err_and(|error| error.contains("names no bucket")));
        for set in ["archive.virtual_hosted=true", "archive.kms_key=alias/backups"] {
            assert!(load(&[set]).is_err_and(|error| error.contains("names no bucket")) && with(&[set]).is_ok());
        }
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
