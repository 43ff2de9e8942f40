//! Builds the library's client for each cloud.
//!
//! A builder that gets no keys asks the cloud's metadata service. So each function here gives it keys or fails, unless
//! the source is [`Source::Platform`]. None uses `from_env`, by which a stray variable could redirect the archive.

use std::net::Ipv4Addr;
use std::sync::Arc;

use flowstone_broker_config::ArchiveConfig;
use object_store::aws::{AmazonS3Builder, AwsCredentialProvider, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorage, GoogleCloudStorageBuilder};
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::{ObjectStore, RetryConfig};

use crate::credentials::{self, Environment, Keys, Source};
use crate::transport::Transport;

/// Variables by which AWS gives a container its role. Without them, the library asks for the role of the machine.
const AWS_PLATFORM: [&str; 7] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_ENDPOINT_URL_STS",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];
/// The same for Azure.
const AZURE_PLATFORM: [&str; 5] =
    ["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE", "AZURE_AUTHORITY_HOST", "IDENTITY_ENDPOINT"];

pub(crate) const GOOGLE_ENDPOINT: &str = "https://storage.googleapis.com";
/// Amazon reserves this ending for the directory buckets of S3 Express One Zone.
const DIRECTORY_BUCKET: &str = "--x-s3";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cloud {
    S3,
    Google,
    Azure,
}

/// Where the archive is.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    cloud: Cloud,
    pub(crate) bucket: String,
    /// Empty, or ends with `/`.
    pub(crate) prefix: String,
    /// URL of a server other than the cloud's own. With `is_virtual_hosted`, its host begins with the bucket's name.
    pub(crate) endpoint: Option<String>,
    is_virtual_hosted: bool,
    region: Option<String>,
    kms_key: Option<String>,
}

/// The library's client for one cloud.
pub(crate) trait Client: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Client for T {}

/// Two clients with the same keys. They differ only for S3.
pub(crate) struct Clients {
    pub(crate) plain: Arc<dyn Client>,
    /// Its puts have the header `x-amz-checksum-sha256`.
    pub(crate) with_checksums: Arc<dyn Client>,
    /// The keys, if they are AWS's. Those of a role are fetched when they are needed.
    pub(crate) aws_keys: Option<AwsCredentialProvider>,
    /// The same, if they are Google's.
    pub(crate) google_keys: Option<GcpCredentialProvider>,
}

/// What a client is built from, apart from the location.
pub(crate) struct Access<'a> {
    pub(crate) source: &'a Source,
    /// Content of the file of [`Source::File`].
    pub(crate) file: Option<&'a str>,
    pub(crate) environment: &'a Environment,
    pub(crate) transport: &'a Transport,
}

impl Location {
    pub(crate) fn parse(config: &ArchiveConfig) -> Result<Self, String> {
        let invalid = |why: &str| format!("archive.url = `{}`: {why}", config.url);
        let (cloud, rest) = match config.url.split_once("://") {
            Some(("s3", rest)) => (Cloud::S3, rest),
            Some(("gs", rest)) => (Cloud::Google, rest),
            Some(("az", rest)) => (Cloud::Azure, rest),
            _ => return Err(invalid("a bucket's URL begins with s3://, gs:// or az://")),
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_label(bucket) {
            return Err(invalid("a bucket's name has only letters, digits, `-`, `_` and `.`"));
        }
        // Such a bucket has endpoints and sessions of its own, and lists only prefixes that end with `/`.
        if cloud == Cloud::S3 && bucket.ends_with(DIRECTORY_BUCKET) {
            return Err(invalid(
                "this is a directory bucket of S3 Express, which is not supported and lies in one zone; use a general \
                 purpose bucket",
            ));
        }
        let prefix = Path::parse(prefix).map_err(|_| invalid("no part of the prefix may be empty, `.` or `..`"))?;
        let prefix = if prefix.as_ref().is_empty() { String::new() } else { format!("{prefix}/") };
        let given = |text: &str| (!text.is_empty()).then(|| text.trim_end_matches('/').to_owned());
        let region = given(&config.region);
        let (kms_key, is_virtual_hosted) = (given(&config.kms_key), config.virtual_hosted);
        let for_s3 =
            [("region", region.is_some()), ("kms_key", kms_key.is_some()), ("virtual_hosted", is_virtual_hosted)];
        if let Some((key, _)) = for_s3.iter().find(|(_, is_set)| *is_set && cloud != Cloud::S3) {
            return Err(format!("archive.{key} is only for s3://; remove it"));
        }
        if let Some(region) = region.as_ref().filter(|region| !is_label(region)) {
            return Err(format!("archive.region = `{region}` is no name of a region, such as eu-west-1"));
        }
        if !config.kms_key.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("archive.kms_key = `{}` is not the id, the ARN or the alias of a key", config.kms_key));
        }
        let endpoint = given(&config.endpoint);
        let endpoint = if is_virtual_hosted { virtual_host(bucket, endpoint.as_deref())? } else { endpoint };
        Ok(Self { cloud, bucket: bucket.to_owned(), prefix, endpoint, is_virtual_hosted, region, kms_key })
    }

    /// Builds the clients. Sends no request.
    pub(crate) fn clients(&self, access: &Access<'_>) -> Result<Clients, String> {
        let (plain, google_keys) = match self.cloud {
            Cloud::S3 => return self.s3(access),
            Cloud::Google => {
                let client = self.google(access)?;
                let keys = Arc::clone(client.credentials());
                (client as Arc<dyn Client>, Some(keys))
            }
            Cloud::Azure => (self.azure(access)?, None),
        };
        Ok(Clients { with_checksums: Arc::clone(&plain), plain, aws_keys: None, google_keys })
    }

    fn s3(&self, access: &Access<'_>) -> Result<Clients, String> {
        let keys = access.keys()?;
        let region = self.region.clone().or_else(|| keys.get("AWS_REGION").filter(|region| is_label(region)));
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&self.bucket)
            .with_region(region.as_deref().unwrap_or("us-east-1"))
            .with_virtual_hosted_style_request(self.is_virtual_hosted)
            // Some servers lack the request for many deletes, or fail it for an object that is gone.
            .with_disable_bulk_delete(true)
            .with_retry(no_retries())
            .with_http_connector(access.transport.clone());
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        if let Some(key) = &self.kms_key {
            builder = builder.with_sse_kms_encryption(key);
        }
        if *access.source == Source::Platform {
            for (key, value) in settings(&keys, &AWS_PLATFORM) {
                builder = builder.with_config(key, value);
            }
        } else {
            builder = builder
                .with_access_key_id(keys.require("AWS_ACCESS_KEY_ID")?)
                .with_secret_access_key(keys.require("AWS_SECRET_ACCESS_KEY")?);
            if let Some(token) = keys.token("AWS_SESSION_TOKEN")? {
                builder = builder.with_token(token);
            }
        }
        let build = |builder: AmazonS3Builder| builder.build().map_err(|error| error.to_string());
        let with_checksums = Arc::new(build(builder.clone().with_checksum_algorithm(Checksum::SHA256))?);
        let plain = Arc::new(build(builder)?);
        let aws_keys = Some(Arc::clone(plain.credentials()));
        Ok(Clients { plain, with_checksums, aws_keys, google_keys: None })
    }

    fn google(&self, access: &Access<'_>) -> Result<Arc<GoogleCloudStorage>, String> {
        const VARIABLE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
        let mut builder = GoogleCloudStorageBuilder::new()
            .with_bucket_name(&self.bucket)
            .with_base_url(self.endpoint.as_deref().unwrap_or(GOOGLE_ENDPOINT))
            .with_disable_bulk_delete(true)
            .with_retry(no_retries())
            .with_http_connector(access.transport.clone());
        if *access.source == Source::Platform {
            return Ok(Arc::new(builder.build().map_err(|error| error.to_string())?));
        }
        builder = builder.with_service_account_key(match access.file {
            Some(text) => text.to_owned(),
            None => {
                let keys = access.keys()?;
                let path = keys.get(VARIABLE).ok_or_else(|| keys.missing(VARIABLE))?;
                credentials::read(&path).map_err(|why| format!("{VARIABLE} = `{path}`: {why}"))?
            }
        });
        // The library's message may quote the file.
        let invalid = "the file is not the JSON key of a service account; create such a key, and name its file";
        Ok(Arc::new(builder.build().map_err(|_| invalid)?))
    }

    fn azure(&self, access: &Access<'_>) -> Result<Arc<dyn Client>, String> {
        let keys = access.keys()?;
        let account = keys.require("AZURE_STORAGE_ACCOUNT_NAME")?;
        if !account.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err("AZURE_STORAGE_ACCOUNT_NAME has other characters than letters and digits".to_owned());
        }
        let mut builder = MicrosoftAzureBuilder::new()
            .with_account(account)
            .with_container_name(&self.bucket)
            .with_retry(no_retries())
            .with_http_connector(access.transport.clone());
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint.clone());
        }
        if *access.source == Source::Platform {
            for (key, value) in settings(&keys, &AZURE_PLATFORM) {
                builder = builder.with_config(key, value);
            }
            return Ok(Arc::new(builder.build().map_err(|error| error.to_string())?));
        }
        let (name, builder) = match (keys.token("AZURE_STORAGE_ACCOUNT_KEY")?, keys.token("AZURE_STORAGE_SAS_TOKEN")?) {
            (Some(key), _) => ("AZURE_STORAGE_ACCOUNT_KEY", builder.with_access_key(key)),
            (None, Some(token)) => ("AZURE_STORAGE_SAS_TOKEN", builder.with_config(AzureConfigKey::SasKey, token)),
            (None, None) => return Err(keys.missing("AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN")),
        };
        // The library's message may quote the key.
        Ok(Arc::new(builder.build().map_err(|_| format!("{name} is not valid; copy it again"))?))
    }
}

impl Access<'_> {
    fn keys(&self) -> Result<Keys, String> {
        self.file.map_or_else(|| Ok(Keys::Environment(Arc::clone(self.environment))), Keys::parse)
    }
}

/// Returns the library's setting and the value of each of `names` that has a value.
fn settings<K: std::str::FromStr>(keys: &Keys, names: &[&str]) -> Vec<(K, String)> {
    names.iter().filter_map(|name| Some((name.to_ascii_lowercase().parse().ok()?, keys.get(name)?))).collect()
}

/// Returns `endpoint` with the bucket's name before its host. Without one, the library does that for Amazon's.
fn virtual_host(bucket: &str, endpoint: Option<&str>) -> Result<Option<String>, String> {
    let refused = |why: &str| Err(format!("archive.virtual_hosted cannot be used, because {why}; remove it"));
    match endpoint.and_then(|url| url.split_once("://")) {
        None if bucket.contains('.') => refused("Amazon's certificate covers no bucket with a dot in its name"),
        None => Ok(None),
        Some((_, rest)) if is_ip_address(rest.split([':', '/']).next().unwrap_or_default()) => {
            refused("archive.endpoint is an IP address")
        }
        Some((scheme, rest)) => Ok(Some(format!("{scheme}://{bucket}.{rest}"))),
    }
}

fn is_ip_address(host: &str) -> bool {
    host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok()
}

/// The library's retries know no limit for all requests together, so an outage would multiply the load.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Returns whether `text` can be a part of a host name or a path as it is.
fn is_label(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}
