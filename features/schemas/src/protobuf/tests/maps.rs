//! Which message a record is: behind maps, and in files that only re-export another one.

use super::{decode, parse, schema, with_syntax};
use crate::wire::Payload;
use crate::{Form, MapSpelling, Newer, Schema};

const EVENTS: &str = "message Events { map<string, string> z = 2; message Paid { int64 paid = 1; }
    map<int32, Paid> a = 1; message Refunded { int64 refunded = 1; } }";

fn readings(schema: &Schema, index: u8) -> Vec<String> {
    let record = [4, 0, 2 * index, 8, 5];
    let payload = Payload::new(&record);
    schema.record_name(payload).unwrap().into_iter().chain(schema.other_record_name(payload)).collect()
}

#[test]
fn only_the_short_spelling_has_two_readings() {
    let short = schema(EVENTS);
    assert_eq!(short.message_behind_map(), Some(("Events.Paid", MapSpelling::Short)));
    assert_eq!(readings(&short, 1), ["Events.Paid", "Events.Refunded"]);
    assert_eq!(readings(&short, 3), ["Events.Refunded"]);
    for form in [Form::WithEntries, Form::NormalizedWithEntries] {
        let java = schema(&short.text(form));
        assert_eq!(java.message_behind_map(), Some(("Events.Paid", MapSpelling::Entries)));
        assert_eq!(readings(&java, 1), ["Events.Paid"]);
        assert_eq!(java.text(Form::WithEntries), short.text(form));
        assert_eq!(java.text(Form::Normalized), short.text(Form::Normalized));
    }
    let last = schema(&short.text(Form::MapsLast));
    assert_eq!((last.message_behind_map(), readings(&last, 1)), (None, vec!["Events.Refunded".to_owned()]));
}

#[test]
fn record_that_fits_only_the_uncounted_message_has_two_readings_with_entries_too() {
    let java = schema(&schema(&EVENTS.replace("paid = 1", "paid = 2")).text(Form::WithEntries));
    assert_eq!(readings(&java, 1), ["Events.Paid", "Events.Refunded"]);
}

#[test]
fn stored_forms_with_maps_never_change() {
    let it = schema("message A { map<string, bool> m = 1; message B {} }");
    let (head, b) = ("syntax = \"proto3\";\n\nmessage A {\n", "  message B {\n  }\n");
    let entry = "  message MEntry {\n    option map_entry = true;\n    string key = 1;\n    bool value = 2;\n  }\n";
    assert_eq!(it.text(Form::WithEntries), format!("{head}  repeated .A.MEntry m = 1;\n\n{entry}\n{b}}}\n"));
    assert_eq!(it.text(Form::MapsLast), format!("{head}{b}\n  map<string, bool> m = 1;\n}}\n"));
}

#[test]
fn file_with_only_a_public_import_has_the_messages_of_that_file() {
    let with = |kind: &str| {
        let (a, b) =
            (with_syntax(&format!("package p; message A {{ {kind} n = 1; }}")), with_syntax("import public 'a';"));
        parse(&with_syntax("import public 'b';"), &[("a", &a), ("b", &b)]).unwrap()
    };
    assert_eq!(decode(&with("int32"), &[0, 8, 5]).as_deref(), Ok(r#"{"n":5}"#));
    assert_eq!(with("string").cannot_read(&with("int32"), Newer::Reader).len(), 1);
}
