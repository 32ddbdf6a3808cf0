//! Tests of the simulator, with fixed seeds.

mod deletion;
mod determinism;
mod freshness;
mod full_broker;
mod histories;
mod outages;
mod pipelines;
mod topics;
mod wall_clocks;
