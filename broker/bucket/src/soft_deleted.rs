//! Lists the deleted objects that a bucket of Google can still restore. Only Google's JSON API shows them, and the
//! library speaks the XML one.

use bytes::Bytes;
use flowstone_archive::store::SoftDeleted;
use http::StatusCode;
use http::header::AUTHORIZATION;
use object_store::client::{HttpRequestBody, HttpService};
use object_store::gcp::GcpCredentialProvider;
use object_store::path::Path;
use object_store::{Error, Result};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::clouds::GOOGLE_ENDPOINT;
use crate::refusal::Refusal;
use crate::requests::send;
use crate::session::Session;

/// Returns the soft-deleted objects in `folder`, with their keys below the session's prefix. Other clouds have none.
pub(crate) async fn list(session: &Session, folder: &Path) -> Result<Vec<SoftDeleted>> {
    let Some(keys) = session.google_keys() else { return Ok(Vec::new()) };
    let (location, mut found, mut page_token) = (&session.location, Vec::new(), String::new());
    loop {
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("softDeleted", "true")
            .append_pair("prefix", &format!("{folder}/"))
            .append_pair("fields", "nextPageToken,items(name,hardDeleteTime)")
            .extend_pairs((!page_token.is_empty()).then_some(("pageToken", &page_token)))
            .finish();
        let endpoint = location.endpoint.as_deref().unwrap_or(GOOGLE_ENDPOINT);
        let url = format!("{endpoint}/storage/v1/b/{}/o?{query}", location.bucket);
        let page: Value = match send(session, |_| get(session, &keys, &url)).await {
            Ok(body) => serde_json::from_slice(&body).map_err(failed)?,
            Err(error) if page_token.is_empty() && has_no_soft_deletion(&error, location.endpoint.is_some()) => {
                return Ok(found);
            }
            Err(error) => return Err(error),
        };
        for object in page["items"].as_array().into_iter().flatten() {
            // A server that ignores `softDeleted` lists living objects, which have no such time.
            let (Some(name), Some(until)) = (object["name"].as_str(), object["hardDeleteTime"].as_str()) else {
                continue;
            };
            let until_ms = OffsetDateTime::parse(until, &Rfc3339).map_err(failed)?.unix_timestamp() * 1000;
            found.extend(name.strip_prefix(&location.prefix).map(|key| SoftDeleted { key: key.to_owned(), until_ms }));
        }
        match page["nextPageToken"].as_str() {
            Some(token) if !token.is_empty() => token.clone_into(&mut page_token),
            _ => return Ok(found),
        }
    }
}

async fn get(session: &Session, keys: &GcpCredentialProvider, url: &str) -> Result<Bytes> {
    let bearer = format!("Bearer {}", keys.get_credential().await?.bearer);
    let request =
        http::Request::get(url).header(AUTHORIZATION, bearer).body(HttpRequestBody::empty()).map_err(failed)?;
    session.transport.call(request).await.map_err(failed)?.into_body().bytes().await.map_err(failed)
}

/// Google answers 400 for a bucket whose soft deletion is off. Another server may lack the JSON API.
fn has_no_soft_deletion(error: &Error, is_other_server: bool) -> bool {
    Refusal::behind(error).is_some_and(|refusal| match refusal.status {
        StatusCode::BAD_REQUEST => true,
        StatusCode::NOT_FOUND | StatusCode::NOT_IMPLEMENTED => is_other_server,
        _ => false,
    })
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Generic { store: "bucket", source: Box::new(error) }
}
