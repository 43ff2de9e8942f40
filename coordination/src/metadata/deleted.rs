//! Deleted topics that can still come back. `docs/internals/undeleting.md` has the design.
//!
//! ```text
//!   living --TopicKept--> kept --TopicPurged--> gone
//!      ^                   |
//!      '--TopicUndeleted---'
//! ```
//!
//! A kept topic is not among the table's topics, so only code that asks for it here sees it. Its replicas are closed,
//! and their files stay.

pub use super::deletion::Deletion;
pub use super::table::{DeletedTopic, DeletedTopics};
