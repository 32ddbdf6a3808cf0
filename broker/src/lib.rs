//! The broker server. [`run`] starts the shards, the cluster membership and the frontends, wires
//! them together and stops them.

mod server;

pub use server::initialize::{Hooks, Initialize, LocalAccess};
pub use server::standalone::{
    Coordination, FirstUser, StandaloneError, has_standalone_copy, is_standalone_dir,
    was_standalone_dir,
};
pub use server::{BrokerError, run};
