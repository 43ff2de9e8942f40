//! Has no code. Every crate with tests names this one among its dev-dependencies, so that `cargo test -p CRATE` builds
//! no library again that `cargo test --workspace` has built.
//!
//! Cargo gives a library the features that the selected crates ask for, and builds it once for each set of features.
//! This crate asks for all that the workspace does. The program and users of the client never see it, because they
//! leave out dev-dependencies. `.ci/test-libraries` fails if a library or a feature is missing here.
