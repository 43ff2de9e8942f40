//! Spaces: prefixes of names, each with an owner, limits, and rules for its topics.
//!
//! | module | job |
//! |---|---|
//! | `space` | [`Space`]: one space, and the checks of what a user gives for it |
//! | `rule` | [`Rule`]: its parser, and whether a topic keeps it |
//! | `table` | [`Spaces`]: all spaces of a cluster, and the space of a name |
//! | `fill` | when a space becomes full, and when it no longer is |
//! | `in_force` | the checks of coordinators and of produced batches |
//! | `copy` | how a mirror's copies follow its source |
//!
//! The module knows no topic. The metadata's commands enforce limits and rules, and [`crate::access`] knows what an
//! owner may do. `docs/internals/spaces.md` gives the reasons.

mod copy;
mod fill;
mod in_force;
mod rule;
mod space;
mod table;

pub use self::copy::CopyPlan;
pub use self::fill::{Fill, Measured};
pub use self::in_force::SpacesInForce;
pub use self::rule::{Rule, TopicShape};
pub use self::space::{Space, show_size};
pub use self::table::{SPACES_MAX, Spaces, unknown_space};

#[cfg(test)]
mod tests;
