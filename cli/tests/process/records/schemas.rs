//! Tests `produce --schema`, `consume --decode`, and filters on records that name a schema.

use flowstone_test_support::free_address;

use crate::daemon::Setup;

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"total","type":"long"},{"name":"note","type":["null","string"],"default":null}]}"#;
const PROTO: &str = "syntax = \"proto3\"; message First { int32 a = 1; } message Second { string b = 1; }";
const EVENTS: &str =
    "syntax = \"proto3\"; package p; message Created { string id = 1; } message Deleted { string id = 1; }";
const TIMED: &str = r#"{"type":"record","name":"Timed","fields":[
    {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}}]}"#;
const ORDERS: &str = "{\"total\":3,\"note\":null}\n{\"total\":9007199254740993,\"note\":\"late\"}\n";

#[test]
fn json_is_encoded_decoded_and_filtered() {
    let (folder, http) = (tempfile::tempdir().expect("a temporary folder"), free_address());
    let setup = Setup::new(&folder.path().join("data"));
    let broker = setup.set(&format!("listen.http={http}")).start();
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    let (run, feed) = (|line| broker.run(&words(line)), |line, input: &[u8]| broker.feed(&words(line), input));
    run("topic create t copy binary -p 1").ok();
    run("topic create proto -p 1 -c flowstone.key.index=true -c retention.ms=-1").ok();

    feed("produce binary", b"\0\0\0\0\x07x\n").ok();
    assert_eq!(run("consume binary -e --filter x").ok(), b"\0\0\0\0\x07x\n");
    feed("produce t --schema latest", b"{}\n").fails(3, &["subject t-value"]);
    run("topic describe __schemas").fails(3, &[]);

    for (subject, file, text) in
        [("t-value", "order.avsc", ORDER), ("t-key", "key.avsc", "\"string\""), ("shared", "two.proto", PROTO)]
    {
        let path = folder.path().join(file);
        std::fs::write(&path, text).expect("written");
        broker.run(&["schema", "create", subject, path.to_str().expect("UTF-8")]).ok();
    }
    let lines =
        b"\"a\"|{\"total\":3}\n\n\"b\"|{\"total\":9007199254740993,\"note\":\"late\"}\n\"c\"|{\"total\":true}\n";
    feed("produce t -k | --schema latest --key-schema 1", lines).fails(1, &["line 4: `value`", "total"]);
    assert_eq!(run("consume t -e -n 1").ok(), b"\0\0\0\0\x01\x06\0\n");
    assert_eq!(run("consume t -e --decode").text(), ORDERS);
    assert_eq!(run("consume t -e --decode -f %k --filter value.total>9007199254740992").text(), "\"b\"");
    assert_eq!(run("consume t -e --filter key=a").ok(), b"\0\0\0\0\x01\x06\0\n");

    let exported = run("consume t -e --decode -o json").ok();
    feed("produce copy --input json --schema 1 --subject t-value --key-schema 1 --key-subject t-key", &exported).ok();
    assert_eq!(run("consume copy -e -f %k%v%T").ok(), run("consume t -e -f %k%v%T").ok());
    let plan = run("topic resend t --to copy --filter value.note=late --yes -o json").json();
    assert_eq!(plan["records"], 1, "{plan}");

    feed("produce proto -k | --schema latest --subject shared --message Second", b"k|{\"b\":\"x\"}\n").ok();
    assert_eq!(run("key get proto k --decode").text(), "{\"b\":\"x\"}\n");

    // A copy keeps each record's message, or is refused, or has a warning.
    let create = |line, text: &str| feed(line, text.as_bytes()).ok();
    create("schema create events-value - --format protobuf", EVENTS);
    run("topic create events -p 1").ok();
    feed("produce events --schema 1", br#"{"id":"a"}"#).ok();
    feed("produce events --schema 1 --message Deleted", br#"{"id":"a"}"#).ok();
    let exported = run("consume events -e --decode -o json").ok();
    feed("produce events --input json --schema 1", &exported).ok();
    assert_eq!(run("consume events -e --from 2").ok(), run("consume events -e -n 2").ok());
    feed("produce events --input json --schema 1 --subject shared", &exported).fails(1, &["no message `p.Created`"]);
    feed("produce events --input json --schema 1 --message Created", &exported).fails(0, &["line 2", "another type"]);
    let renamed = br#"{"value":{"total":1},"value_record_name":"Refund"}"#;
    feed("produce copy --input json --schema 1 --subject t-value", renamed).fails(0, &["another type"]);

    let with_field_3 = [&run("consume events -e -n 1 -f %v").ok()[..6], &b"\x18\x01"[..]].concat();
    feed("produce events", &with_field_3).ok();
    run("consume events -e --decode").fails(0, &["events/0 at 6 has fields that its schema does not describe"]);

    create("schema create timed - --format avro", TIMED);
    feed("produce binary --schema 1 --subject timed", br#"{"at":5000}"#).ok();
    run("consume binary -e --from 1 --filter value.at>soon").fails(0, &["compares a time with something else"]);
    feed("schema create tuple - --format json", br#"{"prefixItems":[true]}"#).fails(0, &["ignores `prefixItems`"]);
    run("schema config timed --compatibility FULL").ok();
    run("schema delete timed --version 1").fails(0, &["lost its own level"]);
    run("schema delete tupel --permanent").fails(3, &["deleted permanently already"]);

    // Another registry: this broker's REST API, and a port on which nothing listens.
    let with_registry = |address: &str, line| {
        let url = format!("http://{address}");
        broker.run(&[words(line), vec!["--registry", &url]].concat())
    };
    assert_eq!(with_registry(&http.to_string(), "consume t -e --decode").text(), ORDERS);
    with_registry(&free_address().to_string(), "consume t -e -g g --filter value.total=3")
        .fails(4, &["cannot be reached"]);
    assert_eq!(run("consume t -e -g g --decode").text(), ORDERS, "nothing was committed");

    feed("produce t", b"plain\n\0\0\0\0\x01\n\0\0\0\0\x63x\n").ok();
    feed("produce t --schema 1", b"{\"total\":4}").ok();
    let mixed = run("consume t -e --from 2 --decode");
    assert_eq!(mixed.stdout, b"plain\n\0\0\0\0\x01\n\0\0\0\0\x63x\n{\"total\":4,\"note\":null}\n");
    assert_eq!(mixed.status.code(), Some(1));
    for says in ["t/0 at 3 is not decoded: it does not fit schema 1", "t/0 at 4 is not decoded: schema 99", "2 records"]
    {
        assert!(mixed.stderr.contains(says), "{}", mixed.stderr);
    }
}
