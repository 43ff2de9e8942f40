//! Reads and writes the file of profiles. Comments and unknown keys are kept, because users edit the file by hand and
//! later versions may add keys. Every unknown key is reported.

use super::span_text;
use crate::command_line::{paths, spelling};
use crate::connect::credentials::Credentials;
use crate::connect::registry::OtherRegistry;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::values::moment;
use flowstone_security::small_file;
use std::ffi::OsString;
use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use toml_edit::{DocumentMut, Item, Table, TableLike, value};

const CURRENT: &str = "current";
const PROFILES: &str = "profiles";
/// Key in the profiles file that marks a profile as created by `flowstone dev --secure`. That command may replace and
/// delete such a profile.
const OF_DEV: &str = "created_by_dev";
/// Keys that a user may write in a profile.
const KEYS: [&str; 14] = [
    "server",
    "timeout",
    "ca",
    "tls",
    "user",
    "password_file",
    "cert",
    "key",
    "token_file",
    "registry",
    "registry_user",
    "registry_password_file",
    "registry_token_file",
    "registry_ca",
];

#[derive(Clone, Debug, Default)]
pub(super) struct Profile {
    /// Value for `--server`, if the profile sets it.
    pub(super) server: Option<String>,
    /// Time for which a command keeps trying before it gives up (the default for `--timeout`). `None` if the profile
    /// does not set it.
    pub(super) timeout: Option<Duration>,
    /// Settings for TLS and login. They never contain a password.
    pub(super) credentials: Credentials,
    /// The schema registry that is used instead of the cluster's.
    pub(super) registry: OtherRegistry,
    /// Whether `flowstone dev --secure` created the profile.
    pub(super) is_of_dev: bool,
    /// Keys in the profile that this version of `flowstone` does not recognize.
    pub(super) other_keys: Vec<String>,
}

/// All profiles of a user, as stored in one file.
#[derive(Debug)]
pub(super) struct Profiles {
    pub(super) path: PathBuf,
    document: DocumentMut,
}

impl Profiles {
    /// Reads the user's profiles file, and warns of its unknown keys. If the file does not exist, there are no
    /// profiles.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub(super) fn open() -> Outcome<Self> {
        Self::open_quietly().inspect(Self::warn_of_unknown_keys)
    }

    /// Reads the file like [`Self::open`], but prints nothing.
    pub(super) fn open_quietly() -> Outcome<Self> {
        let path = path(std::env::var_os("XDG_CONFIG_HOME"), std::env::home_dir()).ok_or_else(|| {
            Failure::usage("there is no folder for profiles: neither XDG_CONFIG_HOME nor HOME names one")
        })?;
        match small_file::read(&path) {
            Ok(bytes) => Self::parse(path, bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self { path, document: DocumentMut::new() }),
            Err(error) => Err(Failure::failed(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Reads the profiles file, or returns `None` if it is missing or unreadable, as for an account without a home
    /// directory. Used when no profile was explicitly selected.
    pub(super) fn open_if_readable() -> Outcome<Option<Self>> {
        let Some(path) = path(std::env::var_os("XDG_CONFIG_HOME"), std::env::home_dir()) else { return Ok(None) };
        match small_file::read(&path) {
            Ok(bytes) => Self::parse(path, bytes).inspect(Self::warn_of_unknown_keys).map(Some),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(error) => {
                say(format_args!("no profile is used: cannot read {}: {error}", path.display()));
                Ok(None)
            }
        }
    }

    /// Parses the content of the profiles file.
    pub(super) fn parse(path: PathBuf, bytes: Vec<u8>) -> Outcome<Self> {
        let broken = |problem: &str| {
            Failure::usage(format!(
                "{}: {problem}; correct the file, or name the cluster with --server",
                path.display()
            ))
        };
        let text = flowstone_basics::text::decode(&bytes).map_err(|error| broken(&error.to_string()))?;
        let document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| {
            let line = error.span().map_or(1, |span| text[..span.start.min(text.len())].split('\n').count());
            broken(&format!("line {line} is not TOML: {}", error.message().replace('\n', ", ")))
        })?;
        let profiles = Self { path: path.clone(), document };
        profiles.check().map_err(|problem| broken(&problem))?;
        Ok(profiles)
    }

    /// Checks the types of the values of all known keys.
    fn check(&self) -> Result<(), String> {
        if self.document.get(CURRENT).is_some_and(|current| !current.is_str()) {
            return Err("`current` is not a name in quotes".to_owned());
        }
        if self.document.get(PROFILES).is_some_and(|profiles| !profiles.is_table_like()) {
            return Err("`profiles` is not a table; write `[profiles.NAME]`".to_owned());
        }
        self.names().iter().try_for_each(|name| self.read(name).map(drop))
    }

    /// Prints a warning for each unknown key. Values are not printed, because they may be secrets.
    fn warn_of_unknown_keys(&self) {
        let warn = |key: &str, advice: String| {
            say(format_args!(
                "warning: {}: the key `{key}` is unknown and has no effect; {advice}",
                self.path.display()
            ));
        };
        for key in self.other_keys() {
            warn(key, advice_outside_profiles(key));
        }
        for name in self.names() {
            for key in self.get(&name).map(|profile| profile.other_keys).unwrap_or_default() {
                warn(&format!("profiles.{name}.{key}"), advice_in_profile(&key));
            }
        }
    }

    /// Returns the unknown keys that are outside of all profiles.
    fn other_keys(&self) -> impl Iterator<Item = &str> {
        self.document.iter().map(|(key, _)| key).filter(|key| ![CURRENT, PROFILES].contains(key))
    }

    /// Returns an unknown key with which the user may have meant to choose the default cluster: any unknown key outside
    /// of the profiles, or a `current` that was written below a profile's heading.
    pub(super) fn misplaced_choice(&self) -> Option<String> {
        let in_profile = |name: String| {
            let keys = self.get(&name).ok()?.other_keys;
            let key = keys.iter().find(|key| spelling::closest(key, [CURRENT]).is_some())?;
            Some(format!("profiles.{name}.{key}"))
        };
        self.other_keys().next().map(str::to_owned).or_else(|| self.names().into_iter().find_map(in_profile))
    }

    fn table(&self) -> Option<&dyn TableLike> {
        self.document.get(PROFILES)?.as_table_like()
    }

    /// Returns the names of all profiles in alphabetical order.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names: Vec<String> =
            self.table().into_iter().flat_map(|table| table.iter()).map(|(name, _)| name.to_owned()).collect();
        names.sort();
        names
    }

    /// Returns the name of the default profile, without checking that such a profile exists.
    pub(super) fn current(&self) -> Option<&str> {
        self.document.get(CURRENT)?.as_str()
    }

    /// Returns the profile with this name.
    ///
    /// # Errors
    /// Fails if there is no profile with this name.
    pub(super) fn get(&self, name: &str) -> Outcome<Profile> {
        match self.read(name) {
            Ok(Some(profile)) => Ok(profile),
            Ok(None) => {
                let names = self.names();
                let there = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                let path = self.path.display();
                Err(Failure::new(
                    Exit::NotFound,
                    format!("there is no profile {name} in {path}; existing profiles: {there}"),
                ))
            }
            Err(problem) => Err(Failure::usage(format!("{}: {problem}", self.path.display()))),
        }
    }

    fn read(&self, name: &str) -> Result<Option<Profile>, String> {
        let Some(item) = self.table().and_then(|table| table.get(name)) else { return Ok(None) };
        let table = item.as_table_like().ok_or_else(|| format!("`profiles.{name}` is not a table"))?;
        let mut profile = Profile::default();
        for (key, item) in table.iter() {
            let text = || item.as_str().ok_or_else(|| format!("`profiles.{name}.{key}` is not text in quotes"));
            let path = || text().map(|text| Some(self.resolve(Path::new(text))));
            let switch = || item.as_bool().ok_or_else(|| format!("`profiles.{name}.{key}` is not true or false"));
            let credentials = &mut profile.credentials;
            match key {
                "ca" => credentials.ca = path()?,
                "tls" => credentials.tls = switch()?,
                "user" => credentials.user = Some(text()?.to_owned()),
                "password_file" => credentials.password_file = path()?,
                "cert" => credentials.cert = path()?,
                "key" => credentials.key = path()?,
                "token_file" => credentials.token_file = path()?,
                "registry" => profile.registry.registry = Some(text()?.to_owned()),
                "registry_user" => profile.registry.registry_user = Some(text()?.to_owned()),
                "registry_password_file" => profile.registry.registry_password_file = path()?,
                "registry_token_file" => profile.registry.registry_token_file = path()?,
                "registry_ca" => profile.registry.registry_ca = path()?,
                OF_DEV => profile.is_of_dev = switch()?,
                "server" => profile.server = Some(text()?.to_owned()),
                "timeout" => {
                    let span = moment::parse_span(text()?);
                    profile.timeout = Some(span.map_err(|problem| format!("`profiles.{name}.{key}`: {problem}"))?);
                }
                _ => profile.other_keys.push(key.to_owned()),
            }
        }
        Ok(Some(profile))
    }

    /// Returns the file that a path in a profile names. A relative path starts at the folder of the profiles file, and
    /// `~` is the home directory.
    fn resolve(&self, path: &Path) -> PathBuf {
        let beside = self.path.parent().unwrap_or(Path::new("/")).join(path);
        match paths::expand(path) {
            Ok(expanded) if expanded.is_absolute() && !beside.exists() => expanded,
            _ => beside,
        }
    }

    /// Sets the given values in a profile. Values that are `None` stay unchanged. Creates the profile if it does not
    /// exist.
    pub(super) fn set(&mut self, name: &str, server: Option<&str>, timeout: Option<Duration>) {
        let profiles = self.document.entry(PROFILES).or_insert_with(|| {
            let mut table = Table::new();
            // The heading `[profiles.prod]` is enough, so `[profiles]` is not written.
            table.set_implicit(true);
            Item::Table(table)
        });
        let Some(profiles) = profiles.as_table_like_mut() else { return };
        if !profiles.contains_key(name) {
            profiles.insert(name, Item::Table(Table::new()));
        }
        let Some(profile) = profiles.get_mut(name).and_then(Item::as_table_like_mut) else { return };
        if let Some(server) = server {
            put(profile, "server", server);
        }
        if let Some(timeout) = timeout {
            put(profile, "timeout", &span_text(timeout));
        }
    }

    /// Replaces the TLS and login settings of an existing profile. `is_of_dev` marks the profile as created by
    /// `flowstone dev --secure`. Stores absolute paths, and never stores a password.
    ///
    /// # Errors
    /// Fails if a path cannot be made absolute, or is not UTF-8.
    pub(super) fn set_credentials(&mut self, name: &str, credentials: &Credentials, is_of_dev: bool) -> Outcome {
        let profile = self.document.get_mut(PROFILES).and_then(|profiles| profiles.get_mut(name));
        let Some(profile) = profile.and_then(Item::as_table_like_mut) else { return Ok(()) };
        let mut texts = vec![("user".to_owned(), credentials.user.clone())];
        for (flag, path) in credentials.paths() {
            texts.push((flag.replace('-', "_"), path.map(absolute).transpose()?));
        }
        for (key, text) in texts {
            match text {
                Some(text) => put(profile, &key, &text),
                None => drop(profile.remove(&key)),
            }
        }
        for (key, is_on) in [("tls", credentials.tls), (OF_DEV, is_of_dev)] {
            if !is_on {
                profile.remove(key);
            } else if profile.get(key).and_then(Item::as_bool) != Some(true) {
                profile.insert(key, value(true));
            }
        }
        Ok(())
    }

    /// Replaces the other registry of an existing profile. An empty URL removes it.
    ///
    /// # Errors
    /// Fails if a path cannot be made absolute, or is not UTF-8.
    pub(super) fn set_registry(&mut self, name: &str, registry: &OtherRegistry) -> Outcome {
        let profile = self.document.get_mut(PROFILES).and_then(|profiles| profiles.get_mut(name));
        let Some(profile) = profile.and_then(Item::as_table_like_mut) else { return Ok(()) };
        let mut texts =
            vec![("registry", registry.registry.clone()), ("registry_user", registry.registry_user.clone())];
        for (key, path) in registry.paths() {
            texts.push((key, path.map(|path| absolute(path)).transpose()?));
        }
        for (key, text) in texts {
            match text.filter(|text| !text.is_empty()) {
                Some(text) => put(profile, key, &text),
                None => drop(profile.remove(key)),
            }
        }
        Ok(())
    }

    pub(super) fn set_current(&mut self, name: &str) {
        put(self.document.as_table_mut(), CURRENT, name);
    }

    pub(super) fn remove(&mut self, name: &str) {
        if let Some(profiles) = self.document.get_mut(PROFILES).and_then(Item::as_table_like_mut) {
            profiles.remove(name);
        }
        if self.current() == Some(name) {
            self.document.remove(CURRENT);
        }
    }

    /// Writes the profiles file atomically. The file is readable only by its owner.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(super) fn save(&self) -> Outcome {
        let written = || -> io::Result<()> {
            // If the path is a symbolic link into a different directory, the link stays.
            let path = std::fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
            let folder = path.parent().unwrap_or(Path::new("/"));
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            // The temporary file is created with permissions for its owner only.
            let mut file = tempfile::NamedTempFile::new_in(folder)?;
            file.write_all(self.document.to_string().as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            Ok(())
        };
        written().map_err(|error| Failure::failed(format!("cannot write {}: {error}", self.path.display())))
    }
}

/// Returns what to do about an unknown key in a profile.
fn advice_in_profile(key: &str) -> String {
    match spelling::closest(key, KEYS.into_iter().chain([CURRENT])) {
        Some(CURRENT) => format!("`{CURRENT}` belongs above the first `[profiles.NAME]`"),
        Some(known) => format!("did you mean `{known}`?"),
        None => format!("a profile has the keys {}", KEYS.join(", ")),
    }
}

/// Returns what to do about an unknown key outside of all profiles.
fn advice_outside_profiles(key: &str) -> String {
    match spelling::closest(key, [CURRENT, PROFILES]) {
        Some(known) => format!("did you mean `{known}`?"),
        None => format!("the file has only `{CURRENT} = \"NAME\"` and sections `[profiles.NAME]`"),
    }
}

/// Makes `path` absolute and returns it as a string, so that a profile that stores it works from any working directory.
pub(super) fn absolute(path: &Path) -> Outcome<String> {
    let refused = |why: String| Failure::usage(format!("cannot store the path {}: {why}", path.display()));
    let absolute = std::path::absolute(path).map_err(|error| refused(error.to_string()))?;
    absolute.into_os_string().into_string().map_err(|_| refused("it is not UTF-8".to_owned()))
}

/// Sets `key` to `text` in a TOML table, preserving the surrounding comments.
fn put(table: &mut dyn TableLike, key: &str, text: &str) {
    match table.get_mut(key).and_then(Item::as_value_mut) {
        Some(old) => {
            let decor = old.decor().clone();
            *old = text.into();
            *old.decor_mut() = decor;
        }
        None => drop(table.insert(key, value(text))),
    }
}

/// Returns the path of `flowstone/profiles.toml` in the user's configuration directory. That directory is `config_home`
/// (the value of `XDG_CONFIG_HOME`), or else `.config` in `home`. An argument that is a relative path is ignored, as
/// the XDG specification requires.
fn path(config_home: Option<OsString>, home: Option<PathBuf>) -> Option<PathBuf> {
    let config = config_home.map(PathBuf::from).filter(|folder| folder.is_absolute());
    let config = config.or_else(|| home.filter(|home| home.is_absolute()).map(|home| home.join(".config")));
    config.map(|folder| folder.join("flowstone/profiles.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: impl Into<Vec<u8>>) -> Outcome<Profiles> {
        Profiles::parse("/p.toml".into(), text.into())
    }

    const TWO: &str = "# mine\ncurrent = \"prod\" # for now\n\n[profiles.prod] # the large one\nserver = \"a:1,b:1\"\ntimeout = \"30s\"\n\
                       token = \"secret\"\n\n[profiles.test]\nserver = \"c:1\"\n";

    #[test]
    fn path_follows_xdg_and_ignores_relative_folder() {
        for (config, home, expected) in [
            (Some("/c"), Some("/h"), Some("/c/flowstone/profiles.toml")),
            (Some("relative"), Some("/h"), Some("/h/.config/flowstone/profiles.toml")),
            (Some(""), Some("/h"), Some("/h/.config/flowstone/profiles.toml")),
            (None, None, None),
        ] {
            assert_eq!(path(config.map(Into::into), home.map(Into::into)), expected.map(PathBuf::from));
        }
    }

    #[test]
    fn crlf_and_byte_order_mark_are_accepted() {
        for text in [TWO.to_owned(), TWO.replace('\n', "\r\n"), format!("\u{feff}{TWO}")] {
            let profiles = read(text).expect("a file");
            assert_eq!(profiles.names(), ["prod", "test"]);
            assert_eq!(profiles.current(), Some("prod"));
            let prod = profiles.get("prod").expect("a profile");
            assert_eq!((prod.server.as_deref(), prod.timeout), (Some("a:1,b:1"), Some(Duration::from_secs(30))));
            assert_eq!(prod.other_keys, ["token"]);
        }
        for empty in ["", "\n", "\u{feff}", "# nothing\n"] {
            assert_eq!(read(empty).expect("a file").names(), [""; 0]);
        }
    }

    #[test]
    fn broken_file_is_refused_with_line_and_cause() {
        let utf16: Vec<u8> = "a = 1".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, says) in [
            (utf16, "UTF-16"),
            (b"a = 1\nb = \"\xe4\"".to_vec(), "line 2 is not UTF-8"),
            (b"[profiles.prod]\nserver = a:1\n".to_vec(), "line 2 is not TOML"),
            (b"[profiles.prod]\nserver = 7070\n".to_vec(), "`profiles.prod.server` is not text"),
            (b"[profiles.prod]\ntimeout = \"soon\"\n".to_vec(), "`soon` is not a span"),
            (b"profiles = 1\n".to_vec(), "`profiles` is not a table"),
            (b"current = 1\n".to_vec(), "`current`"),
        ] {
            match read(bytes) {
                Err(Failure::Error { exit: Exit::Usage, message }) => {
                    assert!(message.contains(says) && message.starts_with("/p.toml: "), "{says}: {message}");
                }
                other => panic!("{says}: {other:?}"),
            }
        }
    }

    #[test]
    fn change_keeps_comments_and_unknown_keys() {
        let mut profiles = read(TWO).expect("a file");
        profiles.set("prod", Some("z:1"), None);
        profiles.set("new", Some("n:1"), Some(Duration::from_millis(1500)));
        profiles.remove("test");
        profiles.set_current("new");
        let text = profiles.document.to_string();
        let expected = "# mine\ncurrent = \"new\" # for now\n\n[profiles.prod] # the large one\nserver = \"z:1\"\ntimeout = \"30s\"\n\
                        token = \"secret\"\n\n[profiles.new]\nserver = \"n:1\"\ntimeout = \"1500ms\"\n";
        assert_eq!(text, expected);
        profiles.remove("new");
        assert_eq!(profiles.current(), None);
    }

    #[test]
    fn first_profile_creates_minimal_file() {
        let mut profiles = read("").expect("a file");
        profiles.set("prod", Some("a:1"), None);
        assert_eq!(profiles.document.to_string(), "[profiles.prod]\nserver = \"a:1\"\n");
    }
}
