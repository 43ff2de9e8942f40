//! Pipes from PostgreSQL.

mod altering;
mod checking;
mod connecting;
mod continuing;
mod failing_over;
mod moving;
mod records;
mod shop;
mod starting;
