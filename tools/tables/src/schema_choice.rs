//! The choice of the schema with which a value is read.

/// Which schema a value is read with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SchemaChoice {
    /// The one that it names, if any.
    Named,
    /// The one that it names, or else the newest JSON Schema of the subject `TOPIC-value`.
    Latest,
    /// None, whatever its first bytes are.
    Ignored,
}
