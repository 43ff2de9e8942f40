//! Pipes from PostgreSQL.

mod altering;
mod checking;
mod connecting;
mod continuing;
mod records;
mod shop;
