//! Reads from the headers of a call how long its client waits.

use std::time::Duration;

use http::HeaderMap;

/// gRPC's limit for the whole call, and ours for each request of a stream. Both have gRPC's format, such as `300m`.
const HEADERS: [&str; 2] = ["grpc-timeout", "client-timeout"];
/// Maximum number of digits in that format.
const DIGITS_MAX: usize = 8;

/// Returns the shortest timeout in `headers`. Ignores a malformed one.
pub(super) fn call_timeout(headers: &HeaderMap) -> Option<Duration> {
    HEADERS.into_iter().filter_map(|name| parse(headers.get(name)?.to_str().ok()?)).min()
}

fn parse(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1).filter(|digits| *digits <= DIGITS_MAX)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * digits.parse::<u32>().ok()?)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn shortest_well_formed_timeout_counts() {
        for (of_call, of_request, millis) in [
            ("2S", "300m", Some(300)),
            ("4000u", "1M", Some(4)),
            ("7000000n", "", Some(7)),
            ("m", "99999999H", Some(99_999_999 * 3_600_000)),
            ("123456789m", "300", None),
            ("-1S", "1s", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", HeaderValue::from_static(of_call));
            headers.insert("client-timeout", HeaderValue::from_static(of_request));
            assert_eq!(call_timeout(&headers), millis.map(Duration::from_millis), "{of_call}, {of_request}");
        }
    }

    #[test]
    fn every_short_text_is_refused_or_is_a_number_with_a_unit() {
        const SIGNS: [&str; 9] = ["", "0", "9999", "+", "-", " ", "é", "H", "n"];
        for number in 0..SIGNS.len().pow(4) {
            let text: String = (0..4).map(|place| SIGNS[number / SIGNS.len().pow(place) % SIGNS.len()]).collect();
            let digits = text.strip_suffix(['H', 'n']).filter(|digits| digits.len() <= DIGITS_MAX);
            assert_eq!(parse(&text).is_some(), digits.is_some_and(|digits| digits.parse::<u32>().is_ok()), "{text}");
        }
    }
}
