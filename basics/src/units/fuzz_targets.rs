//! Fuzz targets: functions that accept arbitrary bytes and must not panic. The module in `tests/fuzz` runs them with
//! libFuzzer, and a test runs them on the inputs in `tests/fuzz/corpus`.

use crate::units::duration::{self, BareNumber};
use crate::units::size::{self, SplitByte};

/// A fuzz target. It panics if it finds a defect.
pub type Target = fn(&[u8]);

/// The fuzz targets by name. The folder with a target's corpus has the same name.
pub const TARGETS: [(&str, Target); 1] = [("spellings", spellings)];

/// Parses a text as a duration and as a size. A text that a setting accepts must mean the same in a flag, in upper
/// case unless it has minutes, and after it has been formatted.
pub fn spellings(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let upper = text.to_ascii_uppercase();

    let in_flag = duration::parse(&text, BareNumber::Seconds);
    let in_upper = duration::parse(&upper, BareNumber::Seconds);
    assert!(in_upper == in_flag || in_upper == Err(duration::Mistake::Months), "{text:?}");
    if let Ok(parsed) = duration::parse(&text, BareNumber::Refused) {
        assert_eq!(in_flag, Ok(parsed), "{text:?}");
        let again = duration::parse(&duration::show(parsed), BareNumber::Refused);
        assert_eq!(again.map(|again| again.as_millis()), Ok(parsed.as_millis()), "{text:?}");
    }

    let in_flag = size::parse(&text, SplitByte::Rounded);
    assert_eq!(size::parse(&upper, SplitByte::Rounded), in_flag, "{text:?}");
    if let Ok(parsed) = size::parse(&text, SplitByte::Refused) {
        assert_eq!(in_flag, Ok(parsed), "{text:?}");
        assert_eq!(size::parse(&size::show(parsed), SplitByte::Refused), Ok(parsed), "{text:?}");
    }
}
