//! `bellwether vhost`: lists, adds and deletes virtual hosts.

use std::io::{BufRead, IsTerminal as _, Write};

use bellwether_client::admin::{
    ManageError, Put, PutOutcome, VirtualHostOptions, VirtualHostSummary,
};
use bellwether_client::{Client, VirtualHost};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::ClientArgs;
use super::table::{
    counted, grouped, listed, print_json, print_line, print_notice, print_table, print_warning,
    table,
};
use crate::outcome::Failure;

/// Flags of `vhost`.
#[derive(Args, Debug)]
pub struct VhostArgs {
    #[command(subcommand)]
    command: VhostCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum VhostCommand {
    /// List the virtual hosts that the user may see
    List,
    /// Add a virtual host, or change the given options of one that exists
    Add(AddArgs),
    /// Delete a virtual host with everything in it, and close its connections
    Delete {
        /// Virtual host name
        name: VirtualHost,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
struct AddArgs {
    /// Virtual host name
    name: VirtualHost,
    /// Free text
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Free label. Repeatable; replaces all labels
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// The type of queues that declare none. It only decides which RabbitMQ policies apply to them
    #[arg(long, value_name = "TYPE", value_parser = ["classic", "quorum", "stream"])]
    default_queue_type: Option<String>,
}

/// Runs a `vhost` subcommand.
pub async fn run(mut args: VhostArgs) -> Result<(), Failure> {
    // A connection to the virtual host that is being deleted would be closed.
    if matches!(args.command, VhostCommand::Delete { .. }) {
        args.client.vhost = VirtualHost::default();
    }
    let (client, json) = (args.client.client().await?, args.client.json);
    match args.command {
        VhostCommand::List => list(&client.virtual_hosts().await.map_err(Failure::not_done)?, json),
        VhostCommand::Add(args) => add(&client, args, json).await,
        VhostCommand::Delete { name, yes } => delete(&client, &name, yes, json).await,
    }
}

fn list(hosts: &[VirtualHostSummary], json: bool) -> Result<(), Failure> {
    if json {
        return print_json(&hosts.iter().map(host_json).collect());
    }
    let mut rows = table(&["vhost", "queues", "state", "tags", "description"]);
    for host in hosts {
        rows.add_row([
            host.name.to_string(),
            grouped(host.queues),
            if host.deleting { "deleting" } else { "running" }.to_owned(),
            listed(host.options.tags.iter().map(String::as_str)),
            host.options.description.clone(),
        ]);
    }
    print_table(&rows)
}

fn host_json(host: &VirtualHostSummary) -> Value {
    let VirtualHostOptions { description, tags, default_queue_type, .. } = &host.options;
    json!({
        "vhost": host.name.as_str(), "queues": host.queues, "deleting": host.deleting,
        "description": description, "tags": tags, "default_queue_type": default_queue_type,
    })
}

async fn add(client: &Client, args: AddArgs, json: bool) -> Result<(), Failure> {
    let AddArgs { name, description, tags, default_queue_type } = args;
    let found = client.find_virtual_host(&name).await.map_err(Failure::not_done)?;
    let mut options = found.map(|host| host.options).unwrap_or_default();
    options.description = description.unwrap_or(options.description);
    options.default_queue_type = default_queue_type.or(options.default_queue_type);
    if !tags.is_empty() {
        let dropped: Vec<_> = options.tags.iter().filter(|old| !tags.contains(old)).collect();
        if !dropped.is_empty() {
            print_warning(&format!("this removes the tags {}", listed(dropped)));
        }
        options.tags = tags;
    }
    let outcome = client.put(Put::VirtualHost(name.clone(), Some(options))).await?;
    if json {
        let (created, changed) = (outcome == PutOutcome::Created, outcome != PutOutcome::Unchanged);
        return print_json(
            &json!({ "vhost": name.as_str(), "created": created, "changed": changed }),
        );
    }
    print_line(&match outcome {
        PutOutcome::Created => format!("virtual host {name} is added"),
        PutOutcome::Updated => format!("virtual host {name} is updated"),
        _ => format!("virtual host {name} already exists"),
    })
}

async fn delete(client: &Client, name: &VirtualHost, yes: bool, json: bool) -> Result<(), Failure> {
    if *name == VirtualHost::default() {
        return Err(Failure::usage("the default virtual host / cannot be deleted"));
    }
    let found = client.find_virtual_host(name).await.map_err(Failure::not_done)?;
    if !yes {
        let host = found.as_ref().ok_or_else(|| missing(name))?;
        let terminal = std::io::stdin();
        confirm(host, terminal.is_terminal().then(|| terminal.lock()), &mut std::io::stderr())?;
    }
    // Even if it was not found, because the broker then removes the directories that it has left.
    let existed = client.delete_virtual_host(name).await?;
    if !existed && found.is_none() {
        return Err(missing(name));
    }
    let queues = found.map_or(0, |host| host.queues);
    match json {
        true => print_json(&json!({ "vhost": name.as_str(), "deleted": true, "queues": queues })),
        false => print_line(&format!("virtual host {name} is deleted")),
    }
}

/// Looks up a virtual host that must exist.
pub(super) async fn existing(
    client: &Client,
    name: &VirtualHost,
) -> Result<VirtualHostSummary, Failure> {
    let host = client.find_virtual_host(name).await.map_err(Failure::not_done)?;
    host.ok_or_else(|| missing(name))
}

fn missing(name: &VirtualHost) -> Failure {
    Failure::NotDone(format!("there is no virtual host {name}; see `bellwether vhost list`"))
}

/// Refuses a misspelled --vhost, which would otherwise look like an empty virtual host.
pub(super) async fn check_exists(client: &Client) -> Result<(), Failure> {
    match is_missing(client).await? {
        true => existing(client, client.virtual_host()).await.map(drop),
        false => Ok(()),
    }
}

/// Says so if a command is about to bring its virtual host into existence.
pub(super) async fn note_if_new(client: &Client) -> Result<(), Failure> {
    if is_missing(client).await? {
        let host = client.virtual_host();
        print_notice(&format!("note: there is no virtual host {host} yet, so this creates it"));
    }
    Ok(())
}

async fn is_missing(client: &Client) -> Result<bool, Failure> {
    if *client.virtual_host() == VirtualHost::default() {
        return Ok(false);
    }
    match client.find_virtual_host(client.virtual_host()).await {
        Ok(found) => Ok(found.is_none()),
        // The command itself may still be permitted.
        Err(ManageError::AccessRefused { .. }) => Ok(false),
        Err(error) => Err(Failure::not_done(error)),
    }
}

/// Names what will be lost, and requires consent on the terminal.
fn confirm(
    host: &VirtualHostSummary,
    terminal: Option<impl BufRead>,
    prompt: &mut impl Write,
) -> Result<(), Failure> {
    let loss = format!(
        "virtual host {} with its {}, their messages, and all its exchanges, bindings, policies, \
         permissions, MQTT sessions and retained messages",
        host.name,
        counted(host.queues, "queue", "queues"),
    );
    let Some(mut terminal) = terminal else {
        let text =
            format!("cannot ask for confirmation without a terminal: pass --yes to delete {loss}");
        return Err(Failure::Usage(text));
    };
    write!(prompt, "Delete {loss}? [y/N] ")?;
    prompt.flush()?;
    let mut answer = String::new();
    terminal.read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::NotDone("nothing was deleted".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delete_names_the_loss_and_needs_a_yes_on_a_terminal() {
        let name = VirtualHost::new("shop").unwrap();
        let mut host = VirtualHostSummary::new(name, VirtualHostOptions::default());
        host.queues = 3;
        let mut prompt = Vec::new();
        confirm(&host, Some(&b"y\n"[..]), &mut prompt).unwrap();
        assert!(
            String::from_utf8_lossy(&prompt).contains("shop with its 3 queues, their messages")
        );
        for answer in [&b"\n"[..], b"no\n", b""] {
            assert!(matches!(confirm(&host, Some(answer), &mut prompt), Err(Failure::NotDone(_))));
        }
        let refused = confirm(&host, None::<&[u8]>, &mut prompt);
        assert!(matches!(refused, Err(Failure::Usage(text)) if text.contains("--yes")));
    }
}
