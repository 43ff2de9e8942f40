//! The policy `LENIENT`.

use super::schema;
use crate::Newer;

#[test]
fn lenient_policy_passes_optional_properties_and_no_other_change() {
    let (a, b) =
        ("'properties':{'a':{'type':'string'}}", "'properties':{'a':{'type':'string'},'b':{'type':'integer'}}");
    let closed = |properties| format!("{properties},'additionalProperties':false");
    for (old, new, passes) in [
        (a, b, true),
        (a, &closed(a), true),
        (&closed(b), &closed(a), true),
        (a, &format!("{b},'required':['b']"), false),
        (a, &b.replace("string", "boolean"), false),
        ("'additionalProperties':{'type':'string'}", "'additionalProperties':{'type':'integer'}", false),
    ] {
        for around in ["IT", "{'items':IT}", "{'anyOf':[IT,{'type':'null'}]}"] {
            let [reader, writer] =
                [new, old].map(|it| schema(&around.replace("IT", &format!("{{'type':'object',{it}}}"))));
            assert!(!reader.cannot_read(&writer, Newer::Reader).is_empty(), "{new} in {around}");
            assert_eq!(reader.cannot_read_leniently(&writer, Newer::Reader).is_empty(), passes, "{new} in {around}");
        }
    }
}
