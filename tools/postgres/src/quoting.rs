//! Writes names and texts so that PostgreSQL reads them as nothing else.

use std::fmt;
use std::str::FromStr;

/// Quotes the name of a table, a column or another object.
pub fn quote_name(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a text. Backslashes stay as they are, since every session has `standard_conforming_strings`.
pub fn quote_text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Appends one value in the text format of `COPY`.
pub fn push_copy_text(out: &mut Vec<u8>, mut text: &[u8]) {
    let is_special = |byte: &u8| (*byte == b'\\') | (*byte == b'\t') | (*byte == b'\n') | (*byte == b'\r');
    // Without an early exit, this looks at many bytes at once.
    let has_special = text.iter().fold(false, |found, byte| found | is_special(byte));
    while has_special && let Some(at) = text.iter().position(is_special) {
        let letter = match text[at] {
            b'\t' => b't',
            b'\n' => b'n',
            b'\r' => b'r',
            backslash => backslash,
        };
        out.extend_from_slice(&text[..at]);
        out.extend_from_slice(&[b'\\', letter]);
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
}

/// A table's name with its schema, both as the catalog has them.
///
/// It is parsed as SQL reads it: `Orders` is `public.orders`, and `"Big.Shop".orders` keeps its case and its dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableName {
    /// Name of the schema.
    pub schema: String,
    /// Name of the table.
    pub name: String,
}

impl TableName {
    /// Returns the name for use in a statement.
    pub fn quoted(&self) -> String {
        format!("{}.{}", quote_name(&self.schema), quote_name(&self.name))
    }
}

/// Shows the name for people, with quotes only where parsing needs them. A keyword has none.
impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |name: &str| {
            let is_plain = name.chars().all(|letter| is_bare(letter) && !letter.is_ascii_uppercase());
            if is_plain { name.to_owned() } else { quote_name(name) }
        };
        write!(f, "{}.{}", shown(&self.schema), shown(&self.name))
    }
}

impl FromStr for TableName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = split_name(text.trim()).and_then(|(first, rest)| match rest.strip_prefix('.') {
            Some(rest) => split_name(rest).map(|(name, rest)| (Self { schema: first, name }, rest)),
            None => Some((Self { schema: "public".to_owned(), name: first }, rest)),
        });
        match parsed {
            Some((table, "")) => Ok(table),
            _ => Err(format!(
                "`{}` is no table's name; write it as in SQL, such as `public.orders` or `public.\"Order Lines\"`",
                text.escape_debug()
            )),
        }
    }
}

fn is_bare(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '$')
}

/// Returns the name at the start of `text`, and what follows it.
fn split_name(text: &str) -> Option<(String, &str)> {
    let (name, rest) = match text.strip_prefix('"') {
        None => {
            let (name, rest) = text.split_at(text.find(|letter| !is_bare(letter)).unwrap_or(text.len()));
            (name.to_ascii_lowercase(), rest)
        }
        Some(mut rest) => {
            let mut name = String::new();
            loop {
                let (part, after) = rest.split_once('"')?;
                name.push_str(part);
                let Some(more) = after.strip_prefix('"') else { break (name, after) };
                name.push('"');
                rest = more;
            }
        }
    };
    (!name.is_empty() && !name.contains('\0')).then_some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_names_are_read_as_sql_reads_them() {
        for (text, wanted) in [
            ("Orders", Some(r#""public"."orders""#)),
            (r#""Big.Shop".größe"#, Some(r#""Big.Shop"."größe""#)),
            (r#"a."x""; drop table b; --""#, Some(r#""a"."x""; drop table b; --""#)),
            ("a.b.c", None),
            ("a b", None),
            (r#""open"#, None),
            ("a.", None),
        ] {
            assert_eq!(text.parse::<TableName>().ok().map(|table| table.quoted()).as_deref(), wanted, "{text}");
        }
    }
}
