//! Parses the addresses of the Kafka listeners.
//!
//! A broker may have several named listeners, for example one for its own network and one for clients outside. A client
//! that connects to a listener is given the addresses that the brokers advertise under that listener's name.

use super::settings::KafkaAddress;
use super::syntax::{EMPTY_LIST, split_address};
use super::values::advertised;

/// Parses the addresses on which to listen, separated by commas. Each may have a name in front, as in
/// `inside=10.0.0.1:9092` or, in Kafka's form, `INSIDE://10.0.0.1:9092`.
pub(super) fn listened(text: &str) -> Result<Vec<KafkaAddress>, String> {
    parse(text, |address| split_address(address).map(drop))
}

/// Parses `advertise.kafka`, the addresses that Kafka clients are told to connect to.
pub(super) fn told(text: &str) -> Result<Vec<KafkaAddress>, String> {
    parse(text, |address| advertised(address).map(drop))
}

fn parse(text: &str, check: impl Fn(&str) -> Result<(), String>) -> Result<Vec<KafkaAddress>, String> {
    let text = text.trim();
    if text.is_empty() || text == EMPTY_LIST {
        return Ok(Vec::new());
    }
    let mut addresses: Vec<KafkaAddress> = Vec::new();
    for item in text.split(',').map(str::trim) {
        let (name, address) =
            item.split_once('=').or(item.split_once("://")).unwrap_or((KafkaAddress::DEFAULT_NAME, item));
        let (name, address) = (name.trim(), address.trim());
        if address.is_empty() {
            return Err("an address is blank; is a variable not set?".to_owned());
        }
        if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
            return Err(format!("`{name}` is not a valid listener name; use letters, digits, `-`, `_` and `.`"));
        }
        if ["SSL", "SASL_SSL", "SASL_PLAINTEXT"].iter().any(|secure| name.eq_ignore_ascii_case(secure)) {
            return Err(format!(
                "`{name}` asks for TLS or a login, which cannot be set per listener; write host:port, and turn TLS on \
                 in the section [tls]"
            ));
        }
        let name = if name.eq_ignore_ascii_case("PLAINTEXT") { KafkaAddress::DEFAULT_NAME } else { name };
        check(address)?;
        if addresses.iter().any(|known| known.name == name) {
            return Err(format!(
                "two addresses have the name `{name}`; write name=host:port with a name of its own for each"
            ));
        }
        addresses.push(KafkaAddress { name: name.to_owned(), address: address.to_owned() });
    }
    Ok(addresses)
}

pub(super) fn shown(addresses: &[KafkaAddress]) -> String {
    let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    if texts.is_empty() { EMPTY_LIST.to_owned() } else { texts.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_shown_as_they_are_written() {
        for text in ["[]", "127.0.0.1:9092", "inside=10.0.0.1:9092,outside=[::1]:9093", "a:1,b=c:2"] {
            assert_eq!(shown(&listened(text).expect(text)), text);
        }
        assert_eq!(listened("PLAINTEXT://a:1,OUT://b:2"), listened("a:1,OUT=b:2"));
        assert_eq!(listened(" "), Ok(Vec::new()));
        assert_eq!(listened(" a = b:1 , c:2 ").map(|addresses| shown(&addresses)).as_deref(), Ok("a=b:1,c:2"));
    }

    #[test]
    fn wrong_addresses_are_refused_with_the_reason() {
        for (text, reason) in [
            ("a:1,,b:2", "blank"),
            ("a:1,b:2", "two addresses have the name `default`"),
            ("x=a:1,x=b:2", "two addresses have the name `x`"),
            ("a b=c:1", "not a valid listener name"),
            ("SSL://a:1", "asks for TLS"),
            ("9092", "the port is missing"),
        ] {
            let error = listened(text).expect_err(text);
            assert!(error.contains(reason), "{text}: {error}");
        }
        assert!(told("0.0.0.0:9092").is_err() && listened("0.0.0.0:9092").is_ok());
    }
}
