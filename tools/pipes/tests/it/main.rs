//! Pipes with a real PostgreSQL, a broker in the test's process, and an HTTP server on loopback.

mod capture;
mod file;
mod query;
mod receiver;
mod runners;
mod sink;
mod support;
mod webhook;
