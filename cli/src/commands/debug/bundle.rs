//! `flowstone debug bundle`: collects diagnostics about a cluster into one archive, even if some brokers are down. The
//! archive contains no records, record keys or secrets. It lists what could not be collected and why.

use crate::command_line::args::{Common, VERSION};
use crate::commands::doctor::Report;
use crate::commands::doctor::facts::{self, Facts};
use crate::connect;
use crate::failure::{Failure, Outcome, chain};
use crate::output::{self, Row, Shown, status};
use crate::values::moment;
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use flowstone_broker::{Config, ConfigError};
use flowstone_client::{Admin, GroupDescription, TopicDescription};
use futures::stream::{self, StreamExt};
use rustix::io::Errno;
use serde::Serialize;
use serde_json::json;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;

/// Maximum number of topics that the debug bundle describes in detail. The same limit applies to consumer groups.
const DESCRIBED_MAX: usize = 2_000;
/// Maximum number of concurrent requests to the cluster.
const AT_A_TIME: usize = 16;
/// Time limit of one request. It is short, because many requests may go to dead brokers. Half of `--timeout` applies
/// if that is longer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Total time allowed for describing all topics. Describing all consumer groups has a separate limit of the same
/// length.
const DESCRIBING_MAX: Duration = Duration::from_secs(30);

const EXAMPLES: &str = "\
Examples:
  flowstone debug bundle
  flowstone debug bundle report.tar.gz --server b1.example:7070
  flowstone debug bundle --config broker.toml     with a broker's own configuration, explained
  flowstone debug bundle - | ssh host 'cat > report.tar.gz'

It holds names of topics, groups and clients, and addresses.
It never holds records, their keys, passwords, private keys or the metadata log.";

/// Collect what a bug report needs in one file
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BundleArgs {
    /// The file to write, `-` for stdout [default: flowstone-debug-TIME.tar.gz]
    file: Option<PathBuf>,
    /// A broker's configuration file; the bundle then lists its settings, and where each value came from
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// An item that is missing from the debug archive, with the reason.
#[derive(Debug, Serialize)]
struct LeftOut {
    what: String,
    why: String,
}

impl Row for LeftOut {
    const HEADINGS: &'static [&'static str] = &["LEFT-OUT", "WHY"];
    const NARROW: usize = 2;

    fn cells(&self) -> Vec<String> {
        vec![self.what.clone(), self.why.clone()]
    }

    fn name(&self) -> String {
        self.what.clone()
    }
}

/// Output of `flowstone debug bundle`: the archive's file name and size, what it contains, and what is missing from it.
#[derive(Debug, Serialize)]
struct Written {
    file: String,
    bytes: u64,
    contents: Vec<String>,
    left_out: Vec<LeftOut>,
}

impl Shown for Written {
    fn table(&self, _wide: bool) -> String {
        let pairs = output::pairs([
            ("file", self.file.clone()),
            ("size", output::bytes(self.bytes)),
            ("contents", self.contents.len().to_string()),
        ]);
        format!("{pairs}\n{}", output::table_of(&self.left_out, false))
    }

    fn name(&self) -> String {
        self.file.clone()
    }
}

/// Contents of a debug bundle: the name and bytes of each file, and a list of the items that were left out.
#[derive(Debug, Default)]
struct Contents {
    files: Vec<(String, Vec<u8>)>,
    left_out: Vec<LeftOut>,
}

impl Contents {
    fn text(&mut self, name: impl Into<String>, text: impl Into<Vec<u8>>) {
        self.files.push((name.into(), text.into()));
    }

    fn json(&mut self, name: &str, value: &impl Serialize) {
        match serde_json::to_vec_pretty(value) {
            Ok(text) => self.text(name, text),
            Err(error) => self.leave_out(name, error.to_string()),
        }
    }

    fn answer<T: Serialize>(&mut self, name: &str, answer: Result<T, flowstone_client::Error>) {
        match answer {
            Ok(value) => self.json(name, &value),
            Err(error) => self.leave_out(name, chain(&error)),
        }
    }

    fn leave_out(&mut self, what: impl Into<String>, why: impl Into<String>) {
        self.left_out.push(LeftOut { what: what.into(), why: why.into() });
    }
}

pub(crate) async fn run(args: BundleArgs, common: &Common) -> Outcome {
    let time = moment::rfc3339(moment::now_ms()).replace([':', '.'], "-");
    let name = format!("flowstone-debug-{time}");
    let to_stdout = args.file.as_deref() == Some(Path::new("-"));
    let path = args.file.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    common.servers()?;
    // Create the file before the long work, so that a directory that cannot be written to is reported at once.
    let file = if to_stdout { None } else { Some(create(&path)?) };
    let facts = facts::gather(common).await?;
    let mut contents = Contents::default();
    of_this_machine(&mut contents, &args);
    of_brokers(&mut contents, &facts);
    let admin = connect::quiet_lazy(common, common.timeout.min(ANSWER_MAX).max(common.timeout / 2))?.admin();
    if facts.is_reached() {
        status::during("waiting for the descriptions of topics and groups", of_cluster(&mut contents, &admin)).await;
    } else {
        contents.leave_out("everything about the cluster", facts::why_not_reached(&facts.servers));
    }
    contents.leave_out("records and their keys", "they are never collected");
    contents.leave_out("passwords, private keys, users, ACLs and the metadata log", "they are never collected");
    contents.leave_out("metadata that programs commit with offsets", "it may hold anything");
    contents.leave_out("the brokers' logs", "only their machines have them: `journalctl -u flowstone`");
    let about = about(&contents);
    contents.text("README.txt", about);

    let archive = archive(&name, &contents.files).map_err(|error| Failure::failed(format!("cannot pack: {error}")))?;
    match file {
        Some(mut file) => {
            let written = file.write_all(&archive).and_then(|()| file.as_file().sync_all());
            written
                .and_then(|()| file.persist_noclobber(&path).map(drop).map_err(|error| error.error))
                .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
            let written = Written {
                file: path.display().to_string(),
                bytes: archive.len() as u64,
                contents: contents.files.into_iter().map(|(name, _)| name).collect(),
                left_out: contents.left_out,
            };
            output::print(common.output, &written)?;
        }
        None => {
            let mut out = io::stdout().lock();
            out.write_all(&archive).and_then(|()| out.flush()).map_err(Failure::from_stdout)?;
        }
    }
    if facts.is_reached() {
        return Ok(());
    }
    let exit = facts.exit_if_not_reached();
    let why = facts::why_not_reached(&facts.servers);
    Err(Failure::new(exit, format!("{why}: the file contains only local information and the connection errors")))
}

/// Creates a temporary file, readable only by its owner, that is renamed to `path` once the archive is complete. An
/// interrupted command thus leaves no partial archive at `path`. Fails if `path` exists.
fn create(path: &Path) -> Outcome<NamedTempFile> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let created = match path.symlink_metadata() {
        Ok(_) => Err(Errno::EXIST.into()),
        Err(_) => tempfile::Builder::new().prefix(".flowstone-debug-").tempfile_in(folder),
    };
    created.map_err(|error: io::Error| {
        let remedy = if error.kind() == io::ErrorKind::AlreadyExists { "; choose another name" } else { "" };
        Failure::failed(format!("cannot create {}: {error}{remedy}", path.display()))
    })
}

fn of_this_machine(contents: &mut Contents, args: &BundleArgs) {
    let system = rustix::system::uname();
    let text = |text: &std::ffi::CStr| text.to_string_lossy().into_owned();
    contents.json(
        "client.json",
        &json!({
            "flowstone": VERSION,
            "system": text(system.sysname()),
            "release": text(system.release()),
            "machine": text(system.machine()),
            "time": moment::rfc3339(moment::now_ms()),
        }),
    );
    let Some(file) = &args.config else {
        contents.leave_out("a broker's configuration", "pass its file with --config, on the broker's machine");
        return;
    };
    // Ignore variables that are not valid UTF-8: Flowstone uses no such variables.
    let env =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    match Config::load(Some(file), env, &[]) {
        Ok(config) => {
            let rows = config.explain().into_iter().map(|row| {
                let value = without_secret(&row.key, &row.value);
                json!({ "key": row.key, "value": value, "origin": row.origin.to_string() })
            });
            contents.json("config.json", &rows.collect::<Vec<_>>());
        }
        Err(error) => contents.leave_out("config.json", why_refused(&error)),
    }
}

/// Returns the reason why a configuration is invalid. Does not quote the configuration, because a mistyped value may
/// contain a password.
fn why_refused(error: &ConfigError) -> String {
    match error {
        ConfigError::Malformed { path, reason } => {
            let position = reason.split(':').next().unwrap_or_default();
            format!("the config file {} is not valid TOML: {position}", path.display())
        }
        ConfigError::Invalid { key, origin, .. } => {
            format!("the value of `{key}` ({origin}) is invalid; `flowstone config check FILE` prints the reason")
        }
        _ => chain(error),
    }
}

/// Returns the value of a configuration key, or a placeholder if the value may be a secret.
fn without_secret(key: &str, value: &str) -> String {
    const SECRETS: [&str; 7] = ["password", "passwd", "secret", "token", "credential", "private", "key"];
    let has_secret_word = key.split(['.', '_', '-']).any(|word| SECRETS.iter().any(|secret| word.ends_with(secret)));
    // A size, such as `limits.key_index_bytes`, is no secret.
    let is_secret = has_secret_word && !key.ends_with("_bytes");
    // The value is a URL with a login, such as scheme://user:password@host.
    let has_login = value.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
    if !value.is_empty() && (is_secret || has_login) { "(left out)".to_owned() } else { value.to_owned() }
}

fn of_brokers(contents: &mut Contents, facts: &Facts) {
    let report = Report::of(facts);
    contents.text("doctor.txt", report.table(true));
    contents.json("doctor.json", &report);
    for broker in &facts.brokers {
        let folder = format!("brokers/{}", broker.id);
        match &broker.ready {
            Ok(answer) => contents.text(format!("{folder}/readyz.txt"), answer.body.as_str()),
            Err(reason) => contents.leave_out(format!("{folder}/readyz.txt"), reason),
        }
        match &broker.metrics {
            Ok(metrics) => contents.text(format!("{folder}/metrics.txt"), metrics.as_str()),
            Err(reason) => contents.leave_out(format!("{folder}/metrics.txt"), reason),
        }
    }
}

async fn of_cluster(contents: &mut Contents, admin: &Admin) {
    let (info, health, config, moves, autopilot, transactions, topics, groups) = tokio::join!(
        admin.describe_cluster(),
        admin.cluster_health(),
        admin.cluster_config(),
        admin.list_moves(),
        admin.describe_autopilot(),
        admin.list_transactions(None),
        admin.list_all_topics(),
        admin.list_groups(),
    );
    contents.answer("cluster.json", info);
    contents.answer("health.json", health);
    contents.answer("cluster-config.json", config);
    contents.answer("moves.json", moves);
    contents.answer("autopilot.json", autopilot);
    contents.answer("transactions.json", transactions);
    let topics = topics.map(|topics| topics.into_iter().map(|topic| topic.name).collect());
    let groups = groups.map(|groups| groups.into_iter().map(|group| group.group).collect());
    let topic = async |name: String| {
        let described: Result<TopicDescription, _> = admin.describe_topic(&name).await;
        (name, described)
    };
    let group = async |name: String| {
        let described: Result<GroupDescription, _> = admin.describe_group(&name).await.map(|mut group| {
            group.offsets.iter_mut().for_each(|offset| offset.metadata.clear());
            group
        });
        (name, described)
    };
    describe(contents, "topics.json", topics, topic).await;
    describe(contents, "groups.json", groups, group).await;
}

/// Describes each topic or consumer group in `names` by calling the closure `ask`. Adds the descriptions to the debug
/// archive under the name `file`. Failed requests go on the archive's list of missing items.
async fn describe<T: Serialize, F: Future<Output = (String, flowstone_client::Result<T>)>>(
    contents: &mut Contents,
    file: &str,
    names: flowstone_client::Result<Vec<String>>,
    ask: impl Fn(String) -> F,
) {
    let names = match names {
        Ok(names) => names,
        Err(error) => return contents.leave_out(file, chain(&error)),
    };
    if names.len() > DESCRIBED_MAX {
        contents.leave_out(format!("{file}: {} of {}", names.len() - DESCRIBED_MAX, names.len()), "there are too many");
    }
    let count = names.len().min(DESCRIBED_MAX);
    let mut asked = stream::iter(names.into_iter().take(DESCRIBED_MAX).map(ask)).buffered(AT_A_TIME);
    let until = tokio::time::Instant::now() + DESCRIBING_MAX;
    let (mut described, mut failed) = (Vec::new(), 0);
    while let Ok(Some((name, answer))) = tokio::time::timeout_at(until, asked.next()).await {
        match answer {
            Ok(answer) => described.push(answer),
            // The item was deleted after the list was made.
            Err(error) if error.is_not_found() => failed += 1,
            Err(error) => {
                failed += 1;
                contents.leave_out(format!("{file}: {name}"), chain(&error));
            }
        }
    }
    let late = count - described.len() - failed;
    if late > 0 {
        contents.leave_out(format!("{file}: {late} of {count}"), "the cluster answered too slowly");
    }
    contents.json(file, &described);
}

/// Returns the text of the file that explains the archive's contents.
fn about(contents: &Contents) -> String {
    let mut names: Vec<&str> = contents.files.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    format!(
        "What `flowstone debug bundle` of version {VERSION} found out about a cluster. Begin with doctor.txt.\n\n\
         Contents:\n  {}\n\n{}",
        names.join("\n  "),
        output::table_of(&contents.left_out, false)
    )
}

fn archive(folder: &str, files: &[(String, Vec<u8>)]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(moment::now_ms() / 1_000).unwrap_or(0));
        archive.append_data(&mut header, format!("{folder}/{name}"), bytes.as_slice())?;
    }
    archive.into_inner()?.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_configuration_are_left_out() {
        for (key, value) in [
            ("security.password", "x"),
            ("security.sasl_password", "x"),
            ("tls.private_key", "x"),
            ("api.token", "x"),
            ("storage.url", "s3://user:word@host/bucket"),
        ] {
            assert_eq!(without_secret(key, value), "(left out)", "{key}");
        }
        for (key, value) in [
            ("limits.keepalive_interval", "10s"),
            ("listen.client", "127.0.0.1:7070"),
            ("security.insecure", "true"),
            ("security.password", ""),
        ] {
            assert_eq!(without_secret(key, value), value, "{key}");
        }
        // No key of the default configuration counts as a secret.
        let config = Config::load(None, [], &[]).expect("the defaults");
        for row in config.explain() {
            assert_eq!(without_secret(&row.key, &row.value), row.value, "{}", row.key);
        }
    }

    #[test]
    fn invalid_configuration_is_not_quoted() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = folder.path().join("broker.toml");
        for (text, part) in [
            ("[security]\npassword = hunter2\n", "not valid TOML: line 2, column "),
            ("[listen]\nclient = \"http://user:hunter2@host\"\n", "`listen.client`"),
            ("[security]\npassword = \"hunter2\"\n", "unknown config key `security.password`"),
        ] {
            std::fs::write(&file, text).expect("written");
            let why = why_refused(&Config::load(Some(&file), [], &[]).expect_err(part));
            assert!(why.contains(part) && !why.contains("hunter2"), "{why}");
        }
    }

    #[test]
    fn archive_has_files_in_one_folder() {
        let packed = archive("f", &[("a/b.txt".to_owned(), b"text".to_vec())]).expect("packed");
        let mut unpacked = tar::Archive::new(flate2::read::GzDecoder::new(&packed[..]));
        let names: Vec<_> = unpacked
            .entries()
            .expect("entries")
            .map(|entry| entry.expect("an entry").path().expect("a path").display().to_string())
            .collect();
        assert_eq!(names, ["f/a/b.txt"]);
    }
}
