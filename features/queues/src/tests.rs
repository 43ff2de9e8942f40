mod blocks;
mod faults;
mod locks;
mod order;
mod rig;
mod seeds;
mod turns;
