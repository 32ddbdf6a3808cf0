//! The same load for every system, and what becomes of the figures. Who is measured stands behind [`system::Cluster`]: the program
//! `bellwether-compare` has a driver for each, and is built only where it is asked for.

pub mod amqp;
pub mod churn;
pub mod files;
pub mod goals;
pub mod load;
pub mod result;
pub mod summary;
pub mod system;
pub mod table;
pub mod trials;
pub mod workload;
