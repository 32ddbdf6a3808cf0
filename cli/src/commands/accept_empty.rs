//! `bellwether cluster accept-empty`: lets brokers with data join a ZooKeeper that has lost the
//! cluster's state. It writes directly to ZooKeeper, because no broker serves clients until then.

use bellwether_coordinator::coordinator::{Coordinator, WriteError};
use bellwether_coordinator::state_loss::{self, Waiting};
use clap::Args;
use serde_json::json;

use super::ClientArgs;
use super::ensemble::{self, EnsembleArgs};
use super::explain::diagnosis::brokers;
use super::table::{print_json, print_line};
use crate::outcome::Failure;

/// Flags of `cluster accept-empty`.
#[derive(Args, Debug)]
pub struct AcceptEmptyArgs {
    #[command(flatten)]
    ensemble: EnsembleArgs,
    /// Accept the loss. Without this flag the command only shows which brokers are waiting
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub async fn run(args: &AcceptEmptyArgs, client: &ClientArgs) -> Result<(), Failure> {
    let session = args.ensemble.connect(client).await?;
    let accepted = accept(&*session, args.yes).await;
    ensemble::close(&*session).await;
    let Waiting { cluster, brokers } = accepted?;
    if client.json {
        let ids: Vec<u32> = brokers.iter().map(|broker| broker.0).collect();
        return print_json(&json!({ "cluster": cluster.to_string(), "brokers": ids }));
    }
    print_line(&format!(
        "Cluster {cluster} continues without its earlier state, and its brokers are joining. Their \
         old logs stay on disk but are not served. Do not restore the earlier state now: queues \
         declared from here on would be lost."
    ))
}

async fn accept(session: &dyn Coordinator, yes: bool) -> Result<Waiting, Failure> {
    let waiting = state_loss::waiting(session).await.map_err(Failure::not_done)?;
    if !yes {
        return Err(Failure::NotDone(format!(
            "ZooKeeper lacks the state of cluster {} (waiting: {}). Nothing was changed. To keep \
             it, run `bellwether cluster rebuild`. To give up the cluster's queues, messages, \
             exchanges and users, repeat this command with --yes",
            waiting.cluster,
            brokers(&waiting.brokers)
        )));
    }
    match state_loss::accept(session, waiting.cluster).await {
        Ok(()) => Ok(waiting),
        Err(error @ (WriteError::Undecided(_) | WriteError::SessionOver)) => {
            Err(Failure::Unknown(format!("{error}; repeat the command if the brokers still wait")))
        }
        Err(error @ (WriteError::Refused { .. } | WriteError::Invalid(_))) => {
            Err(Failure::not_done(error))
        }
    }
}
