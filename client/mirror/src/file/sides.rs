//! Reads the tables `from` and `to`: addresses, TLS and logins.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_client::internal::{ServerAddress, TlsFiles, passwords};
use flowstone_client::{Client, ClientBuilder, Secret, Tls};
use flowstone_security::scram::Hash;

use super::table::Table;
use crate::source::{Login, Mechanism, SourceSettings};

const SOURCE_KEYS: &[&str] = &["kafka", "tls", "ca", "certificate", "key", "user", "password_file", "mechanism"];
const DESTINATION_KEYS: &[&str] =
    &["server", "tls", "ca", "certificate", "key", "user", "password_file", "mechanism", "token_file"];
const TLS_FILES: [&str; 3] = ["ca", "certificate", "key"];

/// The table `to` of a copier's file.
#[derive(Clone, Debug)]
pub struct Destination {
    server: String,
    tls: Option<Tls>,
    login: Option<flowstone_client::Login>,
}

impl Destination {
    /// Returns the addresses, separated by commas.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Returns the settings of a client, with TLS and the login.
    pub fn client(&self) -> ClientBuilder {
        let mut client = Client::builder(&self.server);
        if let Some(tls) = &self.tls {
            client = client.tls(tls.clone());
        }
        if let Some(login) = &self.login {
            client = client.login(login.clone());
        }
        client
    }
}

/// Reads `from`. `outer` are the keys of the top level.
pub(super) fn source(from: &Table<'_>, folder: &Path, outer: &[&str]) -> Option<SourceSettings> {
    from.allow(SOURCE_KEYS, outer);
    from.require("kafka", "kafka = \"127.0.0.1:9092\"");
    let tls = tls(from, folder).map(|(_, files)| Arc::new(files));
    let login = user(from, folder).map(|(user, password, mechanism)| Arc::new(Login::new(user, password, mechanism)));
    let plain = SourceSettings::plain(&addresses(from, "kafka")?);
    let mut settings = plain.map_or_else(|why| from.wrong("kafka", why), Some)?;
    (settings.tls, settings.login) = (tls, login);
    if !wants_tls(from)
        && let Err(why) = settings.bootstrap.iter().try_for_each(|address| settings.check_private(address))
    {
        return from.wrong("mechanism", why);
    }
    Some(settings)
}

/// Reads `to`. `outer` are the keys of the top level.
pub(super) fn destination(to: &Table<'_>, folder: &Path, outer: &[&str]) -> Option<Destination> {
    to.allow(DESTINATION_KEYS, outer);
    to.require("server", "server = \"127.0.0.1:7070\"");
    let tls = tls(to, folder).map(|(tls, _)| tls);
    let password = user(to, folder).and_then(|(user, password, mechanism)| match mechanism {
        Mechanism::Scram(Hash::Sha256) => Some(flowstone_client::Login::password(user, password)),
        Mechanism::Scram(Hash::Sha512) => Some(flowstone_client::Login::password(user, password).scram_sha_512()),
        Mechanism::Plain => to.wrong("mechanism", "the destination takes SCRAM; remove the key".to_owned()),
    });
    let token = to.text("token_file", |path| secret(folder, path)).map(flowstone_client::Login::token);
    if to.has("token_file") && to.has("user") {
        to.note("token_file", "`token_file` and `user` are two logins; remove one");
    }
    let login = password.or(token);
    let mut server = addresses(to, "server")?;
    let list = ServerAddress::parse_list(&server).map_or_else(|why| to.wrong("server", why.message().into()), Some)?;
    if let Some(socket) = list[0].socket_path() {
        server = format!("unix:{}", resolve(folder, socket).display());
    } else if let Some(far) = list.iter().find(|address| !address.is_loopback() && login.is_some() && !wants_tls(to)) {
        return to.wrong("server", format!("a login at {far} needs TLS; set `ca` or `tls = true`"));
    }
    Some(Destination { server, tls, login })
}

/// Returns the addresses in a text or a list, separated by commas.
fn addresses(side: &Table<'_>, key: &str) -> Option<String> {
    let check = |text: &str| match text.contains('@') && !text.starts_with("unix:") {
        true => Err("an address takes no login; use `user` and `password_file`".to_owned()),
        false => Ok(text.trim().to_owned()),
    };
    side.list(key, check).map(|addresses| addresses.join(","))
}

fn wants_tls(side: &Table<'_>) -> bool {
    TLS_FILES.iter().any(|key| side.has(key)) || side.is_true("tls")
}

/// Returns the TLS settings with the content of their files; `None` without TLS, or after a mistake.
fn tls(side: &Table<'_>, folder: &Path) -> Option<(Tls, TlsFiles)> {
    let paths = TLS_FILES.map(|key| side.text(key, |path| existing(folder, path)));
    if side.flag("tls") == Some(false) && wants_tls(side) {
        return side.wrong("tls", "it is false, but a CA or certificate is set; remove one of them".to_owned());
    }
    if side.has("key") {
        side.require("certificate", "certificate = \"copier.crt\"");
    }
    if side.has("certificate") {
        side.require("key", "key = \"copier.key\"");
    }
    if !wants_tls(side) || TLS_FILES.iter().zip(&paths).any(|(key, path)| side.has(key) && path.is_none()) {
        return None;
    }
    let mut tls = paths[0].as_ref().map_or_else(Tls::system_roots, Tls::ca);
    if let [_, Some(certificate), Some(key)] = &paths {
        tls = tls.with_certificate(certificate, key);
    }
    match TlsFiles::read(tls.clone()) {
        Ok(files) => Some((tls, files)),
        Err(error) => {
            let is_named = |path: &PathBuf| error.message().contains(&format!("`{}`", path.display()));
            let place = paths.iter().position(|path| path.as_ref().is_some_and(is_named));
            side.note(place.map_or("tls", |place| TLS_FILES[place]), error.message());
            None
        }
    }
}

/// Returns the user, the password and the mechanism; `None` without a user, or after a mistake.
fn user(side: &Table<'_>, folder: &Path) -> Option<(String, Secret, Mechanism)> {
    if side.has("user") && !side.has("password") {
        side.require("password_file", "password_file = \"copier.password\"");
    }
    if side.has("password_file") || side.has("mechanism") {
        side.require("user", "user = \"copier\"");
    }
    let user = side.text("user", |user| match user.is_empty() || user.contains(char::is_control) {
        true => Err("the name is empty or has a control character".to_owned()),
        false => Ok(user.to_owned()),
    });
    let password = side.text("password_file", |path| secret(folder, path));
    let mechanism = side.text("mechanism", mechanism).unwrap_or(Mechanism::Scram(Hash::Sha256));
    Some((user?, password?, mechanism))
}

fn mechanism(name: &str) -> Result<Mechanism, String> {
    match name.trim().to_ascii_uppercase().replace('_', "-").as_str() {
        "PLAIN" => Ok(Mechanism::Plain),
        "SCRAM" => Ok(Mechanism::Scram(Hash::Sha256)),
        name => Hash::from_mechanism(name)
            .map(Mechanism::Scram)
            .ok_or_else(|| "write SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN".to_owned()),
    }
}

fn secret(folder: &Path, path: &str) -> Result<Secret, String> {
    let secret = Secret::file(existing(folder, path)?);
    passwords(&secret).map_err(|error| error.message().to_owned())?;
    Ok(secret)
}

fn existing(folder: &Path, path: &str) -> Result<PathBuf, String> {
    let resolved = resolve(folder, path);
    match resolved.metadata() {
        Ok(found) if found.is_dir() => Err(format!("`{}` is a folder; name a file", resolved.display())),
        Ok(_) => Ok(resolved),
        Err(error) => {
            let hint = if Path::new(path).is_relative() { "; paths are relative to the copier's file" } else { "" };
            Err(format!("cannot read `{}`: {error}{hint}", resolved.display()))
        }
    }
}

/// Returns the path that `path` stands for in a file in `folder`. `~/` stands for the home directory.
fn resolve(folder: &Path, path: &str) -> PathBuf {
    match (path.strip_prefix("~/"), std::env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => folder.join(path),
    }
}
