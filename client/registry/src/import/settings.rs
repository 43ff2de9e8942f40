//! Finds the changes that give the destination the source's configuration, and the modes of its subjects.
//!
//! The global mode is not copied: a source is made read-only for its last import, and the destination must not follow.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::schemas::{AlterSettings, Compatibility, Mode, Policy, Schemas, Settings, Subject};
use serde_json::Value;

use super::report::{Item, Report};
use super::source::get_all;
use crate::error::{Error, ErrorKind};
use crate::remote::Remote;

/// Settings of Confluent's registry that change what it does, and that have no equal here.
const LEFT_OUT: [&str; 6] =
    ["alias", "compatibilityGroup", "defaultMetadata", "overrideMetadata", "defaultRuleSet", "overrideRuleSet"];

/// Compares the global settings, and those of the subjects `used`. `present` are the destination's subjects.
pub(super) async fn plan(
    from: &Remote,
    to: &Schemas,
    used: BTreeSet<String>,
    present: &[Subject],
    report: &mut Report,
) -> Result<Vec<(AlterSettings, Item)>, Error> {
    let mut paths = vec!["/config".to_owned(), "/mode".to_owned()];
    for subject in &used {
        paths.extend(["config", "mode"].map(|route| format!("/{route}/{}", Remote::segment(subject))));
    }
    let answers = get_all(from, paths).await?;
    let global = to.settings(None).await?;
    let present: BTreeMap<&str, Option<Settings>> = present.iter().map(|it| (it.name.as_str(), it.settings)).collect();
    let global_mode = answers[1].as_ref().ok().and_then(|json| Mode::named(json["mode"].as_str()?));
    if let Some(mode) = global_mode.filter(|mode| *mode != global.effective.mode) {
        let here = global.effective.mode;
        report.notes.push(format!("the global mode is not copied: it is {mode} at the source, and stays {here} here"));
    }

    if global_mode.is_none() {
        report.notes.push("the source does not tell its modes, so none are copied".to_owned());
    }

    let mut changes = Vec::new();
    let subjects = std::iter::once(None).chain(used.iter().map(|it| Some(it.as_str())));
    for (subject, answers) in subjects.zip(answers.chunks(2)) {
        let here = subject.map_or(Some(global.own), |it| present.get(it).copied().unwrap_or(Some(Settings::default())));
        let here = here.ok_or_else(|| "you may not read its settings here; ask for `describe-configs`".to_owned());
        let read = |answer: &Result<Value, Error>| match answer {
            Err(error) if error.kind() == ErrorKind::Unknown => Ok(Value::Null),
            answer => answer.clone().map_err(|error| error.to_string()),
        };
        let both = here.and_then(|here| {
            let config = read(&answers[0])?;
            let mode = if global_mode.is_some() { read(&answers[1])? } else { Value::Null };
            report.notes.extend(note_of_left_out(subject, &config));
            Ok((here, wanted(subject, here, (&config, &mode), global_mode)?))
        });
        match both {
            Ok((here, wanted)) => changes.extend(change(subject, here, wanted)),
            Err(why) => report.settings_failures.push(Item::of(subject, why)),
        }
    }
    Ok(changes)
}

/// Returns the settings `here` as the source's answers would have them.
fn wanted(
    subject: Option<&str>,
    here: Settings,
    (config, mode): (&Value, &Value),
    global_mode: Option<Mode>,
) -> Result<Settings, String> {
    let level = |name: &str| Compatibility::named(name).ok_or_else(|| format!("the level {name} is not supported"));
    let mut wanted = here;
    wanted.compatibility = config["compatibilityLevel"].as_str().map(level).transpose()?;
    wanted.normalize = config["normalize"].as_bool();
    wanted.policy = policy_of(config);
    wanted.validate_new = config["validateNewSchemas"].as_bool();
    if subject.is_none() {
        // A registry does not tell its global defaults from settings.
        wanted.compatibility.take_if(|level| *level == Compatibility::Backward && here.compatibility.is_none());
        wanted.normalize.take_if(|normalize| !*normalize && here.normalize.is_none());
        wanted.policy.take_if(|policy| *policy == Policy::Strict && here.policy.is_none());
        wanted.validate_new.take_if(|validates| *validates && here.validate_new.is_none());
        return Ok(wanted);
    }
    // Some registries answer with the global mode for a subject that has none of its own.
    match mode["mode"].as_str().and_then(Mode::named) {
        _ if global_mode.is_none() => {}
        Some(mode) if Some(mode) == global_mode && mode != Mode::ReadWrite => {}
        Some(mode @ (Mode::ReadOnly | Mode::ReadOnlyOverride)) => wanted.mode = Some(mode),
        _ => wanted.mode = here.mode.filter(|mode| matches!(mode, Mode::ReadWrite | Mode::Import)),
    }
    Ok(wanted)
}

pub(super) fn change(subject: Option<&str>, here: Settings, wanted: Settings) -> Option<(AlterSettings, Item)> {
    let (mut request, mut texts) = (AlterSettings::new(subject).import(true), Vec::new());
    let text =
        |name: &str, value: Option<String>| value.map_or(format!("unset {name}"), |it| format!("set {name} to {it}"));
    if wanted.compatibility != here.compatibility {
        request = request.compatibility(wanted.compatibility);
        texts.push(text("compatibility", wanted.compatibility.map(|it| it.to_string())));
    }
    if wanted.normalize != here.normalize {
        request = request.normalize(wanted.normalize);
        texts.push(text("normalize", wanted.normalize.map(|it| it.to_string())));
    }
    if wanted.policy != here.policy {
        request = request.policy(wanted.policy);
        texts.push(text("compatibilityPolicy", wanted.policy.map(|it| it.to_string())));
    }
    if wanted.validate_new != here.validate_new {
        request = request.validate_new(wanted.validate_new);
        texts.push(text("validateNewSchemas", wanted.validate_new.map(|it| it.to_string())));
    }
    if wanted.mode != here.mode {
        request = request.mode(wanted.mode);
        texts.push(text("mode", wanted.mode.map(|it| it.to_string())));
    }
    (!texts.is_empty()).then(|| (request, Item::of(subject, texts.join(", "))))
}

fn policy_of(config: &Value) -> Option<Policy> {
    config["compatibilityPolicy"].as_str().and_then(Policy::named)
}

fn note_of_left_out(subject: Option<&str>, config: &Value) -> Option<String> {
    let unknown_policy = policy_of(config).is_none().then_some("compatibilityPolicy");
    let keys =
        Vec::from_iter(LEFT_OUT.into_iter().chain(unknown_policy).filter(|key| !config[*key].is_null())).join(", ");
    (!keys.is_empty()).then(|| Item::of(subject, format!("these settings are left out: {keys}")).to_string())
}
