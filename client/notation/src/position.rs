//! Parses the positions at which reading of a partition begins and ends: `start`, `end`, an offset, `-N`, `@TIME`.
//! A consumer group can also be moved to `group:NAME`, and shifted by `+N`. Elsewhere `+N` is offset N.

use flowstone_client::admin::QueuePosition;
use flowstone_client::{ResetTo, SeekTo};

use crate::moment;

/// Words for the two ends of a partition: Flowstone's own, and those of Kafka's clients and tools.
const START: &[&str] = &["start", "earliest", "beginning", "oldest", "smallest"];
const END: &[&str] = &["end", "latest", "newest", "largest"];

/// Position at which reading begins, such as the value of `--from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// Begins at the oldest record.
    Start,
    /// Begins at the end of each partition, so that only new records are read.
    End,
    /// Begins at this offset in every partition.
    Offset(i64),
    /// Begins this many records before the end of each partition, not counting control records.
    Last(u64),
    /// Begins at the first record of each partition whose timestamp, in milliseconds since 1970, is at least this
    /// value.
    Time(i64),
}

/// Position at which reading ends: the value of `--until`. The record at this position is not printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Stops at the end that each partition had when reading began.
    End,
    /// Stops at this offset in every partition.
    Offset(i64),
    /// Stops at the first record of each partition whose timestamp, in milliseconds since 1970, is at least this value.
    Time(i64),
}

impl std::str::FromStr for From {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(time) = text.strip_prefix('@') {
            return Ok(From::Time(moment::parse_moment(time, moment::now_ms())?));
        }
        if let Some(count) = text.strip_prefix('-') {
            return unsigned(count).map(From::Last).ok_or_else(|| invalid(text, "start, end, an offset, -N or @TIME"));
        }
        match text {
            _ if is_one_of(text, START) => Ok(From::Start),
            _ if is_one_of(text, END) => Ok(From::End),
            _ => offset(text).ok().map(From::Offset).ok_or_else(|| invalid(text, "start, end, an offset, -N or @TIME")),
        }
    }
}

impl std::str::FromStr for Until {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(time) = text.strip_prefix('@') {
            return Ok(Until::Time(moment::parse_moment(time, moment::now_ms())?));
        }
        match text {
            _ if is_one_of(text, END) => Ok(Until::End),
            _ => offset(text).ok().map(Until::Offset).ok_or_else(|| invalid(text, "end, an offset or @TIME")),
        }
    }
}

/// Parses where a consumer group should continue: a position as for [`From`], `+N` or `group:NAME`.
///
/// # Errors
/// A text that says what to write instead.
pub fn seek_to(text: &str) -> Result<SeekTo, String> {
    let mistake = || invalid(text, "start, end, an offset, +N, -N, @TIME or group:NAME");
    if let Some(group) = text.strip_prefix("group:") {
        return if group.is_empty() { Err(mistake()) } else { Ok(SeekTo::Group(group.to_owned())) };
    }
    if let Some(count) = text.strip_prefix('+') {
        return unsigned(count).map(SeekTo::Shift).ok_or_else(mistake);
    }
    Ok(SeekTo::Position(match text.parse().map_err(|why| if text.starts_with('@') { why } else { mistake() })? {
        From::Start => ResetTo::Start,
        From::End => ResetTo::End,
        From::Offset(offset) => ResetTo::Offset(offset),
        From::Last(records) => ResetTo::FromEnd(records),
        From::Time(ms) => ResetTo::Timestamp(ms),
    }))
}

/// Parses where a queue should continue: `start`, `end`, an offset or `@TIME`.
///
/// # Errors
/// A text that says what to write instead.
pub fn of_queue(text: &str) -> Result<QueuePosition, String> {
    match text.parse() {
        Ok(From::Start) => Ok(QueuePosition::Start),
        Ok(From::End) => Ok(QueuePosition::End),
        Ok(From::Time(ms)) => Ok(QueuePosition::Timestamp(ms)),
        // For a group, +N is a number of records to skip.
        Ok(From::Offset(offset)) if !text.starts_with('+') => Ok(QueuePosition::Offset(offset)),
        Err(why) if text.starts_with('@') => Err(why),
        _ => Err(invalid(text, "start, end, an offset or @TIME")),
    }
}

/// Parses an offset, which may begin with `+`.
///
/// # Errors
/// A text that says what to write instead.
pub fn offset(text: &str) -> Result<i64, String> {
    unsigned(text.strip_prefix('+').unwrap_or(text)).ok_or_else(|| invalid(text, "an offset of 0 or more"))
}

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Parses digits. `str::parse` would also accept a sign.
fn unsigned<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

fn invalid(text: &str, allowed: &str) -> String {
    format!("`{text}` is not a position; write {allowed}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_positions_are_parsed_and_others_refused() {
        assert_eq!("start".parse(), Ok(From::Start));
        assert_eq!("end".parse(), Ok(From::End));
        assert_eq!("42".parse(), Ok(From::Offset(42)));
        assert_eq!("-42".parse(), Ok(From::Last(42)));
        assert_eq!("@1970-01-01T00:00:01Z".parse(), Ok(From::Time(1_000)));
        assert_eq!("@5".parse(), Ok(From::Time(5)));
        assert_eq!("end".parse(), Ok(Until::End));
        assert_eq!("7".parse(), Ok(Until::Offset(7)));
        assert_eq!("EARLIEST".parse(), Ok(From::Start));
        assert_eq!("latest".parse(), Ok(From::End));
        assert_eq!("latest".parse(), Ok(Until::End));
        for text in ["", "begin", "-", "--5", "-x", "@", "@x", "1.5", "+-1", "++1", "-+1", "@+1"] {
            assert!(text.parse::<From>().is_err(), "{text}");
        }
        for text in ["start", "-5", "", "+"] {
            assert!(text.parse::<Until>().is_err(), "{text}");
        }
        assert_eq!(("+7".parse(), "+7".parse()), (Ok(From::Offset(7)), Ok(Until::Offset(7))));
        assert!(offset("7") == Ok(7) && offset("+7") == Ok(7) && offset("-7").is_err());
    }

    #[test]
    fn plus_shifts_a_group_and_minus_counts_from_the_end() {
        assert_eq!(seek_to("+1"), Ok(SeekTo::Shift(1)));
        assert_eq!(seek_to("-1"), Ok(SeekTo::Position(ResetTo::FromEnd(1))));
        assert_eq!(seek_to("1"), Ok(SeekTo::Position(ResetTo::Offset(1))));
        assert_eq!(seek_to("group:a:b"), Ok(SeekTo::Group("a:b".to_owned())));
        for text in ["+", "++1", "+-1", "+ 1", " 1", "+1h", "group:", "+9223372036854775808"] {
            assert!(seek_to(text).is_err(), "{text}");
        }
    }

    #[test]
    fn queue_takes_no_relative_position() {
        assert_eq!((of_queue("7"), of_queue("@5")), (Ok(QueuePosition::Offset(7)), Ok(QueuePosition::Timestamp(5))));
        assert!(["+1", "-1", "group:a", ""].iter().all(|text| of_queue(text).is_err()));
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..Default::default()
        })]
        #[test]
        fn only_digits_are_an_offset(text in "[-+ 0-9]{0,4}") {
            let is_offset = matches!(seek_to(&text), Ok(SeekTo::Position(ResetTo::Offset(_))));
            assert_eq!(is_offset, !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()));
        }
    }
}
