//! The flags that say where a table is, and how to log in there.

use crate::bucket;
use crate::command_line::args::Common;
use crate::command_line::paths;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use clap::Args;
use flowstone_client::Secret;
use flowstone_table_client::{Lake, Patience};
use flowstone_tables::{Table, Version};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const BUCKET: &str = "A bucket";
const CATALOG: &str = "A REST catalog";

/// A table that exists.
#[derive(Args, Debug)]
pub(super) struct Existing {
    /// Name of the table: that of its topic, unless `table run` had --table
    pub(super) table: String,

    /// Where the table is: what `table run` had as --to
    #[arg(long = "in", aliases = ["to", "from", "lake"], value_name = "LAKE", env = "FLOWSTONE_LAKE")]
    lake: String,

    #[command(flatten)]
    access: LakeAccess,
}

#[derive(Args, Debug)]
pub(super) struct LakeAccess {
    /// URL of the S3 server, if it is not Amazon's
    #[arg(long, value_name = "URL", env = "FLOWSTONE_BUCKET_ENDPOINT", help_heading = BUCKET)]
    bucket_endpoint: Option<String>,

    /// Region of the bucket [default: AWS_REGION, or us-east-1]
    #[arg(long, value_name = "NAME", help_heading = BUCKET)]
    bucket_region: Option<String>,

    /// Where AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are: a file, or `environment`. `platform` is the machine's role
    #[arg(long, value_name = "FILE", default_value = "environment", help_heading = BUCKET)]
    bucket_credentials: String,

    /// Trust the certificate authorities in this PEM file there, and not the system's
    #[arg(long, value_name = "FILE", help_heading = BUCKET)]
    bucket_ca: Option<String>,

    /// Have S3 encrypt new files with this KMS key
    #[arg(long, value_name = "KEY", help_heading = BUCKET)]
    bucket_kms_key: Option<String>,

    /// Put the bucket's name into the host name, and not into the path
    #[arg(long, help_heading = BUCKET)]
    bucket_virtual_hosted: bool,

    /// Namespace of the table, with dots between its levels [default: flowstone]
    #[arg(long, value_name = "NAME", help_heading = CATALOG)]
    namespace: Option<String>,

    /// Warehouse, if the catalog has several
    #[arg(long, value_name = "NAME", help_heading = CATALOG)]
    warehouse: Option<String>,

    /// Log in with the bearer token in this file, which is read for each request
    #[arg(long, value_name = "FILE", conflicts_with = "catalog_client_id", help_heading = CATALOG)]
    catalog_token_file: Option<PathBuf>,

    /// Fetch and renew tokens by OAuth 2, as this client
    #[arg(long, value_name = "ID", requires = "catalog_secret_file", help_heading = CATALOG)]
    catalog_client_id: Option<String>,

    /// File with that client's secret
    #[arg(long, value_name = "FILE", requires = "catalog_client_id", help_heading = CATALOG)]
    catalog_secret_file: Option<PathBuf>,

    /// Where tokens are fetched [default: the catalog's /v1/oauth/tokens]
    #[arg(long, value_name = "URL", requires = "catalog_client_id", help_heading = CATALOG)]
    catalog_token_url: Option<String>,

    /// Scope of those tokens [default: catalog]
    #[arg(long, value_name = "SCOPE", requires = "catalog_client_id", help_heading = CATALOG)]
    catalog_scope: Option<String>,

    /// Trust the certificate authorities in this PEM file there, and not the system's
    #[arg(long, value_name = "FILE", help_heading = CATALOG)]
    catalog_ca: Option<PathBuf>,
}

impl Existing {
    pub(super) fn lake(&self) -> Outcome<Lake> {
        self.access.lake(&self.lake)
    }

    pub(super) async fn open(&self) -> Outcome<(Table, Version)> {
        Ok(self.lake()?.open(&self.table).await?)
    }
}

impl LakeAccess {
    pub(super) fn lake(&self, url: &str) -> Outcome<Lake> {
        let given = [
            ("endpoint", self.bucket_endpoint.clone()),
            ("region", self.bucket_region.clone()),
            ("credentials", Some(self.bucket_credentials.clone())),
            ("ca", self.bucket_ca.clone()),
            ("kms_key", self.bucket_kms_key.clone()),
            ("virtual_hosted", Some(self.bucket_virtual_hosted.to_string())),
        ];
        let settings = Vec::from_iter(given.into_iter().filter_map(|(key, value)| Some((key, value?))));
        let url =
            if url.starts_with('~') { paths::expand(Path::new(url))?.display().to_string() } else { url.to_owned() };
        let mut lake = Lake::new(url, Arc::new(move |url| bucket::open_table(url, &settings)));
        let has_login = self.catalog_token_file.is_some() || self.catalog_client_id.is_some();
        if !lake.is_catalog() && (has_login || self.namespace.is_some() || self.warehouse.is_some()) {
            return Err(Failure::usage(
                "a namespace, a warehouse and a catalog's login need the URL of a catalog as the lake",
            ));
        }
        lake.namespace = self.namespace.clone().unwrap_or(lake.namespace);
        lake.catalog.warehouse = self.warehouse.clone();
        lake.catalog.ca = self.catalog_ca.clone();
        lake.catalog.token = self.catalog_token_file.clone().map(Secret::file);
        lake.catalog.client = self.catalog_client_id.clone().zip(self.catalog_secret_file.clone().map(Secret::file));
        lake.catalog.token_url = self.catalog_token_url.clone();
        lake.catalog.scope = self.catalog_scope.clone();
        Ok(lake)
    }
}

/// Returns the patience of a command that ends by itself.
pub(super) fn patience(common: &Common) -> Patience {
    Patience::new(Some(common.timeout), |error| say(format_args!("warning: {error}; trying again")))
}
