//! Users, roles, ACLs and quotas, and the decision whether a client may perform an operation.
//!
//! [`AccessRules`] is a part of the cluster's metadata, and [`AccessCommand`] changes it. ACLs work as in Kafka, with
//! these differences:
//!
//! - ACLs may name roles and groups. The roles `admin` and `viewer` are built in.
//! - An ACL for `User:*` allows nothing to clients that have not logged in. A denial applies to them.
//! - A wildcard or a prefix allows nothing on internal topics. A denial applies to them.
//! - Only `admin` reads the metadata log.
//! - ACLs may name subjects of the schema registry.
//! - The owner of a space may do everything in it that no ACL denies, and manages the ACLs within it.
//!   It also creates users, whose names have a prefix of the space.

mod acl;
mod acl_index;
mod commands;
mod copies;
mod copy;
mod decision;
mod deletion;
mod grants;
mod logouts;
mod mode;
mod names;
mod owners;
mod principal;
mod quota;
mod records;
mod resource;
mod restore;
mod rules;
mod space_users;

#[cfg(test)]
mod command_tests;
#[cfg(test)]
mod decision_tests;
#[cfg(test)]
mod deletion_tests;
#[cfg(test)]
mod owner_tests;
#[cfg(test)]
mod space_user_tests;
#[cfg(test)]
pub(crate) mod testing;

pub use acl::Acl;
pub use commands::{AccessCommand, Authority, check_level_of_changes};
pub(crate) use commands::{check_mode_change, decide};
pub use copies::Copies;
pub use copy::CopyPlan;
pub use decision::Decision;
pub use grants::EndedGrants;
pub use mode::Mode;
pub use names::{ADMIN, ANONYMOUS, NAME_BYTES_MAX, UNKNOWN_GROUPS, VIEWER, check_principal};
pub use principal::{ITERATIONS_MAX, ITERATIONS_MIN, Principal};
pub use quota::{QuotaKey, SharedBy};
pub use resource::{Operation, Resource};
pub use rules::{ACLS_MAX, AccessRules, PRINCIPALS_MAX, QUOTA_ENTITIES_MAX};
