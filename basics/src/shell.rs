//! Writes the words of commands that a user can paste into a shell.

/// Quotes a text so that a shell reads it as one literal word. A control character becomes `?`, because a terminal acts
/// on it even between quotes.
pub fn quoted(text: &str) -> String {
    shlex::try_quote(&text.replace(char::is_control, "?")).expect("only a NUL cannot be quoted").into_owned()
}

/// Formats a flag with its value. A value that begins with `-` is joined by `=`, so that it is not read as a flag.
pub fn flag(name: &str, value: &str) -> String {
    format!("--{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, quoted(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_are_quoted_for_shell() {
        for (text, word) in [
            ("/a/b-c_1.0", "/a/b-c_1.0"),
            ("", "''"),
            ("mail$(touch ran)", "'mail$(touch ran)'"),
            ("/a b/it's", r#""/a b/it's""#),
            ("a\0\n\u{1b}b", "'a???b'"),
        ] {
            assert_eq!(quoted(text), word);
        }
        assert_eq!(flag("group", "-x y"), "--group='-x y'");
    }
}
