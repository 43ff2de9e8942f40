//! Tests of the copier's file: its forms, and the messages for mistakes.

use std::path::Path;

use flowstone_security::authority::{Authority, Validity};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::MirrorFile;

const FULL: &str = r#"name = "edge7" # Süd
topics = ["sensors.*", "alarms.eu"]
groups = [".*"]
prefix = "edge7."
bytes_per_second = "2MB"
from = { kafka = "127.0.0.1:9092", user = "local", password_file = "keys/password", mechanism = "PLAIN" }
to = { server = "hub.example:7070", ca = "keys/ca.crt", certificate = "keys/own.crt", key = "keys/own.key" }
topic = { "retention.ms" = "365d", "cleanup.policy" = "compact,delete" }
"#;

const SECTIONS: &str = r#"
name = 'edge7'
topics = [
  "sensors.*",
  "alarms.eu",
]
groups = ".*"
prefix = "edge7."
bytes_per_second = 2_000_000

[from]
kafka = ["127.0.0.1:9092"]
user = "local"
password_file = "./keys/password"
mechanism = "plain"

[to]
server = " hub.example:7070 "
tls = true
ca = "keys/ca.crt"

[topic]
retention.ms = 31536000000
cleanup.policy = ["compact", "delete"]"#;

/// Returns a folder with the files that the samples name.
fn folder() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create("test", Validity::days(1)).unwrap();
    let own = authority.client("edge7", Validity::days(1)).unwrap();
    std::fs::create_dir(folder.path().join("keys")).unwrap();
    for (name, content) in [
        ("password", "pencil\r\n"),
        ("empty", "\n"),
        ("ca.crt", authority.certificate()),
        ("ca.key", authority.key().expose()),
        ("own.crt", &own.certificate),
        ("own.key", own.key.expose()),
    ] {
        std::fs::write(folder.path().join("keys").join(name), content).unwrap();
    }
    folder
}

fn read(folder: &TempDir, content: &[u8]) -> Result<MirrorFile, String> {
    let path = folder.path().join("edge7.toml");
    std::fs::write(&path, content).unwrap();
    MirrorFile::read(&path).map_err(|error| error.to_string().replace(&format!("{}/", folder.path().display()), ""))
}

#[test]
fn every_way_to_save_or_write_the_file_gives_the_same_settings() {
    let folder = folder();
    let utf16 = |bytes_of: fn(u16) -> [u8; 2]| format!("\u{feff}{FULL}").encode_utf16().flat_map(bytes_of).collect();
    let forms: [Vec<u8>; 7] = [
        FULL.into(),
        SECTIONS.into(),
        format!("\u{feff}{}", FULL.replace('\n', "\r\n")).into(),
        FULL.replace('\n', "\r").into(),
        FULL.replace('\n', " \t\n\n").replace("2MB", "2 mb/s").into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    for form in forms {
        let file = read(&folder, &form).unwrap();
        assert_eq!((&*file.name, &*file.prefix, file.bytes_per_second), ("edge7", "edge7.", Some(2_000_000)));
        assert_eq!((&*file.from.addresses(), file.to.server()), ("127.0.0.1:9092", "hub.example:7070"));
        assert_eq!(Vec::from_iter(file.topic.values()), ["compact,delete", "31536000000"]);
        let matched = ["sensors.a", "alarms.eu", "alarms-eu", "my.sensors"].map(|name| file.topics.matches(name));
        assert_eq!(matched, [true, true, false, false]);
        assert_eq!(file.topics.unmatched(&["sensors"]), ["alarms.eu"]);
        assert!(file.groups.matches("any") && file.from.login.is_some());
        assert!(!format!("{file:?}").contains("pencil"));
    }
}

#[test]
fn excluded_names_are_not_selected() {
    let more = "exclude_topics = ['sensors.old.*']\nexclude_groups = 'trial'\n";
    let file = read(&folder(), format!("{more}{FULL}").as_bytes()).unwrap();
    assert_eq!(["sensors.a", "sensors.old1"].map(|name| file.topics.matches(name)), [true, false]);
    assert_eq!(file.topics.unmatched_exclusions(&["sensors.a"]), ["sensors.old.*"]);
    assert_eq!(["billing", "trial"].map(|name| file.groups.matches(name)), [true, false]);
}

#[test]
fn each_mistake_is_named_with_its_line_and_remedy() {
    let folder = folder();
    for (right, wrong, expected) in [
        ("groups", "Groups", "line 3: unknown key `Groups`; did you mean `groups`?"),
        ("name = \"edge7\"", "", "edge7.toml: `name` is missing"),
        ("\"edge7\"", "\"edge 7\"", "line 1: `name`: write 1 to"),
        ("\"edge7\"", "“edge7”", "replace the curly quotes"),
        ("\"edge7\"", "edge7", "line 1: this is not valid TOML"),
        ("prefix =", "prefix\u{a0}=", "non-breaking spaces"),
        ("name =", "```toml\nname =", "remove the lines with backticks"),
        ("prefix", "name", "line 4: this is not valid TOML: duplicate key"),
        ("sensors.*", "sensors*", "line 2: `topics`: `sensors*` is read as a regular expression"),
        ("sensors.*", "sensors\\..*", "in single quotes"),
        ("sensors.*", "a.*, b.*", "put each name in its own quotes"),
        ("sensors.*", "__consumer_offsets", "never mirrored"),
        ("\"alarms.eu\"", "\n\n7", "line 4: `topics`: write texts in quotes"),
        ("\"sensors.*\", \"alarms.eu\"", "", "line 2: `topics` is empty"),
        ("[\".*\"]", "[\"(\"]", "line 3: `groups`: the pattern `(` is not a valid"),
        ("\"edge7.\"", "\"edge7/\"", "line 4: `prefix`"),
        ("prefix = \"edge7.\"", "start = 'soon'", "line 4: `start`: `soon` is not a valid time"),
        ("prefix = \"edge7.\"", "start = '-7'", "line 4: `start`: `-7` has no unit"),
        ("prefix = \"edge7.\"", "registry = 'old:8081'", "line 4: `registry`: the registry's URL is not valid"),
        ("prefix = \"edge7.\"", "registry = 'http://u:pencil@old'", "contains a login"),
        ("prefix = \"edge7.\"", "registry = { url = 'http://old', user = 'u' }", "`registry.password_file` is missing"),
        ("prefix = \"edge7.\"", "registry = { url = 'http://old', ca = 'keys/ca.crt' }", "does not begin with https"),
        ("2MB", "2", "line 5: `bytes_per_second`: 2 bytes would copy next to nothing"),
        ("2MB", "0", "line 5: `bytes_per_second`: 0 would copy nothing"),
        ("2MB", "2 Mbit", "`mbit` is not a unit of size"),
        ("127.0.0.1:9092", "localhost", "the port is missing; write HOST:PORT, such as 127.0.0.1:9092"),
        ("127.0.0.1:9092", "SSL://b1:9093", "without a scheme, as \"b1:9093\""),
        ("127.0.0.1:9092", "local:pencil@b1:9092", "an address takes no login"),
        ("127.0.0.1:9092", "b1.example:9092", "line 6: `from.mechanism`: PLAIN would send the password"),
        ("PLAIN", "GSSAPI", "write SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN"),
        ("password_file = \"keys/password\"", "password = \"pencil\"", "put the password into a file"),
        ("password_file = \"keys/password\"", "password = pencil", "line 6: this is not valid TOML"),
        ("user = \"local\",", "", "line 6: `from.user` is missing"),
        ("keys/password", "password", "paths are relative to this file"),
        ("keys/password", "keys/empty", "the file is empty"),
        ("keys/ca.crt", "keys", "line 7: `to.ca`: `keys` is a folder"),
        ("keys/ca.crt", "keys/password", "line 7: cannot use the CA file"),
        ("keys/own.key", "keys/ca.key", "does not match the certificate"),
        (", key = \"keys/own.key\"", "", "`to.key` is missing"),
        (" ca =", " tls = false, ca =", "`to.tls`: it is false"),
        ("retention.ms", "retention", "line 8: unknown topic config `retention`; did you mean `retention.ms`?"),
        ("365d", "a year", "line 8: topic config retention.ms"),
        ("\"cleanup.policy\" = \"compact,delete\"", "retention.ms = 1", "`retention.ms` is set twice"),
    ] {
        assert!(FULL.contains(right), "{right}");
        let message = read(&folder, FULL.replacen(right, wrong, 1).as_bytes()).unwrap_err();
        assert!(message.contains(expected) && message.lines().count() == 1, "{wrong}: {message}");
        assert!(!message.contains("pencil"), "{message}");
    }
}

#[test]
fn all_mistakes_are_listed_in_the_order_of_their_lines() {
    let text = "topics = 7\n[to]\nserver = 'hub.example:7070'\nuser = 'u'\npassword_file = 'keys/password'\nname = 'x'";
    let expected = "\
edge7.toml, line 1: `topics`: write texts in quotes, as in [\"a\", \"b\"]
edge7.toml, line 3: `to.server`: a login at hub.example:7070 needs TLS; set `ca` or `tls = true`
edge7.toml, line 6: unknown key `to.name`; `name` does not belong in this table; move it above the first line in square brackets
edge7.toml: `name` is missing; add it, as in `name = \"standby\"`
edge7.toml: `from` is missing; add it, as in `from = { kafka = \"127.0.0.1:9092\" }`";
    assert_eq!(read(&folder(), text.as_bytes()).unwrap_err(), expected);
}

#[test]
fn file_that_is_no_text_is_refused_with_the_cause() {
    let folder = folder();
    assert!(read(&folder, b"name = 'a'\n# S\xfcd").unwrap_err().contains("line 2: this is not UTF-8"));
    assert!(read(&folder, b"n\0a\0m\0e\0").unwrap_err().contains("line 1: this is not UTF-8"));
    assert!(MirrorFile::read(Path::new("/dev/zero")).unwrap_err().to_string().contains("larger than 1 MiB"));
    assert!(MirrorFile::read(folder.path()).unwrap_err().to_string().contains("cannot read the file"));
}

#[test]
fn mutated_file_is_read_or_has_a_named_mistake() {
    let folder = folder();
    let path = folder.path().join("edge7.toml");
    let mut random = StdRng::seed_from_u64(1);
    let pieces = ["\"", "'", "[", "]", "{", "}", "=", ",", ".", "\n", "#", "*", "ü", "\\", "-1", "[[to]]", "true", ""];
    let mut accepted = 0;
    for round in 0..600 {
        let mut text = Vec::from_iter([FULL, SECTIONS][round % 2].chars().map(String::from));
        for _ in 0..random.random_range(1..3) {
            let at = random.random_range(0..text.len());
            text[at] = pieces[random.random_range(0..pieces.len())].to_owned();
        }
        match MirrorFile::parse(&text.concat(), &path) {
            Ok(_) => accepted += 1,
            Err(error) => assert!(error.to_string().contains("edge7.toml"), "{}", text.concat()),
        }
    }
    assert!((10..300).contains(&accepted), "{accepted}");
}
