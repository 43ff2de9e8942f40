//! Reads and changes the registry's settings, globally or for a subject.

use std::fmt;

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::Schemas;
use super::source::{present, too_new};
use crate::error::Result;

/// Which earlier versions a new one must agree with, and in which direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Compatibility {
    /// Any schema is accepted.
    None,
    /// The new version reads the records of the latest one. This is the default.
    Backward,
    /// The latest version reads the records of the new one.
    Forward,
    /// Both backward and forward.
    Full,
    /// The new version reads the records of all versions that are not deleted.
    BackwardTransitive,
    /// All versions that are not deleted read the records of the new one.
    ForwardTransitive,
    /// Both, with all versions that are not deleted.
    FullTransitive,
}

/// How the properties of two JSON Schemas are compared: Confluent's `compatibilityPolicy`. Other formats ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Policy {
    /// An open object may have any value under a name that it does not list. This is the default.
    Strict,
    /// Optional properties may be added and removed, whether the object is open or closed.
    Lenient,
}

/// Which changes a subject, or the registry, accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Mode {
    /// All changes. This is the default.
    ReadWrite,
    /// No changes.
    ReadOnly,
    /// No changes. As the global mode, it also applies to subjects with a mode of their own.
    ReadOnlyOverride,
    /// New versions come with their ids, and are not checked for compatibility.
    Import,
}

/// What was set for a subject, or globally. `None` means not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The level of compatibility.
    pub compatibility: Option<Compatibility>,
    /// The mode.
    pub mode: Option<Mode>,
    /// Whether new versions are stored in their normalized form.
    pub normalize: Option<bool>,
    /// How the properties of JSON Schemas are compared.
    pub policy: Option<Policy>,
    /// Whether new versions are refused for the mistakes that an import accepts, such as invalid names in Avro.
    pub validate_new: Option<bool>,
}

/// The settings that apply: a subject's own, else the global ones, else the defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Effective {
    /// The level of compatibility.
    pub compatibility: Compatibility,
    /// The mode.
    pub mode: Mode,
    /// Whether new versions are stored in their normalized form.
    pub normalize: bool,
    /// How the properties of JSON Schemas are compared.
    pub policy: Policy,
    /// Whether new versions are refused for the mistakes that an import accepts, such as invalid names in Avro.
    pub validate_new: bool,
}

/// Result of [`Schemas::settings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DescribedSettings {
    /// What was set for this subject, or globally.
    pub own: Settings,
    /// What applies.
    pub effective: Effective,
}

/// Request to change settings. Those that it does not name stay as they are.
#[derive(Clone, Debug)]
#[must_use]
pub struct AlterSettings(pb::AlterSchemaSettingsRequest);

/// Result of [`Schemas::alter_settings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AlteredSettings {
    /// The own settings before the change. They equal `own` if a lost attempt of this call had made the change.
    pub previous: Settings,
    /// The own settings now.
    pub own: Settings,
    /// What applies now.
    pub effective: Effective,
}

impl Compatibility {
    /// All levels.
    pub const ALL: &'static [Self] = &[
        Self::None,
        Self::Backward,
        Self::Forward,
        Self::Full,
        Self::BackwardTransitive,
        Self::ForwardTransitive,
        Self::FullTransitive,
    ];

    /// Returns the name in Confluent's API, such as `BACKWARD_TRANSITIVE`.
    pub fn as_str(self) -> &'static str {
        self.to_pb().as_str_name().trim_start_matches("SCHEMA_COMPATIBILITY_")
    }

    /// Returns the level with this [name](Self::as_str), in upper or lower case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.as_str().eq_ignore_ascii_case(name))
    }

    pub(super) fn from_pb(number: i32) -> Result<Option<Self>> {
        match Self::ALL.iter().copied().find(|it| it.to_pb() as i32 == number) {
            None if number != 0 => Err(too_new("level of compatibility", number)),
            found => Ok(found),
        }
    }

    fn to_pb(self) -> pb::SchemaCompatibility {
        match self {
            Self::None => pb::SchemaCompatibility::None,
            Self::Backward => pb::SchemaCompatibility::Backward,
            Self::Forward => pb::SchemaCompatibility::Forward,
            Self::Full => pb::SchemaCompatibility::Full,
            Self::BackwardTransitive => pb::SchemaCompatibility::BackwardTransitive,
            Self::ForwardTransitive => pb::SchemaCompatibility::ForwardTransitive,
            Self::FullTransitive => pb::SchemaCompatibility::FullTransitive,
        }
    }
}

impl fmt::Display for Compatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Policy {
    /// All policies.
    pub const ALL: &'static [Self] = &[Self::Strict, Self::Lenient];

    /// Returns the name in Confluent's API, such as `LENIENT`.
    pub fn as_str(self) -> &'static str {
        self.to_pb().as_str_name().trim_start_matches("SCHEMA_POLICY_")
    }

    /// Returns the policy with this [name](Self::as_str), in upper or lower case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.as_str().eq_ignore_ascii_case(name))
    }

    fn from_pb(number: i32) -> Result<Option<Self>> {
        match Self::ALL.iter().copied().find(|it| it.to_pb() as i32 == number) {
            None if number != 0 => Err(too_new("policy", number)),
            found => Ok(found),
        }
    }

    fn to_pb(self) -> pb::SchemaPolicy {
        match self {
            Self::Strict => pb::SchemaPolicy::Strict,
            Self::Lenient => pb::SchemaPolicy::Lenient,
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Mode {
    /// All modes.
    pub const ALL: &'static [Self] = &[Self::ReadWrite, Self::ReadOnly, Self::ReadOnlyOverride, Self::Import];

    /// Returns the name in Confluent's API, such as `READONLY`.
    pub fn as_str(self) -> &'static str {
        self.to_pb().as_str_name().trim_start_matches("SCHEMA_MODE_")
    }

    /// Returns the mode with this [name](Self::as_str), in upper or lower case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.as_str().eq_ignore_ascii_case(name))
    }

    fn from_pb(number: i32) -> Result<Option<Self>> {
        match Self::ALL.iter().copied().find(|it| it.to_pb() as i32 == number) {
            None if number != 0 => Err(too_new("mode", number)),
            found => Ok(found),
        }
    }

    fn to_pb(self) -> pb::SchemaMode {
        match self {
            Self::ReadWrite => pb::SchemaMode::Readwrite,
            Self::ReadOnly => pb::SchemaMode::Readonly,
            Self::ReadOnlyOverride => pb::SchemaMode::ReadonlyOverride,
            Self::Import => pb::SchemaMode::Import,
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Settings {
    pub(super) fn from_pb(settings: Option<pb::SchemaSettings>) -> Result<Self> {
        let pb::SchemaSettings { compatibility, mode, normalize, policy, validate_new } = settings.unwrap_or_default();
        Ok(Self {
            compatibility: Compatibility::from_pb(compatibility)?,
            mode: Mode::from_pb(mode)?,
            normalize,
            policy: Policy::from_pb(policy)?,
            validate_new,
        })
    }
}

impl Effective {
    fn from_pb(settings: Option<pb::SchemaSettings>) -> Result<Self> {
        let Settings { compatibility, mode, normalize, policy, validate_new } = Settings::from_pb(settings)?;
        Ok(Self {
            compatibility: present(compatibility, "the level of compatibility")?,
            mode: present(mode, "the mode")?,
            normalize: normalize.unwrap_or_default(),
            policy: policy.unwrap_or(Policy::Strict),
            validate_new: validate_new.unwrap_or(true),
        })
    }
}

impl AlterSettings {
    /// Creates a request for this subject, which does not have to exist. `None` changes the global settings.
    pub fn new(subject: Option<&str>) -> Self {
        Self(pb::AlterSchemaSettingsRequest { subject: subject_or_global(subject), ..Default::default() })
    }

    /// Sets the level of compatibility. `None` removes the setting.
    pub fn compatibility(mut self, level: Option<Compatibility>) -> Self {
        self.0.reset_compatibility = level.is_none();
        self.0.set.get_or_insert_default().compatibility = level.map_or(0, |it| it.to_pb().into());
        self
    }

    /// Sets the mode. `None` removes the setting.
    pub fn mode(mut self, mode: Option<Mode>) -> Self {
        self.0.reset_mode = mode.is_none();
        self.0.set.get_or_insert_default().mode = mode.map_or(0, |it| it.to_pb().into());
        self
    }

    /// Sets whether new versions are stored in their normalized form. `None` removes the setting.
    pub fn normalize(mut self, normalize: Option<bool>) -> Self {
        self.0.reset_normalize = normalize.is_none();
        self.0.set.get_or_insert_default().normalize = normalize;
        self
    }

    /// Sets the policy. `None` removes the setting.
    pub fn policy(mut self, policy: Option<Policy>) -> Self {
        self.0.reset_policy = policy.is_none();
        self.0.set.get_or_insert_default().policy = policy.map_or(0, |it| it.to_pb().into());
        self
    }

    /// Sets [`Settings::validate_new`]. `None` removes the setting.
    pub fn validate_new(mut self, validate: Option<bool>) -> Self {
        self.0.reset_validate_new = validate.is_none();
        self.0.set.get_or_insert_default().validate_new = validate;
        self
    }

    /// Sets whether to allow the mode `IMPORT` although there are versions already.
    pub fn force(mut self, force: bool) -> Self {
        self.0.force = force;
        self
    }

    /// Sets whether to make the change whatever the mode is, so that a read-only registry can follow another one.
    pub fn import(mut self, import: bool) -> Self {
        self.0.import = import;
        self
    }

    /// Gives no new schema an id up to `id`, because another registry has given those out. Needs `alter` on the cluster.
    pub fn reserve_ids_to(mut self, id: i32) -> Self {
        self.0.reserve_ids_to = id;
        self
    }
}

impl Schemas {
    /// Returns the settings of a subject, which needs `describe-configs` on it. `None` gives the global settings.
    ///
    /// # Errors
    /// `INVALID_SUBJECT`.
    pub async fn settings(&self, subject: Option<&str>) -> Result<DescribedSettings> {
        self.settings_boxed(pb::DescribeSchemaSettingsRequest { subject: subject_or_global(subject) }).await
    }

    #[inline(never)]
    fn settings_boxed(&self, request: pb::DescribeSchemaSettingsRequest) -> BoxFuture<'_, Result<DescribedSettings>> {
        Box::pin(async move {
            let pb::DescribeSchemaSettingsResponse { own, effective } = self.coordinator.call(&request).await?;
            Ok(DescribedSettings { own: Settings::from_pb(own)?, effective: Effective::from_pb(effective)? })
        })
    }

    /// Changes settings. It may be repeated. Needs `alter-configs` on the subject, or on the cluster for the global
    /// settings. The mode `IMPORT` needs `alter` on the cluster instead.
    ///
    /// # Errors
    /// `INVALID_SUBJECT`, `SCHEMA_CHANGE_REFUSED`.
    pub async fn alter_settings(&self, request: AlterSettings) -> Result<AlteredSettings> {
        self.alter_settings_boxed(request.0).await
    }

    #[inline(never)]
    fn alter_settings_boxed(&self, request: pb::AlterSchemaSettingsRequest) -> BoxFuture<'_, Result<AlteredSettings>> {
        Box::pin(async move {
            self.coordinator.cluster().reached().await?;
            let pb::AlterSchemaSettingsResponse { previous, own, effective } = self.coordinator.call(&request).await?;
            let (previous, own) = (Settings::from_pb(previous)?, Settings::from_pb(own)?);
            Ok(AlteredSettings { previous, own, effective: Effective::from_pb(effective)? })
        })
    }
}

/// The broker would take an empty name for the global settings. It refuses the name that is sent instead.
fn subject_or_global(subject: Option<&str>) -> String {
    subject.map_or("", |name| if name.is_empty() { "\0" } else { name }).to_owned()
}
