//! Verdicts, and the words of their reasons.

use super::{parse, schema};
use crate::Newer;
use crate::protobuf::compatibility::{self, Demand};

/// Returns the reasons against backward and against forward compatibility.
fn reasons(old: &str, new: &str) -> (String, String) {
    let (old, new) = (schema(old), schema(new));
    (new.cannot_read(&old, Newer::Reader).join("\n"), old.cannot_read(&new, Newer::Writer).join("\n"))
}

#[test]
fn changes_get_confluents_verdicts() {
    const BOTH: (bool, bool) = (true, true);
    const NEITHER: (bool, bool) = (false, false);
    const BACKWARD: (bool, bool) = (true, false);
    let proto3 = [
        ("int32 a = 1;", "int32 b = 1; string c = 2;", BOTH),
        (
            "int32 a = 1; uint64 b = 2; sint32 c = 3; string d = 4;",
            "bool a = 1; E b = 2; sint64 c = 3; bytes d = 4;",
            BOTH,
        ),
        ("fixed32 a = 1; fixed64 b = 2;", "sfixed32 a = 1; sfixed64 b = 2;", BOTH),
        ("int32 a = 1;", "sint32 a = 1;", NEITHER),
        ("fixed32 a = 1;", "float a = 1;", NEITHER),
        ("float a = 1;", "double a = 1;", NEITHER),
        ("bytes a = 1;", "N a = 1;", NEITHER),
        ("M a = 1;", "N a = 1;", NEITHER),
        ("N a = 1; optional string b = 2;", "repeated N a = 1; repeated string b = 2;", BOTH),
        ("int32 a = 1; int32 b = 2;", "repeated int32 a = 1; optional int32 b = 2;", BOTH),
        ("optional int32 a = 1;", "repeated int32 a = 1;", NEITHER),
        ("map<int32, N> a = 1; map<bool, E> c = 2;", "map<int64, N> b = 1;", BOTH),
        ("map<int32, N> a = 1;", "map<int32, M> a = 1;", NEITHER),
        ("map<int32, N> a = 1;", "repeated N a = 1;", NEITHER),
        ("enum F { A = 0; B = 1; }", "enum G { C = 0; }", BOTH),
        ("", "message I {}", BACKWARD),
        ("message I { int32 a = 1; }", "message I { string a = 1; }", NEITHER),
        ("message I {} message J {}", "message J {} message I {}", BOTH),
        ("", "oneof o { int32 a = 1; int32 b = 2; }", BOTH),
        ("int32 a = 1;", "oneof o { int32 a = 1; }", BOTH),
        ("oneof o { int32 a = 1; int32 b = 2; }", "oneof p { int32 a = 1; int32 b = 2; }", BOTH),
        ("oneof o { int32 a = 1; }", "oneof o { int32 a = 1; int32 b = 2; }", BACKWARD),
        ("oneof o { int32 a = 1; int32 b = 2; }", "int32 a = 1; int32 b = 2;", BACKWARD),
        ("oneof o { int32 a = 1; int32 b = 2; }", "oneof o { int32 a = 1; } int32 b = 2;", BACKWARD),
        ("oneof o { int32 a = 1; }", "oneof o { string a = 1; }", NEITHER),
    ];
    let proto2 = [
        ("", "required int32 a = 1;", NEITHER),
        ("optional int32 a = 1;", "required int32 a = 1;", NEITHER),
        ("optional string a = 1;", "required string a = 1;", BOTH),
        ("optional group G = 1 {}", "message G {} optional G g = 1;", NEITHER),
    ];
    for (syntax, rows) in [("proto3", proto3.as_slice()), ("proto2", &proto2)] {
        let file = |body| format!("syntax = '{syntax}'; message M {{ {body} }} message N {{}} enum E {{ Z = 0; }}");
        for (old, new, expected) in rows {
            let (backward, forward) = reasons(&file(old), &file(new));
            assert_eq!((backward.is_empty(), forward.is_empty()), *expected, "{old} to {new}: {backward} / {forward}");
        }
    }
}

#[test]
fn reader_misreads_a_field_unless_its_type_has_all_values() {
    let with = |kind: &str| schema(&format!("syntax = 'proto3'; message M {{ {kind} a = 1; }} enum E {{ Z = 0; }}"));
    let misreads = |written: &str, read: &str| {
        let (writer, reader) = (with(written), with(read));
        assert_eq!(reader.cannot_read(&writer, Newer::Reader), [""; 0], "{written} as {read}");
        reader.misreads(&writer, Newer::Reader).concat()
    };
    for (narrow, wide) in [
        ("int32", "int64"),
        ("uint32", "uint64"),
        ("uint32", "int64"),
        ("sint32", "sint64"),
        ("bool", "int32"),
        ("E", "int64"),
        ("string", "bytes"),
        ("map<int32, bool>", "map<int64, bool>"),
        ("int32", "repeated int32"),
        ("string", "repeated string"),
    ] {
        assert_eq!(misreads(narrow, wide), "", "{narrow} as {wide}");
        assert!(misreads(wide, narrow).starts_with("`M.a` (number 1) changes from"), "{wide} as {narrow}");
    }
    for (signed, unsigned) in [("int32", "uint32"), ("int32", "uint64"), ("int64", "uint64"), ("sfixed32", "fixed32")] {
        assert!(!misreads(signed, unsigned).is_empty() && !misreads(unsigned, signed).is_empty(), "{signed}");
    }
    assert_eq!(misreads("int32", "E") + &misreads("E", "int32"), "");
}

#[test]
fn reasons_tell_how_to_change_the_newer_schema() {
    let both = |reason: &str| (reason.to_owned(), reason.to_owned());
    assert_eq!(
        reasons("package p; message M { int32 a = 1; }", "package p; message M { string b = 1; }"),
        both("`M.b` (number 1) changes from `int32` to `string`; keep `int32`, or give the field a new number")
    );
    assert_eq!(
        reasons("package p;", "package q;"),
        both("the package changes from `p` to `q`; keep it, or use another subject")
    );
    let (without, with) = ("syntax = 'proto2'; message M {}", "syntax = 'proto2'; message M { required int32 a = 1; }");
    assert_eq!(reasons(without, with), both("`M.a` is new and required; make it optional"));
    assert_eq!(reasons(with, without), both("`M.a` is required, and is removed; keep it"));
    assert!(reasons("message M {}", "").0.starts_with("`M` is a message that is removed"));
    assert!(reasons("", "message M {}").1.starts_with("`M` is a new message"));
}

#[test]
fn changed_reference_counts_where_it_is_used() {
    let version = |used: &str, unused: &str| {
        let other = format!(
            "message R {{ optional R r = 1; optional {used} a = 2; }} message U {{ optional {unused} a = 1; }}"
        );
        parse("import 'r'; message M { map<string, R> r = 1; }", &[("r", &other)]).unwrap()
    };
    let old = version("int32", "int32");
    assert_eq!(version("int64", "string").cannot_read(&old, Newer::Reader), [""; 0]);
    let reasons = version("string", "int32").cannot_read(&old, Newer::Reader);
    assert!(reasons.len() == 1 && reasons[0].starts_with("`R.a` (number 2) changes"), "{reasons:?}");
}

#[test]
fn comparison_stops_at_the_limit_of_steps() {
    let text = "message M { optional int32 a = 1; optional int32 b = 2; optional int32 c = 3; }";
    let types = crate::protobuf::parse(text, &[], crate::Strictness::Strict).unwrap().types;
    let reasons = |steps_max| compatibility::reasons(&types, &types, Newer::Reader, Demand::Parses, steps_max);
    assert_eq!(reasons(7), [""; 0]);
    assert_eq!(reasons(6), ["the comparison needs more than 6 steps; split the schema"]);
}
