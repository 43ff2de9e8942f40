//! Tests of whole indexes, over a log in memory and the simulated disk. `tests/simulator` runs them with real replicas.

mod caching;
mod clock;
mod copying;
mod erasure;
mod faults;
mod format;
mod limits;
mod log;
mod model;
mod world;
