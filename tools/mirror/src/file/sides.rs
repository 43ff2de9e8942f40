//! Reads the tables `from` and `to`: addresses, TLS and logins. Also reads `registry`, and `access`, which depends
//! on both.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_client::internal::{ServerAddress, TlsFiles};
use flowstone_client::{Client, ClientBuilder, Secret, Tls};
use flowstone_registry::Remote;
use flowstone_security::oauth;
use flowstone_security::scram::Hash;
use flowstone_security::tls::Roots;
use flowstone_tool_file::Table;
use flowstone_tool_file::paths::{existing, resolve, secret};
use http::Uri;

use crate::source::{Login, Mechanism, Provider, SourceSettings, Tokens};

const SOURCE_KEYS: &[&str] = &[
    "kafka",
    "server",
    "rack",
    "tls",
    "ca",
    "host_in_cn",
    "certificate",
    "key",
    "user",
    "password_file",
    "mechanism",
    "token_file",
    "oauth",
    "extensions",
];
const OAUTH_KEYS: &[&str] = &["url", "ca", "client_id", "client_secret_file", "scope", "audience"];
const DESTINATION_KEYS: &[&str] =
    &["server", "rack", "tls", "ca", "certificate", "key", "user", "password_file", "mechanism", "token_file"];
const REGISTRY_KEYS: &[&str] = &["url", "ca", "user", "password_file", "token_file"];
const ACCESS_KINDS: [&str; 4] = ["users", "acls", "quotas", "spaces"];
const TLS_FILES: [&str; 3] = ["ca", "certificate", "key"];

/// The table `to` of a copier's file.
#[derive(Clone, Debug)]
pub struct Destination {
    server: String,
    rack: Option<String>,
    tls: Option<Tls>,
    login: Option<flowstone_client::Login>,
}

/// What a copier brings besides topics and offsets: the key `access` of its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessKinds {
    /// Users with their passwords and roles, and the roles of groups.
    pub users: bool,
    /// ACLs.
    pub acls: bool,
    /// Quotas.
    pub quotas: bool,
    /// Spaces. Only Flowstone has them.
    pub spaces: bool,
}

impl AccessKinds {
    /// Returns whether nothing is copied.
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }
}

impl Destination {
    /// Returns the addresses, separated by commas.
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Returns the settings of a client, with TLS and the login.
    pub fn client(&self) -> ClientBuilder {
        let mut client = Client::builder(&self.server);
        if let Some(rack) = &self.rack {
            client = client.rack(rack);
        }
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
    let mut tls = tls(from, folder);
    if from.flag("host_in_cn") == Some(true) {
        // Public CAs do not check a common name.
        from.require("ca", "ca = \"ca.crt\"");
        tls.iter_mut().for_each(|(_, files)| files.reads_common_name = true);
    }
    let (login, rack) = (source_login(from, folder), rack(from));
    let server = addresses(from, "server").and_then(|server| source_server(from, folder, server));
    let plain = SourceSettings::plain(&addresses(from, "kafka")?);
    let mut settings = plain.map_or_else(|why| from.wrong("kafka", why), Some)?;
    settings.client_tls = tls.as_ref().map(|(tls, _)| tls.clone());
    settings.tls = tls.map(|(_, files)| Arc::new(files));
    settings.login = login.map(Arc::new);
    settings.server = server;
    settings.rack = rack.map(Arc::from);
    if !wants_tls(from)
        && let Err(why) = settings.bootstrap.iter().try_for_each(|address| settings.check_private(address))
    {
        return from.wrong("mechanism", why);
    }
    Some(settings)
}

fn rack(side: &Table<'_>) -> Option<String> {
    side.text("rack", |name| match name.trim() {
        "" => Err("name the rack as the brokers do, such as \"us-east-1a\", or remove the key".to_owned()),
        name => Ok(name.to_owned()),
    })
}

fn source_server(from: &Table<'_>, folder: &Path, server: String) -> Option<String> {
    let list =
        ServerAddress::parse_list(&server).map_or_else(|why| from.wrong("server", why.message().into()), Some)?;
    Some(list[0].socket_path().map_or(server, |socket| format!("unix:{}", resolve(folder, socket).display())))
}

/// Returns the login in `from`; `None` without one, or after a mistake.
fn source_login(from: &Table<'_>, folder: &Path) -> Option<Login> {
    let keys = Vec::from_iter(["user", "token_file", "oauth"].into_iter().filter(|key| from.has(key)));
    if let [first, second, ..] = keys[..] {
        return from.wrong(second, format!("it and `{first}` are two logins; remove one"));
    }
    if !from.has("token_file") && !from.has("oauth") {
        if from.has("extensions") {
            from.note("extensions", "`from.extensions` are sent with a token; add `token_file` or `oauth`");
        }
        return user(from, folder).map(|(user, password, mechanism)| Login::new(user, password, mechanism));
    }
    if from.has("password_file") {
        from.note("password_file", "`from.password_file` is not used with a token; remove it");
    }
    from.text("mechanism", |name| match name.trim().eq_ignore_ascii_case(oauth::MECHANISM) {
        true => Ok(()),
        false => Err("a token is sent with OAUTHBEARER; remove the key".to_owned()),
    });
    let extension = |key: &str, value: &str| oauth::check_extension(key, value).map(|()| value.to_owned());
    let extensions = from.table("extensions").map(|table| table.settings(extension)).unwrap_or_default();
    let tokens = match from.table("oauth") {
        Some(table) => Tokens::Provider(Box::new(provider(&table, folder)?), Default::default()),
        None => Tokens::File(from.text("token_file", |path| secret(folder, path))?),
    };
    Some(Login::Token(tokens, extensions))
}

/// Reads `from.oauth`.
fn provider(table: &Table<'_>, folder: &Path) -> Option<Provider> {
    table.allow(OAUTH_KEYS, &[]);
    table.require("url", "url = \"https://login.example.com/oauth2/token\"");
    table.require("client_id", "client_id = \"copier\"");
    table.require("client_secret_file", "client_secret_file = \"copier.secret\"");
    let text = |key| table.text(key, |text| Ok(text.to_owned()));
    let fields = ["scope", "audience"].into_iter().filter_map(|key| Some((key, text(key)?))).collect();
    let client_id = text("client_id");
    let client_secret = table.text("client_secret_file", |path| secret(folder, path));
    let ca = table.text("ca", |path| {
        let content =
            flowstone_security::small_file::read(&existing(folder, path)?).map_err(|error| error.to_string())?;
        Roots::from_pem(&content).map_err(|error| error.to_string())
    });
    let url = table.text("url", token_url)?;
    let roots = match url.scheme_str() {
        Some("http") => None,
        _ if table.has("ca") => Some(ca?),
        _ => Some(Roots::system().map_or_else(|why| table.wrong("url", why.to_string()), Some)?),
    };
    Some(Provider { url, roots, client_id: client_id?, client_secret: client_secret?, fields })
}

fn token_url(text: &str) -> Result<Uri, String> {
    let url = text
        .trim()
        .parse::<Uri>()
        .ok()
        .filter(|url| url.authority().is_some_and(|authority| !authority.as_str().contains('@')));
    let is_loopback =
        |host: &str| ServerAddress::parse(&format!("{host}:80")).is_ok_and(|address| address.is_loopback());
    let is_private = |url: &Uri| match url.scheme_str() {
        Some("http") => url.host().is_some_and(is_loopback),
        scheme => scheme == Some("https"),
    };
    url.filter(is_private)
        .ok_or_else(|| "write the token endpoint as https://HOST/PATH; http:// works only on loopback".to_owned())
}

/// Reads the key `access` of the top level. A side is `None` if it has a mistake.
pub(super) fn access(top: &Table<'_>, from: Option<&SourceSettings>, to: Option<&Destination>) -> AccessKinds {
    let known = |name: &str| {
        let found = ACCESS_KINDS.into_iter().find(|known| known.eq_ignore_ascii_case(name));
        found.ok_or_else(|| {
            "write \"users\", \"acls\", \"quotas\" or \"spaces\"; users come with their roles".to_owned()
        })
    };
    let everything = top.is_true("everything");
    let names = top.list("access", known).or(everything.then(|| ACCESS_KINDS.into())).unwrap_or_default();
    let kinds = AccessKinds {
        users: names.contains(&"users"),
        acls: names.contains(&"acls"),
        quotas: names.contains(&"quotas"),
        spaces: names.contains(&"spaces"),
    };
    if !kinds.is_empty() && !everything && top.has("prefix") {
        top.note("access", "`access` copies names as they are, so they would not fit `prefix`; remove one of the two");
    }
    // A whole standby finds the client ports itself, and its source may have no users.
    if kinds.users && !everything {
        if top.table("from").is_some_and(|from| !from.has("server")) {
            let text = "only Flowstone hands out \"users\", at its client port; add `server = \"HOST:7070\"` to `from`";
            top.note("access", text);
        }
        let is_socket = |server: &String| server.starts_with("unix:");
        if from.is_some_and(|from| from.tls.is_none() && !from.server.as_ref().is_none_or(is_socket)) {
            let text = "`from.server` hands out users only with TLS; set `ca`, or name `unix:DATA_DIR/admin.sock`";
            top.note("access", text);
        }
    }
    if kinds.users {
        let is_far = |address: &ServerAddress| address.socket_path().is_none() && !address.is_loopback();
        let is_exposed = |to: &Destination| {
            to.tls.is_none() && ServerAddress::parse_list(&to.server).is_ok_and(|list| list.iter().any(is_far))
        };
        if to.is_some_and(is_exposed) {
            let text = "copying users would send the keys of passwords unencrypted; set `ca` or `tls = true` in `to`, or \
                        leave them out with `access = [\"acls\", \"quotas\", \"spaces\"]`";
            top.note(if top.has("access") { "access" } else { "everything" }, text);
        }
    }
    kinds
}

/// Reads the key `registry` of the top level: a URL, or a table with the URL and a login.
pub(super) fn registry(top: &Table<'_>, folder: &Path) -> Option<Remote> {
    let url = |text: &str| Remote::new(text).map_err(|error| error.to_string());
    if !top.is_table("registry") {
        return top.text("registry", url);
    }
    let table = top.table("registry")?;
    table.allow(REGISTRY_KEYS, &[]);
    table.require("url", "url = \"https://registry.example:8081\"");
    if table.has("token_file") && table.has("user") {
        table.note("token_file", "`token_file` and `user` are two logins; remove one");
    }
    let login = user(&table, folder);
    let token = table.text("token_file", |path| secret(folder, path));
    let remote = match (table.text("url", url)?, login, token) {
        (remote, Some((user, password, _)), _) => remote.password(user, password),
        (remote, _, Some(token)) => remote.token(token),
        (remote, _, _) => remote,
    };
    let trusting =
        table.text("ca", |path| remote.clone().ca_file(&existing(folder, path)?).map_err(|error| error.to_string()));
    trusting.or(Some(remote))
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
    let (login, rack) = (password.or(token), rack(to));
    let mut server = addresses(to, "server")?;
    let list = ServerAddress::parse_list(&server).map_or_else(|why| to.wrong("server", why.message().into()), Some)?;
    if let Some(socket) = list[0].socket_path() {
        server = format!("unix:{}", resolve(folder, socket).display());
    } else if let Some(far) = list.iter().find(|address| !address.is_loopback() && login.is_some() && !wants_tls(to)) {
        return to.wrong("server", format!("a login at {far} needs TLS; set `ca` or `tls = true`"));
    }
    Some(Destination { server, rack, tls, login })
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
        name => Hash::from_mechanism(name).map(Mechanism::Scram).ok_or_else(|| {
            "write SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN; for OAUTHBEARER, set `token_file` or `oauth` in `from`"
                .to_owned()
        }),
    }
}
