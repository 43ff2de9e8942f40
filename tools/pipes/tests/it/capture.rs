//! Pipes from PostgreSQL.

mod altering;
mod checking;
mod connecting;
mod continuing;
mod moving;
mod records;
mod shop;
mod starting;
