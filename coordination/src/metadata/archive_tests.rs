//! Tests of the commands and settings of the archive.
