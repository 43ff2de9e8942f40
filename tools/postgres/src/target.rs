//! Where and how to connect.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_security::{Secret, small_file};

use crate::error::Error;
use crate::parameters;

/// The parameters of libpq that are supported, each with the variable that gives its default.
const PARAMETERS: [(&str, &str); 15] = [
    ("host", "PGHOST"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("dbname", "PGDATABASE"),
    ("passfile", "PGPASSFILE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("application_name", "PGAPPNAME"),
    ("options", "PGOPTIONS"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("keepalives_idle", ""),
];

/// A database, and how to log in to it. It is shown as a URL with user, hosts and database.
#[derive(Clone)]
pub struct Target {
    /// Not empty. Of several, the first one that is no standby is used.
    pub(crate) hosts: Vec<Host>,
    user: String,
    database: String,
    password_file: Option<PathBuf>,
    /// From `PGPASSWORD`.
    password: Option<Secret>,
    pgpass: Option<PathBuf>,
    ssl_mode: Option<SslMode>,
    pub(crate) ca: Option<PathBuf>,
    /// Files with the client's certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) channel_binding: Binding,
    /// Limit for connecting and logging in, at each host.
    pub(crate) connect_timeout: Duration,
    pub(crate) keepalives_idle: Duration,
    pub(crate) application_name: Option<String>,
    pub(crate) options: Option<String>,
    pub(crate) settings: Vec<(String, String)>,
}

/// A host name, an IP address, or the folder of a Unix socket.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) port: u16,
}

/// libpq's `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// libpq's `channel_binding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binding {
    Disable,
    Prefer,
    Require,
}

impl Target {
    /// Parses a URL or a text of `key=value` pairs, as libpq does. Missing parts come from libpq's variables of the
    /// environment, such as `PGHOST`. A password in the text is refused.
    ///
    /// Unlike libpq's, the default of `sslmode` is `verify-full`, except for this machine.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::with_environment(text, &|name| std::env::var(name).ok())
    }

    pub(crate) fn with_environment(text: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let invalid = |cause: &str| Error::Settings(format!("the address of PostgreSQL is invalid: {cause}"));
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let mut given = parameters::parse(text).map_err(invalid)?;
        // After a wrong separator or an empty value, the password is part of a host or a name, which errors show.
        let has_password = |value: &String| value.to_ascii_lowercase().contains("password=");
        if given.contains_key("password") || given.values().any(has_password) {
            return Err(invalid(
                "it has a password; put that into a file and set `password_file`, or set `PGPASSWORD`",
            ));
        }
        let [
            host,
            port,
            user,
            database,
            pgpass,
            mode,
            ca,
            certificate,
            key,
            binding,
            timeout,
            name,
            options,
            role,
            idle,
        ] = PARAMETERS
            .map(|(key, name)| given.remove(key).or_else(|| if name.is_empty() { None } else { variable(name) }));
        if let Some(key) = given.keys().next() {
            let is_name = key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let (key, known) = (if is_name { key.as_str() } else { "..." }, PARAMETERS.map(|(key, _)| key).join(", "));
            return Err(invalid(&format!("the parameter `{key}` is not supported; these are: {known}")));
        }
        if role.is_some_and(|role| !["any", "primary", "read-write"].contains(&role.as_str())) {
            return Err(invalid("`target_session_attrs` must be any, primary or read-write"));
        }
        let seconds = |text: Option<String>, default| match text.map(|text| text.parse::<u16>()) {
            None | Some(Ok(0)) => Ok(Duration::from_secs(default)),
            Some(Ok(seconds)) => Ok(Duration::from_secs(seconds.into())),
            Some(Err(_)) => Err(invalid("`connect_timeout` and `keepalives_idle` are numbers of seconds")),
        };
        let user = user.or_else(|| variable("USER")).ok_or_else(|| invalid("it names no user"))?;
        Ok(Self {
            hosts: hosts(host.as_deref().unwrap_or_default(), port.as_deref().unwrap_or_default()).map_err(invalid)?,
            database: database.unwrap_or_else(|| user.clone()),
            user,
            password_file: None,
            password: variable("PGPASSWORD").map(Secret::new),
            pgpass: pgpass.map(PathBuf::from).or_else(|| variable("HOME").map(|home| Path::new(&home).join(".pgpass"))),
            ssl_mode: match mode.as_deref() {
                _ if ca.as_deref() == Some("system") => Some(SslMode::VerifyFull),
                None => None,
                Some("disable") => Some(SslMode::Disable),
                Some("allow" | "prefer") => Some(SslMode::Prefer),
                Some("require") => Some(SslMode::Require),
                Some("verify-ca") => Some(SslMode::VerifyCa),
                Some("verify-full") => Some(SslMode::VerifyFull),
                Some(_) => return Err(invalid("`sslmode` must be disable, prefer, require, verify-ca or verify-full")),
            },
            ca: ca.filter(|ca| ca != "system").map(PathBuf::from),
            identity: match (certificate, key) {
                (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
                (None, None) => None,
                _ => return Err(invalid("`sslcert` and `sslkey` need each other")),
            },
            channel_binding: match binding.as_deref() {
                Some("disable") => Binding::Disable,
                None | Some("prefer") => Binding::Prefer,
                Some("require") => Binding::Require,
                Some(_) => return Err(invalid("`channel_binding` must be disable, prefer or require")),
            },
            connect_timeout: seconds(timeout, 20)?,
            keepalives_idle: seconds(idle, 30)?,
            application_name: name,
            options,
            settings: Vec::new(),
        })
    }

    /// Names the file with the password. It is read at each login, so the password can change.
    #[must_use]
    pub fn password_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.password_file = Some(path.into());
        self
    }

    /// Names the file with the CAs that are trusted instead of the system's.
    #[must_use]
    pub fn ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca = Some(path.into());
        self
    }

    /// Sets the name that `pg_stat_activity` shows, unless the URL has one.
    #[must_use]
    pub fn application_name(mut self, name: &str) -> Self {
        self.application_name.get_or_insert_with(|| name.to_owned());
        self
    }

    /// Adds a setting for each session. A server that is too old to have it goes without.
    #[must_use]
    pub fn setting(mut self, name: &str, value: &str) -> Self {
        self.settings.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Returns the role that logs in.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the name of the database.
    pub fn database(&self) -> &str {
        &self.database
    }

    pub(crate) fn ssl_mode(&self, host: &Host) -> SslMode {
        match (self.ssl_mode, &self.ca) {
            _ if host.is_socket() => SslMode::Disable,
            // A CA file is never ignored.
            (Some(SslMode::Prefer | SslMode::Require), Some(_)) => SslMode::VerifyCa,
            (Some(mode), _) => mode,
            (None, None) if host.is_loopback() => SslMode::Prefer,
            (None, _) => SslMode::VerifyFull,
        }
    }

    /// Returns the password from the first source that has one: the file, `PGPASSWORD`, and `.pgpass`.
    pub(crate) fn password(&self, host: &Host) -> Result<Secret, Error> {
        if let Some(path) = &self.password_file {
            let unreadable =
                |error| Error::Settings(format!("cannot read the password in {}: {error}", path.display()));
            return Secret::read(path).map_err(unreadable);
        }
        let from_pgpass = || {
            let file = small_file::read(self.pgpass.as_ref()?).ok()?;
            let name = if host.is_socket() { "localhost" } else { &host.name };
            let wanted = [name, &host.port.to_string(), &self.database, &self.user];
            parameters::password_in(&String::from_utf8_lossy(&file), wanted).map(Secret::new)
        };
        self.password.clone().or_else(from_pgpass).ok_or_else(|| {
            Error::Settings(format!("{self} asks for a password; set `password_file`, or the variable `PGPASSWORD`"))
        })
    }
}

/// Pairs the lists of hosts and ports. A single port applies to all hosts.
fn hosts(names: &str, ports: &str) -> Result<Vec<Host>, &'static str> {
    let ports: Vec<&str> = ports.split(',').collect();
    if ports.len() > 1 && ports.len() != names.split(',').count() {
        return Err("it has other numbers of hosts and ports");
    }
    let host = |(name, port): (&str, &&str)| {
        let port = if port.is_empty() { 5432 } else { port.parse().map_err(|_| "a port is no number up to 65535")? };
        Ok(Host { name: if name.is_empty() { "localhost" } else { name }.to_owned(), port })
    };
    names.split(',').zip(ports.iter().cycle()).map(host).collect()
}

impl Host {
    pub(crate) fn is_socket(&self) -> bool {
        self.name.starts_with('/')
    }

    fn is_loopback(&self) -> bool {
        self.name.eq_ignore_ascii_case("localhost") || self.name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, port } = self;
        if name.contains(':') { write!(f, "[{name}]:{port}") } else { write!(f, "{name}:{port}") }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts: Vec<String> = self.hosts.iter().map(Host::to_string).collect();
        write!(f, "postgresql://{}@{}/{}", self.user, hosts.join(","), self.database)
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Target, Error> {
        Target::with_environment(text, &|name| (name == "PGUSER").then(|| "app".to_owned()))
    }

    #[test]
    fn certificate_is_verified_unless_the_host_is_this_machine_or_the_url_says_so() {
        for (text, wanted) in [
            ("postgresql://db.example/shop", SslMode::VerifyFull),
            ("postgresql://[::1]/shop", SslMode::Prefer),
            ("postgresql://localhost?sslrootcert=ca.pem", SslMode::VerifyFull),
            ("postgresql://db.example?sslmode=require", SslMode::Require),
            ("postgresql://db.example?sslmode=require&sslrootcert=ca.pem", SslMode::VerifyCa),
            ("postgresql://%2Frun%2Fpostgresql/shop", SslMode::Disable),
        ] {
            let target = parse(text).unwrap();
            assert_eq!(target.ssl_mode(&target.hosts[0]), wanted, "{text}");
        }
    }

    #[test]
    fn password_in_the_address_is_refused_and_not_shown() {
        for text in [
            "postgresql://app:sesame@db/shop",
            "postgresql://app:se/s@me@db/shop",
            "postgresql://app:sesame?x=y@db/shop",
            "postgresql://db?password=sesame",
            "host=db password=sesame",
            "host=db;user=app;Password=sesame",
            "host=db user= password=sesame",
            "postgresql://db/shop&password=sesame",
            "jdbc:postgresql://db?password=sesame",
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(!error.contains("sesame") && !error.contains("se/s"), "{error}");
        }
        assert_eq!(parse("host=a,b port=1").unwrap().to_string(), "postgresql://app@a:1,b:1/app");
    }
}
