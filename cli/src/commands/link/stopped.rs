//! `--all-stopped`: starts or deletes the links that a restore has left stopped.

use bellwether_client::{Client, ClientBuilder};
use serde_json::json;

use super::warn_of_policies;
use crate::commands::ClientArgs;
use crate::commands::table::{print_json, print_line};
use crate::outcome::Failure;

#[derive(Clone, Copy)]
pub(super) enum Action {
    Start,
    Delete,
}

/// A command that fails halfway can be repeated, and then finds only the remaining links.
pub(super) async fn run(
    (args, builder): (&ClientArgs, &ClientBuilder),
    client: &Client,
    action: Action,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for host in client.virtual_hosts().await?.into_iter().filter(|host| !host.deleting) {
        let host = host.name.as_str();
        let client = args.connect(builder.clone().virtual_host(host)).await?;
        let all = client.parameters(false).await.map_err(Failure::not_done)?;
        for link in all.into_iter().filter(|link| link.is_stopped) {
            let result = match action {
                Action::Start => {
                    client.restart_links(link.component, link.name.clone()).await?;
                    "started"
                }
                Action::Delete => {
                    client.delete_parameter(link.component, link.name.clone()).await?;
                    warn_of_policies(&client, &link).await?;
                    "deleted"
                }
            };
            if !args.json {
                print_line(&format!("{link} in virtual host {host} is {result}"))?;
            }
            let (component, name) = (link.component.name(), link.name.as_str());
            rows.push(
                json!({ "vhost": host, "component": component, "name": name, "result": result }),
            );
        }
    }
    match args.json {
        true => print_json(&rows.into()),
        false if rows.is_empty() => print_line("no link is stopped"),
        false => Ok(()),
    }
}
