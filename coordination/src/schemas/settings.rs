//! The settings that apply to a subject: its own, else the global ones, else the defaults.

use flowstone_protocol::internal::SchemaSettingsValue;
use flowstone_protocol::pb::{SchemaCompatibility as Level, SchemaMode as Mode, SchemaPolicy, SchemaSettings};
use flowstone_protocol::{Error, ErrorCode};

use super::table::{SchemaTable, Version};

impl SchemaTable {
    /// Returns what was set for `subject`; the global settings if it is empty.
    pub fn own_settings(&self, subject: &str) -> SchemaSettings {
        let SchemaSettingsValue { compatibility, mode, normalize, policy, validate_new } =
            self.settings.get(subject).copied().unwrap_or_default();
        SchemaSettings { compatibility, mode, normalize, policy, validate_new }
    }

    pub fn effective_settings(&self, subject: &str) -> SchemaSettings {
        effective(self.own_settings(subject), self.own_settings(""))
    }

    /// Returns the versions that a new version of `subject` is compared with, the latest first.
    pub fn compared_versions(&self, subject: &str) -> Vec<Version> {
        let count = match self.effective_settings(subject).compatibility() {
            Level::None => 0,
            Level::Unspecified | Level::Backward | Level::Forward | Level::Full => 1,
            Level::BackwardTransitive | Level::ForwardTransitive | Level::FullTransitive => usize::MAX,
        };
        self.versions(subject, false).rev().take(count).collect()
    }

    /// # Errors
    /// `SCHEMA_CHANGE_REFUSED` if the subject is read-only, or the registry if `subject` is empty.
    pub fn check_changeable(&self, subject: &str) -> Result<(), Error> {
        match self.effective_settings(subject).mode() {
            Mode::Readonly | Mode::ReadonlyOverride => Err(self.refused_by_mode(subject, "nothing can be changed")),
            _ => Ok(()),
        }
    }

    /// # Errors
    /// `SCHEMA_CHANGE_REFUSED` if the subject's mode takes no new version with an id, or none without.
    pub fn check_takes_versions(&self, subject: &str, has_id: bool) -> Result<(), Error> {
        self.check_changeable(subject)?;
        match (self.effective_settings(subject).mode() == Mode::Import, has_id) {
            (true, false) => Err(self.refused_by_mode(subject, "a new version must come with its id")),
            (false, true) => Err(self.refused_by_mode(subject, "a given id needs the mode IMPORT")),
            _ => Ok(()),
        }
    }

    fn refused_by_mode(&self, subject: &str, consequence: &str) -> Error {
        let mode = self.effective_settings(subject).mode();
        let is_global = self.own_settings("").mode() == Mode::ReadonlyOverride
            || self.own_settings(subject).mode() == Mode::Unspecified
            || subject.is_empty();
        let scope = if is_global { "the registry".to_owned() } else { format!("the subject `{subject}`") };
        let mode = mode.as_str_name().trim_start_matches("SCHEMA_MODE_");
        let what = format!("{scope} is in the mode {mode}, so {consequence}; `flowstone schema mode` changes that");
        Error::new(ErrorCode::SchemaChangeRefused, what)
    }
}

pub(super) fn effective(own: SchemaSettings, global: SchemaSettings) -> SchemaSettings {
    let first_set = |values: [i32; 3]| values.into_iter().find(|value| *value != 0).unwrap_or_default();
    let own_mode = if global.mode() == Mode::ReadonlyOverride { 0 } else { own.mode };
    SchemaSettings {
        compatibility: first_set([own.compatibility, global.compatibility, Level::Backward.into()]),
        mode: first_set([own_mode, global.mode, Mode::Readwrite.into()]),
        normalize: own.normalize.or(global.normalize).or(Some(false)),
        policy: first_set([own.policy, global.policy, SchemaPolicy::Strict.into()]),
        validate_new: own.validate_new.or(global.validate_new).or(Some(true)),
    }
}
