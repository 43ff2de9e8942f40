//! Every request in these tests has static keys, and goes to a server on loopback that the test has started.

mod clouds;
mod connections;
mod features;
mod retries;
mod s3_server;
mod scripted;
mod settings;

use std::sync::Arc;

use flowstone_archive::StoreError;
use flowstone_broker_config::ArchiveConfig;

use crate::credentials::Environment;

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test-secret")];

fn config(url: &str, endpoint: &str, credentials: &str) -> ArchiveConfig {
    let mut config = ArchiveConfig::default();
    (config.url, config.endpoint, config.credentials) = (url.into(), endpoint.into(), credentials.into());
    config
}

/// Returns an environment that has only `variables`.
fn environment(variables: &[(&str, &str)]) -> Environment {
    let variables: Vec<(String, String)> = variables.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    Arc::new(move |name| variables.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone()))
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, StoreError>, cause: &str) {
    assert!(matches!(&result, Err(StoreError::Failed(text)) if text.contains(cause)), "{result:?} lacks `{cause}`");
}
