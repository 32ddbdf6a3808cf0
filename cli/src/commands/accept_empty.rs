//! `bellwether cluster accept-empty`: lets brokers with data join a ZooKeeper that has lost the
//! cluster's state. It writes directly to ZooKeeper, because no broker serves clients until then.

use std::time::Duration;

use bellwether_coordinator::coordinator::{Connector as _, Coordinator, WriteError};
use bellwether_coordinator::state_loss::{self, Waiting};
use bellwether_coordinator::zookeeper::{ZooKeeperConfig, ZooKeeperConnector};
use clap::Args;
use serde_json::json;

use super::ClientArgs;
use super::explain::diagnosis::brokers;
use super::table::{print_json, print_line};
use crate::outcome::Failure;
use crate::secrets::Secret;
use crate::serve::coordination::{Auth, AuthScheme, with_auth_and_tls};
use crate::serve::settings::ZooKeeperTlsArgs;

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of `cluster accept-empty`.
#[derive(Args, Debug)]
pub struct AcceptEmptyArgs {
    /// ZooKeeper ensemble and chroot, the same as the brokers use: h1:2181,h2:2181/chroot
    #[arg(long, value_name = "ENSEMBLE", env = "BELLWETHER_ZOOKEEPER")]
    zookeeper: String,
    /// ZooKeeper credentials, the same as the brokers use (prefer the environment variable)
    #[arg(long, value_name = "AUTH", env = "BELLWETHER_ZOOKEEPER_AUTH", hide_env_values = true)]
    zookeeper_auth: Option<Secret>,
    /// How to log in with the user:password of --zookeeper-auth
    #[arg(
        long,
        value_name = "SCHEME",
        env = "BELLWETHER_ZOOKEEPER_AUTH_SCHEME",
        default_value = "digest"
    )]
    zookeeper_auth_scheme: AuthScheme,
    #[command(flatten)]
    zookeeper_tls: ZooKeeperTlsArgs,
    /// Accept the loss. Without this flag the command only shows which brokers are waiting
    #[arg(long)]
    yes: bool,
}

/// Runs the command.
pub async fn run(args: &AcceptEmptyArgs, client: &ClientArgs) -> Result<(), Failure> {
    let config = ZooKeeperConfig::new(&args.zookeeper, SESSION_TIMEOUT)
        .map_err(|error| Failure::usage(format!("--zookeeper: {error}")))?;
    let auth = Auth::read(
        args.zookeeper_auth.as_deref(),
        args.zookeeper_auth_scheme,
        &args.zookeeper_tls,
    )?;
    let config = with_auth_and_tls(config, auth, &args.zookeeper_tls)?.with_existing_chroot();
    let silent =
        format!("the ZooKeeper ensemble {config} did not respond within {}", client.timeout);
    let connector = ZooKeeperConnector::new(config);
    let connected = tokio::time::timeout(client.timeout.0, connector.connect()).await;
    let session = connected.map_err(|_| Failure::NotDone(silent))?.map_err(Failure::not_done)?;
    let accepted = accept(&*session, args.yes).await;
    if let Err(error) = session.close().await {
        tracing::debug!(%error, "failed to close the session");
    }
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
            "ZooKeeper lacks the state of cluster {} (waiting: {}). Nothing was changed. If a backup \
             of ZooKeeper exists, restore it instead. To give up the cluster's queues, messages, \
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
