//! Tests how `flowstone produce` reads files and pipes: text of any operating system, tombstones, large records and
//! timestamps.

use crate::daemon::{Daemon, Setup};
use crate::running::{FLOWSTONE, Running};
use std::io::Write;
use std::process::Command;
use tempfile::TempDir;

fn start() -> (TempDir, Daemon) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    (folder, broker)
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(to_bytes).collect()
}

/// Returns `text` in several encodings and line-ending styles, each with a label. The first is plain UTF-8.
fn saved(text: &str) -> [(&'static str, Vec<u8>); 7] {
    let windows = text.replace('\n', "\r\n");
    [
        ("plain", text.as_bytes().to_vec()),
        ("mark", format!("\u{feff}{text}").into_bytes()),
        ("crlf", windows.clone().into_bytes()),
        ("mixed", windows.replacen("\r\n", "\n", 1).into_bytes()),
        ("cr", text.replace('\n', "\r").into_bytes()),
        ("utf-16le", utf16(&windows, u16::to_le_bytes)),
        ("utf-16be", utf16(&windows, u16::to_be_bytes)),
    ]
}

#[test]
fn file_in_any_encoding_gives_same_records() {
    let (folder, broker) = start();
    let file = folder.path().join("input");
    let lines = "a=één\n\nb=two words \nno key\n";
    let json = "{\"key\":\"a\",\"value\":\"één\"}\n\n{\"value\":\"two\\r\\n\"}\n";
    for (form, text, more) in
        [("lines", lines, &[][..]), ("keys", lines, &["-k", "="]), ("json", json, &["--input", "json"])]
    {
        let mut plain = None;
        for (name, bytes) in saved(text) {
            std::fs::write(&file, bytes).expect("written");
            let topic = format!("{form}-{name}");
            broker.run(&["topic", "create", &topic]).ok();
            let path = file.to_str().expect("text");
            broker.run(&[&["produce", &topic, path], more].concat()).ok();
            let records = broker.run(&["consume", &topic, "-e", "-f", "[%k][%v]\\n"]).text();
            assert_eq!(&records, plain.get_or_insert(records.clone()), "{topic}");
        }
        let plain = plain.expect("the plain file");
        assert!(plain.contains("één") && !plain.contains('\u{feff}'), "{plain}");
    }
}

#[test]
fn carriage_return_in_file_ends_line_only_without_newlines() {
    let (folder, broker) = start();
    let file = folder.path().join("input");
    let path = file.to_str().expect("text");
    for (topic, input, stored, warns) in [
        ("content", &b"a\rb"[..], &b"a\rb\n"[..], false),
        ("newline", b"a\rb\rc\n", b"a\rb\rc\n", false),
        ("lines", b"a\rb\r", b"a\nb\n", true),
    ] {
        std::fs::write(&file, input).expect("written");
        broker.run(&["topic", "create", topic]).ok();
        let produced = broker.run(&["produce", topic, path]);
        assert_eq!(produced.stderr.contains("--raw"), warns, "{topic}: {}", produced.stderr);
        produced.ok();
        assert_eq!(broker.run(&["consume", topic, "-e"]).ok(), stored, "{topic}");
    }
    // The whole file is searched for a `\n`. So a long first line that contains `\r` is also one record.
    let long = ["a\r".repeat(64 << 10), "b\n".to_owned()].concat();
    std::fs::write(&file, &long).expect("written");
    broker.run(&["topic", "create", "long"]).ok();
    broker.run(&["produce", "long", path]).ok();
    assert_eq!(broker.run(&["consume", "long", "-e"]).ok(), long.as_bytes());
}

#[test]
fn pipe_warns_of_carriage_returns_at_line_ends() {
    let (_folder, broker) = start();
    for (topic, more, input, stored, warns) in [
        ("windows", &[][..], &b"one\r\ntwo\r\n"[..], &b"one\ntwo\n"[..], true),
        ("newlines", &[], b"one\ntwo\n", b"one\ntwo\n", false),
        ("values", &[], b"one\ntwo\r\n", b"one\ntwo\r\n", true),
        ("raw", &["--raw"], b"\xef\xbb\xbfone\r\ntwo\r\n", b"\xef\xbb\xbfone\r\ntwo\r\n", false),
    ] {
        broker.run(&["topic", "create", topic]).ok();
        let produced = broker.feed(&[&["produce", topic], more].concat(), input);
        assert_eq!(produced.stderr.contains("--raw"), warns, "{topic}: {}", produced.stderr);
        produced.ok();
        assert_eq!(broker.run(&["consume", topic, "-e"]).ok(), stored, "{topic}");
    }
    // Input that begins as UTF-16 but is not valid is refused. It is neither guessed nor stored unchanged.
    broker.feed(&["produce", "raw"], b"\xff\xfe\x00\xd8a\x00\n\x00").fails(1, &["stdin", "UTF-16", "--raw"]);
    broker.run(&["produce", "raw", "--raw", "--input", "json"]).fails(2, &["--raw"]);
}

#[test]
fn tombstone_reaches_each_partition_of_a_compacted_topic_that_has_its_key() {
    let (_folder, broker) = start();
    // With 7 partitions, the key `a` belongs in partition 5.
    for (topic, policy, wanted) in [("kept", "cleanup.policy=compact", "145"), ("plain", "cleanup.policy=delete", "5")]
    {
        broker.run(&["topic", "create", topic, "-p", "7", "-c", policy]).ok();
        for (partition, line) in [("1", b"a:1\n"), ("4", b"a:2\n"), ("5", b"a:3\n"), ("2", b"b:4\n")] {
            broker.feed(&["produce", topic, "-k", ":", "-p", partition], line).ok();
        }
        broker.feed(&["produce", topic, "-k", ":", "-Z"], b"a:\n").ok();
        let records = broker.run(&["consume", topic, "-e", "-o", "json"]).text();
        let records = records.lines().map(|line| line.parse::<serde_json::Value>().expect("JSON"));
        let mut partitions =
            Vec::from_iter(records.filter(|it| it["value"].is_null()).map(|it| it["partition"].to_string()));
        partitions.sort();
        assert_eq!(partitions.concat(), wanted, "{policy}");
    }
}

#[test]
fn empty_value_with_flag_is_tombstone() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t"]).ok();
    broker.feed(&["produce", "t", "-k", ":"], b"a:\n").ok();
    broker.feed(&["produce", "t", "-k", ":", "-Z"], b"a:\nb:2\n").ok();
    broker.feed(&["produce", "t", "--tombstone"], b"\n").ok();
    let records = broker.run(&["consume", "t", "-e", "-o", "json"]).text();
    let told: Vec<_> = records
        .lines()
        .map(|line| {
            let record: serde_json::Value = serde_json::from_str(line).expect("json");
            format!("{} {}", record["key"], record["value"])
        })
        .collect();
    assert_eq!(told, ["\"a\" \"\"", "\"a\" null", "\"b\" \"2\"", "null null"]);
    broker.feed(&["produce", "t", "-Z", "--input", "json"], b"{}\n").fails(2, &["\"value\": null"]);
}

#[test]
fn record_up_to_topic_limit_is_stored() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).set("limits.request_bytes=64 MiB").start();
    broker.run(&["topic", "create", "big", "-c", "max.message.bytes=40000000"]).ok();
    // This record is larger than a producer accepts by default.
    let mut line = vec![b'x'; 17 << 20];
    line.push(b'\n');
    broker.feed(&["produce", "big"], &line).ok();
    assert!(broker.run(&["consume", "big", "-e"]).ok() == line);
    // After compression the record is far below the default limit of a topic.
    broker.run(&["topic", "create", "small"]).ok();
    broker.feed(&["produce", "small", "--compression", "zstd"], &line).ok();
    broker.feed(&["produce", "small"], &line).fails(1, &["max.message.bytes"]);
}

#[test]
fn timestamp_in_seconds_is_refused_by_all_commands() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t", "-c", "retention.ms=-1"]).ok();
    let says = &["1700000000 is a time in seconds", "1700000000000", "2023-11-14T22:13:20"][..];
    let seconds = b"{\"value\":\"x\",\"timestamp\":1700000000}\n";
    broker.feed(&["produce", "t", "--input", "json"], seconds).fails(1, &[says, &["line 1"]].concat());
    for arguments in [
        &["consume", "t", "-e", "--from", "@1700000000"][..],
        &["consume", "t", "--until", "@1700000000"],
        &["group", "seek", "g", "--topic", "t", "--to", "@1700000000"],
    ] {
        broker.run(arguments).fails(2, says);
    }
    let written = b"{\"value\":\"x\",\"timestamp\":\"2023-11-14T22:13:20Z\"}\n";
    broker.feed(&["produce", "t", "--input", "json"], written).ok();
    assert_eq!(
        broker.run(&["consume", "t", "-e", "--from", "@2023-11-14T22:13:20Z", "-f", "%T"]).text(),
        "1700000000000"
    );
}

#[test]
fn copy_keeps_partitions_or_says_that_it_does_not() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "events", "kept", "moved", "-p", "3"]).ok();
    broker.run(&["topic", "create", "narrow"]).ok();
    for partition in ["0", "1", "2"] {
        broker.feed(&["produce", "events", "-k", ":", "-p", partition], format!("k:{partition}\n").as_bytes()).ok();
    }
    let json = broker.run(&["consume", "events", "-e", "-o", "json"]).ok();
    let said = broker.feed(&["produce", "kept", "--input", "json", "--keep-partitions"], &json).fails(0, &[]);
    assert!(!said.contains("warning"), "{said}");
    let kept = broker.run(&["consume", "kept", "-e", "-f", "%p=%v\\n"]).text();
    let mut kept: Vec<&str> = kept.lines().collect();
    kept.sort_unstable();
    assert_eq!(kept, ["0=0", "1=1", "2=2"]);
    let said = broker.feed(&["produce", "moved", "--input", "json"], &json).fails(0, &[]);
    assert_eq!(said.matches("--keep-partitions").count(), 1, "{said}");
    let keep = ["produce", "narrow", "--input", "json", "--keep-partitions"];
    broker.feed(&keep, &json).fails(1, &["narrow has no partition"]);
    broker.feed(&keep, b"{\"value\":\"x\"}\n").fails(1, &["line 1", "`partition`"]);
    broker.run(&["produce", "narrow", "--keep-partitions"]).fails(2, &["--input json"]);
}

#[test]
fn json_of_people_and_of_kcat_is_stored_up_to_a_line_without_a_value() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t"]).ok();
    let input = br#"{"key":"a","value":{"z":1.10,"a":[]},"headers":{"h":"1"}}
{"topic":"x","partition":0,"offset":5,"tstype":"create","ts":1700000000000,"broker":1,"headers":["h","2"],"key":"b","payload":"v"}
{"key":"c","value":null}
{"key":"d"}
{"key":"e","value":null}
"#;
    broker.feed(&["produce", "t", "--input", "json"], input).fails(1, &["line 4: missing field `value`", "tombstone"]);
    let stored = broker.run(&["consume", "t", "-e", "-o", "json"]).text();
    let stored: Vec<serde_json::Value> = stored.lines().map(|line| serde_json::from_str(line).expect("json")).collect();
    let values: Vec<_> = stored.iter().map(|record| record["value"].as_str()).collect();
    assert_eq!(values, [Some(r#"{"z":1.10,"a":[]}"#), Some("v"), None]);
    assert_eq!(stored[0]["headers"], serde_json::json!([{"key": "h", "value": "1"}]));
    assert_eq!(stored[1]["headers"], serde_json::json!([{"key": "h", "value": "2"}]));
    assert_eq!(stored[1]["timestamp"], 1_700_000_000_000_i64);
}

#[test]
fn compressed_input_is_refused_unless_raw() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t"]).ok();
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    gzip.write_all(b"one\ntwo\n").expect("in memory");
    let gzip = gzip.finish().expect("in memory");
    broker.feed(&["produce", "t"], &gzip).fails(1, &["compressed with gzip", "--raw"]);
    broker.feed(&["produce", "t", "--input", "json"], &gzip).fails(1, &["compressed with gzip"]);
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "");
    assert!(!broker.feed(&["produce", "t", "--raw"], &gzip).fails(0, &[]).contains("warning"));
}

#[test]
fn csv_in_any_encoding_gives_a_json_object_for_each_row() {
    let (folder, broker) = start();
    let file = folder.path().join("orders.csv");
    let flags = ["--input", "csv", "--key-column", "id", "--number-columns", "total"];
    broker.run(&["topic", "create", "t", "-p", "1"]).ok();
    let files = saved("item;id;total\n\"tea; één\";007;3.50\npot;8;\n");
    for (_, bytes) in &files {
        std::fs::write(&file, bytes).expect("written");
        broker.run(&[&["produce", "t", file.to_str().expect("text")][..], &flags[..]].concat()).ok();
    }
    let records = r#"007 {"item":"tea; één","id":"007","total":3.50}|8 {"item":"pot","id":"8","total":null}|"#;
    assert_eq!(broker.run(&["consume", "t", "-e", "-f", "%k %v|"]).text(), records.repeat(files.len()));
}

#[test]
fn mistake_in_a_late_row_of_a_csv_file_stores_nothing() {
    let (folder, broker) = start();
    let file = folder.path().join("orders.csv");
    let produce = |flags: &[&str]| broker.run(&[&["produce", "t", file.to_str().expect("text")][..], flags].concat());
    broker.run(&["topic", "create", "t", "-p", "1"]).ok();
    std::fs::write(&file, "id,note\no-1,tea\no-2,\"ring twice\n").expect("written");
    produce(&["--input", "csv"]).fails(1, &["nothing was written", "line 3", "double quote"]);
    produce(&["-k", ","]).fails(1, &["nothing was written", "line 3", "line break", "--input csv"]);
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "");

    produce(&["-k", ",", "--raw"]).ok();
    std::fs::write(&file, "o-3,\"pot, red\"\n,\n").expect("written");
    produce(&["-k", ","]).ok();
    let stored = broker.run(&["consume", "t", "-e", "-f", "%k=%v|"]).text();
    assert_eq!(stored, "id=note|o-1=tea|o-2=\"ring twice|o-3=\"pot, red\"|");
}

#[test]
fn endless_file_of_certificates_or_settings_is_refused() {
    let (_folder, broker) = start();
    let list = format!("topic list --server {} --ca /dev/zero", broker.server);
    for line in [list.as_str(), "config check /dev/zero", "cert show /dev/zero"] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit -c 0; ulimit -d 262144; exec \"$0\" {line}"), FLOWSTONE]);
        let ended = Running::spawn(shell).end();
        assert!(ended.stderr.contains("larger than 4 MiB"), "{line}: {}", ended.stderr);
    }
}

#[test]
fn line_far_above_topic_limit_is_skipped_within_bounded_memory() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t"]).ok();
    let produce = |input: &str, flags: &str| {
        let mut shell = Command::new("sh");
        let script =
            format!("ulimit -c 0; ulimit -d 262144; {input} | \"$0\" produce t --timeout 1m --server \"$1\" {flags}");
        shell.args(["-c", &script, FLOWSTONE, &broker.server]);
        Running::spawn(shell).end()
    };
    produce("(echo before; head -c 200000000 /dev/zero; printf '\\nafter\\nlast')", "")
        .fails(1, &["line 2", "200000000 bytes", "max.message.bytes"]);
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "before\nafter\nlast\n");
    for flags in ["", "--input json", "--compression zstd"] {
        produce("cat /dev/zero", flags).fails(1, &["error: ", "one record per line"]);
    }
}
