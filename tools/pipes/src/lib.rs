//! Pipes between Flowstone and other systems.

#![forbid(unsafe_code)]
