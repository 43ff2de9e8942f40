//! The routes below `/config` and `/mode`.

use flowstone_client::ErrorCode;
use flowstone_client::schemas::{
    AlterSettings, AlteredSettings, Compatibility, DescribedSettings, ListSubjects, Mode, Policy, Settings,
};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use super::answers;
use super::errors::{
    INVALID_LEVEL, INVALID_MODE, LEVEL_NOT_SET, MODE_NOT_SET, NOT_PERMITTED, SUBJECT_NOT_FOUND, refusal,
};
use super::request::{LeftOut, refuse_left_out, soon};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

/// A field of a change: `None` if it is missing, and `Some(None)` if it is null.
type Field<T> = Option<Option<T>>;

/// The body of a change of either.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Change {
    #[serde(default, deserialize_with = "present")]
    compatibility: Field<String>,
    /// The name in answers. A client that sends back what it has read uses it.
    compatibility_level: Option<String>,
    #[serde(default, deserialize_with = "present")]
    normalize: Field<bool>,
    #[serde(default, deserialize_with = "present")]
    compatibility_policy: Field<String>,
    #[serde(default, deserialize_with = "present")]
    validate_new_schemas: Field<bool>,
    mode: Option<String>,
    alias: Option<LeftOut>,
    alias_for_deks: Option<LeftOut>,
    compatibility_group: Option<LeftOut>,
    default_metadata: Option<LeftOut>,
    override_metadata: Option<LeftOut>,
    default_rule_set: Option<LeftOut>,
    override_rule_set: Option<LeftOut>,
    validate_fields: Option<LeftOut>,
    validate_rules: Option<LeftOut>,
}

fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(value: D) -> Result<Field<T>, D::Error> {
    Option::deserialize(value).map(Some)
}

pub(super) async fn config(call: Call) -> Answer {
    let DescribedSettings { own, effective, .. } = soon(call.schema_api()?.settings(subject(&call)?)).await?;
    if wants_effective(&call)? {
        let mut shown = own;
        shown.compatibility = Some(effective.compatibility);
        shown.normalize = own.normalize.or(effective.normalize.then_some(true));
        shown.policy = own.policy.or(Some(effective.policy).filter(|it| *it != Policy::Strict));
        shown.validate_new = own.validate_new.or((!effective.validate_new).then_some(false));
        return answer("compatibilityLevel", shown);
    }
    if !has_config(own) {
        let message =
            "the subject has no level of compatibility of its own; `defaultToGlobal=true` gives the global one";
        return Err(refusal(LEVEL_NOT_SET, message));
    }
    answer("compatibilityLevel", own)
}

pub(super) async fn set_config(call: Call) -> Answer {
    let change: Change = call.document().await?;
    refuse_left_out(&[
        ("alias", &change.alias),
        ("aliasForDeks", &change.alias_for_deks),
        ("compatibilityGroup", &change.compatibility_group),
        ("defaultMetadata", &change.default_metadata),
        ("overrideMetadata", &change.override_metadata),
        ("defaultRuleSet", &change.default_rule_set),
        ("overrideRuleSet", &change.override_rule_set),
        ("validateFields", &change.validate_fields),
        ("validateRules", &change.validate_rules),
    ])?;
    let invalid = || {
        let levels: Vec<_> = Compatibility::ALL.iter().map(|level| level.as_str()).collect();
        refusal(INVALID_LEVEL, format!("`compatibility` is missing or not valid; use {}", levels.join(", ")))
    };
    let (mut request, mut set) = (AlterSettings::new(subject(&call)?), Settings::default());
    let level = match change.compatibility {
        Some(Some(name)) => Some(Some(name)),
        other => change.compatibility_level.map(Some).or(other),
    };
    let policy = change.compatibility_policy.filter(|name| name.as_deref() != Some(""));
    if level.is_none() && policy.is_none() && change.normalize.or(change.validate_new_schemas).is_none() {
        return Err(invalid());
    }
    // Clients send null for the fields that they do not set. So null removes a setting only if the body sets none.
    let has_value = [&level, &policy].iter().any(|it| matches!(it, Some(Some(_))))
        || change.normalize.flatten().or(change.validate_new_schemas.flatten()).is_some();
    let [level, policy] = [level, policy].map(|field| field.filter(|it| it.is_some() || !has_value));
    let [normalize, validates] =
        [change.normalize, change.validate_new_schemas].map(|field| field.filter(|it| it.is_some() || !has_value));
    if let Some(name) = level {
        set.compatibility = name.map(|name| Compatibility::named(&name).ok_or_else(invalid)).transpose()?;
        request = request.compatibility(set.compatibility);
    }
    if let Some(name) = policy {
        let unknown = || refusal(NOT_PERMITTED, "this `compatibilityPolicy` is not supported; use STRICT or LENIENT");
        set.policy = name.map(|name| Policy::named(&name).ok_or_else(unknown)).transpose()?;
        request = request.policy(set.policy);
    }
    if let Some(normalize) = normalize {
        (set.normalize, request) = (normalize, request.normalize(normalize));
    }
    if let Some(validates) = validates {
        (set.validate_new, request) = (validates, request.validate_new(validates));
    }
    alter(&call, request).await?;
    answer("compatibility", set)
}

/// Answers with the level that applied before.
pub(super) async fn reset_config(call: Call) -> Answer {
    let subject = subject(&call)?;
    let AlteredSettings { mut previous, effective, .. } =
        alter(&call, AlterSettings::new(subject).compatibility(None).normalize(None).policy(None).validate_new(None))
            .await?;
    if subject.is_some() && !has_config(previous) {
        return Err(refusal(SUBJECT_NOT_FOUND, "the subject has no level of compatibility of its own"));
    }
    previous.compatibility.get_or_insert(effective.compatibility);
    answer("compatibilityLevel", previous)
}

pub(super) async fn mode(call: Call) -> Answer {
    let DescribedSettings { own, effective, .. } = soon(call.schema_api()?.settings(subject(&call)?)).await?;
    let mode = if wants_effective(&call)? { Some(effective.mode) } else { own.mode };
    let message = "the subject has no mode of its own; `defaultToGlobal=true` gives the global one";
    answer_mode(mode.ok_or_else(|| refusal(MODE_NOT_SET, message))?)
}

pub(super) async fn set_mode(call: Call) -> Answer {
    let mode = call.document::<Change>().await?.mode.as_deref().and_then(Mode::named).ok_or_else(|| {
        let modes: Vec<_> = Mode::ALL.iter().map(|mode| mode.as_str()).collect();
        refusal(INVALID_MODE, format!("`mode` is missing or not valid; use {}", modes.join(", ")))
    })?;
    alter(&call, AlterSettings::new(subject(&call)?).mode(Some(mode)).force(call.is_set("force"))).await?;
    answer_mode(mode)
}

/// Answers with the mode that applied before.
pub(super) async fn reset_mode(call: Call) -> Answer {
    let subject = subject(&call)?;
    if subject.is_none() && call.is_set("recursive") {
        reset_modes_of_subjects(&call).await?;
    }
    let AlteredSettings { previous, effective, .. } = alter(&call, AlterSettings::new(subject).mode(None)).await?;
    let mode = previous.mode.or(subject.is_none().then_some(effective.mode));
    answer_mode(mode.ok_or_else(|| refusal(SUBJECT_NOT_FOUND, "the subject has no mode of its own"))?)
}

/// Removes the mode of every subject. After a failure, the request can be repeated.
async fn reset_modes_of_subjects(call: &Call) -> Result<(), Failure> {
    // This changes nothing. It fails if the user may not change the global mode afterwards.
    alter(call, AlterSettings::new(None)).await?;
    let (registry, all) = (call.schema_api()?, ListSubjects::default().deleted(true));
    let subjects = soon(registry.subjects(all.clone())).await?;
    if soon(registry.subject_page(all)).await?.has_hidden == Some(true)
        || subjects.iter().any(|it| it.settings.is_none())
    {
        let message = "`recursive` needs `describe` and `alter-configs` on all subjects, so nothing was changed";
        return Err(Failure::new(ErrorCode::PermissionDenied, message));
    }
    for subject in subjects.iter().filter(|it| it.settings.is_some_and(|own| own.mode.is_some())) {
        alter(call, AlterSettings::new(Some(&subject.name)).mode(None)).await?;
    }
    Ok(())
}

/// Returns the subject in the path; `None` for the global settings, which are also those of the context `:.:`.
fn subject(call: &Call) -> Result<Option<&str>, Failure> {
    match call.name_if_any("subject") {
        None | Some(":.:") => Ok(None),
        Some(_) => call.subject().map(Some),
    }
}

fn wants_effective(call: &Call) -> Result<bool, Failure> {
    Ok(subject(call)?.is_none() || call.is_set("defaultToGlobal"))
}

async fn alter(call: &Call, request: AlterSettings) -> Result<AlteredSettings, Failure> {
    soon(call.schema_api()?.alter_settings(request)).await
}

/// Returns whether any setting of `/config` is set.
fn has_config(mut settings: Settings) -> bool {
    settings.mode = None;
    settings != Settings::default()
}

fn answer(name_of_level: &str, settings: Settings) -> Answer {
    let fields = [
        (name_of_level, settings.compatibility.map(|it| Value::from(it.as_str()))),
        ("normalize", settings.normalize.map(Value::from)),
        ("compatibilityPolicy", settings.policy.map(|it| Value::from(it.as_str()))),
        ("validateNewSchemas", settings.validate_new.map(Value::from)),
    ];
    let fields: Map<_, _> = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    answers::value(fields.into())
}

fn answer_mode(mode: Mode) -> Answer {
    answers::value(json!({"mode": mode.as_str()}))
}
