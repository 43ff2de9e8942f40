//! Parses the positions at which reading of a partition begins and ends: `start`, `end`, an offset, `-N`, `@TIME`.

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
            return count.parse().map(From::Last).map_err(|_| invalid(text, "start, end, an offset, -N or @TIME"));
        }
        match text {
            _ if is_one_of(text, START) => Ok(From::Start),
            _ if is_one_of(text, END) => Ok(From::End),
            _ => {
                parse_offset(text).map(From::Offset).ok_or_else(|| invalid(text, "start, end, an offset, -N or @TIME"))
            }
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
            _ => parse_offset(text).map(Until::Offset).ok_or_else(|| invalid(text, "end, an offset or @TIME")),
        }
    }
}

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

fn parse_offset(text: &str) -> Option<i64> {
    text.parse().ok().filter(|offset| *offset >= 0)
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
        for text in ["", "begin", "-", "--5", "-x", "@", "@x", "1.5", "+-1"] {
            assert!(text.parse::<From>().is_err(), "{text}");
        }
        for text in ["start", "-5", ""] {
            assert!(text.parse::<Until>().is_err(), "{text}");
        }
    }
}
