//! The parameters in a request's URL.

use std::fmt::Display;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use crate::failure::Failure;

/// Decoded names and values, in the order of the URL.
#[derive(Debug)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses the text after the `?`. Bytes that are not UTF-8 are refused: replacing them would change a key.
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        if percent_decode_str(text).decode_utf8().is_err() {
            return Err(Failure::invalid("a parameter is not UTF-8; encode its text as UTF-8, then with %"));
        }
        Ok(Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect()))
    }

    /// Refuses a parameter that is not in `known`, so that a mistyped `dry_run` changes nothing.
    pub(crate) fn refuse_all_but(&self, known: &[&str]) -> Result<(), Failure> {
        let Some((name, _)) = self.0.iter().find(|(name, _)| !known.contains(&name.as_str())) else { return Ok(()) };
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        Err(Failure::invalid(format!("unknown parameter `{name}`; this route takes {known}")))
    }

    /// Returns all names, each with its value.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns all values of a parameter that may be repeated.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// Returns the value of a parameter that may be given once.
    pub(crate) fn text(&self, name: &str) -> Result<Option<&str>, Failure> {
        let mut values = self.0.iter().filter(|(given, _)| given == name).map(|(_, value)| value.as_str());
        match (values.next(), values.next()) {
            (value, None) => Ok(value),
            _ => Err(Failure::invalid(format!("the parameter `{name}` is given twice; give it once"))),
        }
    }

    /// Parses the value of a parameter that may be given once.
    pub(crate) fn get<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, Failure> {
        let parsed = self.text(name)?.map(str::parse).transpose();
        parsed.map_err(|error| Failure::invalid(format!("the parameter `{name}` is not valid: {error}")))
    }

    /// Returns a parameter that is `true` or `false`. A missing one is false.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Failure> {
        Ok(self.get(name)?.unwrap_or(false))
    }

    /// Removes a parameter that may be given once, and returns its value.
    pub(crate) fn take(&mut self, name: &str) -> Result<Option<String>, Failure> {
        let value = self.text(name)?.map(str::to_owned);
        self.0.retain(|(given, _)| given != name);
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_and_mistakes_name_the_parameter() {
        let query = Query::parse("a=x+%C3%A4%26&n=7&twice=1&twice=2&dry_run=yes").expect("valid");
        assert_eq!(query.text("a").expect("once"), Some("x ä&"));
        assert_eq!(query.get("n").expect("a number"), Some(7));
        assert_eq!(query.all("twice").collect::<Vec<_>>(), ["1", "2"]);
        assert!(query.text("twice").expect_err("twice").message().contains("`twice`"));
        assert!(query.flag("dry_run").expect_err("no flag").message().contains("`dry_run`"));
        assert!(query.refuse_all_but(&["a", "n", "twice"]).expect_err("unknown").message().contains("`dry_run`"));
        assert!(Query::parse("key=%FF").is_err());
    }
}
