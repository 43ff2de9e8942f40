//! SQL over topics.

#![forbid(unsafe_code)]
