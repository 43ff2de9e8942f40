//! Splits a URL or a text of `key=value` pairs into libpq's parameters, and reads libpq's password file.
//!
//! No error quotes the text, because it may have a password.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

/// Values by the names that libpq gives them. `host` and `port` may be lists with commas.
pub(crate) type Parameters = BTreeMap<String, String>;

pub(crate) fn parse(text: &str) -> Result<Parameters, &'static str> {
    let text = text.trim();
    let mut parameters = match text.strip_prefix("postgresql://").or_else(|| text.strip_prefix("postgres://")) {
        Some(rest) => parse_url(rest)?,
        None if text.split('=').next().is_some_and(|start| start.contains(':')) || !text.contains('=') => {
            return Err("it must look like `postgresql://USER@HOST:PORT/DATABASE`");
        }
        None => parse_pairs(text)?,
    };
    parameters.retain(|_, value| !value.is_empty());
    Ok(parameters)
}

fn parse_url(text: &str) -> Result<Parameters, &'static str> {
    let decoded = |text: &str| match percent_decode_str(text).decode_utf8() {
        Ok(text) => Ok(text.into_owned()),
        Err(_) => Err("a `%` in it does not stand for UTF-8"),
    };
    let mut parameters = Parameters::new();
    let mut set = |key: &str, value: &str| decoded(value).map(|value| drop(parameters.insert(key.to_owned(), value)));
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    // The last `@` counts, so that a password with a bare `/` or `@` is not taken for a host, which errors show.
    let (login, text) = text.rsplit_once('@').unwrap_or(("", text));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (hosts, database) = text.split_once('/').unwrap_or((text, ""));
    let (hosts, ports): (Vec<_>, Vec<_>) = hosts.split(',').map(split_port).unzip();
    set("user", user)?;
    set("password", password)?;
    set("dbname", database)?;
    set("host", &hosts.join(","))?;
    set("port", &ports.join(","))?;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').ok_or("a parameter after `?` has no `=`")?;
        set(key, value)?;
    }
    Ok(parameters)
}

fn split_port(address: &str) -> (&str, &str) {
    match address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest.strip_prefix(':').unwrap_or(rest)),
        None => address.split_once(':').unwrap_or((address, "")),
    }
}

fn parse_pairs(mut text: &str) -> Result<Parameters, &'static str> {
    let mut parameters = Parameters::new();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=').ok_or("a parameter has no `=`")?;
        let rest = rest.trim_start();
        let (value, rest) = match rest.strip_prefix('\'') {
            Some(quoted) => match unescape_until(quoted, |letter| letter == '\'') {
                (value, Some(rest)) => (value, Some(rest)),
                (_, None) => return Err("a quote is not closed"),
            },
            None => unescape_until(rest, char::is_whitespace),
        };
        parameters.insert(key.trim().to_owned(), value);
        text = rest.unwrap_or_default().trim_start();
    }
    Ok(parameters)
}

/// Returns the text before the first end that no backslash protects, and the text after that end if there is one.
fn unescape_until(text: &str, is_end: impl Fn(char) -> bool) -> (String, Option<&str>) {
    let (mut value, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => value.extend(letters.next()),
            end if is_end(end) => return (value, Some(letters.as_str())),
            other => value.push(other),
        }
    }
    (value, None)
}

/// Returns the password of the first line of a `.pgpass` that matches host, port, database and user.
pub(crate) fn password_in(file: &str, wanted: [&str; 4]) -> Option<String> {
    file.lines().filter(|line| !line.starts_with('#')).find_map(|mut line| {
        for wanted in wanted {
            let (field, rest) = unescape_until(line, |letter| letter == ':');
            line = rest.filter(|_| field == "*" || field == wanted)?;
        }
        Some(unescape_until(line, |letter| letter == ':').0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_pairs_give_the_same_parameters() {
        let url = parse("postgres://a%40b@[::1]:5,h/my%20db?sslmode=require").unwrap();
        assert_eq!(url, parse(r"user=a@b host = ::1,h port=5, dbname='my\ db' sslmode=require").unwrap());
        assert_eq!((url["host"].as_str(), url["dbname"].as_str()), ("::1,h", "my db"));
    }

    #[test]
    fn first_matching_line_of_pgpass_counts() {
        let file = "#h:1:d:u:no\r\nother:*:*:*:no\r\nh:*:d:u:a\\:b\r\n*:*:*:*:late";
        assert_eq!(password_in(file, ["h", "1", "d", "u"]).as_deref(), Some("a:b"));
    }
}
