use super::{fault, json, schema};
use crate::typed::{Scalar, Shape};
use crate::wire::Payload;

/// Each row has a schema, records that pass, and records that fail. Spaces separate the records.
#[test]
fn each_keyword_passes_and_fails_records() {
    for (text, valid, invalid) in [
        ("false", "", "null"),
        ("{'type':['integer','null']}", "null 1 -0 1.0 1.5e1 1e400 123456789012345678901234567890", "1.5 1e-1 '1' []"),
        ("{'enum':[1,'é',{'a':[10],'b':null}]}", "1.0 0.1e1 '\\u00e9' {'b':null,'a':[1e1]}", "true '1' 2 {'a':[10]}"),
        ("{'const':9007199254740993}", "9007199254740993", "9007199254740992"),
        (
            "{'minimum':-1.5,'exclusiveMaximum':1e30}",
            "-1.5 0 999999999999999999999999999999.9 'a'",
            "-1.51 10e29 -1e99",
        ),
        ("{@4,'maximum':0.05,'exclusiveMaximum':true,'const':7}", "0.049 -1 1e-99999999999999999999", "5e-2 0.1"),
        ("{'multipleOf':0.01}", "0 0.07 19.99 1e308", "0.075 1e-3"),
        ("{'multipleOf':12}", "-24 3e2 120000000000000000000000000000000000000000012", "6 1e400"),
        ("{'minLength':2,'maxLength':2}", "'é😀' '\\ud83d\\ude00\\n' '\\ud83da'", "'😀' 'abc'"),
        ("{'pattern':'^\\\\d\\\\w\\\\s.$'}", "'1_\\ufeff😀'", "'١a\\ta' '1é\\ta' '1a\\u0085a' '1a\\t\\r' '1a\\ta\\n'"),
        ("{'pattern':'^[\\\\w-.[&&]+{x}\\\\/\\\\ud83d\\\\ude00[^]\\\\cJ$'}", "'a-.[&{x}/😀\\n\\n'", "'é{x}/😀a\\n'"),
        ("{'format':'date','connect.type':'int32','javaType':1}", "'no-date'", ""),
        (
            "{'items':[{'type':'null'}],'additionalItems':{'const':1},'minItems':1}",
            "[null] [null,1]",
            "[] [1] [null,2]",
        ),
        ("{@2020,'prefixItems':[true],'items':false}", "[1]", "[1,2]"),
        ("{@2019,'contains':{'const':1},'minContains':2,'maxContains':2}", "[1,2,1]", "[1] [1,1,1]"),
        ("{'uniqueItems':true}", "[1,'1',true,[1],{}]", "[1,2,1.0] [{'a':1,'b':2},{'b':2,'\\u0061':1}]"),
        ("{'required':['a','b'],'maxProperties':2}", "{'b':1,'\\u0061':1}", "{'a':1,'a':1} {'a':1,'b':1,'c':1}"),
        ("{'properties':{'a':{'const':1}}}", "{'b':2}", "{'a':2,'a':1} {'a':1,'a':2}"),
        (
            "{'properties':{'xa':{'minimum':1}},'patternProperties':{'^x':{'maximum':2}},'additionalProperties':false}",
            "{'xa':1,'xb':0}",
            "{'xa':0} {'xa':3} {'b':1}",
        ),
        ("{'propertyNames':{'maxLength':1}}", "{'a':1}", "{'ab':1}"),
        ("{'dependencies':{'a':['b'],'c':{'maxProperties':1}}}", "{'a':1,'b':1} {'c':1}", "{'a':1} {'c':1,'d':1}"),
        ("{@2020,'dependentRequired':{'a':['b']},'dependentSchemas':{'c':false}}", "{'b':1}", "{'a':1} {'c':1}"),
        ("{'oneOf':[{'minimum':1},{'maximum':2}],'not':{'const':0}}", "-1 3", "0 1 null"),
        ("{'if':{'minimum':5},'then':{'const':6},'else':{'const':1}}", "1 6", "2 5"),
        (
            "{@2020,'anyOf':[{'properties':{'a':true}},{'properties':{'b':{'properties':{'c':true}}},'required':['a']}],\
             'unevaluatedProperties':false}",
            "{'a':1,'b':{'d':1}}",
            "{'b':1} {'a':1,'b':{'c':1},'c':1}",
        ),
        (
            "{@2020,'allOf':[{'prefixItems':[true]}],'contains':{'const':1},'unevaluatedItems':false}",
            "[0,1]",
            "[0,1,2]",
        ),
    ] {
        let schema = schema(text);
        for (records, is_valid) in [(valid, true), (invalid, false)] {
            for record in records.split_whitespace() {
                let fault = fault(&schema, record);
                assert!(fault.is_empty() == is_valid && !fault.contains("not JSON"), "{text}: {record}: {fault}");
            }
        }
    }
}

const ORDER: &str = "{'type':'object','required':['id'],'additionalProperties':false,'properties':{
    'id':{'type':'integer','exclusiveMinimum':0},
    'state':{'enum':['new','paid'],'default':'new'},
    'at':{'type':'string','format':'date-time'},
    'lines':{'type':'array','items':{'$ref':'#/$defs/line'}},
    'parent':{'oneOf':[{'type':'null'},{'$ref':'#'}]}},
    '$defs':{'line':{'type':'object','properties':{'sku':{'type':'string','minLength':1},'count':{'default':1.0}}}}}";

#[test]
fn fault_names_the_field() {
    let order = schema(ORDER);
    for (record, expected) in [
        ("[]", "the record has the type array, not object"),
        ("{'id':1,'lines':[{},{'sku':''}]}", "`lines[1].sku` does not satisfy `minLength: 1`"),
        ("{'id':1,'parent':{}}", "`parent.id` is missing, and is required"),
        ("{'id':1,'parent':1.5}", "`parent` has the type number, not object or null"),
        ("{'id':1,'state':'old'}", "`state` does not satisfy `enum: [\"new\", \"paid\"]`"),
        ("{'id':1,'other':1}", "`other` is not allowed by the schema"),
        ("{'id':1} 2", "the record is not JSON: bytes are left over at byte 9"),
        ("{'id':01}", "the record is not JSON: expected `,` or `}` at byte 7"),
        ("", "the record is not JSON: expected a value at byte 0"),
    ] {
        assert_eq!(fault(&order, record), expected);
    }
}

#[test]
fn unusable_pattern_is_named_and_fails_the_records_that_reach_it() {
    let schema = schema(
        r"{'properties':{'a':{'not':{'pattern':'\\p{Elvish}'}},'b':{'patternProperties':{'(?=.)(.)\\g<1>':true}}}}",
    );
    assert_eq!(fault(&schema, "{'b':{},'c':'y'}"), "");
    assert!(
        fault(&schema, "{'a':'x'}").starts_with(r"`a` cannot be checked against the pattern `\p{Elvish}`: Unicode")
    );
    assert!(
        fault(&schema, "{'b':{'c':1}}")
            .starts_with(r"`b.c` cannot be checked against the pattern `(?=.)(.)\g<1>`: it has")
    );
    let parts = schema.unchecked_parts();
    assert!(parts.len() == 2 && parts[1].starts_with(r"the pattern `\p{Elvish}` cannot be checked"), "{parts:?}");
}

#[test]
fn decoding_keeps_digits_and_adds_the_defaults_of_the_reader() {
    let (any, order) = (schema("true"), schema(ORDER));
    let record =
        json("{ 'id': 1.10,\n 'lines': [ {}, {'count': 12345678901234567890123} ], 'parent': {'at': ' \\n'} }");
    let payload = Payload::new(record.as_bytes());
    let compact = "{'id':1.10,'lines':[{},{'count':12345678901234567890123}],'parent':{'at':' \\n'}}";
    assert_eq!(order.decode(payload).unwrap(), json(compact));
    let completed = "{'id':1.10,'lines':[{'count':1.0},{'count':12345678901234567890123}],\
        'parent':{'at':' \\n','state':'new'},'state':'new'}";
    assert_eq!(any.decode_for(&order, payload).unwrap(), json(completed));
    let tagged =
        schema("{'oneOf':[{'properties':{'t':{'const':1},'a':{'default':1}}},{'properties':{'b':{'default':2}}}]}");
    assert_eq!(any.decode_for(&tagged, Payload::new(b"{\"t\":2}")).unwrap(), json("{'t':2,'b':2}"));
    assert!(order.decode(Payload::new(b"\"\xff\"")).is_err());
}

#[test]
fn encoding_checks_and_compacts() {
    let mut out = vec![0];
    schema(ORDER).encode("\u{feff}{ \"id\" : 7 }\r\n", None, &mut out).unwrap();
    assert_eq!(out, b"\0{\"id\":7}");
    assert_eq!(schema(ORDER).encode("{}", None, &mut out).unwrap_err().to_string(), "`id` is missing, and is required");
}

#[test]
fn example_has_all_fields_in_their_order_and_is_valid() {
    for (text, expected) in [
        (ORDER, "{'id':1,'state':'new','at':'1970-01-01T00:00:00Z','lines':[{'sku':'x','count':1.0}],'parent':null}"),
        (
            "{'properties':{'children':{'type':'array','items':{'$ref':'#'}},'next':{'$ref':'#'}},'type':'object'}",
            "{'children':[]}",
        ),
        (
            "{'allOf':[{'properties':{'a':{'type':['null','boolean']}}},{'properties':{'b':{'maximum':-2}}}]}",
            "{'a':false,'b':-2}",
        ),
        ("true", "null"),
    ] {
        assert_eq!(schema(text).example(), json(expected));
        assert_eq!(fault(&schema(text), expected), "");
    }
}

#[test]
fn shape_is_that_of_the_only_type_besides_null() {
    for (types, scalar) in
        [("'integer'", Scalar::Long), ("['string','null']", Scalar::String), ("['string','integer']", Scalar::Json)]
    {
        let shape = schema(&format!("{{'type':{types}}}")).shape(Payload::new(b"1"));
        assert_eq!(shape.unwrap(), Shape::Scalar(scalar), "{types}");
    }
}
