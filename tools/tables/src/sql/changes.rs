//! Recognizes Debezium's changes: as envelopes or flattened, and in columns or as JSON in the column `value`.

use flowstone_table_columns::Columns;

use super::query::{as_text, first_present, identifier};

/// The fields that `ExtractNewRecordState` adds to a flattened change, each with its value for a deletion.
const FLATTENED: [(&str, &str); 2] = [("__deleted", "true"), ("__op", "d")];

pub(super) struct Changes<'a> {
    columns: &'a Columns,
    has_envelopes: bool,
    /// The column with values that have no schema.
    text: Option<String>,
}

impl<'a> Changes<'a> {
    pub(super) fn of(columns: &'a Columns) -> Self {
        let has_had = |field: &str| !columns.of_field(&[field]).is_empty() || columns.has_dropped(field);
        let all = columns.names_and_types();
        let is_text = |name: &&str| all.iter().any(|(column, kind)| column == name && kind == "string");
        let text = columns.of_field(&["value"]).iter().map(|path| path[0]).find(is_text).map(identifier);
        Self { columns, has_envelopes: ["op", "before", "after"].into_iter().all(has_had), text }
    }

    /// Returns whether the columns are those of envelopes, which have the database's row in `after`.
    pub(super) fn has_envelopes(&self) -> bool {
        self.has_envelopes
    }

    /// Returns whether the owner has dropped a column without which deletions look like other records.
    pub(super) fn has_dropped_marker(&self) -> bool {
        (self.has_envelopes && self.columns.has_dropped("op")) || self.columns.has_dropped("__deleted")
    }

    /// Returns whether the columns show that the records are a database's rows.
    pub(super) fn are_typed(&self) -> bool {
        self.has_envelopes || FLATTENED.iter().any(|(marker, _)| self.field(marker).is_some())
    }

    /// Returns the condition that a record deletes its key.
    pub(super) fn is_deletion(&self) -> String {
        let mut signs = vec!["_tombstone".to_owned()];
        signs.extend(self.has_operation("d"));
        for (marker, deleted) in FLATTENED {
            signs.extend(self.field(marker).map(|field| format!("{field} = '{deleted}'")));
        }
        signs.extend(self.in_json(|value| {
            let mut signs = vec![format!("({})", envelope_in(value, "d"))];
            signs.extend(FLATTENED.map(|(marker, deleted)| format!("{} = '{deleted}'", member(value, marker))));
            signs.join("\n      OR ")
        }));
        signs.join("\n    OR ")
    }

    /// Returns the condition that a record without a key deletes all rows, if the table can have such records.
    pub(super) fn is_truncate(&self) -> Option<String> {
        let mut signs = Vec::from_iter(self.has_operation("t"));
        signs.extend(self.in_json(|value| envelope_in(value, "t")));
        (!signs.is_empty()).then(|| format!("({})", signs.join(" OR ")))
    }

    /// Returns a field of the database's row as text, if a column has it.
    pub(super) fn field_of_row(&self, name: &str) -> Option<String> {
        if self.has_envelopes { as_text(&self.columns.of_field(&["after", name])) } else { self.field(name) }
    }

    /// Returns the condition that a value is one of Debezium's changes, if the table can have such values.
    pub(super) fn is_change(&self) -> Option<String> {
        let mut markers = Vec::from_iter(self.field("op").filter(|_| self.has_envelopes));
        markers.extend(FLATTENED.iter().filter_map(|(marker, _)| self.field(marker)));
        let mut signs = Vec::from_iter(markers.iter().map(|marker| format!("{marker} IS NOT NULL")));
        signs.extend(self.is_json_change());
        (!signs.is_empty()).then(|| format!("({})", signs.join(" OR ")))
    }

    /// Returns the condition that a value is Debezium's JSON, if the table has text.
    pub(super) fn is_json_change(&self) -> Option<String> {
        self.in_json(|value| format!("({})\n      OR {} IS NOT NULL", is_envelope(value), member(value, "__deleted")))
    }

    /// Returns the column with values that have no schema.
    pub(super) fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// Returns the JSON of the database's row, for a query of the step `from`. `text` stands for [`Self::text`].
    pub(super) fn json_row(&self, text: &str, from: &str) -> String {
        let mut sources = vec![row_in(text)];
        if self.has_envelopes {
            let columns = self.columns.of_field(&["after"]);
            sources.extend(columns.iter().map(|path| format!("to_json({})", identifier(path[0]))));
        } else if self.are_typed() {
            sources.push(format!("to_json({from})"));
        }
        first_present(sources)
    }

    /// Returns the places in which a change may name the database's table.
    pub(super) fn table_names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(as_text(&self.columns.of_field(&["source", "table"])));
        names.extend(self.field("__table"));
        for name in ["source.table", "__table"] {
            names.extend(self.in_json(|value| member(value, name)));
        }
        names
    }

    fn field(&self, name: &str) -> Option<String> {
        as_text(&self.columns.of_field(&[name]))
    }

    fn has_operation(&self, operation: &str) -> Option<String> {
        self.field("op").filter(|_| self.has_envelopes).map(|field| format!("{field} = '{operation}'"))
    }

    /// Returns an expression of the text column that is null unless the text is JSON.
    fn in_json(&self, expression: impl FnOnce(&str) -> String) -> Option<String> {
        let value = self.text.as_ref()?;
        Some(format!("CASE WHEN json_valid({value}) THEN\n      {}\n    END", expression(value)))
    }
}

/// Returns the JSON of the database's row in a text, or null if that is not JSON.
pub(super) fn row_in(text: &str) -> String {
    let after = |path: &str| format!("WHEN json_type({text}, '{path}') = 'OBJECT' THEN json_extract({text}, '{path}')");
    let cases = [
        format!("WHEN NOT json_valid({text}) THEN NULL"),
        after("$.payload.after"),
        after("$.after"),
        format!(
            "WHEN json_exists({text}, '$.schema') AND json_exists({text}, '$.payload') THEN json_extract({text}, '$.payload')"
        ),
    ];
    format!("CASE {}\n      ELSE json({text}) END", cases.join("\n      "))
}

/// Returns the condition that JSON is an envelope of this operation, which leaves no row.
fn envelope_in(value: &str, operation: &str) -> String {
    let has_no_row = format!("coalesce({}, 'NULL') = 'NULL'", type_of(value, "after"));
    format!("{} = '{operation}'\n        AND {has_no_row}\n        AND {}", member(value, "op"), is_envelope(value))
}

/// Returns the condition that JSON is an envelope. Some serializers leave out the members that are null.
fn is_envelope(value: &str) -> String {
    let parts = ["after", "before", "source.connector"].map(|name| type_of(value, name));
    format!("{} IS NOT NULL AND {} IS NOT NULL", member(value, "op"), first_present(parts.into()))
}

/// Kafka Connect puts a value into `payload` if it writes the value's schema too.
fn member(value: &str, name: &str) -> String {
    format!("coalesce({value}->>'$.payload.{name}', {value}->>'$.{name}')")
}

fn type_of(value: &str, name: &str) -> String {
    format!("coalesce(json_type({value}, '$.payload.{name}'), json_type({value}, '$.{name}'))")
}
