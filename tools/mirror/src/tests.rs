//! The copier's decisions, against models of both clusters and in simulated time.

mod comparing;
mod copying;
mod destination;
mod following;
mod losing;
mod parting;
mod promoting;
mod source;
mod stopping;
mod trouble;
mod world;
