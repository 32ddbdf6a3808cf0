//! `bellwether link`: defines, lists, starts, restarts and deletes shovels and federation links.

mod define;
mod list;
mod stopped;

use bellwether_client::Client;
use bellwether_client::admin::{Component, Parameter, ParameterName, PutOutcome};
use bellwether_definitions::{parameter, policy};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::table::{listed, print_json, print_line, print_warning};
use super::{ClientArgs, vhost};
use crate::outcome::Failure;
use define::{FederateArgs, ShovelArgs, UpstreamArgs};
use stopped::Action;

const COMPONENTS: [&str; 3] = ["shovel", "federation-upstream", "federation-upstream-set"];

/// Flags of `link`.
#[derive(Args, Debug)]
pub struct LinkArgs {
    #[command(subcommand)]
    command: LinkCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum LinkCommand {
    /// Show each link's state, rate and backlog
    List {
        /// List the links of all virtual hosts
        #[arg(long)]
        all_vhosts: bool,
    },
    /// Create or replace a shovel, which moves every message from a source to a target
    Shovel(Box<ShovelArgs>),
    /// Create or replace an upstream: a broker that exchanges and queues can be federated from
    Upstream(UpstreamArgs),
    /// Set a policy that federates exchanges or queues from an upstream
    Federate(FederateArgs),
    /// List the shovels, upstreams and upstream sets as they were defined, without passwords
    Definitions,
    /// Start a shovel or an upstream that a restore has left stopped
    Start(Selected),
    /// Restart a shovel, or the links of an upstream
    Restart(Named),
    /// Delete a shovel, an upstream set, or an upstream with its links
    Delete(Selected),
}

#[derive(Args, Debug)]
struct Selected {
    /// Name of the shovel, upstream or upstream set
    #[arg(required_unless_present = "all_stopped")]
    name: Option<ParameterName>,
    /// Which one is meant, if several have that name
    #[arg(long, value_name = "KIND", value_parser = COMPONENTS)]
    component: Option<String>,
    /// Every stopped shovel and upstream, in all virtual hosts
    #[arg(long, conflicts_with_all = ["name", "component"])]
    all_stopped: bool,
}

#[derive(Args, Debug)]
struct Named {
    /// Name of the shovel, upstream or upstream set
    name: ParameterName,
    /// Which one is meant, if several have that name
    #[arg(long, value_name = "KIND", value_parser = COMPONENTS)]
    component: Option<String>,
}

/// Runs a `link` subcommand.
pub async fn run(args: LinkArgs) -> Result<(), Failure> {
    let builder = args.client.builder()?;
    let (client, json) = (args.client.connect(builder.clone()).await?, args.client.json);
    let all_stopped = |action| stopped::run((&args.client, &builder), &client, action);
    match args.command {
        LinkCommand::Shovel(_) | LinkCommand::Upstream(_) => vhost::note_if_new(&client).await?,
        LinkCommand::Start(Selected { name: None, .. })
        | LinkCommand::Delete(Selected { name: None, .. }) => {}
        _ => vhost::check_exists(&client).await?,
    }
    let (parameter, result) = match args.command {
        LinkCommand::List { all_vhosts } => return list::status(&client, all_vhosts, json).await,
        LinkCommand::Definitions => return list::definitions(&client, json).await,
        LinkCommand::Federate(args) => return args.run(&client, json).await,
        LinkCommand::Shovel(args) => {
            let parameter = args.parameter(client.virtual_host())?;
            args.check_own_ends(&client).await?;
            put(&client, parameter).await?
        }
        LinkCommand::Upstream(args) => put(&client, args.parameter()?).await?,
        LinkCommand::Restart(named) => {
            let found = named.find(&client).await?;
            if found.component == Component::UpstreamSet {
                return Err(Failure::usage("a set has no links of its own; name an upstream"));
            }
            client.restart_links(found.component, named.name).await?;
            (found, "restarted")
        }
        LinkCommand::Start(Selected { name: None, .. }) => return all_stopped(Action::Start).await,
        LinkCommand::Start(Selected { name: Some(name), component, .. }) => {
            let found = Named { name, component }.find(&client).await?;
            if found.is_stopped {
                client.restart_links(found.component, found.name.clone()).await?;
            }
            let result = if found.is_stopped { "started" } else { "not stopped" };
            (found, result)
        }
        LinkCommand::Delete(Selected { name: None, .. }) => {
            return all_stopped(Action::Delete).await;
        }
        LinkCommand::Delete(Selected { name: Some(name), component, .. }) => {
            let named = Named { name, component };
            let found = named.find(&client).await?;
            client.delete_parameter(found.component, named.name).await?;
            warn_of_policies(&client, &found).await?;
            (found, "deleted")
        }
    };
    let component = parameter.component.name();
    let name = parameter.name.as_str();
    match json {
        true => print_json(&json!({ "component": component, "name": name, "result": result })),
        false => print_line(&format!("{parameter} is {result}")),
    }
}

async fn put(client: &Client, parameter: Parameter) -> Result<(Parameter, &'static str), Failure> {
    let existing = client.parameters(false).await.map_err(Failure::not_done)?;
    let is_namesake =
        |old: &&Parameter| old.component == parameter.component && old.name == parameter.name;
    if let Some(Value::Object(old)) = existing.iter().find(is_namesake).map(parameter::value) {
        let new = parameter::value(&parameter);
        let lost: Vec<&String> = old.keys().filter(|key| new.get(key).is_none()).collect();
        if !lost.is_empty() {
            print_warning(&format!("this replaces {parameter}, which also set {}", listed(lost)));
        }
    }
    let result = match client.put_parameter(parameter.clone()).await? {
        PutOutcome::Created => "created",
        PutOutcome::Updated => "updated",
        _ => "unchanged",
    };
    Ok((parameter, result))
}

/// Names the policies that still federate from a deleted upstream.
async fn warn_of_policies(client: &Client, deleted: &Parameter) -> Result<(), Failure> {
    let key = deleted.component.name();
    for details in client.policy_details().await.map_err(Failure::not_done)? {
        if policy::definition(&details).get(key).is_some_and(|name| name == deleted.name.as_str()) {
            print_warning(&format!("policy {} still names {deleted}", details.policy.name));
        }
    }
    Ok(())
}

impl Named {
    async fn find(&self, client: &Client) -> Result<Parameter, Failure> {
        let name = &self.name;
        let kind = self.component.as_deref();
        let mut all = client.parameters(false).await.map_err(Failure::not_done)?;
        all.retain(|it| it.name == *name && kind.is_none_or(|kind| kind == it.component.name()));
        match &all[..] {
            [found] => Ok(found.clone()),
            [] => Err(Failure::NotDone(format!(
                "there is no {} {name}; see `bellwether link definitions`",
                kind.unwrap_or("shovel or upstream")
            ))),
            _ => Err(Failure::usage(format!("several are named {name}; pass --component"))),
        }
    }
}
