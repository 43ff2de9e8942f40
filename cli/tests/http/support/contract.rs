//! Checks answers against `web/openapi.json`.
//!
//! This is stricter than JSON Schema: a field that the contract does not name is a mistake, although clients must
//! accept new ones.

use std::sync::LazyLock;

use serde_json::Value;

use super::request::Answer;

pub(crate) static CONTRACT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("../../../../web/openapi.json")).expect("the contract is JSON"));

/// Follows `$ref`.
pub(crate) fn resolved(value: &'static Value) -> &'static Value {
    match value["$ref"].as_str() {
        Some(to) => resolved(CONTRACT.pointer(&to[1..]).unwrap_or_else(|| panic!("the contract has no {to}"))),
        None => value,
    }
}

/// Returns the path of the contract that `target` is a request for.
pub(crate) fn path_of(target: &str) -> Option<&'static str> {
    let path = target.split('?').next()?;
    let path = if path.starts_with('/') { path.strip_prefix("/api/v1/")? } else { path };
    let fits = |template: &&str| {
        template.split('/').count() == path.split('/').count()
            && template.split('/').zip(path.split('/')).all(|(it, given)| it == given || it.starts_with('{'))
    };
    CONTRACT["paths"].as_object()?.keys().map(|template| &template[1..]).find(fits)
}

/// Checks the status, media type and body of an answer, if the contract has the request's method and path.
pub(crate) fn check(answer: &Answer) -> Result<(), String> {
    let Some(path) = path_of(&answer.path) else { return Ok(()) };
    let Some(operation) = CONTRACT["paths"][format!("/{path}")].get(answer.method.to_lowercase()) else {
        return Ok(());
    };
    let responses = &operation["responses"];
    let response =
        responses.get(answer.status.to_string()).or(responses.get("default").filter(|_| answer.status >= 400));
    let response = resolved(response.ok_or(format!("the status {} is not listed", answer.status))?);
    let Some(content) = response.get("content") else { return Ok(()) };
    let media_type = answer.header("content-type").unwrap_or_default().split(';').next().unwrap_or_default();
    let body = content.get(media_type).ok_or(format!("the media type `{media_type}` is not listed"))?;
    if media_type == "application/json" { fits(&body["schema"], &answer.json()) } else { Ok(()) }
}

/// Checks the data of an event, or any other value, against the schema with this name.
pub(crate) fn fits_schema(name: &str, value: &Value) -> Result<(), String> {
    fits(CONTRACT["components"]["schemas"].get(name).ok_or(format!("there is no schema {name}"))?, value)
}

fn fits(schema: &'static Value, value: &Value) -> Result<(), String> {
    let known = fields(schema, value)?;
    let unknown = value.as_object().into_iter().flat_map(|object| object.keys()).find(|key| !known.contains(key));
    unknown.map_or(Ok(()), |key| Err(format!("`{key}` is not in the contract")))
}

/// Checks `value`, and returns those of its fields that the schema describes.
fn fields<'a>(schema: &'static Value, value: &'a Value) -> Result<Vec<&'a String>, String> {
    let schema = resolved(schema);
    let list = |keyword: &str| schema[keyword].as_array().map_or(&[][..], Vec::as_slice);
    let types = schema.get("type").map(|one| one.as_array().map_or(std::slice::from_ref(one), Vec::as_slice));
    if types.is_some_and(|types| !types.iter().any(|name| has_type(value, name))) {
        return Err(format!("{value} is not of type {}", schema["type"]));
    }
    if schema.get("enum").is_some() && !list("enum").contains(value) {
        return Err(format!("{value} is not one of {}", schema["enum"]));
    }
    let mut known = Vec::new();
    for part in list("allOf") {
        known.extend(fields(part, value)?);
    }
    let choices: Vec<_> = list("oneOf").iter().chain(list("anyOf")).map(|choice| fields(choice, value)).collect();
    if !choices.is_empty() && choices.iter().all(Result::is_err) {
        return Err(format!("no choice fits: {choices:?}"));
    }
    known.extend(choices.into_iter().flatten().flatten());
    if let (Some(items), Some(schema)) = (value.as_array(), schema.get("items")) {
        items.iter().try_for_each(|item| fits(schema, item))?;
    }
    let Some(object) = value.as_object() else { return Ok(known) };
    if let Some(name) = list("required").iter().find(|name| name.as_str().is_some_and(|it| !object.contains_key(it))) {
        return Err(format!("{name} is missing"));
    }
    let is_any_object = ["properties", "allOf", "oneOf", "anyOf"].iter().all(|keyword| schema.get(keyword).is_none());
    for (name, field) in object {
        match schema["properties"].get(name).or(schema.get("additionalProperties").filter(|it| it.is_object())) {
            Some(schema) => fits(schema, field).map_err(|why| format!("{name}: {why}"))?,
            None if is_any_object => {}
            None => continue,
        }
        known.push(name);
    }
    Ok(known)
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}
