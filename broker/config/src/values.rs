//! Parsers and formatters for configuration values.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use flowstone_coordination::config::log_level;
use flowstone_coordination::config::units::{parse_bytes, parse_duration, show_bytes, show_duration};
use flowstone_coordination::groups::assignment::Assignor;
use flowstone_protocol::BrokerId;
use flowstone_storage::DECOMPRESSED_BYTES_MAX;

use super::connections::AUTO;
use super::paths::{expand_home, resolve_data_dir};
use super::settings::{LocalSocket, LogFormat, TlsMode};
use super::syntax::{EMPTY_LIST, split_address};

pub(super) fn is_unspecified(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

pub(super) fn text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// Parses the path of the data directory.
pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    resolve_data_dir(not_empty(text)?)
}

fn not_empty(path: &str) -> Result<&Path, String> {
    if path.is_empty() { Err("must not be empty".to_owned()) } else { Ok(Path::new(path)) }
}

/// Parses an optional file path. An empty path means that no file is configured.
pub(super) fn optional_path(text: &str) -> Result<PathBuf, String> {
    expand_home(Path::new(text))
}

/// Parses a value that is either a URL or an optional file path.
pub(super) fn url_or_path(text: &str) -> Result<String, String> {
    if text.contains("://") { Ok(text.to_owned()) } else { optional_path(text).map(|path| shown_path(&path)) }
}

pub(super) fn local_socket(text: &str) -> Result<LocalSocket, String> {
    match text {
        "auto" => Ok(LocalSocket::InDataDir),
        "off" => Ok(LocalSocket::Off),
        _ => {
            let path = expand_home(not_empty(text.strip_prefix("unix:").unwrap_or(text))?)?;
            match std::os::unix::net::SocketAddr::from_pathname(&path) {
                Ok(_) => Ok(LocalSocket::At(path)),
                Err(_) => Err("the path of a socket is limited to about 100 bytes; choose a shorter one".to_owned()),
            }
        }
    }
}

pub(super) fn shown_socket(socket: &LocalSocket) -> String {
    match socket {
        LocalSocket::InDataDir => "auto".to_owned(),
        LocalSocket::At(path) => shown_path(path),
        LocalSocket::Off => "off".to_owned(),
    }
}

pub(super) fn tls_mode(text: &str) -> Result<TlsMode, String> {
    match text {
        "required" => Ok(TlsMode::Required),
        "optional" => Ok(TlsMode::Optional),
        _ => Err("must be required or optional".to_owned()),
    }
}

pub(super) fn shown_tls_mode(mode: &TlsMode) -> String {
    match mode {
        TlsMode::Required => "required",
        TlsMode::Optional => "optional",
    }
    .to_owned()
}

pub(super) fn certificate_field(text: &str) -> Result<String, String> {
    match text {
        "cn" | "uri" | "dns" | "dn" => Ok(text.to_owned()),
        _ => Err("must be cn, uri, dns or dn".to_owned()),
    }
}

/// Parses a list of hosts that are separated by commas. Each is a name, an IP address, `*.` followed by a domain, or
/// `*`.
pub(super) fn host_patterns(text: &str) -> Result<Vec<String>, String> {
    if text.trim() == EMPTY_LIST {
        return Ok(Vec::new());
    }
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let pattern = |item: &str| {
        let is_name = item.strip_prefix("*.").unwrap_or(item).split('.').all(is_label);
        if is_name || item == "*" || item.parse::<IpAddr>().is_ok() {
            return Ok(item.to_owned());
        }
        Err(format!("`{item}` is not a host; write it without a port, as in b4.example.com, *.example.com or 10.0.0.4"))
    };
    text.split(',').map(str::trim).map(pattern).collect()
}

pub(super) fn broker_id(text: &str) -> Result<BrokerId, String> {
    match text.parse::<i32>() {
        Ok(id) if id >= 0 => Ok(BrokerId::new(id)),
        _ => Err(format!("must be a number from 0 to {}", i32::MAX)),
    }
}

pub(super) fn address(text: &str) -> Result<String, String> {
    split_address(text).map(|_| text.to_owned())
}

pub(super) fn advertised(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let (host, port) = split_address(text)?;
    if is_unspecified(&host) {
        return Err(
            "this address cannot be connected to; write the address by which others reach this broker".to_owned()
        );
    }
    if port == 0 {
        return Err("port 0 cannot be reached; write the port by which others reach this broker".to_owned());
    }
    Ok(text.to_owned())
}

/// Parses a comma-separated list of addresses, such as `cluster.seeds`. Rejects a blank address, which usually comes
/// from an unset environment variable. If blank addresses were ignored, the broker could miss the other brokers and
/// form a new cluster by mistake.
pub(super) fn addresses(text: &str) -> Result<Vec<String>, String> {
    if text.trim() == EMPTY_LIST {
        return Ok(Vec::new());
    }
    let blank = "an address is blank; is a variable not set? Write host:port of every broker that is to form the cluster, or \
                 [] for a cluster of one";
    let each = text.split(',').map(str::trim);
    each.map(|item| if item.is_empty() { Err(blank.to_owned()) } else { address(item) }).collect()
}

pub(super) fn parsed<T: FromStr>(text: &str) -> Result<T, String> {
    let kind = std::any::type_name::<T>();
    let expected = if kind == "bool" { "true or false" } else { "a whole number, not negative" };
    text.parse().map_err(|_| format!("must be {expected}"))
}

pub(super) fn positive(text: &str) -> Result<usize, String> {
    match parsed(text)? {
        0 => Err("must be above 0".to_owned()),
        number => Ok(number),
    }
}

/// Parses a limit on connections.
pub(super) fn connections(text: &str) -> Result<usize, String> {
    if text == "auto" { Ok(AUTO) } else { positive(text).map_err(|_| "must be auto or a number above 0".to_owned()) }
}

pub(super) fn shown_connections(limit: &usize) -> String {
    if *limit == AUTO { "auto".to_owned() } else { limit.to_string() }
}

/// Parses a number of threads that all start at once. The limit turns a slip of the finger into a message.
pub(super) fn threads(text: &str) -> Result<usize, String> {
    Some(parsed(text)?).filter(|threads| *threads <= 1024).ok_or_else(|| "must be at most 1024".to_owned())
}

pub(super) fn positive32(text: &str) -> Result<u32, String> {
    u32::try_from(positive(text)?).map_err(|_| "too large".to_owned())
}

pub(super) fn size64(text: &str) -> Result<u64, String> {
    match parse_bytes(text)? {
        0 => Err("must be above 0".to_owned()),
        bytes => Ok(bytes),
    }
}

pub(super) fn size(text: &str) -> Result<usize, String> {
    let bytes = size64(text)?;
    // Messages and batches have 32-bit lengths in the protocol.
    if bytes > u64::from(u32::MAX) { Err("at most 4 GiB".to_owned()) } else { Ok(bytes as usize) }
}

/// Parses a size like [`size`], but also accepts 0.
pub(super) fn size_or_zero(text: &str) -> Result<usize, String> {
    if parse_bytes(text)? == 0 { Ok(0) } else { size(text) }
}

/// Parses the limit on a batch's decompressed size. Rejects a limit above half of [`DECOMPRESSED_BYTES_MAX`].
///
/// Compaction may double the size of a batch with tiny records, and the doubled batch must still be readable.
pub(super) fn decompressed_size(text: &str) -> Result<usize, String> {
    match size(text)? {
        bytes if bytes > DECOMPRESSED_BYTES_MAX / 2 => {
            Err(format!("at most {}", size_usize(&(DECOMPRESSED_BYTES_MAX / 2))))
        }
        bytes => Ok(bytes),
    }
}

/// Parses the size of the journal. A start after a crash reads an eighth of it into memory at once.
pub(super) fn journal_size(text: &str) -> Result<u64, String> {
    match parse_bytes(text)? {
        bytes if bytes == 0 || (2 << 20..=4 << 30).contains(&bytes) => Ok(bytes),
        _ => Err("must be between 2 MiB and 4 GiB, or 0 for no journal".to_owned()),
    }
}

pub(super) fn size32(text: &str) -> Result<u32, String> {
    u32::try_from(size64(text)?).map_err(|_| "too large".to_owned())
}

/// Parses the size of an HTTP/2 flow control window, which must be between 65,535 and 2^31 - 1 bytes.
pub(super) fn window(text: &str) -> Result<u32, String> {
    match size32(text)? {
        bytes @ 65_535..=0x7fff_ffff => Ok(bytes),
        _ => Err("must lie between 65535 B and 2 GiB (HTTP/2's bounds)".to_owned()),
    }
}

pub(super) fn positive_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if duration.is_zero() { Err("must be above 0".to_owned()) } else { Ok(duration) }
}

pub(super) fn assignor(text: &str) -> Result<String, String> {
    match Assignor::named(text) {
        Some(assignor) => Ok(assignor.name().to_owned()),
        None => Err("must be range, roundrobin, sticky or cooperative".to_owned()),
    }
}

pub(super) fn log_level(text: &str) -> Result<String, String> {
    log_level::parse(text).map(|_| text.to_owned())
}

pub(super) fn log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "auto" => Ok(LogFormat::Auto),
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("must be auto, text or json".to_owned()),
    }
}

/// Parses `always` as `Some(true)`, `never` as `Some(false)` and `auto` as `None`.
pub(super) fn choice(text: &str) -> Result<Option<bool>, String> {
    match text {
        "auto" => Ok(None),
        "always" | "true" => Ok(Some(true)),
        "never" | "false" => Ok(Some(false)),
        _ => Err("must be auto, always or never".to_owned()),
    }
}

pub(super) fn shown_choice(choice: &Option<bool>) -> String {
    choice.map_or("auto", |is_on| if is_on { "always" } else { "never" }).to_owned()
}

pub(super) fn shown(value: &impl ToString) -> String {
    value.to_string()
}

pub(super) fn shown_path(path: &Path) -> String {
    path.display().to_string()
}

pub(super) fn shown_list(items: &[impl ToString]) -> String {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    if items.is_empty() { EMPTY_LIST.to_owned() } else { items.join(",") }
}

pub(super) fn shown_duration(duration: &Duration) -> String {
    show_duration(*duration)
}

pub(super) fn size_u64(bytes: &u64) -> String {
    show_bytes(*bytes)
}

pub(super) fn size_u32(bytes: &u32) -> String {
    show_bytes(u64::from(*bytes))
}

pub(super) fn size_usize(bytes: &usize) -> String {
    show_bytes(*bytes as u64)
}

pub(super) fn shown_format(format: &LogFormat) -> String {
    match format {
        LogFormat::Auto => "auto",
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    }
    .to_owned()
}
