//! Builds a query as a chain of named steps, each of which reads the one before it.

pub(super) struct Query {
    /// The name and the `SELECT` of each step.
    steps: Vec<(&'static str, String)>,
    /// The columns that steps have added, which the result leaves out.
    helpers: Vec<&'static str>,
}

impl Query {
    pub(super) fn new(select: String) -> Self {
        Self { steps: vec![("records", select)], helpers: Vec::new() }
    }

    /// Returns the name of the last step.
    pub(super) fn last(&self) -> &'static str {
        self.steps[self.steps.len() - 1].0
    }

    /// Adds a step that computes further columns.
    pub(super) fn add(&mut self, step: &'static str, columns: &[(&'static str, String)]) {
        let added: Vec<String> = columns.iter().map(|(name, sql)| format!(",\n    {sql} AS {name}")).collect();
        self.steps.push((step, format!("SELECT *{}\n  FROM {}", added.concat(), self.last())));
        self.helpers.extend(columns.iter().map(|(name, _)| *name));
    }

    /// Adds a step that gives columns other values.
    pub(super) fn replace(&mut self, step: &'static str, columns: &[(String, String)]) {
        let replaced: Vec<String> = columns.iter().map(|(name, sql)| format!("\n    {sql} AS {name}")).collect();
        self.steps.push((step, format!("SELECT * REPLACE ({})\n  FROM {}", replaced.join(","), self.last())));
    }

    /// Adds a step that keeps the rows for which a condition with a window holds.
    pub(super) fn keep(&mut self, step: &'static str, condition: &str) {
        self.steps.push((step, format!("SELECT * FROM {}\n  QUALIFY {condition}", self.last())));
    }

    /// Returns the query. Of the `cases`, the first one whose condition holds decides whether a row is in the result.
    /// One of the conditions must have a window.
    pub(super) fn finish(self, cases: &[(String, String)]) -> String {
        let steps: Vec<String> =
            self.steps.iter().map(|(name, select)| format!("{name} AS (\n  {select}\n)")).collect();
        let cases: Vec<String> = cases.iter().map(|(when, then)| format!("\n  WHEN {when}\n    THEN {then}")).collect();
        format!(
            "WITH {}\nSELECT * EXCLUDE ({}) FROM {}\nQUALIFY CASE{}\n  ELSE true\nEND",
            steps.join(", "),
            self.helpers.join(", "),
            self.last(),
            cases.concat()
        )
    }
}

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns the value of a field as text. Each of its `columns` is a path of names.
pub(super) fn as_text(columns: &[Vec<&str>]) -> Option<String> {
    let cast = |path: &Vec<&str>| {
        let names: Vec<String> = path.iter().map(|name| identifier(name)).collect();
        format!("CAST({} AS VARCHAR)", names.join("."))
    };
    (!columns.is_empty()).then(|| first_present(columns.iter().map(cast).collect()))
}

/// Returns the first of the `values` that is not null.
pub(super) fn first_present(values: Vec<String>) -> String {
    if let [only] = &values[..] { only.clone() } else { format!("coalesce({})", values.join(", ")) }
}

/// The pattern of a string in JSON.
pub(super) const JSON_STRING: &str = r#""(?:[^"\\]|\\.)*""#;

/// Returns a text of JSON in which each long decimal is a list of its text, since DuckDB would round it to a double.
pub(super) fn with_all_digits(text: &str) -> String {
    let tokens = format!(r#"regexp_extract_all({text}, '(?s){JSON_STRING}|[-0-9][-+.eE0-9]*|[^"0-9-]+|"')"#);
    let is_long = "len(_view_token) > 16 AND regexp_matches(_view_token, '^-?[0-9]+[.eE]')";
    let kept = format!(r#"CASE WHEN {is_long} THEN '["' || _view_token || '"]' ELSE _view_token END"#);
    format!(
        "CASE WHEN regexp_matches({text}, '[-+.eE0-9]{{17}}') THEN array_to_string([{kept}\n      \
         FOR _view_token IN {tokens}], '') ELSE {text} END"
    )
}
