use super::{fault, json, refusal, schema};
use crate::Newer;
use crate::limits::{LEVELS_MAX, STACK_BYTES};
use crate::wire::Payload;

/// Returns a schema whose definitions are `link` with `NEXT` for a reference to the next one, and then `last`.
fn chain(links: usize, link: &str, last: &str) -> String {
    let link =
        |index: usize| format!("'{index}':{},", link.replace("NEXT", &format!("{{'$ref':'#/$defs/{}'}}", index + 1)));
    format!(
        "{{{},'$ref':'#/$defs/0','$defs':{{{}'{links}':{last}}}}}",
        super::DRAFT_2020,
        (0..links).map(link).collect::<String>()
    )
}

fn on_stack(bytes: usize, test: fn()) {
    std::thread::Builder::new().stack_size(bytes).spawn(test).unwrap().join().unwrap();
}

#[test]
fn schema_beyond_a_limit_is_refused() {
    let many = |count, item: &str| {
        (0..count).map(|it: usize| item.replace('N', &it.to_string())).collect::<Vec<_>>().join(",")
    };
    for (text, expected) in [
        (chain(15_000, "NEXT", "true"), "more than 2000 `$ref`"),
        ("{'not':".repeat(65) + "true" + &"}".repeat(65), "more than 64 levels"),
        (format!("{{'allOf':[{}]}}", many(1_001, "{'pattern':'N'}")), "more than 1000 different patterns"),
        ("{'pattern':'(a{1000}){1000}'}".to_owned(), "the pattern is too large"),
        (format!("{{'pattern':'{}'}}", "\\\\p{L}".repeat(513)), "patterns need more than 32 MiB"),
        (format!("{{'pattern':'(?i){}'}}", ".".repeat(513)), "patterns need more than 32 MiB"),
        (
            format!("{{'$id':'a:/{}/','allOf':[{}]}}", "a".repeat(2_000), many(4_300, "{'$id':'N'}")),
            "once each `$id` is resolved",
        ),
        (format!("{{'pattern':'{}'}}", "a".repeat(20_000)), "more than 16384 bytes"),
        (format!("{{'$id':'{}'}}", "a".repeat(3_000)), "more than 2048 bytes"),
        (format!("{{@2020,'allOf':[{}]}}", many(101, "{'$dynamicAnchor':'aN'}")), "more than 100 dynamic anchors"),
        // Each set of these resources is a scope.
        (
            format!(
                "{{@2020,'$id':'a:/a','allOf':[{}]}}",
                many(12, "{'$id':'N','$dynamicAnchor':'aN','items':{'$ref':'a'}}")
            ),
            "too large once its references are resolved",
        ),
    ] {
        let error = refusal(&text);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn deepest_record_fits_a_small_stack_with_any_chain() {
    on_stack(1 << 20, || {
        let nested = |levels| "{'a':".repeat(levels) + "1" + &"}".repeat(levels);
        let deepest = json(&nested(LEVELS_MAX));
        let step = "{'anyOf':[{'type':'integer'},{'allOf':[{'properties':{'a':{'$ref':'#'}}},{}]}]}";
        let aliases = schema(&chain(1_998, "NEXT", step));
        assert_eq!(fault(&aliases, &deepest), "");
        assert_eq!(fault(&aliases, &nested(LEVELS_MAX + 1)), "the record is nested more than 64 levels deep");
        assert_eq!(fault(&aliases, &"[".repeat(100_000)), "the record is nested more than 64 levels deep");
        for link in ["{'allOf':[NEXT,{}]}", "{'oneOf':[NEXT,{'type':'object'}]}"] {
            let long = schema(&chain(600, link, step));
            assert!(fault(&long, &deepest).contains("more than 512 nested subschemas"));
            drop((long.decode_for(&long, Payload::new(deepest.as_bytes())), long.example()));
        }
        let unique = schema(&chain(500, "{'allOf':[NEXT,{}]}", "{'uniqueItems':true}"));
        assert_eq!(fault(&unique, &format!("[{}]", nested(LEVELS_MAX - 1))), "");
    });
}

#[test]
fn work_on_a_record_is_bounded() {
    let doubling = schema(&chain(60, "{'allOf':[NEXT,NEXT]}", "{'type':'null'}"));
    assert!(fault(&doubling, "null").starts_with("the record needs more than 50256 steps"));
    let searching = schema(&chain(11, "{'allOf':[NEXT,NEXT]}", "{'required':['last']}"));
    let properties: String = (0..200).map(|it| format!("'{it}':0,")).collect();
    assert!(fault(&searching, &format!("{{{properties}'last':0}}")).starts_with("the record needs more than"));
    let wide = schema("{'pattern':'(a{1,50}){1,100}b'}");
    assert!(fault(&wide, &format!("'{}'", "a".repeat(100_000))).starts_with("the record needs more than"));
    assert_eq!(fault(&schema("{'pattern':'^a{1,5000}$'}"), &format!("'{}'", "a".repeat(1_000))), "");
    let items: Vec<String> = (0..20_000).map(|it| it.to_string()).collect();
    assert_eq!(fault(&schema("{'uniqueItems':true}"), &format!("[{}]", items.join(","))), "");
    let growing = schema(&format!("{{'items':{{'properties':{{'a':{{'default':'{}'}}}}}}}}", "a".repeat(100_000)));
    assert!(growing.decode_for(&growing, Payload::new(format!("[{}{{}}]", "{},".repeat(1_000)).as_bytes())).is_err());
    assert!(schema(&chain(60, "{'properties':{'a':NEXT,'b':NEXT}}", "{}")).example().len() < 1 << 20);
}

#[test]
fn comparison_ends_at_its_limits_and_not_before() {
    on_stack(STACK_BYTES, || {
        let reasons = |reader: &str, writer: &str| schema(reader).cannot_read(&schema(writer), Newer::Reader).concat();
        let doubling = |last| chain(60, "{'properties':{'a':NEXT,'b':NEXT}}", last);
        assert_eq!(reasons(&doubling("{'type':'number'}"), &doubling("{'type':'integer'}")), "");
        // Two rings of different lengths meet in each pair of their nodes.
        let ring = |links, most| {
            let link = format!(
                "{{'anyOf':[{{'type':'null'}},{{'type':'object','maxProperties':{most},'properties':{{'a':NEXT}}}}]}}"
            );
            chain(links, &link, "{'$ref':'#'}")
        };
        assert_eq!(reasons(&ring(9, 2), &ring(10, 1)), "");
        assert!(reasons(&ring(99, 2), &ring(100, 1)).starts_with("the schemas cannot be compared in 1000000 steps"));
        let events = |count: usize, extra| {
            let event =
                |it| format!("{{'properties':{{'kind':{{'const':{it}}}{extra}}},'additionalProperties':false}}");
            format!("{{'type':'object','oneOf':[{}]}}", (0..count).map(event).collect::<Vec<_>>().join(","))
        };
        assert_eq!(reasons(&events(301, ",'new':{}"), &events(300, "")), "");
        let listed = schema(&chain(60, "{'allOf':[NEXT,NEXT]}", "{'minimum':0}"));
        let reasons = listed.cannot_read(&schema("{'const':1}"), Newer::Reader);
        assert!(reasons[0].starts_with("the schemas cannot be compared"), "{reasons:?}");
    });
}
