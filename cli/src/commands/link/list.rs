//! The listings of `link`.

use bellwether_client::Client;
use bellwether_client::stats::{LinkEnd, LinkStats};
use bellwether_definitions::parameter;
use bellwether_management::operations::links;
use serde_json::json;

use crate::commands::stats::figures::{age, or_none, or_unknown, rate};
use crate::commands::table::{grouped, print_json, print_line, print_table, table};
use crate::escape::escaped;
use crate::outcome::Failure;

const COLUMNS: [&str; 10] =
    ["vhost", "kind", "name", "from", "to", "broker", "state", "rate", "forwarded", "backlog"];

pub(super) async fn status(client: &Client, all_vhosts: bool, json: bool) -> Result<(), Failure> {
    let all = client.links((!all_vhosts).then(|| client.virtual_host())).await?;
    if json {
        return print_json(&all.iter().map(links::to_json).collect());
    }
    let first = usize::from(!all_vhosts);
    let mut rows = table(&COLUMNS[first..]);
    all.iter().for_each(|link| rows.add_row(&cells(link)[first..]));
    print_table(&rows)?;
    for (link, activity) in all.iter().filter_map(|it| Some((it, it.activity.as_ref()?))) {
        if let Some(reason) = &link.reason {
            let state = link.state_name();
            let time = age(activity.state_ms);
            print_line(&format!("{link} has been {state} for {time}: {}", escaped(reason)))?;
        }
        if activity.unroutable > 0 {
            let count = grouped(activity.unroutable);
            print_line(&format!("unroutable messages that {link} has dropped: {count}"))?;
        }
        if activity.possible_duplicates > 0 {
            let count = grouped(activity.possible_duplicates);
            print_line(&format!("possible duplicates from {link}: {count}"))?;
        }
    }
    Ok(())
}

fn cells(link: &LinkStats) -> [String; COLUMNS.len()] {
    let activity = link.activity.as_ref();
    let end = |end: &LinkEnd| format!("{} {}", end.resource(), end.uri).trim().to_owned();
    [
        link.virtual_host.to_string(),
        link.kind.name().to_owned(),
        link.name.clone(),
        end(&link.source),
        end(&link.target),
        or_none(link.broker),
        link.state_name().to_owned(),
        or_unknown(activity.map(|it| rate(it.rate))),
        or_unknown(activity.map(|it| grouped(it.forwarded))),
        or_unknown(activity.and_then(|it| Some(grouped(it.backlog? + it.pending)))),
    ]
}

pub(super) async fn definitions(client: &Client, json: bool) -> Result<(), Failure> {
    let all = client.parameters(false).await.map_err(Failure::not_done)?;
    if json {
        let rows = all.iter().map(|one| {
            let mut row = parameter::to_json(one, client.virtual_host());
            row["owner"] = json!(one.owner.as_ref().map(|owner| owner.as_str()));
            row["confined"] = json!(one.is_confined);
            row["stopped"] = json!(one.is_stopped);
            row
        });
        return print_json(&rows.collect());
    }
    let mut rows = table(&["component", "name", "owner", "value"]);
    for one in all {
        let owner = if one.is_confined { "(imported)".to_owned() } else { or_none(one.owner) };
        rows.add_row([one.component.name(), one.name.as_str(), &owner, &one.value]);
    }
    print_table(&rows)
}
