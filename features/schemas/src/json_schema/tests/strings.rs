//! Patterns that need backtracking, and `format`.

use flowstone_basics::random::Random;
use serde_json::json;

use super::{fault, parse, schema};
use crate::wire::Payload;
use crate::{Schema, Strictness};

fn with_pattern(pattern: &str) -> Schema {
    schema(&json!({"pattern": pattern}).to_string())
}

#[test]
fn look_around_and_large_counts_are_checked() {
    let (longest, too_long, text) = ("é".repeat(255), "é".repeat(256), "ab ".repeat(1_000));
    for (pattern, good, bad) in [
        (r"^(?!^[-+.]*$)[+-]?0*\d*\.?\d*$", "12.50", "+."),
        (r"^(?!\.)(?!.*\.\.)[\w+.-]*\w@([a-z\d-]+\.)+[a-z]{2,}$", "a.b@c.org", "a..b@c.org"),
        (r"^(?=.*\d)(?=.*\p{Lu}).{8,200}$", "Änderung1", "änderung1"),
        (r"(?<!-)\b\d+\B0$", "é120", "-120"),
        (r"^(?<first>.)(.)\2\k<first>$", "abba", "abab"),
        (r"^\p{L}{1,255}$", &longest, &too_long),
        (r"^(?:[\p{L} ]\p{M}*){1,5000}$", &text, "ab1"),
        (r"^((?!ba).)*$", &text.repeat(10), "aba"),
        (r"(?<!\.)\.json$", &(text.repeat(15) + ".json"), "..json"),
        (r"^[\p{Alnum}_]+$", "a_1", "é"),
        (r"^(?!\s*$).+", &text.repeat(30), "  "),
    ] {
        let schema = with_pattern(pattern);
        assert_eq!(schema.unchecked_parts(), [""; 0]);
        assert_eq!(fault(&schema, &format!("'{good}'")), "", "{pattern}");
        let refusal = fault(&schema, &format!("'{bad}'"));
        assert!(refusal.contains("does not satisfy"), "{pattern}: {refusal}");
    }
    let many: Vec<_> = (50..90).map(|most| json!({"pattern": format!(r"^\p{{L}}{{1,{most}}}$")})).collect();
    assert_eq!(fault(&schema(&json!({"allOf": many}).to_string()), "'Zoë'"), "");
}

#[test]
fn work_of_backtracking_is_bounded() {
    for (pattern, length) in [(r"^(a(?!b)|a)*\1c", 60), (r"(?=.*\d)a", 100_000), (r"^(?:(?=a*$)a)*$", 100_000)] {
        let refusal = fault(&with_pattern(pattern), &format!("'{}'", "a".repeat(length)));
        assert!(refusal.starts_with("the record needs too much backtracking for `pattern: "), "{pattern}: {refusal}");
    }
}

#[test]
fn large_count_needs_no_backtracking_beside_a_small_pattern() {
    let schema = schema("{'allOf':[{'pattern':'a'},{'pattern':'^(?:a|aa){1,70}$'}]}");
    let refusal = fault(&schema, &format!("'{}b'", "a".repeat(60)));
    assert!(refusal.contains("does not satisfy"), "{refusal}");
}

#[test]
fn both_engines_agree_on_random_patterns() {
    let parts = [
        "a", "é", ".", "[^a]", r"\b", r"\B", r"\d", "(", ")", "|", "^", "$", "a*", ".{0,70}", "){1,40}", "{", r"[\w-]",
    ];
    let mut random = Random::from_seed(1);
    let mut pick =
        |from: &[&str], count| (0..count).map(|_| from[random.below(from.len() as u64) as usize]).collect::<String>();
    for _ in 0..150 {
        let pattern = pick(&parts, 4);
        let Ok(linear) = parse(&json!({"pattern": pattern}).to_string(), &[], Strictness::Strict) else { continue };
        let backtracking = with_pattern(&format!("(?!z)(?:{pattern})"));
        for length in 0..5 {
            let text = format!("'{}'", pick(&["a", "é", "1", " "], length));
            assert_eq!(fault(&linear, &text).is_empty(), fault(&backtracking, &text).is_empty(), "{pattern} {text}");
        }
    }
}

#[test]
fn formats_are_checked_only_on_request() {
    let check = |schema: &Schema, text: &str| {
        schema.check_with_formats(Payload::new(json!(text).to_string().as_bytes())).map_err(|it| it.to_string())
    };
    for (format, good, bad) in [
        (
            "date-time",
            "2030-01-31T23:59:00.5+01:00|1998-12-31t23:59:60z",
            "yesterday|2030-01-31 23:59:00Z|2030-01-31T23:59:00",
        ),
        ("date", "2028-02-29", "2030-02-29|2030-1-31|2030-01-31T00:00:00Z|"),
        ("time", "08:30:00Z|01:29:60+01:30", "24:00:00Z|08:30:00"),
        ("email", "a.b+c@example.org|\"a @b\"@[IPv6:::1]", "a..b@example.org|a@|@b|a@b=c|a@[300.1.1.1]"),
        ("hostname", "a-1.example", "-a|a..b|a_b"),
        ("ipv4", "10.0.0.1", "10.0.0|10.0.0.01"),
        ("ipv6", "::1", ":::1"),
        ("uri", "https://u@[::1]:80/a%20b?c#d|urn:a:b", "/a|http://a b|http://a/%zz|http://[1]/|http://a:b/"),
        ("uri-reference", "../a#b|//host/a|", "a b|1:a"),
        (
            "uuid",
            "00000000-0000-4000-8000-00000000000A",
            "0000000000004000800000000000000a|0000000g-0000-4000-8000-000000000000",
        ),
    ] {
        let schema = schema(&format!("{{'format':'{format}'}}"));
        good.split('|').for_each(|text| assert_eq!(check(&schema, text), Ok(()), "{text}"));
        for text in bad.split('|') {
            assert_eq!(check(&schema, text), Err(format!("the record does not satisfy `format: {format}`")), "{text}");
            assert_eq!(fault(&schema, &format!("'{text}'")), "");
        }
        assert!(schema.check_with_formats(Payload::new(b"1")).is_ok());
    }
    let either = schema("{'oneOf':[{'format':'ipv4'},{'format':'ipv6'}]}");
    assert_eq!(either.encode(r#""::1""#, None, &mut Vec::new()), Ok(()));
    for (text, passes) in [
        ("{'format':'colour'}", true),
        ("{'$ref':'#/$defs/a','$defs':{'a':{'format':'date'}}}", false),
        ("{@2020,'$ref':'#/$defs/a','$defs':{'a':{'format':'date','$ref':'#/$defs/b'},'b':{}}}", false),
        ("{'format':'date','$ref':'#/$defs/a','$defs':{'a':{}}}", true),
        ("{'anyOf':[{'format':'date'},{'type':'null'}]}", false),
        ("{'anyOf':[{'not':{'format':'date'}}]}", true),
    ] {
        assert_eq!(check(&schema(text), "yesterday").is_ok(), passes, "{text}");
    }
}
