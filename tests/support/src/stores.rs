//! Unpacks the stores that releases wrote, and compares what is read now with what they read. `tests/stores/README.md`
//! describes the stores.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::free_address;

/// Settings for the brokers of a store. Compaction is off, because it would remove records that the release read.
pub const SETTINGS: [&str; 2] = ["limits.compaction_bytes_per_second=0", "storage.busy_poll=false"];

const STORES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../stores");
const LOOPBACK: &str = "127.0.0.1:";
/// Each of these is followed by a path that is relative to its configuration file.
const BEFORE_PATHS: [&str; 4] = ["data_dir = \"", "journal_dir = \"", "url = \"", "\"unix:"];

/// Returns the names of all stores, such as `0.1.0/one`, sorted.
pub fn names() -> Vec<String> {
    let releases = entries(Path::new(STORES)).into_iter().filter(|entry| entry.is_dir());
    let name = |file: PathBuf| Some(file.strip_prefix(STORES).ok()?.to_str()?.strip_suffix(".tar.zst")?.to_owned());
    releases.flat_map(|release| entries(&release)).filter_map(name).collect()
}

/// A copy of a store in a temporary folder. Its configuration files have free ports and absolute paths.
#[derive(Debug)]
pub struct Store {
    /// The file `expected.json`, which says what the release read.
    pub expected: Value,
    folder: TempDir,
}

impl Store {
    /// Unpacks the store with this name, such as `0.1.0/one`.
    pub fn unpack(name: &str) -> Store {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let packed = File::open(format!("{STORES}/{name}.tar.zst")).expect("the store exists");
        tar::Archive::new(zstd::Decoder::new(packed).expect("a decoder")).unpack(folder.path()).expect("it unpacks");
        let mut store = Store { expected: Value::Null, folder };
        store.expected = store.json("expected.json");

        let mut addresses = BTreeMap::new();
        for file in [store.path(""), store.path("source")].iter().flat_map(|folder| entries(folder)) {
            if file.extension().is_some_and(|extension| extension == "toml") {
                relocate(&file, &mut addresses);
            }
        }
        store
    }

    /// Returns the path of a file or folder in the store.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Reads a JSON file of the store.
    pub fn json(&self, name: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(name)).expect("the store has the file")).expect("JSON")
    }

    /// Returns the configuration files of the store's brokers, by their ids.
    pub fn brokers(&self) -> Vec<PathBuf> {
        (1..).map(|id| self.path(&format!("broker-{id}.toml"))).take_while(|file| file.exists()).collect()
    }
}

/// Returns the command that runs `program` as the broker with this configuration file.
pub fn broker_command(program: impl AsRef<Path>, config: &Path) -> Command {
    let mut command = Command::new(program.as_ref());
    command.args(["broker", "--config"]).arg(config).args(SETTINGS.iter().flat_map(|set| ["--set", *set]));
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// Returns the address for clients in a broker's configuration file.
pub fn client_address(config: &Path) -> String {
    let config = fs::read_to_string(config).expect("a text");
    let address = config.lines().find_map(|line| line.strip_prefix("client = ")).expect("an address for clients");
    address.trim_matches('"').to_owned()
}

/// Returns what a folder holds, sorted. A folder that is missing holds nothing.
pub fn entries(folder: &Path) -> Vec<PathBuf> {
    let listed = fs::read_dir(folder).into_iter().flatten();
    let mut entries: Vec<_> = listed.map(|entry| entry.expect("an entry").path()).collect();
    entries.sort();
    entries
}

/// Rewrites a configuration file. `addresses` maps the old ports, so that files which named one port still do.
fn relocate(file: &Path, addresses: &mut BTreeMap<String, SocketAddr>) {
    let old = fs::read_to_string(file).expect("a text");
    let mut pieces = old.split(LOOPBACK);
    let mut new = pieces.next().expect("a first piece").to_owned();
    for piece in pieces {
        let (port, rest) = piece.split_at(piece.find('"').expect("an address is quoted"));
        new.push_str(&addresses.entry(port.to_owned()).or_insert_with(free_address).to_string());
        new.push_str(rest);
    }
    let folder = file.parent().expect("a folder").display();
    for before in BEFORE_PATHS {
        new = new.replace(before, &format!("{before}{folder}/"));
    }
    fs::write(file, new).expect("it is writable");
}

/// Returns the fields of a JSON object. A part that a store lacks is null, and has none.
pub fn fields(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

/// Returns the items of a JSON array. A part that a store lacks is null, and has none.
pub fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a JSON string.
#[track_caller]
pub fn text(string: &Value) -> &str {
    string.as_str().expect("a string")
}

/// Checks that `found` has all that `expected` has. Its objects may have more fields, because later releases add some.
/// The error names the first difference, with `place` before its path.
pub fn compare(place: &str, expected: &Value, found: &Value) -> Result<(), String> {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => expected.iter().try_for_each(|(key, value)| {
            let place = format!("{place}.{key}");
            compare(&place, value, found.get(key).ok_or_else(|| format!("{place} is missing"))?)
        }),
        (Value::Array(expected), Value::Array(found)) => compare_items(place, expected, found),
        _ if expected == found => Ok(()),
        _ => Err(format!("{place} is {found} instead of {expected}")),
    }
}

fn compare_items(place: &str, expected: &[Value], found: &[Value]) -> Result<(), String> {
    for (at, (expected, found)) in expected.iter().zip(found).enumerate() {
        compare(&format!("{place}[{at}]"), expected, found)?;
    }
    if found.len() == expected.len() {
        Ok(())
    } else {
        Err(format!("{place} has {} items instead of {}", found.len(), expected.len()))
    }
}

/// Checks that a topic has exactly the records that its release read with this isolation level. `saved` is the topic's
/// entry in the part `records`. `found` has the form of `flowstone consume -o json`.
#[track_caller]
pub fn assert_records(topic: &str, saved: &Value, isolation: &str, found: Vec<Value>) {
    let found = comparable(saved, found);
    let mut expected = comparable(saved, items(saved.get(isolation).unwrap_or(&saved["read_committed"])).to_vec());
    // A broker that was killed may lose the end of a log, as far as it had not acknowledged it.
    for (partition, acknowledged) in (0..).zip(items(&saved["acknowledged"])) {
        let last = found.iter().map(position).rfind(|it| it.0 == partition);
        let end = acknowledged.as_i64().expect("an offset").max(last.map_or(0, |it| it.1 + 1));
        expected.retain(|record| position(record).0 != partition || position(record).1 < end);
    }
    if let Err(difference) = compare_items(topic, &expected, &found) {
        panic!("{isolation}: {difference}");
    }
}

/// Sorts a topic's records. If its replicas were compacted, only the last record of each key stays: each replica is
/// compacted by itself, so they differ in the earlier ones.
pub fn comparable(saved: &Value, mut records: Vec<Value>) -> Vec<Value> {
    records.sort_by_key(position);
    if saved["is_compacted"] == true {
        let mut last = BTreeMap::new();
        for record in records {
            last.insert((position(&record).0, record["key"].to_string()), record);
        }
        records = last.into_values().collect();
    }
    records
}

/// Returns a record's partition and offset.
fn position(record: &Value) -> (i64, i64) {
    (record["partition"].as_i64().expect("a partition"), record["offset"].as_i64().expect("an offset"))
}
