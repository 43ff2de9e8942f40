use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::Verdict::{Match, NoMatch, NotDecoded};
use super::decimal::Decimal;
use super::*;

const ORDER: &str = r#" {"id": 7331451071417548801, "status": "Failed", "total": 249.90, "zip": "007", "coupon": null,
    "paid": false, "a b": {"c.d": 1}, "name": "M\u00fcller's", "due": "2026-01-31", "n\u0061me2": "x",
    "items": [{"sku": "a"}, {"sku": "b", "count": "12"}]} "#;

fn verdict(filter: &str, value: Option<&[u8]>) -> Verdict {
    let headers: Vec<(&[u8], _)> =
        vec![(b"x.source", Some(&b"shop"[..])), (b"x.source", Some(b"test-1")), (b"n", None)];
    let record =
        RecordView { topic: "t", partition: 2, offset: 40, timestamp: 5_000, key: Some(b"o-17"), value, headers };
    Filter::parse(filter).unwrap_or_else(|error| panic!("{filter}: {error}")).test(&record)
}

#[test]
fn only_key_is_named_if_no_other_key_can_match() {
    let only_key = |text: &str| Filter::parse(text).expect(text).only_keys();
    for text in ["key = 'a b'", "paid and (offset > 1 key='a b')"] {
        assert_eq!(only_key(text), Some(vec![b"a b".to_vec()]), "{text}");
    }
    let long = vec![0, 0, 0, 0, 0, 1, 0, 0];
    assert_eq!(only_key("key = 65536"), Some(vec![b"65536".to_vec(), vec![0, 1, 0, 0], long.clone()]));
    assert_eq!(only_key("key as long = 65536"), Some(vec![long]));
    assert_eq!(
        [only_key("key as double = 0"), only_key("key as int = 1.0"), only_key("value as int = 1")],
        [None, None, None]
    );
    for text in ["", "key != a", "not key = a", "key = a or b", "key.id = a", "key = null", "key > a", "value = a"] {
        assert_eq!(only_key(text), None, "{text}");
    }
}

#[test]
fn every_member_of_a_name_counts_and_a_late_mistake_is_noticed() {
    let repeated = br#"{"a": 1, "b": {"a": 9}, "a": 2, "\u0061": 3, "a": 4, "a": {"b": 5}, "a": 6}"#;
    for (filter, expected) in [("value.a = 6 value.a = 3 value.a.b = 5 value.b.a = 9", Match), ("value.a = 9", NoMatch)]
    {
        assert_eq!(verdict(filter, Some(repeated)), expected, "{filter}");
    }
    for broken in [&br#"{"a": 1, "b": [}"#[..], br#"{"a": 1} x"#, br#"{"a": 1,}"#] {
        assert_eq!(verdict("value.a = 1", Some(broken)), NotDecoded);
    }
}

#[test]
fn first_filter_of_each_pair_selects_the_order_and_second_does_not() {
    for (selects, skips) in [
        ("", "declined"),
        ("failed", "fail.d"),
        ("O-17 TEST-1", "o-17 x.source"),
        ("MÜLLER's", "Möller"),
        ("“a b”", "'b a'"),
        (r"value.status ~ '^\w{6}$'", r"value.status ~ '\w{9}'"),
        ("not key", "key"),
        ("not keyboard", "values"),
        ("key=o-17", "key = O-17"),
        ("value.id == 7331451071417548801", "value.id = 7331451071417548800"),
        ("value.id > 7331451071417548800", "value.id>7331451071417548801"),
        ("value.total = 2.499e2", "value.total = x"),
        ("value.total>=249.9", "value.total < 249.9"),
        ("value.zip = 007", "value.zip = 7"),
        ("value.items[1].count > 9", "value.status > 9"),
        ("value.due < 2026-02-01", "value.due <= 2026-01-30"),
        ("value.coupon = null and value.none.x = null", "value.status = null"),
        ("value.none != 1", "value.none < 1"),
        ("value.paid = false", "value.paid <> false"),
        (r#"value."a b"['c.d'] = 1"#, "value.'a b'.c.d = 1"),
        ("value.name = 'Müller''s' && value.name2 = x", "value.name = Müller"),
        ("value.items[*].sku = b", "value.items.0.sku = b"),
        ("value.status contains AIL", "value.name contains ail"),
        (r"header.x.source ~ '^test-\d$'", "header.x.source !~ ^test"),
        ("header.n = null and header.none = null", "header.x.source = null"),
        ("partition = 2 offset < 41", "partition = 2 offset < 40"),
        ("timestamp = 1970-01-01T00:00:05Z", "timestamp > -1h"),
        ("failed or x1 and x2", "(failed OR x1) and x2"),
        ("not x1 and failed", "not(x1 || failed)"),
    ] {
        assert_eq!(verdict(selects, Some(ORDER.as_bytes())), Match, "{selects}");
        assert_eq!(verdict(skips, Some(ORDER.as_bytes())), NoMatch, "{skips}");
    }
}

#[test]
fn numbers_stored_as_bytes_are_compared_exactly() {
    let (key, value, id) =
        (7_331_451_071_417_548_801_i64.to_be_bytes(), 2.5_f64.to_be_bytes(), 0xab_u128.to_be_bytes());
    let headers: Vec<(&[u8], _)> =
        vec![(b"dlt-offset", Some(&[0, 0, 1, 0][..])), (b"id", Some(&id)), (b"text", Some(b"12")), (b"none", None)];
    let record =
        RecordView { topic: "t", partition: 0, offset: 0, timestamp: 0, key: Some(&key), value: Some(&value), headers };
    let upper_case = Filter::parse("key = 00000000-0000-0000-0000-0000000000AB").expect("valid");
    assert!(upper_case.only_keys().is_some_and(|keys| keys.contains(&id.to_vec())));
    for (filter, expected) in [
        ("key = 7331451071417548801", Match),
        ("key = 7331451071417548800", NoMatch),
        ("key > 7331451071417548800 key as LONG <= 7331451071417548801", Match),
        ("7331451071417548801", Match),
        ("header.dlt-offset = 256 header.dlt-offset ~ ^25 header.dlt-offset as int>255", Match),
        ("header.dlt-offset != 256", NoMatch),
        ("header.id = 00000000-0000-0000-0000-0000000000ab", Match),
        ("header.id as uuid = 00000000-0000-0000-0000-0000000000AB", Match),
        ("header.id = 00000000-0000-0000-0000-0000000000AB", Match),
        ("header.text = 12594", NoMatch),
        ("header.text as short = 12594", Match),
        ("value as double = 2.50 value as double < 3", Match),
        ("header.none as long = null", Match),
        ("key as int = 1", NotDecoded),
        ("key as long", NoMatch),
    ] {
        assert_eq!(Filter::parse(filter).expect(filter).test(&record), expected, "{filter}");
    }
}

#[test]
fn value_that_is_not_json_counts_only_where_it_would_decide() {
    for (filter, expected) in [
        ("value.a = 1", NotDecoded),
        ("value.a != 1", NotDecoded),
        ("value.a = 1 and key = o-17", NotDecoded),
        ("value.a = 1 and key = x", NoMatch),
        ("value.a = 1 or key = o-17", Match),
        ("value.a = 1 or key = x", NotDecoded),
        ("value ~ a", Match),
    ] {
        assert_eq!(verdict(filter, Some(br#"{"a": 1, "#)), expected, "{filter}");
    }
    assert_eq!([verdict("value.a = 1", None), verdict("value = null", None)], [NoMatch, Match]);
    assert_eq!(verdict("value.a = 1", Some("\u{feff}{\"a\":1}\r\n".as_bytes())), Match);
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    assert_eq!(verdict("value[0][0] = 1", Some(deep.as_bytes())), NoMatch);
}

#[test]
fn mistakes_have_a_position_and_a_remedy() {
    for (filter, position, part) in [
        ("ä status = failed", 2, "write value.status"),
        ("value.total 100", 12, "an operator is missing"),
        ("value.total >", 13, "a text or a number is missing"),
        ("key = and a", 6, "missing after `=`"),
        ("key => 1", 5, "missing after `=`"),
        ("value. = 1", 6, "a name is missing"),
        ("value[0 = 1", 5, "`[` is not closed"),
        ("a and", 5, "a word or a comparison is missing"),
        ("or a", 0, "is missing here"),
        ("a (b", 2, "`(` is not closed"),
        ("a) b", 1, "has no `(`"),
        ("key = 'a", 6, "quote is not closed"),
        ("key ~ '(a'", 6, "unclosed group"),
        ("key ~ a(b|c)", 6, "quote a text"),
        (r"key ~ '(\w{99}){99}'", 6, "too large"),
        (&r"key ~ '\w{9}' ".repeat(9), 6, "too large"),
        ("key as number = 1", 7, "write short, int"),
        ("value.a as long = 1", 11, "whole key"),
        ("key as long = x", 14, "not a number"),
        ("offset = x", 9, "not a number"),
        ("timestamp > 1700000000", 12, "in seconds"),
        (&"(".repeat(33), 32, "32 levels"),
        (&format!("value{} = 1", ".a".repeat(33)), 69, "32 levels"),
        (&"key=1 ".repeat(65), 384, "64 conditions"),
        (&"a".repeat(4_097), 0, "at most 4096"),
    ] {
        let error = Filter::parse(filter).expect_err(filter);
        assert!(error.position == position && error.message.contains(part), "{filter}: {error:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn decimals_are_ordered_as_integers(a in -999_i64..999, b in -999_i64..999, shifts in (0_usize..4, 0_usize..4)) {
        // Writes `number` with its point moved to the left, and an exponent that moves it back.
        let written = |number: i64, shift: usize| {
            let digits = format!("{:04}", number.abs());
            let (before, after) = digits.split_at(4 - shift);
            format!("{}{before}.{after}e{shift}", if number < 0 { "-" } else { "" })
        };
        for b in [a, b] {
            let (left, right) = (written(a, shifts.0), written(b, shifts.1));
            let [left, right] = [&left, &right].map(|text| Decimal::parse(text.as_bytes()).expect("a number"));
            prop_assert_eq!(left.compare(right), a.cmp(&b));
        }
    }

    #[test]
    fn any_filter_on_any_damaged_value_ends_without_a_panic(
        filter in r#"(value|key|header|offset|\.items|\.name|\.|\[\*]|\[1]|\[| = |<|!|~| and | or | as |long|not |\(|\)|'|"|“|ü|1e| ){0,9}"#,
        at in 0..ORDER.len(),
        byte: u8,
    ) {
        let mut value = ORDER.as_bytes().to_vec();
        value[at] = byte;
        match Filter::parse(&filter) {
            Ok(_) => _ = verdict(&filter, Some(&value)),
            Err(error) => prop_assert!(error.position <= filter.chars().count()),
        }
        let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(&value).is_ok();
        prop_assert_eq!(verdict("value.items[*].sku = b or value.name < x", Some(&value)) != NotDecoded, is_json);
    }
}

#[test]
fn plain_json_has_no_times_and_no_wrappers() {
    let value = br#"{"t":"2024-08-13T09:42:00.000Z","u":{"int":1}}"#;
    for (filter, expected) in
        [("value.t = 2024-08-13T09:42:00Z", NoMatch), ("value.t > -1h", Match), ("value.u = 1", NoMatch)]
    {
        assert_eq!(verdict(filter, Some(value)), expected, "{filter}");
    }
}
