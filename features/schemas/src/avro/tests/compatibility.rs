use super::{field, list, record, schema};
use crate::Newer;

/// Returns the reasons against the change: backward, and forward.
fn reasons(old: &str, new: &str) -> [String; 2] {
    let (old, new) = (schema(old), schema(new));
    [new.cannot_read(&old, Newer::Reader), old.cannot_read(&new, Newer::Writer)].map(|it| it.join("\n"))
}

#[test]
fn reasons_name_the_field_and_a_remedy() {
    let items = |fields| field(&format!("{{'type':'array','items':{}}}", record(fields).replace("'R'", "'Item'")));
    let symbols = |rest: &str| field(&format!("{{'type':'enum','name':'E','symbols':{rest}}}"));
    let fixed = |rest: &str| format!("{{'type':'fixed',{rest}}}");
    let is_new = "`total` is new and has no default; add one";
    let rows: &[(&str, &str, [&str; 2])] = &[
        (&record(""), &record("{'name':'total','type':'int'}"), [is_new, ""]),
        (&record(""), &record("{'name':'total','type':'int','default':0}"), ["", ""]),
        (
            &items("{'name':'price','type':'int'}"),
            &items("{'name':'cost','type':'int','aliases':['price']}"),
            ["", "`a[].price` is removed and had no default; keep it, or first register a version with a default"],
        ),
        (
            &field("'int'"),
            &field("'long'"),
            ["", "`a` changes from `int` to `long`; keep the type, or add a new field instead"],
        ),
        (&field("['null','int']"), &field("'int'"), ["`a` can no longer be `null`; keep that in a union", ""]),
        (
            &field("'bytes'"),
            &field("['null','string']"),
            ["", "`a` can now be `null`, unlike before; add a new field for that instead"],
        ),
        (
            &symbols("['A','B']"),
            &symbols("['C','A']"),
            [
                "`a` loses `B`; keep all symbols, or give the enum a default",
                "`a` gains `C`, and the enum had no default; first register a version with a default",
            ],
        ),
        (&symbols("['A','B'],'default':'A'"), &symbols("['C','A'],'default':'A'"), ["", ""]),
        (
            &fixed("'name':'n.F','size':1"),
            &fixed("'name':'G','size':1"),
            [
                "the schema changes from the fixed `n.F` to the fixed `G`; keep the name, or add the alias `n.F`",
                "the schema changes from the fixed `n.F` to the fixed `G`; keep the name",
            ],
        ),
        (&fixed("'name':'F','size':1,'aliases':['G']"), &fixed("'name':'G','size':1,'aliases':['F']"), ["", ""]),
        (&fixed("'name':'n.F','size':1"), &fixed("'name':'m.F','size':1"), ["", ""]),
        (
            &fixed("'name':'F','size':1"),
            &fixed("'name':'F','size':2"),
            ["the schema changes from 1 to 2 bytes; keep the size, or add a new field instead"; 2],
        ),
        (
            &record("{'name':'a','type':'int'},{'name':'b','type':'int','default':0}"),
            &field("'int','aliases':['b']"),
            ["`a` matches two old fields (`a`, `b`); remove an alias", ""],
        ),
        ("{'type':'bytes','logicalType':'decimal','precision':4}", "'bytes'", ["", ""]),
        (&field("['null','R']"), &field("['R','null']"), ["", ""]),
        (
            &field("['null','R']"),
            &record("{'name':'a','type':['null','R']},{'name':'total','type':'int'}"),
            [is_new, ""],
        ),
    ];
    for (old, new, expected) in rows {
        assert_eq!(&reasons(old, new), expected, "{old} to {new}");
    }
}

#[test]
fn change_of_a_scale_or_a_unit_is_misread() {
    let decimal = |of: &str, precision: u8, scale: u8| {
        format!("{{'type':{of},'logicalType':'decimal','precision':{precision},'scale':{scale}}}")
    };
    let (bytes, fixed) = ("'bytes'", "'fixed','name':'F','size':8");
    let time = |of: &str, name: &str| format!("{{'type':'{of}','logicalType':'{name}'}}");
    let (date, millis, micros) =
        (time("int", "date"), time("long", "timestamp-millis"), time("long", "timestamp-micros"));
    let scales = "from a decimal with the scale 2 to a decimal with the scale 4";
    let units = "from `timestamp-millis` to `timestamp-micros`";
    for (old, new, change) in [
        (decimal(bytes, 9, 2), decimal(bytes, 9, 4), scales),
        (decimal(fixed, 9, 2), decimal(fixed, 9, 4), scales),
        (decimal(bytes, 9, 2), decimal(bytes, 12, 2), ""),
        (decimal(bytes, 9, 2), "'string'".to_owned(), "from a decimal with the scale 2 to `string`"),
        (bytes.to_owned(), decimal(bytes, 9, 0), "from `bytes` to a decimal with the scale 0"),
        (millis.clone(), micros.clone(), units),
        (format!("['null',{millis}]"), format!("['null','double',{micros}]"), units),
        (date.clone(), millis.clone(), "from `date` to `timestamp-millis`"),
        (date.clone(), format!("[{millis},{date}]"), ""),
        ("'long'".to_owned(), millis.clone(), ""),
    ] {
        let (writer, reader) = (schema(&field(&old)), schema(&field(&new)));
        assert_eq!(reader.cannot_read(&writer, Newer::Reader), [""; 0], "{old} to {new}");
        let found = reader.misreads(&writer, Newer::Reader).concat();
        let is_named = found.starts_with(&format!("`a` changes {change}, so"));
        assert!(if change.is_empty() { found.is_empty() } else { is_named }, "{old} to {new}: {found}");
    }
}

#[test]
fn fault_that_a_union_has_dropped_still_has_a_reason() {
    let fixed = |name, size| format!("{{'type':'fixed','name':'{name}','size':{size}}}");
    let both = |a: &str, b: &str| record(&format!("{{'name':'a','type':{a}}},{{'name':'b','type':'{b}'}}"));
    let new = both(&format!("[{},{}]", fixed("n.F", 2), fixed("m.F", 1)), "n.F");
    let [backward, _] = reasons(&both(&fixed("F", 1), "F"), &new);
    assert_eq!(backward, "`b` is the fixed `n.F`, which has changed too much; keep it as it was");
}

#[test]
fn comparison_stops_at_its_limit() {
    // Each of 100 types is tried with each of the writer's, and has 200 aliases to look up.
    let aliases = list(200, |index| format!("'x{index}'"));
    let types = |fields: &str| format!("[{}]", list(100, |it| record(fields).replace("'R'", &format!("'n{it}.R'"))));
    let reader = schema(&types(&format!("{{'name':'a','type':'int','aliases':[{aliases}]}}")));
    let reasons = reader.cannot_read(&schema(&types("")), Newer::Reader);
    assert!(matches!(&reasons[..], [only] if only.contains("too complex to compare")), "{reasons:?}");
}

#[test]
fn recursive_types_cannot_overflow_the_stack() {
    // Cycles of 50 and 51 types meet in 2 550 pairs, each inside the one before.
    let cycle = |length| {
        let nested = |inner: String, it| field(&format!("['null',{inner}]")).replacen("'R'", &format!("'n{it}.R'"), 1);
        schema(&(0..length).rev().fold("'n0.R'".to_owned(), nested))
    };
    let compare = move || cycle(50).cannot_read(&cycle(51), Newer::Reader);
    let thread = std::thread::Builder::new().stack_size(crate::limits::STACK_BYTES / 4).spawn(compare);
    assert!(thread.unwrap().join().unwrap()[0].contains("too complex to compare"));
}
