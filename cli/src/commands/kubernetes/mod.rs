//! `bellwether kubernetes`: the steps that the Helm chart runs in its pods. They belong to the chart
//! of the same version, so the command is hidden.

mod api;
mod brokers;
mod objects;
mod release;
mod scale;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use self::api::Api;
use self::brokers::RunningBrokers;
use self::objects::Object;
use self::release::InstalledRelease;
use super::ClientArgs;
use super::ensemble::EnsembleArgs;
use super::table::print_line;
use crate::outcome::Failure;
use crate::signals::Signals;

/// Flags of `kubernetes`.
#[derive(Args, Debug)]
pub struct KubernetesArgs {
    #[command(subcommand)]
    command: KubernetesCommand,
    /// Directory with the service account's token and ca.crt
    #[arg(long, global = true, value_name = "DIR", default_value = "/etc/kubernetes-api")]
    account: PathBuf,
}

#[derive(Subcommand, Debug)]
enum KubernetesCommand {
    /// Resize the brokers' StatefulSet; departing brokers are retired first, and lose their claims
    Scale(Box<ScaleArgs>),
    /// Print the value of a node's label
    NodeLabel {
        /// Name of the node
        node: String,
        /// Key of the label
        label: String,
    },
}

#[derive(Args, Debug)]
struct ScaleArgs {
    /// Name of the StatefulSet
    name: String,
    /// Namespace of the StatefulSet
    #[arg(long)]
    namespace: String,
    /// Number of brokers to end with
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    replicas: u32,
    /// Name of this Job. Only the Job that the ConfigMap NAME-scale names may scale, and the others
    /// are deleted
    #[arg(long)]
    job: Option<String>,
    #[command(flatten)]
    ensemble: EnsembleArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Runs a `kubernetes` subcommand.
pub async fn run(args: KubernetesArgs) -> Result<(), Failure> {
    let api = Api::of_pod(args.account)?;
    match args.command {
        KubernetesCommand::Scale(args) => run_scale(api, *args).await,
        KubernetesCommand::NodeLabel { node, label } => print_label(&api, &node, &label).await,
    }
}

async fn run_scale(api: Api, args: ScaleArgs) -> Result<(), Failure> {
    let ScaleArgs { name, namespace, replicas, job, ensemble, client } = args;
    let release = InstalledRelease { api, namespace, name, job };
    let brokers = RunningBrokers::new(ensemble, client);
    let mut signals = Signals::catch()?;
    signals.interruptible(release.delete_outdated_jobs()).await?;
    let scaled = signals.interruptible(Box::pin(scale::run(&release, &brokers, replicas))).await;
    let logged_out = brokers.log_out().await;
    scaled.and(logged_out)
}

async fn print_label(api: &Api, node: &str, label: &str) -> Result<(), Failure> {
    let found: Object = api.get(&format!("/api/v1/nodes/{node}")).await?;
    match found.metadata.labels.get(label) {
        Some(value) if !value.is_empty() => print_line(value),
        _ => Err(Failure::NotDone(format!(
            "node {node} has no label {label}: add it, or change racks.nodeLabel"
        ))),
    }
}
