use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr};

use rand::{RngExt, SeedableRng};
use serde::Deserialize;

use super::*;

const IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Login { from: IpAddr, then: Option<Option<Outer>> },
    Wide { amount: u128 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Outer {
    Nothing,
    One(f32),
    Two(char, i8),
    Named { bytes: serde_bytes::ByteBuf },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Address(IpAddr),
    Other(serde_json::Value),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Holder<T> {
    held: T,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: Option<Holder<T>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Skipping {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    list: Vec<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

fn encoded<T: Serialize + DeserializeOwned>(value: &T) -> Result<Vec<u8>, String> {
    let mut bytes = vec![7];
    encode::<T>(value, &mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes.split_off(1))
}

/// Checks that a value comes back, and whether it has the plain form.
#[track_caller]
fn check<T: Debug + PartialEq + Serialize + DeserializeOwned>(value: T, is_plain: bool) {
    let bytes = encoded(&value).unwrap();
    assert_eq!(decode::<T>(&bytes).unwrap(), value);
    assert_eq!(bytes == rmp_serde::to_vec_named(&value).unwrap(), is_plain);
}

fn mixed() -> (IpAddr, Vec<Tagged>, Vec<Outer>, i128, BTreeMap<u8, f64>) {
    let bytes = || serde_bytes::ByteBuf::from([0, 255]);
    let outers = || vec![Outer::Nothing, Outer::One(0.1), Outer::Two('ä', -1), Outer::Named { bytes: bytes() }];
    let thens = outers().into_iter().map(|it| Some(Some(it))).chain([None, Some(None)]);
    (IP, thens.map(|then| Tagged::Login { from: IP, then }).collect(), outers(), i128::MIN, [(1, 0.5)].into())
}

#[test]
fn values_come_back_and_are_plain_if_that_is_enough() {
    check((IP, u128::MAX, (0..50).map(|key| (key, Some(key))).collect::<HashMap<u8, _>>()), true);
    check(Skipping { list: vec![1], note: None }, true);
    check(mixed(), false);
    // The plain form of these is read without an error, as another value.
    check(Untagged::Address(IP), false);
    check(Flat { inner: Some(Holder { held: IP }) }, false);
    check((Some(None::<u8>), Some(()), Some(serde_json::Value::Null)), false);
    check(Skipping { list: Vec::new(), note: None }, false);
}

#[test]
fn value_that_no_form_brings_back_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Lossy {
        #[serde(skip_serializing_if = "Clone::clone")]
        is_set: bool,
    }
    let flat = Flat { inner: Some(Holder { held: 1_u128 }) };
    for refusal in [encoded(&Tagged::Wide { amount: 1 }), encoded(&flat), encoded(&Lossy { is_set: true })] {
        assert!(refusal.unwrap_err().contains("could not be read back"));
    }
}

#[test]
fn field_that_its_type_never_reads_is_no_reason_to_refuse() {
    #[derive(Serialize, Deserialize)]
    struct Cached(IpAddr, Holder<Forgetful>);
    #[derive(Serialize, Deserialize)]
    struct Forgetful {
        #[serde(skip_deserializing)]
        cache: u8,
    }
    let value = Cached(IP, Holder { held: Forgetful { cache: 1 } });
    assert_eq!(encoded(&value).unwrap(), rmp_serde::to_vec_named(&value).unwrap());
}

#[test]
fn mutated_exact_forms_are_read_or_refused() {
    fn is_read<T: DeserializeOwned>(_: &T, bytes: &[u8]) -> bool {
        decode::<T>(bytes).is_ok()
    }
    let (value, mut random, mut read) = (mixed(), rand::rngs::SmallRng::seed_from_u64(1), 0);
    let original = encoded(&value).unwrap();
    for _ in 0..3000 {
        let mut bytes = original.clone();
        bytes[random.random_range(1..original.len())] = original[random.random_range(0..original.len())];
        read += usize::from(is_read(&value, &bytes));
    }
    assert!((100..2900).contains(&read), "{read}");
    let deep = [&[EXACT][..], &rmp_serde::to_vec(&vec![Token::List; 100_000]).unwrap()].concat();
    assert!(decode::<serde::de::IgnoredAny>(&deep).unwrap_err().to_string().contains("nested"));
}

#[test]
fn state_that_can_never_be_read_stops_its_first_commit() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Secret {
        #[serde(skip_serializing)]
        text: String,
    }
    const WORDS: crate::Topic<String, String> = crate::Topic::new("words", crate::text());
    let app = crate::App::new("app");
    let _ = app.stream(WORDS).fold("secrets", |secret: &mut Secret, word| secret.text += &word);
    let mut test = app.test();
    test.send(WORDS, crate::Timestamp(0), "key".into(), "word".into());
    let failure = test.failure().expect("a failure").to_string();
    assert!(failure.contains("could not be read back: missing field `text`"), "{failure}");
}
