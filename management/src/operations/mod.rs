//! Operator logic that the HTTP API and the command line share.

pub mod balance;
pub mod blocked_transfers;
pub mod conditions;
pub mod deduplication;
pub mod diagnosis;
pub mod export;
pub mod facts;
pub mod groups;
pub mod health;
pub mod index_overruns;
pub mod leader_findings;
pub mod leftovers;
pub mod links;
pub mod moving;
pub mod open_ports;
pub mod partitions;
pub mod recovery;
pub mod replica_moves;
pub mod scheduled;
pub mod sessions;
mod starvation;
pub mod streams;
pub mod text;
