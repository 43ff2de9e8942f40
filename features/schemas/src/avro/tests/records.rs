use super::super::binary::put_size;
use super::{encode, field, list, record, schema};
use crate::typed::{Member, Scalar, Shape};
use crate::wire::Payload;

const DECIMAL: &str = "{'type':'bytes','logicalType':'decimal','precision':30,'scale':2}";
const DATE: &str = "{'type':'int','logicalType':'date'}";
const MILLIS: &str = "{'type':'long','logicalType':'timestamp-millis'}";
const MAP: &str = "{'type':'map','values':'int'}";
const NULLS: &str = "{'type':'array','items':'null'}";

fn quotes(json: &str) -> String {
    json.replace('\'', "\"")
}

#[test]
fn records_and_their_json_give_each_other() {
    let fixed = |size, rest| format!("{{'type':'fixed','name':'F','size':{size},'logicalType':{rest}}}");
    let logical = |of, name| format!("{{'type':'{of}','logicalType':'{name}'}}");
    let rows: &[(&str, &[u8], &str)] = &[
        ("'long'", b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x01", "-9223372036854775808"),
        ("'float'", &0.1f32.to_le_bytes(), "0.1"),
        ("'double'", &1e300f64.to_le_bytes(), "1e300"),
        ("'double'", &f64::NEG_INFINITY.to_le_bytes(), "'-Infinity'"),
        ("'string'", "\x08é\n\"".as_bytes(), "'é\\n\\''"),
        ("['bytes']", b"\0\x04\xFF\x00", "'/wA='"),
        // Alone, `bytes` has no length.
        ("'bytes'", b"\xFF\x00", "'/wA='"),
        ("'bytes'", b"", "''"),
        (DECIMAL, b"\x00", "0.00"),
        (DECIMAL, b"\x80", "-1.28"),
        (DECIMAL, b"\x00\x80", "1.28"),
        (DECIMAL, b"\x01\0\0\0\0\0\0\0\x01", "184467440737095516.17"),
        (&fixed(2, "'decimal','precision':4"), b"\xFF\xFB", "-5"),
        (&fixed(2, "'decimal','precision':5"), b"\xFF\xFB", "'//s='"),
        (&fixed(16, "'uuid'"), &[0xAB; 16], "'abababab-abab-abab-abab-abababababab'"),
        (
            &fixed(12, "'duration'"),
            b"\x01\0\0\0\x02\0\0\0\0\0\0\x80",
            "{'months':1,'days':2,'milliseconds':2147483648}",
        ),
        (DATE, b"\x01", "'1969-12-31'"),
        (DATE, b"\xFE\xFF\xFF\xFF\x0F", "2147483647"),
        (MILLIS, b"\x01", "'1969-12-31T23:59:59.999Z'"),
        (&logical("long", "local-timestamp-nanos"), b"\x02", "'1970-01-01T00:00:00.000000001'"),
        (&logical("long", "time-micros"), b"\x02", "'00:00:00.000001'"),
        (&logical("int", "time-millis"), b"\x01", "-1"),
        (&logical("int", "timestamp-millis"), b"\x02", "1"),
        ("['null','string','double']", b"\x02\x06NaN", "'NaN'"),
        ("['null','string','float']", b"\x04\0\0\xC0\x7F", "{'float':'NaN'}"),
        ("['null','float']", b"\x02\0\0\xC0\x7F", "'NaN'"),
        ("['int','long']", b"\x02\x02", "{'long':1}"),
        (&format!("['long',{DATE}]"), b"\x02\xFE\xFF\xFF\xFF\x0F", "{'int':2147483647}"),
        (&format!("['int',{MAP}]"), b"\x02\x02\x02k\x02\0", "{'k':1}"),
        (&format!("['int',{MAP}]"), b"\x02\x02\x06int\x02\0", "{'map':{'int':1}}"),
        (&format!("['int',{}]", record("{'name':'int','type':'int'}")), b"\x02\x02", "{'R':{'int':1}}"),
        (&field("['null','R']"), b"\x02\0", "{'a':{'a':null}}"),
    ];
    for (text, bytes, json) in rows {
        let schema = schema(text);
        assert_eq!(schema.check(Payload::new(bytes)), Ok(()), "{text}");
        assert_eq!(schema.decode(Payload::new(bytes)), Ok(quotes(json)), "{text}");
        assert_eq!(encode(&schema, &quotes(json)).as_deref(), Ok(*bytes), "{text}");
    }
    let blocks = schema("{'type':'array','items':'int'}").decode(Payload::new(b"\x03\x04\x02\x04\x02\x06\0"));
    assert_eq!(blocks.unwrap(), "[1,2,3]");
}

#[test]
fn other_spellings_are_encoded() {
    let defaults = record(
        "{'name':'a','type':'bytes','default':'ÿ'},{'name':'b','type':['null','int'],'default':3},
         {'name':'c','type':'double','default':'NaN'},{'name':'d','default':{},'type':
            {'type':'record','name':'D','fields':[{'name':'e','type':'string','default':'x'}]}}",
    );
    for (text, json, plain) in [
        ("['null','string']", "{'string':'x'}", "'x'"),
        ("['int','double']", "1.5", "{'double':1.5}"),
        (&format!("['string',{MAP}]"), "{'string':1}", "{'map':{'string':1}}"),
        (&format!("['null',{MILLIS}]"), "1000", "'1970-01-01T00:00:01.000Z'"),
        (MILLIS, "'1970-01-01T02:00:00.5+02:00'", "'1970-01-01T00:00:00.500Z'"),
        (&format!("['null',{DECIMAL}]"), "'-1.500'", "-1.50"),
        (DECIMAL, "12e3", "12000.00"),
        (&defaults, "{}", "{'a':'/w==','b':3,'c':'NaN','d':{'e':'x'}}"),
    ] {
        let schema = schema(text);
        let bytes = encode(&schema, &quotes(json)).unwrap();
        assert_eq!(schema.decode(Payload::new(&bytes)), Ok(quotes(plain)));
    }
}

#[test]
fn json_that_does_not_fit_is_refused_with_its_path() {
    let nested = field(&format!("['null',{{'type':'array','items':{MAP}}}]"));
    for (text, json, expected) in [
        (&*nested, "{'a':[{},{'k':1.5}]}", "`a[1]['k']`: expected a whole number of 32 bits, but found 1.5"),
        (&nested, "{'a':3}", "`a`: 3 fits no branch of the union (`null`, `array`)"),
        (&nested, "{'a':null,'b':1}", "`b`: `R` has no such field; it has `a`"),
        (&nested, "{'a':null,'a':null}", "`a`: the field is given twice"),
        (&nested, "{}", "`a`: the field is missing, and has no default"),
        (&nested, "{'a'", "line 1, column 4: this is not JSON: EOF while parsing an object"),
        ("['int','long']", "{'int':true}", "expected a whole number of 32 bits, but found true"),
        ("'float'", "1e39", "expected a float, but found 1e39"),
        ("{'type':'enum','name':'E','symbols':['A','B']}", "'C'", "expected one of `A`, `B`, but found 'C'"),
        ("{'type':'fixed','name':'F','size':2}", "'AA=='", "expected 2 bytes in base64, but found 'AA=='"),
        (DECIMAL, "0.001", "the decimal has more than 2 digits after its point"),
        (DECIMAL, "1e2000000000", "the decimal has more than 28 digits before its point"),
        (DATE, "'2030-02-30'", "expected a date such as '2030-01-31', or a number"),
        (MILLIS, "'2030-01-01T00:00:00.0001Z'", "the time has more digits after the second than its type"),
        (MILLIS, "'2030-01-01T00:00:00.0000000001Z'", "the time has more digits after the second than its type"),
    ] {
        assert_eq!(encode(&schema(text), &quotes(json)), Err(quotes(expected)));
    }
}

#[test]
fn malformed_records_are_refused() {
    let rows: &[(&str, &[u8], &str)] = &[
        (&field("'string'"), b"\x04a", "`a`: the record ends too early"),
        (&field(MAP), b"\x02\x02k\x80\x80\x80\x80\x10\0", "`a[\"k\"]`: an int has more than 32 bits"),
        ("'long'", b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x02", "a number has more than 64 bits"),
        ("'int'", b"\0\0\0", "2 bytes are left after the end of the record"),
        ("'boolean'", b"\x02", "a boolean is neither 0 nor 1"),
        ("'string'", b"\x02\xFF", "a string is not UTF-8"),
        ("['bytes']", b"\0\x01", "a length is negative"),
        ("['null']", b"\x02", "the union has no branch with the index 1"),
        ("{'type':'enum','name':'E','symbols':['A']}", b"\x01", "the enum has no symbol with the index -1"),
        (NULLS, b"\x01\x02\0", "a block has another size than it states"),
        (NULLS, b"\x80\xAD\xE2\x04\0", "the record has too many values for its size"),
        (NULLS, b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x01\0\0", "the record has too many values for its size"),
        (NULLS, b"\xD0\x0F\xD0\x0F\0", "the record has too many values for its size"),
        (DECIMAL, &[1; 513], "a decimal has more than 512 bytes"),
    ];
    for (text, bytes, expected) in rows {
        let (schema, payload) = (schema(text), Payload::new(bytes));
        for fault in
            [schema.check(payload).err(), schema.decode(payload).err(), schema.decode_for(&schema, payload).err()]
        {
            assert_eq!(fault.expect(text).to_string(), *expected);
        }
    }
}

#[test]
fn reader_gets_its_names_order_types_and_defaults() {
    let writer = schema(&record(
        "{'name':'dropped','type':'string'},{'name':'n','type':'int'},
         {'name':'e','type':{'type':'array','items':{'type':'enum','name':'E','symbols':['A','B']}}}",
    ));
    let bytes = encode(&writer, r#"{"dropped":"x","n":7,"e":["A","B"]}"#).unwrap();
    let read =
        |fields: &str| writer.decode_for(&schema(&record(fields)), Payload::new(&bytes)).map_err(|it| it.to_string());
    let symbols = "{'name':'e','type':{'type':'array','items':{'type':'enum','name':'E','symbols':['C','A']}}}";
    let fields = symbols.replace("]", "],'default':'C'")
        + ",{'name':'new','type':'string','default':'d'},{'name':'n','type':['double','int']},
            {'name':'m','aliases':['n'],'type':['null','float']}";
    assert_eq!(read(&fields), Ok(quotes("{'e':['A','C'],'new':'d','n':{'int':7},'m':7.0}")));
    assert_eq!(read(symbols).unwrap_err(), "`e[1]`: the reader's enum lacks `B`, and has no default");
    assert_eq!(read("{'name':'x','type':'int'}").unwrap_err(), "`x`: the record lacks it, and it has no default");
    assert_eq!(read("{'name':'n','type':'string'}").unwrap_err(), "`n`: the reader's schema cannot read `int` here");
}

#[test]
fn value_keeps_its_meaning_when_the_unit_or_scale_changes() {
    let read = |written: &str, json: &str, wanted: &str| {
        let writer = schema(written);
        let bytes = encode(&writer, &quotes(json)).unwrap();
        writer.decode_for(&schema(wanted), Payload::new(&bytes)).ok()
    };
    let time = |name: &str| format!("{{'type':'long','logicalType':'{name}'}}");
    let (millis, micros) = (time("timestamp-millis"), time("timestamp-micros"));
    assert_eq!(read(&millis, "1500", &micros), Some(quotes("'1970-01-01T00:00:01.500000Z'")));
    assert_eq!(read(&micros, "1500000", &millis), Some(quotes("'1970-01-01T00:00:01.500Z'")));
    assert_eq!(read(&micros, "1500001", &millis), None);
    assert_eq!(read(&time("time-micros"), "1", &micros), None);
    for kind in ["'bytes'", "'fixed','name':'F','size':8"] {
        let decimal = |scale| format!("{{'type':{kind},'logicalType':'decimal','precision':9,'scale':{scale}}}");
        assert_eq!(read(&decimal(2), "-12.50", &decimal(3)).as_deref(), Some("-12.500"));
        assert_eq!(read(&decimal(2), "12.50", &decimal(1)).as_deref(), Some("12.5"));
        assert_eq!(read(&decimal(2), "12.55", &decimal(1)), None);
    }
}

#[test]
fn long_names_and_large_defaults_cannot_fill_the_memory() {
    let array = |fields: &str| schema(&format!("{{'type':'array','items':{}}}", record(fields)));
    let (long, mut bytes) = ("x".repeat(10_000), Vec::new());
    put_size(&mut bytes, 400);
    bytes.push(0);
    let fault = array(&format!("{{'name':'{long}','type':'null'}}")).decode(Payload::new(&bytes)).unwrap_err();
    assert!(fault.to_string().ends_with("bytes as JSON") && fault.to_string().len() < 300, "{fault}");
    let large = array(&format!("{{'name':'a','type':'string','default':'{long}'}}"));
    let fault = array("").decode_for(&large, Payload::new(&bytes)).unwrap_err();
    assert_eq!(fault.to_string(), "the record is too large in the reader's schema");
    let fault = encode(&large, &format!("[{}]", list(400, |_| "{}".to_owned()))).unwrap_err();
    assert!(fault.contains("too many defaults"), "{fault}");
}

#[test]
fn nested_ambiguous_unions_are_not_tried_forever() {
    let twins = field(&format!("['null','R',{}]", field("['null','R','S']").replacen("'R'", "'S'", 1)));
    let fault = encode(&schema(&twins), &(r#"{"a":"#.repeat(60) + "1" + &"}".repeat(60))).unwrap_err();
    assert!(fault.contains("too many unions that do not name their branch"), "{fault}");
}

#[test]
fn record_of_64_levels_fits_in_a_small_stack_and_65_are_refused() {
    let nested = schema(&field(&format!("['null','R',{MAP}]")));
    let run = move || {
        let bytes = |levels: usize| [vec![2; levels - 1], vec![0]].concat();
        let deepest = bytes(64);
        let json = nested.decode(Payload::new(&deepest)).unwrap();
        assert_eq!(nested.decode_for(&nested, Payload::new(&deepest)).unwrap(), json);
        assert_eq!(encode(&nested, &json).unwrap(), deepest);
        let wrapped = r#"{"a":{"R":"#.repeat(63) + r#"{"a":null}"# + &"}}".repeat(63);
        assert_eq!(encode(&nested, &wrapped).unwrap(), deepest);
        let too_deep = "the record is nested more than 64 levels deep";
        assert!(nested.check(Payload::new(&bytes(65))).unwrap_err().to_string().ends_with(too_deep));
        assert!(nested.decode(Payload::new(&bytes(65))).unwrap_err().to_string().ends_with(too_deep));
        assert!(encode(&nested, &format!(r#"{{"a":{{"R":{json}}}}}"#)).unwrap_err().ends_with(too_deep));
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(run).unwrap().join().unwrap();
}

#[test]
fn example_shows_every_field() {
    let order = record(&format!(
        "{{'name':'at','type':{MILLIS}}},{{'name':'total','type':['null',{DECIMAL}],'default':null}},
         {{'name':'count','type':'int','default':1}},{{'name':'tags','type':{MAP},'default':{{}}}},
         {{'name':'next','type':['R','null']}},{{'name':'parts','type':{{'type':'array','items':'R'}}}}"
    ));
    let expected = "{'at':'1970-01-01T00:00:00.000Z','total':0.00,'count':1,'tags':{'key':0},'next':null,'parts':[]}";
    assert_eq!(schema(&order).example(), quotes(expected));
    assert_eq!(schema(&field("'R'")).example(), "{}");
}

#[test]
fn plain_number_takes_a_branch_that_does_not_round_it() {
    for (branches, number, expected) in [
        ("'float','long'", "16777217", "{'long':16777217}"),
        ("'float','long'", "16777216", "{'float':16777216.0}"),
        ("'float','double'", "0.10", "{'float':0.1}"),
        ("'float','double'", "-0", "{'float':-0.0}"),
        ("'int','float','double'", "3.141592653589793", "{'double':3.141592653589793}"),
        ("'float','double'", "1E-60", "{'double':1e-60}"),
        ("'double','long'", "9007199254740993", "{'long':9007199254740993}"),
        (&format!("'double',{DECIMAL}"), "90071992547409930.01", "{'bytes':90071992547409930.01}"),
        // No branch holds these.
        ("'float','double'", "3.14159265358979323846", "{'double':3.141592653589793}"),
        ("'float','long'", "3.141592653589793", "{'float':3.1415927}"),
        // A wrapper decides.
        ("'float','long'", "{'float':16777217}", "{'float':16777216.0}"),
    ] {
        let union = schema(&format!("['null',{branches}]"));
        let record = encode(&union, &quotes(number)).unwrap();
        assert_eq!(union.decode(Payload::new(&record)), Ok(quotes(expected)), "{number}");
    }
}

#[test]
fn leap_second_is_refused_by_name() {
    for unit in ["millis", "nanos"] {
        let fault = encode(&schema(&MILLIS.replace("millis", unit)), "\"2016-12-31T23:59:60Z\"").unwrap_err();
        assert!(fault.contains("leap second"), "{fault}");
    }
}

/// Returns the members of the shape of a record's schema.
fn members(text: &str) -> Vec<Member> {
    match schema(text).shape(Payload::new(&[])).unwrap() {
        Shape::Struct(members) => members,
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_branch_of_a_union_at_the_top_has_its_own_variant_and_shape() {
    let schema = schema("['long','string']");
    let [long, string] = [Payload::new(b"\0\0"), Payload::new(b"\x02\0")];
    assert_ne!(schema.variant(long).unwrap(), schema.variant(string).unwrap());
    assert_eq!([long, string].map(|it| schema.shape(it).unwrap()), [Scalar::Long, Scalar::String].map(Shape::Scalar));
    assert!(schema.variant(Payload::new(b"\x04")).is_err(), "there is no third branch");
}

#[test]
fn member_has_the_default_of_its_field_or_else_null_if_it_may_be_null() {
    let fields = "{'name':'a','type':'int','default':7},{'name':'b','type':['null','int']},{'name':'c','type':'int'}";
    let members = members(&record(fields));
    assert_eq!(Vec::from_iter(members.iter().map(|it| it.default.as_deref())), [Some("7"), Some("null"), None]);
}

#[test]
fn part_of_a_shape_that_is_too_deep_or_too_wide_is_json() {
    let (int, json) = (Shape::Scalar(Scalar::Int), Shape::Scalar(Scalar::Json));
    let shape = |text: &str| schema(text).shape(Payload::new(&[])).unwrap();
    let arrays = |depth| (0..depth).fold("'int'".to_owned(), |items, _| format!("{{'type':'array','items':{items}}}"));
    let in_16_lists = |item: &Shape| (0..16).fold(item.clone(), |item, _| Shape::List(item.into()));
    assert_eq!([shape(&arrays(16)), shape(&arrays(17))], [in_16_lists(&int), in_16_lists(&json)]);

    let wide = |count| record(&list(count, |at| format!("{{'name':'f{at}','type':'int'}}")));
    assert_eq!(members(&wide(2_000)).len(), 2_000);
    assert_eq!(shape(&wide(2_001)), json);
}
