//! The commands of the program, with one file or folder each. `command_line` lists them, and `dispatch` runs them.

pub(crate) mod acl;
pub(crate) mod apply;
pub(crate) mod archive;
pub(crate) mod bench;
pub(crate) mod broker;
pub(crate) mod broker_admin;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod config;
pub(crate) mod consume;
pub(crate) mod debug;
pub(crate) mod dev;
pub(crate) mod doctor;
pub(crate) mod export;
pub(crate) mod group;
pub(crate) mod partition;
pub(crate) mod produce;
pub(crate) mod profile;
pub(crate) mod quota;
pub(crate) mod role;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod user;
pub(crate) mod verify;
pub(crate) mod whoami;
