//! Indexes, checks and JSON.

use super::{decode, delimited, encode, schema};
use crate::Schema;
use crate::typed::Token::{Group, Integer};
use crate::typed::Tokens;
use crate::wire::Payload;

fn check(schema: &Schema, body: &[u8]) -> Result<(), String> {
    schema.check(Payload { indexes: Some(&[0]), body }).map_err(|error| error.to_string())
}

fn well_known() -> Schema {
    let files = ["any", "duration", "field_mask", "struct", "timestamp", "wrappers"];
    let imports: String = files.iter().map(|it| format!("import 'google/protobuf/{it}.proto';")).collect();
    schema(&format!(
        "package google.protobuf; {imports} message M {{ Any any = 1; Duration time = 2; FieldMask mask = 3;
        Struct struct = 4; Timestamp at = 5; Int64Value long = 6; Value value = 7; }}"
    ))
}

#[test]
fn indexes_name_the_message() {
    let it =
        schema("package p; message A { map<bool, A> m = 1; message B { message C {} } } message D { message C {} }");
    let name = |indexes: Option<&[u8]>, body: &[u8]| it.record_name(Payload { indexes, body }).ok().flatten();
    for (message, indexes, full) in
        [("A", &[0][..], "p.A"), (".p.D", &[2, 2], "p.D"), ("B.C", &[6, 0, 2, 0], "p.A.B.C")]
    {
        let mut record = Vec::new();
        it.encode("{}", Some(message), &mut record).unwrap();
        assert_eq!(record, indexes);
        assert_eq!((name(None, indexes), name(Some(indexes), &[])), (Some(full.into()), Some(full.into())));
    }
    // Without the map's entry, as Java may count.
    assert_eq!(name(None, &[4, 0, 0]).as_deref(), Some("p.A.B"));
    assert_eq!(name(Some(&[]), &[]).as_deref(), Some("p.A"));
    for bad in [&[][..], &[1], &[2], &[2, 1], &[2, 4], &[4, 0, 4], &[0xFE, 0x7F]] {
        assert_eq!(name(None, bad), None, "{bad:?}");
    }
    assert_eq!(name(Some(&[0, 0]), &[]), None);
    let ambiguous = it.encode("{}", Some("C"), &mut Vec::new()).unwrap_err();
    assert_eq!(ambiguous.to_string(), "several messages are named `C`; choose from: p.D.C, p.A.B.C");
}

#[test]
fn json_shows_defaults_and_accepts_both_names() {
    let it = schema(
        "enum E { Z = 0; ONE = 1; } message M { int64 order_id = 1; optional float f = 2; bytes b = 3;
        repeated sint32 s = 4; map<int32, E> m = 5; oneof o { string x = 6; M y = 7; } }",
    );
    assert_eq!(decode(&it, &[0]).unwrap(), r#"{"order_id":"0","b":"","s":[],"m":{}}"#);
    assert_eq!(it.example(), r#"{"order_id":"0","f":0.0,"b":"","s":[0],"m":{"0":"Z"},"x":""}"#);
    assert_eq!(encode(&it, r#"{"order_id":0,"b":"","s":[],"y":null}"#), Ok(vec![0]));
    let record = encode(
        &it,
        r#"{"x":"","m":{"10":7,"9":"ONE"},"s":[-1,"2",3e1],"b":"-_8","f":"NaN","orderId":9007199254740993}"#,
    );
    let json = r#"{"order_id":"9007199254740993","f":"NaN","b":"+/8=","s":[-1,2,30],"m":{"9":"ONE","10":7},"x":""}"#;
    assert_eq!(decode(&it, record.as_ref().unwrap()).unwrap(), json);
    assert_eq!(encode(&it, json), record);
    let rows = [
        (r#"{"y":{"s":[1,2147483648]}}"#, "`y.s.1`: expected a value of the type `sint32`, found 2147483648"),
        (r#"{"order_id":1.5}"#, "`order_id`: expected a value of the type `int64`, found 1.5"),
        (r#"{"f":1e39}"#, "`f`: expected a value of the type `float`, found 1e39"),
        (r#"{"m":{"1":"TWO"}}"#, "`m.1`: expected a value of `E`, found \"TWO\""),
        (r#"{"z":1}"#, "`z`: `M` has no such field"),
        (r#"{"orderId":1,"order_id":1}"#, "`order_id`: it is given twice"),
        (r#"{"x":"","y":{}}"#, "`y`: `x` is in the oneof `o` too; give only one of them"),
        ("[]", "expected an object for `M`, found an array"),
    ];
    for (json, expected) in rows {
        assert_eq!(encode(&it, json), Err(expected.into()));
    }
}

#[test]
fn well_known_types_have_their_own_json() {
    let it = well_known();
    let rows = [
        r#"{"time":"-0.500s","mask":"aB.c,d","struct":{"a":[1.5,null,{"b":true}]},"at":"2026-01-31T12:00:00.000001Z"}"#,
        r#"{"any":{"@type":"x/google.protobuf.M","long":"0","value":null}}"#,
        r#"{"any":{"@type":"x/google.protobuf.Duration","value":"3s"}}"#,
        // These have no standard JSON.
        r#"{"any":{"@type":"x/Unknown","@value":"CAE="},"long":"7"}"#,
        r#"{"any":{"@type":"x/google.protobuf.M","@value":"/w=="}}"#,
        r#"{"mask":{"paths":["aB"]},"at":{"seconds":"1767225600000000","nanos":0}}"#,
    ];
    for json in rows {
        assert_eq!(decode(&it, &encode(&it, json).unwrap()).unwrap(), json);
    }
    assert_eq!(encode(&it, r#"{"at":"1970-01-01T01:00:01+01:00"}"#), Ok(vec![0, 42, 2, 8, 1]));
    assert!(encode(&it, &it.example()).is_ok());
}

#[test]
fn check_refuses_what_protobuf_refuses() {
    let it = schema("message M { string s = 1; repeated fixed32 f = 2; M m = 3; }");
    for valid in [&[][..], &[8, 1], &[0x7B, 8, 1, 0x7C], &[21, 0, 0, 0, 0, 18, 4, 0, 0, 0, 0]] {
        assert_eq!(check(&it, valid), Ok(()));
    }
    let rows: [(&[u8], _); 7] = [
        (&[26, 3, 10, 1, 0xFF], "`m.s`: the string is not UTF-8"),
        (&[18, 3, 0, 0, 0], "`f`: it ends in the middle of a value"),
        (&[10, 2, 0], "`s`: it ends in the middle of a value"),
        (&[0], "a field has an invalid number"),
        (&[0x7F], "a field has an invalid wire type"),
        (&[0x7B, 0x74], "a group ends that has not begun"),
        (&[0x78, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0], "a varint is too long"),
    ];
    for (body, expected) in rows {
        assert_eq!(check(&it, body), Err(expected.into()));
        assert_eq!(decode(&it, &[&[0], body].concat()), Err(expected.into()));
    }
    let it = schema(
        "syntax = 'proto2'; message M { optional R r = 1; } message R { required string a = 1; required bool b = 2; }",
    );
    assert_eq!(check(&it, &[10, 3, 10, 1, 0xFF]), Err("`r.b`: this required field is missing".into()));
    assert_eq!(check(&it, &[10, 3, 10, 1, 0xFF, 10, 2, 16, 1]), Ok(()));
    assert_eq!(encode(&it, r#"{"r":{"b":true}}"#), Err("`r.a`: this required field is missing".into()));
}

#[test]
fn reader_gives_its_names_and_defaults() {
    let (writer, reader) =
        (schema("message M { int32 a = 1; }"), schema("message N {} message M { int64 b = 1; string c = 2; }"));
    let payload = Payload::new(&[0, 8, 3]);
    assert_eq!(writer.decode_for(&reader, payload).unwrap(), r#"{"b":3,"c":""}"#);
    let error = writer.decode_for(&schema("message N {}"), payload).unwrap_err();
    assert_eq!(error.to_string(), "the record is a `M`, which the reader's schema lacks");
}

#[test]
fn reader_refuses_a_number_that_its_type_would_cut() {
    let with = |kind: &str| schema(&format!("message M {{ {kind} a = 1; }}"));
    for (written, read, fitting, too_large) in [
        ("int64", "int32", "-2147483648", "2147483648"),
        ("uint64", "uint32", "4294967295", "4294967296"),
        ("sint64", "sint32", "-2147483648", "-2147483649"),
        ("repeated int64", "repeated int32", "[1]", "[4294967297,1]"),
        ("map<int64, bool>", "map<int32, bool>", r#"{"1":true}"#, r#"{"4294967297":true}"#),
    ] {
        let (writer, reader) = (with(written), with(read));
        let through = |json: &str| writer.decode_for(&reader, Payload::new(&encode(&writer, json).unwrap()));
        let fitting = format!(r#"{{"a":{fitting}}}"#);
        assert_eq!(through(&fitting).unwrap(), fitting);
        let error = through(&format!(r#"{{"a":{too_large}}}"#)).unwrap_err();
        assert!(error.to_string().contains("does not fit the reader's type"), "{written}: {error}");
    }
}

#[test]
fn too_many_defaults_are_left_out() {
    let fields: String = (2..100).map(|number| format!("int32 f{number} = {number};")).collect();
    let it = schema(&format!("message M {{ repeated M m = 1; {fields} }}"));
    let record = |count| [vec![0], [10, 0].repeat(count)].concat();
    assert!(decode(&it, &record(2)).unwrap().contains("\"f99\":0"));
    assert_eq!(decode(&it, &record(100)).unwrap(), format!("{{\"m\":[{}{{}}]}}", "{},".repeat(99)));
}

#[test]
fn deepest_record_fits_a_small_stack() {
    let (it, any) = (schema("message M { map<string, M> m = 1; repeated M r = 2; }"), well_known());
    let run = move || {
        for (open, close) in [(r#"{"m":{"k":"#, "}}"), (r#"{"r":["#, "]}")] {
            let json = |levels: usize| format!("{}{{}}{}", open.repeat(levels - 1), close.repeat(levels - 1));
            let record = encode(&it, &json(64)).unwrap();
            assert_eq!(encode(&it, &decode(&it, &record).unwrap()).as_ref(), Ok(&record));
            assert!(encode(&it, &json(65)).unwrap_err().contains("more than 64 levels"));
            assert!(check(&it, &delimited(2, &record[1..])).unwrap_err().contains("more than 64 levels"));
        }
        assert!(check(&it, &[0x7B; 20_000]).unwrap_err().contains("more than 64 levels"));
        let wrap = |inner: Vec<u8>, _| [delimited(1, b"x/google.protobuf.Any"), delimited(2, &inner)].concat();
        let record = [vec![0], delimited(1, &(0..1_000).fold(Vec::new(), wrap))].concat();
        assert_eq!(encode(&any, &decode(&any, &record).unwrap()), Ok(record));
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(run).unwrap().join().unwrap();
}

#[test]
fn fields_that_the_json_leaves_out_are_reported() {
    let it = schema(
        "import 'google/protobuf/any.proto';
        message M { int32 a = 1; repeated int32 b = 2; map<int32, M> c = 3; google.protobuf.Any d = 4;
            oneof x { M e = 5; int32 f = 6; } }",
    );
    let any = |url: &[u8], value: &[u8]| delimited(4, &[delimited(1, url), delimited(2, value)].concat());
    let (known, unknown) = ([8, 1], delimited(9, b"abc"));
    for (body, expected) in [
        ([&known[..], &[16, 1], &delimited(2, &[1, 2])].concat(), false),
        ([&known[..], &unknown].concat(), true),
        (delimited(1, b"abc"), true),
        (delimited(3, &delimited(2, &known)), false),
        (delimited(3, &delimited(2, &unknown)), true),
        (delimited(5, &unknown), true),
        ([delimited(5, &unknown), vec![6 << 3, 1]].concat(), true),
        ([delimited(5, &known), vec![6 << 3, 1]].concat(), false),
        (any(b"x/M", &known), false),
        (any(b"x/M", &unknown), true),
        (any(b"x/Other", &unknown), false),
    ] {
        let (_, has_unknown) = it.decode_noting_unknown(Payload { indexes: Some(&[0]), body: &body }).unwrap();
        assert_eq!(has_unknown, expected, "{body:?}");
    }
}

#[test]
fn repeated_field_is_read_as_a_list_even_if_it_is_absent() {
    let schema = schema("message M { repeated int32 some = 1; repeated int32 none = 2; }");
    let record = encode(&schema, r#"{"some":[7,8]}"#).unwrap();
    let (payload, mut tokens) = (Payload::new(&record), Tokens::default());
    schema.read(&schema.shape(payload).unwrap(), payload, &mut tokens).unwrap();
    assert_eq!(tokens.list, [Group(2), Group(2), Integer(7), Integer(8), Group(0)]);
}
