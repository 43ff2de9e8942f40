//! Checks the settings of parcels against each other, and against those of the archive.

use std::path::{Path, PathBuf};

use super::archive::ArchiveConfig;
use super::origin::ConfigError;
use super::settings::Config;

/// With less memory, hardly a parcel would be large enough to pay for its requests.
const MEMORY_MIN: usize = 4 << 20;

impl Config {
    pub(super) fn check_parcels(&self) -> Result<(), ConfigError> {
        let (parcels, archive) = (&self.parcels.store, &self.archive);
        if self.parcels.memory_bytes < MEMORY_MIN {
            return Err(ConfigError::Conflict(format!(
                "limits.parcel_bytes must be at least {} MiB",
                MEMORY_MIN >> 20
            )));
        }
        self.check_store("parcels", parcels)?;
        let places = place(parcels).zip(place(archive));
        if places.is_some_and(|(ours, theirs)| ours.starts_with(&theirs) || theirs.starts_with(&ours)) {
            return Err(ConfigError::Conflict(format!(
                "parcels.url = `{}` overlaps archive.url = `{}`, but parcels are deleted all the time; give them a \
                 bucket or a directory of their own",
                parcels.url, archive.url
            )));
        }
        Ok(())
    }

    /// Returns a warning if parcels go to another prefix of the archive's bucket.
    pub(super) fn shared_bucket_warning(&self) -> Option<String> {
        let (parcels, archive) = (&self.parcels.store, &self.archive);
        let bucket = |store: &ArchiveConfig| store.url.split('/').take(3).collect::<Vec<_>>().join("/");
        (parcels.is_bucket() && parcels.endpoint == archive.endpoint && bucket(parcels) == bucket(archive)).then(|| {
            format!(
                "parcels.url is in the archive's bucket {}, whose versions, locks or encryption keys would be paid for \
                 each parcel; give parcels a bucket of their own",
                bucket(archive)
            )
        })
    }
}

/// Returns a path that begins with the path of each store that contains `store`; `None` if no store is named.
fn place(store: &ArchiveConfig) -> Option<PathBuf> {
    match store.directory() {
        Some(directory) => Some(std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned())),
        None => store.is_bucket().then(|| Path::new(&store.endpoint).join(&store.url)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings about parcels, or the error.
    fn load(sets: &[&str]) -> Result<Vec<String>, String> {
        let sets: Vec<String> = sets.iter().map(|&set| set.to_owned()).collect();
        let (_, warnings) = Config::load_with_warnings(None, [], &sets).map_err(|error| error.to_string())?;
        Ok(warnings.into_iter().filter(|warning| warning.contains("parcels")).collect())
    }

    #[test]
    fn mistakes_name_the_keys_of_parcels() {
        let bucket = "parcels.url=s3://b";
        let rows: [(&[&str], &str); 7] = [
            (&[bucket], "parcels.credentials is not set"),
            (&["parcels.region=eu-west-1"], "parcels.url names no bucket"),
            (&["parcels.url=https://b.example.com"], "parcels.endpoint"),
            (&["parcels.url=s3://key:secret@b"], "parcels.credentials"),
            (&[bucket, "parcels.credentials=environment", "parcels.endpoint=http://b.example.com"], "https://"),
            (&["node.data_dir=/a/data", "parcels.url=/a/data/b"], "inside node.data_dir"),
            (&["limits.parcel_bytes=1000"], "at least 4 MiB"),
        ];
        for (sets, cause) in rows {
            let error = load(sets).expect_err(cause);
            assert!(error.contains(cause) && !error.contains("archive"), "{error}");
        }
    }

    #[test]
    fn place_of_the_archive_is_refused_and_its_bucket_is_a_warning() {
        let beside = |url: &str, more: &[&str]| {
            let fixed = ["archive.url=s3://b/a", "archive.credentials=environment", "parcels.credentials=environment"];
            load(&[&fixed[..], more, &[format!("parcels.url={url}").as_str()]].concat())
        };
        for url in ["s3://b/a", "s3://b", "s3://b/a/parcels"] {
            assert!(beside(url, &[]).is_err_and(|error| error.contains("overlaps")), "{url}");
        }
        assert!(beside("s3://b/ab", &[]).is_ok_and(|warnings| warnings.concat().contains("bucket of their own")));
        assert_eq!(beside("s3://b2/a", &[]), Ok(Vec::new()));
        assert_eq!(beside("s3://b/a", &["parcels.endpoint=http://127.0.0.1:9000"]), Ok(Vec::new()));
        assert!(load(&["archive.url=/mnt/a", "parcels.url=/mnt/a/"]).is_err_and(|error| error.contains("overlaps")));
        assert_eq!(load(&["archive.url=/mnt/a", "parcels.url=/mnt/b"]), Ok(Vec::new()));
    }
}
