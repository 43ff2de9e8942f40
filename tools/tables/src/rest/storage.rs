//! What a catalog's answer says about the bucket of a table.

use std::sync::Arc;

use flowstone_tables::{BucketAdvice, BucketKeys, ErrorKind, Files, Result};
use serde_json::Value;

use super::server::Server;

/// The files below a URL, opened as the catalog says.
pub(super) struct Storage {
    pub(super) files: Arc<dyn Files>,
    /// When keys from the catalog expire, if it has said so.
    pub(super) expires_ms: Option<i64>,
}

impl Storage {
    /// Opens `url`, which begins with `s3://`. `loaded` is the catalog's answer to a load or a creation of the table.
    pub(super) fn open(server: &Server, loaded: &Value, url: &str) -> Result<Self> {
        let [overrides, defaults] = server.layers();
        let properties = Properties([credential_for(loaded, url), &loaded["config"], overrides, defaults]);
        let mut advice = properties.advice();
        // AWS's catalogs keep their tables in their own region, unless they say otherwise.
        advice.region = advice.region.or_else(|| Some(server.access().signing.as_ref()?.region.clone()));

        let mut expires_ms = None;
        if server.wants_keys() {
            let (keys, expiry) = properties.keys().ok_or_else(|| {
                ErrorKind::Settings.because(format!(
                    "the catalog hands out no keys for {}; have it vend credentials, or set AWS_ACCESS_KEY_ID and \
                     AWS_SECRET_ACCESS_KEY or --bucket-credentials, without --vended-credentials",
                    url.escape_debug()
                ))
            })?;
            advice.keys = Some(keys);
            expires_ms = expiry;
        }
        Ok(Self { files: server.buckets().open(url, &advice)?, expires_ms })
    }
}

/// Layers of properties, those that take precedence first.
struct Properties<'a>([&'a Value; 4]);

impl Properties<'_> {
    fn get(&self, names: &[&str]) -> Option<String> {
        self.0.iter().find_map(|layer| names.iter().find_map(|name| text(layer, name)))
    }

    fn advice(&self) -> BucketAdvice {
        let uses_kms = self.get(&["s3.sse.type"]).is_some_and(|kind| kind.eq_ignore_ascii_case("kms"));
        let mut advice = BucketAdvice::default();
        advice.endpoint = self.get(&["s3.endpoint"]);
        advice.region = self.get(&["s3.region", "client.region"]);
        advice.kms_key = self.get(&["s3.sse.key"]).filter(|_| uses_kms);
        advice
    }

    /// Returns the keys and their expiry. All parts come from one layer, since they are valid only together.
    fn keys(&self) -> Option<(BucketKeys, Option<i64>)> {
        self.0.iter().find_map(|layer| {
            let keys = BucketKeys {
                id: text(layer, "s3.access-key-id")?,
                secret: text(layer, "s3.secret-access-key")?,
                token: text(layer, "s3.session-token"),
            };
            let expiry = &layer["s3.session-token-expires-at-ms"];
            Some((keys, expiry.as_i64().or_else(|| expiry.as_str()?.parse().ok())))
        })
    }
}

fn text(layer: &Value, name: &str) -> Option<String> {
    layer[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Returns the properties of the credential with the longest prefix of `url`, or null.
fn credential_for<'a>(loaded: &'a Value, url: &str) -> &'a Value {
    let folder = format!("{url}/");
    let credentials = loaded["storage-credentials"].as_array().into_iter().flatten();
    let fitting = credentials.filter_map(|credential| {
        let prefix = credential["prefix"].as_str()?.replacen("s3a://", "s3://", 1);
        folder.starts_with(&prefix).then_some((prefix.len(), &credential["config"]))
    });
    fitting.max_by_key(|(length, _)| *length).map_or(&Value::Null, |(_, config)| config)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_come_whole_from_the_longest_prefix_or_else_from_the_config() {
        let keys = |id: &str| json!({ "s3.access-key-id": id, "s3.secret-access-key": "secret" });
        let mut loaded = json!({
            "config": keys("config"),
            "storage-credentials": [
                { "prefix": "s3://lake/orders/", "config": keys("table") },
                { "prefix": "s3a://lake", "config": keys("bucket") },
            ],
        });
        loaded["config"]["s3.session-token"] = json!("token");
        loaded["config"]["s3.session-token-expires-at-ms"] = json!("7");

        for (url, id, has_token) in
            [("s3://lake/orders", "table", false), ("s3://lake/orders2", "bucket", false), ("s3://b", "config", true)]
        {
            let properties = Properties([credential_for(&loaded, url), &loaded["config"], &Value::Null, &Value::Null]);
            let (keys, expiry) = properties.keys().unwrap();
            assert_eq!((keys.id.as_str(), keys.token.is_some(), expiry), (id, has_token, has_token.then_some(7)));
        }
    }
}
