//! What the user says about a catalog server.

use std::path::PathBuf;

use flowstone_client::Secret;

/// How to reach a catalog server, apart from its URL.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CatalogAccess {
    /// The warehouse, if the server has several.
    pub warehouse: Option<String>,
    /// PEM file with the CAs to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// A bearer token. Its file is read for each request.
    pub token: Option<Secret>,
    /// The client's id and secret, with which tokens are fetched by OAuth 2.
    pub client: Option<(String, Secret)>,
    /// Where tokens are fetched; by default at the catalog.
    pub token_url: Option<String>,
    /// The scope that tokens are asked for.
    pub scope: Option<String>,
    /// Requests are signed with the program's keys for AWS, and have no token.
    pub signing: Option<Signing>,
    /// The folder below which a new table gets its own; by default the catalog chooses.
    pub location: Option<String>,
    /// Whether to ask the catalog for a bucket's keys even if the program has some.
    pub prefers_vended_keys: bool,
}

/// The service of AWS that requests are signed for.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Signing {
    /// Its name in signatures, such as `glue` or `s3tables`.
    pub service: String,
    /// Its region.
    pub region: String,
}

impl Signing {
    /// Returns the service with this name, in this region.
    pub fn new(service: String, region: String) -> Self {
        Self { service, region }
    }
}
