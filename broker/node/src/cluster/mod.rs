//! Membership of this broker in its cluster, and the work of the controller.
//!
//! | file | |
//! |---|---|
//! | [`bootstrap`], [`join`] | find the cluster, or bootstrap a new one |
//! | [`migration`] | migrates the cluster of an older release, and refuses to run beside its brokers |
//! | [`identity_file`], [`joined_cluster`] | store what this broker knows about its cluster: on disk, and in memory |
//! | [`addresses`] | keeps the addresses of other brokers up to date |
//! | [`registration`], [`heartbeat`] | register this broker with the controller, and send its heartbeats |
//! | [`cluster_session`] | says whether the controller accepts the heartbeats; if not, clients are not served |
//! | [`controller_client`], [`broker_calls`] | call the controller and other brokers |
//! | [`feature_calls`], [`feature_handlers`] | send and answer the calls of crates above this one |
//! | [`peer_service`], [`report`] | answer calls from other brokers |
//! | `forwarded_clients`, [`token_keys`] | check forwarded calls of clients; exchange the keys of login tokens |
//! | [`relay`] | connects the users of the HTTP port to the gRPC services of all brokers |
//! | [`controller_state`], [`controller_loop`], [`broker_sessions`] | do the work of the controller |
//! | [`lagging`] | holds the replicas that their leaders report as not in sync |
//! | [`timings`], [`verdicts`], [`unfit`] | measure flushes and round trips; know which brokers must not lead |
//! | [`clocks`] | compares the brokers' clocks |
//! | [`copy_limit`] | keeps the limit on copying up to date |
//! | [`soft_state_file`] | stores the facts by which a restored data directory is noticed |
//! | [`doubt`] | decides whether the data directory may be an older copy, and ends the wait that this causes |
//! | [`recovery`] | recovers the metadata after its majority is lost |

pub mod addresses;
pub mod bootstrap;
pub mod broker_calls;
pub mod broker_sessions;
pub mod clocks;
pub mod cluster_session;
pub mod controller_client;
pub mod controller_loop;
pub mod controller_state;
pub mod copy_limit;
pub mod doubt;
pub mod feature_calls;
pub mod feature_handlers;
mod forwarded_clients;
pub mod heartbeat;
pub mod identity_file;
pub mod join;
pub mod joined_cluster;
pub mod lagging;
pub mod migration;
pub mod peer_service;
pub mod recovery;
pub mod registration;
pub mod relay;
pub mod report;
pub(crate) mod slow_disks;
pub mod soft_state_file;
pub mod timings;
pub mod token_keys;
pub mod unfit;
mod usage;
pub mod verdicts;
