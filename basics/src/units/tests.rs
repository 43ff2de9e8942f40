use std::path::Path;
use std::time::Duration;

use crate::random::Random;

use crate::units::duration::{self, BareNumber};
use crate::units::fuzz_targets::{TARGETS, spellings};
use crate::units::size::{self, SplitByte};

#[test]
fn spellings_have_their_listed_meanings() {
    for line in include_str!("spellings.txt").lines().filter(|line| !line.starts_with('#')) {
        let (kind, rest) = line.split_once(" [").expect(line);
        let (text, meaning) = rest.split_once("] ").expect(line);
        let parsed = match kind {
            "duration" => duration::parse(text, BareNumber::Seconds).ok().map(|parsed| parsed.as_nanos()),
            _ => size::parse(text, SplitByte::Rounded).ok().map(u128::from),
        };
        assert_eq!(parsed.map_or("refused".to_owned(), |parsed| parsed.to_string()), meaning, "{line}");
        spellings(text.as_bytes());
    }
}

#[test]
fn refused_duration_names_its_mistake() {
    use duration::Mistake::{Malformed, Months, TooLong};
    for (text, expected) in [
        (" 0 ", Ok(Duration::ZERO)),
        ("5", Err(Malformed)),
        ("1.5", Err(Malformed)),
        ("0.0", Err(Malformed)),
        ("1y", Err(Malformed)),
        ("6M", Err(Months)),
        ("6MS", Ok(Duration::from_millis(6))),
        ("99999999999999999w", Err(TooLong)),
    ] {
        assert_eq!(duration::parse(text, BareNumber::Refused), expected, "{text}");
    }
}

#[test]
fn refused_size_names_its_mistake() {
    use size::Mistake;
    for (text, expected) in [
        ("1.5", Mistake::SplitByte),
        ("1.000 B", Mistake::SplitByte),
        ("GiB", Mistake::Malformed),
        ("1,5GB", Mistake::Malformed),
        ("1.000.000", Mistake::Malformed),
        ("2 Mbit", Mistake::UnknownUnit("mbit".to_owned())),
        ("99999999999 TiB", Mistake::TooLarge),
    ] {
        assert_eq!(size::parse(text, SplitByte::Refused), Err(expected), "{text}");
    }
}

#[test]
fn values_are_shown_as_whole_numbers_with_one_unit() {
    let shown = [0, 250, 1_000, 90_000, 5_400_000, 604_800_000].map(|ms| duration::show(Duration::from_millis(ms)));
    assert_eq!(shown, ["0", "250ms", "1s", "90s", "90m", "7d"]);
    let shown = [0, 1_000, 65_536, 3 << 29, 1 << 40, (1 << 30) + 1].map(size::show);
    assert_eq!(shown, ["0", "1000", "64 KiB", "1536 MiB", "1 TiB", "1073741825"]);
}

#[test]
fn random_fraction_is_rounded_to_nearest() {
    let mut random = Random::from_seed(1);
    for _ in 0..5_000 {
        let (digits, places) = (u128::from(random.bits() >> random.below(64)), 1 + random.index(19));
        let scale = 10_u128.pow(places as u32);
        let number = format!("{}.{:0places$}", digits / scale, digits % scale);
        let nearest = |factor: u128| (digits * factor + scale / 2) / scale;

        let (unit, factor) = random.one_of(&[("kB", 1_000), ("MiB", 1 << 20), ("GB", 1_000_000_000), ("T", 1 << 40)]);
        let text = format!("{number}{unit}");
        assert_eq!(size::parse(&text, SplitByte::Refused).ok(), u64::try_from(nearest(factor)).ok(), "{text}");

        let (unit, ms) = random.one_of(&[("ms", 1), ("s", 1_000), ("h", 3_600_000), ("w", 604_800_000)]);
        let text = format!("{number}{unit}");
        let nanos = Some(nearest(ms * 1_000_000)).filter(|nanos| *nanos <= u128::from(u64::MAX) * 1_000_000);
        assert_eq!(duration::parse(&text, BareNumber::Refused).ok().map(|it| it.as_nanos()), nanos, "{text}");
    }
}

#[test]
fn random_text_is_refused_or_has_one_meaning() {
    let parts: Vec<&str> =
        "0|1|25|999999999|18446744073709551615|.|_| |\u{a0}|-|,|m|s|h|w|k|G|i|B|ä".split('|').collect();
    let (mut random, mut durations, mut sizes) = (Random::from_seed(2), 0, 0);
    for _ in 0..20_000 {
        let text: String = (0..random.below(6)).map(|_| random.one_of(&parts)).collect();
        spellings(text.as_bytes());
        durations += usize::from(duration::parse(&text, BareNumber::Refused).is_ok());
        sizes += usize::from(size::parse(&text, SplitByte::Refused).is_ok());
    }
    assert!(durations > 100 && sizes > 100, "only {durations} durations and {sizes} sizes were accepted");
}

#[test]
fn fuzz_targets_accept_their_corpus() {
    for (name, target) in TARGETS {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus").join(name);
        let inputs: Vec<_> = folder.read_dir().expect("a corpus").map(|entry| entry.expect("a file").path()).collect();
        assert!(!inputs.is_empty(), "no corpus for {name}");
        for path in inputs {
            target(&std::fs::read(path).expect("a readable file"));
        }
    }
}
