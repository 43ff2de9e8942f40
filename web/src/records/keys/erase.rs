//! The routes that erase a key, and that tell how far that has got.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flowstone_client::security::Operation;
use flowstone_client::{ErrorCode, Keys};
use flowstone_notation::binary;
use http::StatusCode;
use serde_json::json;

use super::Target;
use crate::admin::read;
use crate::call::Call;
use crate::failure::Failure;
use crate::records::erasures::refuse_conditions;
use crate::response::json;
use crate::route::Answer;

pub(super) async fn erase(call: Call) -> Answer {
    let (Target { keys, key }, dry_run) = (Target::open(&call, &[Operation::Delete])?, call.query.flag("dry_run")?);
    refuse_conditions(&call)?;
    call.has_no_body().await?;
    // The check finds a partition that is down before any other has erased the key.
    let checked = read(keys.check_erase(&key)).await?;
    let forms = binary_forms(&keys, &key).await;
    let erased = if dry_run { checked } else { keys.erase(&key).await? };
    let mut answer = json!({"had_records": erased.had_records, "dry_run": dry_run});
    if !forms.is_empty() {
        let forms = forms.join(" and ");
        answer["warning"] =
            format!("a binary key that reads like this text has records, which stay; erase {forms}").into();
    }
    Ok(json(StatusCode::OK, &answer))
}

/// Returns the paths of the binary numbers and UUIDs that read like `key`, and have records.
async fn binary_forms(keys: &Keys, key: &[u8]) -> Vec<String> {
    let forms: Vec<_> = binary::guessed_as(&String::from_utf8_lossy(key).to_ascii_lowercase()).collect();
    let mut found = Vec::new();
    for form in forms {
        if keys.check_erase(&form).await.is_ok_and(|erased| erased.had_records) {
            found.push(format!("`keys/-/erase?key_base64={}`", URL_SAFE_NO_PAD.encode(&form)));
        }
    }
    found
}

pub(super) async fn erasure(call: Call) -> Answer {
    let Target { keys, key } = Target::open(&call, &[Operation::Delete])?;
    let never =
        || Failure::new(ErrorCode::UnknownKey, format!("this key was never erased from topic {}", keys.topic()));
    Ok(json(StatusCode::OK, &json!(read(keys.erasure(key)).await?.ok_or_else(never)?)))
}
