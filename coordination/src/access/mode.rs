//! The values of the cluster setting `security.access`.

use std::fmt;

/// How strictly brokers check the permissions of clients: not at all, only recording violations, or denying requests. A
/// greater value is stricter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mode {
    /// Permissions are not checked.
    #[default]
    Open,
    /// Every request is allowed, but requests for which the client lacks a permission are recorded.
    Observe,
    /// Requests that lack a permission are denied.
    Enforce,
}

impl Mode {
    pub const ALL: [Self; 3] = [Self::Open, Self::Observe, Self::Enforce];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Observe => "observe",
            Self::Enforce => "enforce",
        }
    }

    /// Parses the name of an access control mode. Returns `None` if the name is unknown.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == name)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
