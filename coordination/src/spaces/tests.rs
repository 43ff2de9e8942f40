//! Tests of spaces and their rules.
