//! The copier's decisions, against models of both clusters and in simulated time.

mod copying;
mod destination;
mod following;
mod promoting;
mod source;
mod stopping;
mod world;
