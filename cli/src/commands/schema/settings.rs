//! `flowstone schema config` and `mode`: show and change the settings of the registry, or of one subject.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Shown};
use clap::Args;
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use flowstone_client::ErrorCode;
use flowstone_client::schemas::{AlterSettings, Compatibility, Effective, Mode, Policy, Schemas, Settings};
use serde::Serialize;

const LEVELS: [&str; 7] =
    ["none", "backward", "forward", "full", "backward_transitive", "forward_transitive", "full_transitive"];
const MODES: [&str; 4] = ["readwrite", "readonly", "readonly_override", "import"];

#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    /// Name of the subject, which need not exist yet [default: the global settings]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Set the level
    #[arg(long, alias = "set", value_name = "LEVEL", ignore_case = true,
          value_parser = PossibleValuesParser::new(LEVELS).try_map(|name| Compatibility::named(&name).ok_or("unknown")))]
    compatibility: Option<Compatibility>,
    /// Set whether new versions are stored in their normalized form
    #[arg(long, value_name = "BOOL")]
    normalize: Option<bool>,
    /// Set how JSON Schemas are compared; with lenient, an open object can gain an optional property
    #[arg(long, ignore_case = true,
          value_parser = PossibleValuesParser::new(["strict", "lenient"]).try_map(|name| Policy::named(&name).ok_or("unknown")))]
    policy: Option<Policy>,
    /// Set whether new versions are refused for mistakes that older registries allowed, such as invalid Avro names
    #[arg(long, value_name = "BOOL")]
    validate_new: Option<bool>,
    /// Remove these settings, so that the global ones or the defaults apply
    #[arg(long, conflicts_with_all = ["compatibility", "normalize", "policy", "validate_new"])]
    reset: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ModeArgs {
    /// Name of the subject, which need not exist yet [default: the global mode]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Set the mode
    #[arg(long, value_name = "MODE", ignore_case = true,
          value_parser = PossibleValuesParser::new(MODES).try_map(|name| Mode::named(&name).ok_or("unknown")))]
    set: Option<Mode>,
    /// Remove the setting, so that the global mode or readwrite applies
    #[arg(long, conflicts_with = "set")]
    reset: bool,
    /// Allow the mode import although there are versions already
    #[arg(long, requires = "set")]
    force: bool,
}

/// Output of both commands: the settings that apply.
#[derive(Serialize)]
struct Applied {
    /// `None` for the global settings.
    subject: Option<String>,
    compatibility: &'static str,
    normalize: bool,
    mode: &'static str,
    policy: &'static str,
    validate_new: bool,
    /// Names of the settings that are set here. The others are inherited.
    own: Vec<&'static str>,
}

pub(super) async fn config(args: ConfigArgs, common: &Common) -> Outcome {
    let ConfigArgs { subject, compatibility, normalize, policy, validate_new, reset } = args;
    let mut request = AlterSettings::new(subject.as_deref());
    if reset || compatibility.is_some() {
        request = request.compatibility(compatibility);
    }
    if reset || normalize.is_some() {
        request = request.normalize(normalize);
    }
    if reset || policy.is_some() {
        request = request.policy(policy);
    }
    if reset || validate_new.is_some() {
        request = request.validate_new(validate_new);
    }
    let request =
        (reset || compatibility.is_some() || normalize.is_some() || policy.is_some() || validate_new.is_some())
            .then_some(request);
    let meant = subject.as_deref().and_then(Compatibility::named).map(|level| format!("--compatibility {level}"));
    run(subject, request, meant, common).await
}

pub(super) async fn mode(args: ModeArgs, common: &Common) -> Outcome {
    let ModeArgs { subject, set, reset, force } = args;
    let request = (reset || set.is_some()).then(|| AlterSettings::new(subject.as_deref()).mode(set).force(force));
    let meant = subject.as_deref().and_then(Mode::named).map(|mode| format!("--set {mode}"));
    run(subject, request, meant, common).await
}

/// `meant` is the flag that the user may have left out before what is taken for the subject.
async fn run(
    subject: Option<String>,
    request: Option<AlterSettings>,
    meant: Option<String>,
    common: &Common,
) -> Outcome {
    let schemas = connect(common).await?.schemas();
    if let Some(subject) = &subject
        && is_unknown(&schemas, subject).await
    {
        if let Some(flag) = meant.filter(|_| request.is_none()) {
            return Err(Failure::usage(format!("there is no subject {subject}; to change the setting, write {flag}")));
        }
        say(format_args!("note: the subject {subject} has no versions yet"));
    }
    let (own, effective) = match request {
        Some(request) => schemas.alter_settings(request).await.map(|it| (it.own, it.effective))?,
        None => schemas.settings(subject.as_deref()).await.map(|it| (it.own, it.effective))?,
    };
    output::print(common.output, &Applied::new(subject, own, effective))
}

async fn is_unknown(schemas: &Schemas, subject: &str) -> bool {
    schemas.versions(subject, false).await.is_err_and(|error| error.code() == ErrorCode::UnknownSubject)
}

impl Applied {
    fn new(subject: Option<String>, own: Settings, effective: Effective) -> Self {
        let own = [
            own.compatibility.map(|_| "compatibility"),
            own.normalize.map(|_| "normalize"),
            own.mode.map(|_| "mode"),
            own.policy.map(|_| "policy"),
            own.validate_new.map(|_| "validate_new"),
        ];
        let Effective { compatibility, normalize, mode, policy, validate_new, .. } = effective;
        let own = own.into_iter().flatten().collect();
        Self {
            subject,
            compatibility: compatibility.as_str(),
            normalize,
            mode: mode.as_str(),
            policy: policy.as_str(),
            validate_new,
            own,
        }
    }
}

impl Shown for Applied {
    fn table(&self, _wide: bool) -> String {
        let inherited = if self.subject.is_some() { " (global)" } else { " (default)" };
        let (normalize, validate_new) = (self.normalize.to_string(), self.validate_new.to_string());
        let values = [
            ("compatibility", self.compatibility),
            ("normalize", normalize.as_str()),
            ("mode", self.mode),
            ("policy", self.policy),
            ("validate_new", validate_new.as_str()),
        ];
        output::pairs(
            values.map(|(name, value)| {
                (name, format!("{value}{}", if self.own.contains(&name) { "" } else { inherited }))
            }),
        )
    }

    fn name(&self) -> String {
        self.subject.clone().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_take_all_levels_and_modes() {
        assert_eq!(LEVELS.map(|name| Compatibility::named(name).expect("a level")), Compatibility::ALL);
        assert_eq!(MODES.map(|name| Mode::named(name).expect("a mode")), Mode::ALL);
    }
}
