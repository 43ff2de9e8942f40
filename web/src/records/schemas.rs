//! The schema registry behind the routes of records: which one a request uses, encoding, and a schema's example.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_client::ErrorCode;
use flowstone_client::security::{Operation, Resource};
use flowstone_notation::record_json::{Parsed, SchemaChoice};
use flowstone_registry::{Encoder, Error, ErrorKind, Loaded, Part, Registry, Version};
use http::StatusCode;
use serde_json::json;
use tokio::runtime::Handle;

use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;
use crate::visitor::Sharing;

/// Time for which a request waits for one schema.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of different schemas that one request names.
const CHOICES_MAX: usize = 32;
/// What the records of one request may grow by when they are encoded. A short record can leave long defaults out.
const GROWTH_BYTES_MAX: usize = 64 << 20;

/// Returns the registry as the request's user sees it. It sends nothing.
pub(super) fn registry(call: &Call) -> Result<Registry, Failure> {
    let state = &call.shared.records;
    let registry = match state.other_registry.get() {
        Some((_, other)) => other.clone(),
        None => {
            let connected = call.connected(Sharing::User)?;
            connected.registry.get_or_init(|| Registry::of(&connected.client).sharing(&state.schemas)).clone()
        }
    };
    // Other requests share the connections, so those must not belong to the threads of searches.
    Ok(registry.on(Handle::current()).timeout(LOAD_TIMEOUT))
}

pub(super) async fn example(call: Call) -> Answer {
    let subject = call.name("subject");
    let loaded = load(&call, subject, call.query.get("version")?.unwrap_or(Version::Latest)).await?;
    let (format, text) = (loaded.format_name(), loaded.schema.example());
    let body =
        json!({"subject": subject, "version": loaded.version, "schema_id": loaded.id, "format": format, "text": text});
    Ok(json(StatusCode::OK, &body))
}

/// Replaces the JSON of the keys and values that name a schema with their encoding.
pub(super) async fn encode(call: &Call, mut records: Vec<Parsed>) -> Result<Vec<Parsed>, Failure> {
    let mut encoders: HashMap<SchemaChoice, Encoder> = HashMap::new();
    for record in &mut records {
        for (part, choice) in Part::ALL.into_iter().zip(&mut record.schemas) {
            let Some(choice) = choice else { continue };
            let subject = choice.subject.get_or_insert_with(|| part.subject(call.name("topic"))).clone();
            if encoders.contains_key(&**choice) {
                continue;
            } else if encoders.len() == CHOICES_MAX {
                return Err(Failure::invalid(format!("a request names {CHOICES_MAX} schemas at most; send several")));
            }
            let encoder = Encoder::new(load(call, &subject, choice.version).await?, choice.message.as_deref());
            encoders.insert((**choice).clone(), encoder.map_err(|error| failure(&error))?);
        }
    }
    if encoders.is_empty() {
        return Ok(records);
    }
    let encoded = tokio::task::spawn_blocking(move || encode_with(&encoders, records)).await;
    encoded.map_err(|error| Failure::new(ErrorCode::Internal, format!("encoding the records ended early: {error}")))?
}

fn encode_with(encoders: &HashMap<SchemaChoice, Encoder>, mut records: Vec<Parsed>) -> Result<Vec<Parsed>, Failure> {
    let mut growth = 0;
    for (index, Parsed { key, value, headers, schemas, record_names, .. }) in records.iter_mut().enumerate() {
        for (part, bytes) in Part::ALL.into_iter().zip([key, value]) {
            let (Some(choice), Some(json)) = (schemas[part as usize].take(), bytes) else { continue };
            let record_name = record_names[part as usize].take();
            let encoded = encoders[&*choice].encode_copy(json, record_name.as_deref()).map_err(|error| {
                let message = format!("records[{index}]: `{}`: {error}; nothing was written", part.as_str());
                Failure::new(ErrorCode::InvalidRecord, message)
            })?;
            growth += encoded.len().saturating_sub(json.len());
            if growth > GROWTH_BYTES_MAX {
                let message = "the schema's defaults add more than 64 MiB to the records; send fewer at once";
                return Err(Failure::new(ErrorCode::MessageTooLarge, message));
            }
            *json = encoded.into();
            // The header of a copy would win over the new prefix.
            headers.retain(|(name, _)| name != part.header());
        }
    }
    Ok(records)
}

async fn load(call: &Call, subject: &str, version: Version) -> Result<Loaded, Failure> {
    // Another registry sees only the broker's login, and not this user.
    call.visitor.check(Operation::Describe, &Resource::subject(subject))?;
    registry(call)?.load_version(subject, version).await.map_err(|error| failure(&error))
}

pub(super) fn failure(error: &Error) -> Failure {
    let (code, status) = match error.kind() {
        ErrorKind::Unknown => (ErrorCode::UnknownSchema, StatusCode::NOT_FOUND),
        ErrorKind::Denied => (ErrorCode::PermissionDenied, StatusCode::FORBIDDEN),
        ErrorKind::InvalidSchema => (ErrorCode::InvalidSchema, StatusCode::BAD_REQUEST),
        ErrorKind::InvalidRecord => (ErrorCode::InvalidRecord, StatusCode::BAD_REQUEST),
        _ => (ErrorCode::NoLeader, StatusCode::SERVICE_UNAVAILABLE),
    };
    Failure::new(code, error.to_string()).with_status(status)
}
