use super::{parse, schema};
use crate::{Newer, Strictness};

fn reads(reader: &str, writer: &str) -> bool {
    let [backward, forward] =
        [Newer::Reader, Newer::Writer].map(|newer| schema(reader).cannot_read(&schema(writer), newer));
    assert_eq!(backward.is_empty(), forward.is_empty());
    assert!(!backward.iter().any(|reason| reason.starts_with("the change cannot")), "{reader} for {writer}");
    backward.is_empty()
}

/// Expands `CLOSED`, `INT` and `STR`.
fn rows(table: &str) -> Vec<(String, String)> {
    let table = table.replace("CLOSED", "'additionalProperties':false");
    let table = table.replace("INT", "{'type':'integer'}").replace("STR", "{'type':'string'}");
    table.lines().filter_map(|line| line.split_once(" | ")).map(|(a, b)| (a.trim().to_owned(), b.to_owned())).collect()
}

#[test]
fn wider_schema_reads_narrower_one_and_not_the_other_way() {
    for (narrow, wide) in rows(
        "false | true
        INT | {'type':'number'}
        STR | {'type':['string','null']}
        STR | {'oneOf':[{'type':'null','title':'Not included'},STR]}
        {'oneOf':[STR,INT]} | {'anyOf':[{'type':'boolean'},INT,STR]}
        {'allOf':[STR,{'minLength':1}]} | {'allOf':[STR]}
        {'type':'string','enum':['a']} | {'type':'string','enum':['b','a']}
        {'enum':['a',1]} | {'oneOf':[{'const':'a'},INT]}
        {'const':true} | {'type':'boolean'}
        {'minLength':2,'maxLength':3} | {'minLength':1,'maxLength':3}
        {'pattern':'^(?!a)'} | {}
        {'maximum':1} | {'maximum':1.0000000000000000001}
        {@4,'minimum':1,'exclusiveMinimum':true} | {'minimum':1}
        {'multipleOf':3.3} | {'multipleOf':1.1}
        {'properties':{'a':INT}} | {'properties':{}}
        {'properties':{'a':INT},CLOSED} | {'properties':{'a':INT,'b':STR},CLOSED}
        {'properties':{'a':INT},CLOSED} | {'properties':{'a':INT}}
        {@2020,'unevaluatedProperties':false} | {@2020,'properties':{'b':STR},'unevaluatedProperties':false}
        {'additionalProperties':INT} | {'properties':{'a':{'type':'number'}},'additionalProperties':INT}
        {'properties':{'xa':INT},CLOSED} | {'patternProperties':{'^x':INT},CLOSED}
        {'patternProperties':{'^(?=x)':INT},'properties':{'a':STR}} | {'patternProperties':{'^(?=x)':{'type':'number'}},'properties':{'a':STR}}
        {'required':['a','b']} | {'required':['a']}
        {'dependencies':{'a':['b','c'],'b':{'maxProperties':2}}} | {@2019,'dependentRequired':{'a':['b']},'dependentSchemas':{'b':{'maxProperties':2}}}
        {'propertyNames':{'maxLength':1}} | {'propertyNames':{'maxLength':2}}
        {'items':INT,'uniqueItems':true} | {'items':INT}
        {'items':[INT,STR]} | {'items':[INT]}
        {'items':[INT],'additionalItems':false} | {@2020,'prefixItems':[INT,STR],'items':false}
        {'contains':INT} | {'contains':{'type':'number'}}
        {'not':{'type':'number'}} | {'not':INT}
        {'if':INT,'then':{'minimum':2}} | {'if':INT,'then':{'minimum':1}}
        {'properties':{'a':INT,'next':{'$ref':'#'}}} | {'properties':{'a':{'type':'number'},'next':{'$ref':'#'}}}
        {'oneOf':[{'type':'null'},{'type':'object',CLOSED}]} | {'oneOf':[{'type':'null'},{'type':'object','properties':{'a':INT},CLOSED}]}
        {'type':'object','oneOf':[{'required':['a']},{'required':['b']}]} | {'type':'object','anyOf':[{'required':['b']},{'required':['c']},{'required':['a']}]}",
    ) {
        assert!(reads(&wide, &narrow), "{wide} must read {narrow}");
        assert!(!reads(&narrow, &wide), "{narrow} must not read {wide}");
    }
}

#[test]
fn other_spellings_annotations_and_confluents_leniencies_pass_both_ways() {
    for (a, b) in rows(
        "{'type':['string','null']} | {'anyOf':[STR,{'type':'null'}],'default':null}
        {'type':'string','format':'date','title':'A','connect.index':0} | {'type':'string','$id':'b','connect.index':1}
        {'items':INT} | {@2020,'items':{'$ref':'#/$defs/id'},'$defs':{'id':INT}}
        {'items':{'allOf':[{'$ref':'#/$defs/a'}]},'$defs':{'a':STR}} | {'items':{'$ref':'#/definitions/b'},'definitions':{'b':STR}}
        {'items':{'$ref':'#'}} | {'items':{'items':{'$ref':'#'}}}
        {'properties':{}} | {'properties':{'a':{'description':'anything'}}}
        {'properties':{'a':false},CLOSED} | {CLOSED}
        {@2020,'allOf':[{'title':'A'}],'unevaluatedProperties':INT} | {@2020,'allOf':[{}],'unevaluatedProperties':INT}
        {'properties':{'a':INT}} | {'properties':{'a':{'type':'integer','default':1}},'required':['a']}
        {'properties':{'a':INT}} | {'properties':{'a':INT},'type':'object'}
        {'anyOf':[{'minimum':1},{'maximum':2}]} | {'oneOf':[{'minimum':1},{'maximum':2}]}",
    ) {
        assert!(reads(&a, &b) && reads(&b, &a), "{a} and {b}");
    }
}

#[test]
fn reason_names_the_field_and_a_remedy_for_the_new_schema() {
    let changes = rows(
        "{'properties':{}} | {'properties':{'total':INT}}
        {'properties':{'a':INT}} | {}
        {'properties':{'a':INT},CLOSED} | {'properties':{'b':INT},'required':['b'],CLOSED}
        {'properties':{'lines':{'items':{'properties':{'n':INT}}}}} | {'properties':{'lines':{'items':{'properties':{'n':STR}}}}}
        {'enum':['a','b']} | {'enum':['a','c']}
        {'additionalProperties':{'pattern':'a'}} | {'additionalProperties':{'pattern':'b'}}
        {} | {CLOSED}
        {'title':'Both','oneOf':[{'title':'A','required':['a']},{'title':'B','required':['b']}]} | {'oneOf':[{'title':'A','required':['a','x']},{'required':['c']}]}
        {'if':INT,'then':false} | {'if':STR,'then':false}",
    );
    let expected: [[&[&str]; 2]; 9] = [
        [&["`total` is new, but the old object is open: without `\"additionalProperties\": false`"], &[]],
        [&[], &["`a` is removed from an open object"]],
        [
            &["`b` is now required, and old records may lack it; give it a `default`", "`a` is removed, and"],
            &["`b` is new, and the old schema refuses it"],
        ],
        [
            &["the type of `lines[].n` changes from integer to string; keep allowing integer"],
            &["the type of `lines[].n` changes from integer to string; allow only integer"],
        ],
        [&["the record can no longer be \"b\"; allow it again"], &["the record can now be \"c\""]],
        [&["`*` now has `pattern: b`"], &["`*` had `pattern: a`"]],
        [&["the record now has `\"additionalProperties\": false`"], &[]],
        [&["`x` is now required", "the record has no alternative in `oneOf`"], &["the record had no alternative"]],
        [&["the record changes under `if`, whose effect cannot be judged"]; 2],
    ];
    assert_eq!(changes.len(), expected.len());
    for ((old, new), expected) in changes.iter().zip(expected) {
        let (old, new) = (schema(old), schema(new));
        let found = [new.cannot_read(&old, Newer::Reader), old.cannot_read(&new, Newer::Writer)];
        for (found, expected) in found.iter().zip(expected) {
            let is_alike = found.iter().zip(expected).all(|(found, expected)| found.starts_with(expected));
            assert!(is_alike && found.len() == expected.len(), "{found:?} is not {expected:?}");
        }
    }
}

#[test]
fn change_in_a_reference_counts() {
    let with = |id| parse("{'properties':{'id':{'$ref':'id.json'}}}", &[("id.json", id)], Strictness::Strict).unwrap();
    let reasons = with("{'type':'string'}").cannot_read(&with("{'type':'integer'}"), Newer::Reader);
    assert_eq!(reasons, ["the type of `id` changes from integer to string; keep allowing integer"]);
}

/// `b` looks compatible while `a` is assumed to be. That answer must not outlive the assumption.
#[test]
fn answer_that_rests_on_a_failed_assumption_is_forgotten() {
    let with = |leaf: &str, first: &str| {
        let a = format!("{{'properties':{{'b':{{'$ref':'#/$defs/b'}},'z':{{'type':'{leaf}'}}}}}}");
        format!(
            "{{'properties':{{'x':{first},'y':{{'$ref':'#/$defs/b'}}}},'$defs':{{'a':{a},'b':{{'items':{{'$ref':'#/$defs/a'}}}}}}}}"
        )
    };
    assert!(!reads(&with("integer", "{'anyOf':[{'$ref':'#/$defs/a'},{}]}"), &with("string", "{'$ref':'#/$defs/a'}")));
}

#[test]
fn exclusive_bound_of_integers_equals_the_next_inclusive_one() {
    for (keyword, inclusive, beyond) in
        [("Minimum", "'minimum':1", "'minimum':2"), ("Maximum", "'maximum':-1", "'maximum':-2")]
    {
        let of = |kind: &str, bound: &str| format!("{{'type':'{kind}',{bound}}}");
        let exclusive = format!("'exclusive{keyword}':0");
        assert!(reads(&of("integer", inclusive), &of("integer", &exclusive)), "{keyword}");
        assert!(reads(&of("integer", &exclusive), &of("integer", inclusive)), "{keyword}");
        assert!(!reads(&of("integer", beyond), &of("integer", &exclusive)), "{keyword}");
        assert!(!reads(&of("number", inclusive), &of("number", &exclusive)), "{keyword}");
    }
}

#[test]
fn longer_enum_reads_shorter_one_beside_a_pattern_that_cannot_be_run() {
    let [short, long] = ["'a'", "'a','b'"].map(|values| format!(r"{{'enum':[{values}],'pattern':'\\p{{InGreek}}'}}"));
    assert!(reads(&long, &short) && !reads(&short, &long));
}
