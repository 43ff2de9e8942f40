//! Chooses the schema registry with which a command decodes and encodes records: the cluster's, or another one.

use crate::failure::{Exit, Failure, Outcome};
use clap::Args;
use flowstone_broker::config::expand_home;
use flowstone_client::{Client, Secret};
use flowstone_registry::{Error, ErrorKind, Registry, Remote};
use std::path::PathBuf;
use std::time::Duration;

const HEADING: &str = "Another schema registry";

/// The URL and login of another registry, from one source: the command line, the environment or a profile.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct OtherRegistry {
    /// Take schemas from the registry at this URL, and not from the cluster [env: FLOWSTONE_REGISTRY]
    #[arg(long, value_name = "URL", help_heading = HEADING)]
    pub(crate) registry: Option<String>,

    /// Log in there as this user [env: FLOWSTONE_REGISTRY_USER]
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub(crate) registry_user: Option<String>,

    /// File with that user's password [env: FLOWSTONE_REGISTRY_PASSWORD_FILE, or the password itself in
    /// FLOWSTONE_REGISTRY_PASSWORD]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub(crate) registry_password_file: Option<PathBuf>,

    /// Log in there with the bearer token in this file [env: FLOWSTONE_REGISTRY_TOKEN_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "registry_user", help_heading = HEADING)]
    pub(crate) registry_token_file: Option<PathBuf>,

    /// Trust the certificate authorities in this PEM file there, and not the system's [env: FLOWSTONE_REGISTRY_CA]
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub(crate) registry_ca: Option<PathBuf>,

    #[arg(skip)]
    pub(crate) registry_password: Option<Secret>,
}

impl OtherRegistry {
    /// Reads the settings from the environment. An empty variable counts as not set.
    pub(crate) fn of_variables() -> Self {
        let set = |name: &str| std::env::var_os(format!("FLOWSTONE_REGISTRY{name}")).filter(|value| !value.is_empty());
        let text = |name: &str| set(name).map(|value| value.to_string_lossy().into_owned());
        Self {
            registry: text(""),
            registry_user: text("_USER"),
            registry_password_file: set("_PASSWORD_FILE").map(PathBuf::from),
            registry_token_file: set("_TOKEN_FILE").map(PathBuf::from),
            registry_ca: set("_CA").map(PathBuf::from),
            registry_password: text("_PASSWORD").map(Secret::new),
        }
    }

    /// Fills in what is missing from `weaker`. A login never goes to another URL, nor a password to another user.
    pub(crate) fn or(mut self, weaker: Self) -> Self {
        if self.registry.is_some() && weaker.registry.is_some() && self.registry != weaker.registry {
            return self;
        }
        if self.registry_user.is_none() && self.registry_token_file.is_none() {
            (self.registry_user, self.registry_token_file) = (weaker.registry_user.clone(), weaker.registry_token_file);
        }
        let has_password = self.registry_password_file.is_some() || self.registry_password.is_some();
        if !has_password && (weaker.registry_user.is_none() || weaker.registry_user == self.registry_user) {
            self.registry_password_file = weaker.registry_password_file;
            self.registry_password = weaker.registry_password;
        }
        self.registry = self.registry.or(weaker.registry);
        self.registry_ca = self.registry_ca.or(weaker.registry_ca);
        self
    }

    /// Returns the settings that are paths, with their keys in a profile.
    pub(crate) fn paths(&self) -> [(&'static str, Option<&PathBuf>); 3] {
        [
            ("registry_password_file", self.registry_password_file.as_ref()),
            ("registry_token_file", self.registry_token_file.as_ref()),
            ("registry_ca", self.registry_ca.as_ref()),
        ]
    }

    /// Returns whether anything but the URL is set.
    pub(crate) fn has_login(&self) -> bool {
        self.registry_user.is_some() || self.paths().iter().any(|(_, path)| path.is_some())
    }

    /// Returns the registry for a command with these flags. `weaker` comes from its environment and its profile.
    pub(crate) fn open(&self, weaker: &Self, timeout: Duration, client: &Client) -> Outcome<Registry> {
        Ok(self.chosen(weaker, timeout)?.map_or_else(|| Registry::of(client), Registry::remote))
    }

    /// Like [`Self::open`]. Returns `None` for the cluster's own registry.
    pub(crate) fn chosen(&self, weaker: &Self, timeout: Duration) -> Outcome<Option<Remote>> {
        let remote = self.clone().or(weaker.clone()).remote()?;
        if remote.is_none() && self.has_login() {
            return Err(Failure::usage("the login of another registry needs --registry URL"));
        }
        Ok(remote.map(|remote| remote.timeout(timeout)))
    }

    /// Returns `None` without a URL. An empty one chooses the cluster's registry, whatever a weaker source names.
    pub(crate) fn remote(self) -> Outcome<Option<Remote>> {
        let Some(url) = self.registry.filter(|url| !url.is_empty()) else { return Ok(None) };
        let mut remote = Remote::new(&url)?;
        let expand = |path: PathBuf| {
            expand_home(&path).map_err(|why| Failure::usage(format!("cannot use {}: {why}", path.display())))
        };
        if let Some(path) = self.registry_ca {
            remote = remote.ca_file(&expand(path)?)?;
        }
        let secret = |path: Option<PathBuf>| path.map(|path| expand(path).map(Secret::file)).transpose();
        let password = secret(self.registry_password_file)?.or(self.registry_password);
        match (self.registry_user, password, secret(self.registry_token_file)?) {
            (Some(_), _, Some(_)) => Err(Failure::usage("the registry has both a user and a token file; choose one")),
            (Some(user), Some(password), None) => Ok(Some(remote.password(user, password))),
            (None, _, Some(token)) => Ok(Some(remote.token(token))),
            (None, None, None) => Ok(Some(remote)),
            _ => Err(Failure::usage("the registry's login needs both a user and a password file")),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error.kind() {
            ErrorKind::Unknown => Exit::NotFound,
            ErrorKind::Denied => Exit::Denied,
            ErrorKind::Unreachable => Exit::Unreachable,
            ErrorKind::InvalidSettings => Exit::Usage,
            _ => Exit::Failed,
        };
        Failure::new(exit, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_stays_with_its_url_and_its_user() {
        let of = |url: Option<&str>, user: Option<&str>| OtherRegistry {
            registry: url.map(str::to_owned),
            registry_user: user.map(str::to_owned),
            ..OtherRegistry::default()
        };
        let stored = OtherRegistry { registry_password_file: Some("p".into()), ..of(Some("a"), Some("ann")) };
        for (typed, expected) in [
            (of(None, None), ("a", Some("ann"), true)),
            (of(Some("a"), None), ("a", Some("ann"), true)),
            (of(Some("b"), None), ("b", None, false)),
            (of(None, Some("bob")), ("a", Some("bob"), false)),
        ] {
            let both = typed.or(stored.clone());
            let url = both.registry.as_deref().unwrap_or_default();
            assert_eq!((url, both.registry_user.as_deref(), both.registry_password_file.is_some()), expected);
        }
    }
}
