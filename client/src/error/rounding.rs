//! Rounds computed durations for error messages.

use std::time::Duration;

/// Rounds `duration` to a tenth of a second, or to a millisecond if it is below a second. `{:?}` then prints `3.3s`
/// and not `3.333333333s`.
pub(crate) fn rounded(duration: Duration) -> Duration {
    let step: u32 = if duration.as_secs() == 0 { 1_000_000 } else { 100_000_000 };
    let fraction = Duration::from_nanos(u64::from((duration.subsec_nanos() + step / 2) / step * step));
    Duration::from_secs(duration.as_secs()).saturating_add(fraction)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_printed_with_few_digits() {
        for (nanos, printed) in [(3_333_333_333, "3.3s"), (9_999_871_204, "10s"), (166_666_666, "167ms")] {
            assert_eq!(format!("{:?}", rounded(Duration::from_nanos(nanos))), printed);
        }
    }
}
