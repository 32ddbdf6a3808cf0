//! Tests of the guarantees (G1 to G15) with real broker processes, a real ZooKeeper ensemble and
//! real faults. They need the `bellwether` binary (`cargo build`, or `BELLWETHER_BIN`).

mod backups;
mod bad_input;
mod chaos_attach;
mod cli;
mod consumer_selection;
mod corruption;
mod dead_letters;
mod definitions;
mod deposed_leader;
mod disk_stalls;
mod durability;
mod ensemble_outage;
mod ensemble_restore;
mod exchanges;
mod failover;
mod full_disks;
mod lifetimes;
mod limits;
mod login;
mod monitoring;
mod partitions;
mod policies;
mod priorities;
mod pull_and_redrive;
mod rebalancing;
mod recovery;
mod request_reply;
mod scenario;
mod scheduled_and_groups;
mod streams;
mod tls;
mod tls_rollout;
mod topology;
mod traces;
mod upgrade;
