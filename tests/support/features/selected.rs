//! Has no code. `cargo test-all` selects this package beside those whose tests it builds.
//!
//! Cargo gives a library the features that the selected packages ask for, and builds it once for each set of features.
//! This package asks for all that the workspace does, so that no library is built twice. Its only target is an example,
//! which the tests never build. So they wait only for the libraries that they use. `.ci/test-features` fails if a
//! feature is missing here.

fn main() {}
