//! Limits that bound the time, memory and stack of every function of this crate.

/// Maximum size of a schema's text, in bytes.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting of a schema, and of a record.
pub const LEVELS_MAX: usize = 64;
/// Maximum number of `$ref` in a JSON Schema.
pub const REFS_MAX: usize = 2_000;
/// Maximum number of other schemas that a schema reaches through its references.
pub const REACHED_MAX: usize = 1_000;
/// Maximum size of all schemas that a schema reaches, in bytes.
pub const REACHED_BYTES_MAX: usize = 8 << 20;
/// Maximum length of a chain of references.
pub const REFERENCE_DEPTH_MAX: usize = 16;
/// Maximum number of steps in a comparison of two schemas. Schemas that need more count as incompatible.
pub const COMPARISON_STEPS_MAX: usize = 1_000_000;
/// Maximum number of reasons that a comparison returns.
pub const REASONS_MAX: usize = 100;
/// Size of the stack on which schemas are parsed and compared, in bytes. Records need no more than 1 MiB.
pub const STACK_BYTES: usize = 64 << 20;

/// Returns the maximum number of values in a record of this size. The size alone is no bound, because
/// some values, such as Avro's null, are encoded in zero bytes.
pub const fn values_max(record_bytes: usize) -> usize {
    record_bytes.saturating_mul(16).saturating_add(1_000)
}
