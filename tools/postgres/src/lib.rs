//! A connection to PostgreSQL.

#![forbid(unsafe_code)]
