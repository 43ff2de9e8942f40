//! Tests the HTTP API of the program `flowstone`, against real brokers.

mod support;
