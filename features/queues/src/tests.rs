mod blocks;
mod faults;
mod locks;
mod order;
mod progress;
mod rig;
mod seeds;
mod turns;
