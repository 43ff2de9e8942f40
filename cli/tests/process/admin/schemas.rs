//! Tests `flowstone schema` against brokers.

use crate::daemon::{Daemon, Setup};
use crate::running::Ended;
use flowstone_test_support::free_address;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;

const ORDER: &str =
    "{\"type\": \"record\", \"name\": \"Order\",\n \"fields\": [{\"name\": \"id\", \"type\": \"int\"}]}";
const MONEY: &str = "syntax = \"proto3\";\nmessage Money { int64 cents = 1; }\n";
const BILL: &str = "syntax = \"proto3\";\nimport \"shop/money.proto\";\nimport \"google/protobuf/timestamp.proto\";\n\
                    message Bill { Money sum = 1; google.protobuf.Timestamp at = 2; }\n";

fn schema(broker: &Daemon, line: &str, input: &str) -> Ended {
    broker.feed(&Vec::from_iter(["schema"].into_iter().chain(line.split(' '))), input.as_bytes())
}

#[test]
fn another_unit_of_a_timestamp_is_incompatible() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let create = |unit: &str| {
        let text = json!({"type": "long", "logicalType": format!("timestamp-{unit}")}).to_string();
        schema(&broker, "create at-value - --format avro", &text)
    };
    create("millis").ok();
    create("micros").fails(1, &["BACKWARD", "from `timestamp-millis` to `timestamp-micros`"]);
}

#[test]
fn schemas_are_registered_compared_deleted_and_imported_into_another_cluster() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let http = free_address();
    let old = Setup::new(&folder.path().join("old")).set(&format!("listen.http={http}")).start();
    let run = |line: &str| schema(&old, line, "");

    let utf16 = format!("\u{feff}{}\r\n", ORDER.replace('\n', "\r\n"));
    let utf16 = Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes));
    for (at, (name, bytes)) in [("ORDER.AVSC", &utf16[..]), ("order.json", ORDER.as_bytes())].into_iter().enumerate() {
        let path = folder.path().join(name);
        std::fs::write(&path, bytes).expect("written");
        assert_eq!(
            old.run(&["schema", "create", "orders-value", path.to_str().expect("text"), "-o", "json"]).json(),
            json!({"subject": "orders-value", "version": 1, "id": 1, "created": at == 0, "dry_run": false})
        );
    }
    schema(&old, "create orders-value -", ORDER).fails(2, &["--format"]);
    schema(&old, "create orders-value - --format avro", "{\n\"type\": }").fails(2, &["stdin: ", "line 2"]);
    let with = |field: &str| ORDER.replace("]}", &format!(", {{\"name\": \"total\", \"type\": \"int\"{field}}}]}}"));
    let checked = schema(&old, "check orders-value - --format avro", &with(""));
    assert!(String::from_utf8_lossy(&checked.stdout).contains("total"));
    checked.fails(1, &["not compatible", "BACKWARD"]);
    schema(&old, "check order-value - --format avro", &with("")).fails(0, &["no subject order-value"]);
    let second = with(", \"default\": 0");
    schema(&old, "create orders-value - --format avro --dry-run", &second).fails(0, &["version 2", "would"]);
    run("diff orders-value").fails(3, &["only one version"]);
    schema(&old, "create orders-value - --format avro", &second).ok();
    let difference = run("diff orders-value").text();
    assert!(difference.contains("\n+      \"name\": \"total\",\n") && !difference.contains("\n-  "), "{difference}");
    run("get orders").fails(3, &["did you mean `orders-value`?"]);

    let remedy = "flowstone schema create shop/money.proto shop/money.proto";
    schema(&old, "create bills-value - --format protobuf", BILL).fails(2, &[remedy]);
    schema(&old, "create shop/money.proto - --format protobuf", MONEY).ok();
    schema(&old, "create bills-value - --format protobuf", BILL).ok();
    for (subject, format) in [("orders-value", "avro"), ("bills-value", "protobuf")] {
        let printed = run(&format!("get {subject}")).text();
        schema(&old, &format!("create {subject} - --format {format}"), &printed).fails(0, &["already"]);
    }

    run("delete orders-value --version 1 --permanent").fails(1, &["without --permanent first"]);
    run("delete orders-value --version 1").ok();
    run("delete orders-value --version 1 --permanent --dry-run").fails(0, &["id(s) 1 become unreadable"]);
    assert_eq!(run("list orders-value -o name").text(), "2\n");
    assert_eq!(run("get --id 1 -o json").json()["versions"][0]["deleted"], true);
    run("mode readonly").fails(2, &["--set READONLY"]);
    let set = run("config bills-value --compatibility Full -o json").json();
    assert_eq!((&set["compatibility"], &set["own"]), (&json!("FULL"), &json!(["compatibility"])));
    run("mode --set readonly").ok();

    let new = Daemon::start(&folder.path().join("new"));
    let import = |flags: &str| schema(&new, &format!("import --from http://{http}{flags}"), "");
    schema(&new, "create own - --format json", "{}").ok();
    import(" --dry-run").fails(1, &["conflict: orders-value version 1 (id 1)", "4 changes would be made"]);
    assert_eq!(schema(&new, "list -o name", "").text(), "own\n");
    import("").fails(1, &["conflict: ", "4 changes were made", "incomplete"]);
    for line in ["delete own", "delete own --permanent", "mode --set readonly"] {
        schema(&new, line, "").ok();
    }
    import("").fails(1, &["conflict: orders-value version 1 (id 1)", "--reuse-ids"]);
    for flags in [" --reuse-ids --dry-run", " --reuse-ids"] {
        assert!(import(flags).text().contains("(id 1): add as deleted, reusing the id"));
    }
    import("").fails(0, &["0 changes", "to cut over"]);
    run(&format!("import --from http://{http}")).fails(2, &["own registry"]);
    assert_eq!(import(" -o json").json()["changes"], json!([]));
    assert_eq!(schema(&new, "list --deleted -o json", "").json(), run("list --deleted -o json").json());
    assert_eq!(schema(&new, "get bills-value -o wide", "").text(), run("get bills-value -o wide").text());

    // The source removes a subject, and gives out an id that is never imported.
    for line in ["mode --set readwrite", "delete bills-value", "delete bills-value --permanent"] {
        run(line).ok();
    }
    assert_eq!(schema(&old, "create brief - --format avro -o name", "\"int\"").text(), "5\n");
    run("delete brief").ok();
    run("delete brief --permanent").ok();
    import("").fails(0, &["warning: bills-value: ", "`flowstone schema delete bills-value`"]);
    for line in ["mode --set readwrite", "delete bills-value"] {
        schema(&new, line, "").ok();
    }
    assert_eq!(schema(&new, "create own - --format avro -o name", "\"long\"").text(), "6\n");
    assert!(!import("").fails(0, &[]).contains("warning"));
    old.kill();
    import("").fails(4, &["cannot be reached"]);
}

#[test]
fn ordinary_topic_with_the_name_of_the_registry_is_named_to_operators_and_producers() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let kafka = free_address();
    let broker = Setup::new(&folder.path().join("data")).set(&format!("listen.kafka={kafka}")).start();
    broker.run(&["topic", "create", "t", "-c", "flowstone.schema.value=id"]).ok();
    // Only Kafka's protocol creates such a topic. This is CreateTopics v4, for one partition with one replica.
    let header = b"\0\x13\0\x04\0\0\0\x01\0\x01t";
    let body = b"\0\0\0\x01\0\x09__schemas\0\0\0\x01\0\x01\0\0\0\0\0\0\0\0\0\0\x75\x30\0";
    let size = ((header.len() + body.len()) as u32).to_be_bytes();
    let mut socket = TcpStream::connect(kafka).expect("connected");
    socket.write_all(&[&size[..], &header[..], &body[..]].concat()).expect("sent");
    socket.read_exact(&mut [0; 4]).expect("answered");

    let remedy = "`flowstone topic delete __schemas`";
    let health = broker.run(&["cluster", "health", "--wait", "30s"]).text();
    assert!(health.contains(remedy), "{health}");
    broker.feed(&["produce", "t"], b"\0\0\0\0\x01x").fails(1, &[remedy]);
    broker.run(&remedy.trim_matches('`').split(' ').skip(1).collect::<Vec<_>>()).ok();
    assert!(!broker.run(&["cluster", "health", "--wait", "30s"]).text().contains(remedy));
}

#[test]
fn folder_is_checked_and_registered_in_the_order_of_its_imports() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (broker, tree) = (Daemon::start(&folder.path().join("data")), folder.path().join("tree"));
    std::fs::create_dir_all(tree.join("shop")).expect("created");
    let write = |path: &str, text: &str| std::fs::write(tree.join(path), text).expect("written");
    write("bill.proto", BILL);
    write("shop/money.proto", MONEY);
    write("all.avsc", r#"["null", "Order"]"#);
    write("shop/order.avsc", ORDER);
    write("shop/visit.json", r#"{"properties": {"on": {"$ref": "../when.json"}}}"#);
    write("when.json", r#"{"type": "string", "format": "date"}"#);
    write("package.json", r#"{"name": "shop"}"#);
    broker
        .run(&["schema", "push", folder.path().to_str().expect("text"), "--exclude", "data"])
        .fails(2, &["push that folder"]);
    let push = |flags: &[&str]| {
        let command = ["schema", "push", tree.to_str().expect("text"), "--subject", "visits-value=shop/visit.json"];
        broker.run(&[&command, flags].concat())
    };
    push(&["--dry-run"]).fails(0, &["dry run: 7 new"]);
    assert_eq!(schema(&broker, "list -o name", "").text(), "");
    push(&[]).fails(0, &["7 new", "package.json is left out"]);
    push(&[]).fails(0, &["7 unchanged"]);

    // The change passes in its own subject, and breaks the file that imports it.
    write("shop/money.proto", &MONEY.replace("int64", "string"));
    push(&["--dry-run"]).fails(1, &["bill.proto: it uses shop/money.proto", "2 failed"]);
    schema(&broker, "config shop/money.proto --compatibility none", "").ok();
    for flags in [&["--dry-run"][..], &[]] {
        push(flags).fails(1, &["bill.proto: ", "incompatible", "1 new, 5 unchanged, 1 failed"]);
    }

    let produce = |day: &str| broker.feed(&["produce", "visits"], json!({"on": day}).to_string().as_bytes());
    broker
        .run(&[
            "topic",
            "create",
            "visits",
            "-c",
            "flowstone.schema.value=full",
            "-c",
            "flowstone.schema.formats=check",
        ])
        .ok();
    broker.run(&["topic", "create", "lax", "-c", "flowstone.schema.formats=check"]).fails(0, &["checks no formats"]);
    produce("2030-01-31").ok();
    produce("yesterday").fails(1, &["`on` does not satisfy `format: date`"]);
}
