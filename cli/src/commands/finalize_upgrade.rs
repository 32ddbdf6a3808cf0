//! `bellwether cluster finalize-upgrade`: raises the metadata format of an upgraded cluster.

use bellwether_client::Client;
use bellwether_client::admin::FinalizedUpgrade;
use bellwether_coordinator::records::FORMAT;
use serde_json::json;

use super::table::{print_json, print_line};
use crate::outcome::Failure;

/// Runs the command.
pub async fn run(client: &Client, json: bool) -> Result<(), Failure> {
    let FinalizedUpgrade { previous_format, format, .. } = client.finalize_upgrade().await?;
    let changed = previous_format != format;
    // An older broker finalizes its own upgrade, which a waiting broker of this release asks for.
    if format < FORMAT && !changed {
        return Err(Failure::NotDone(format!(
            "the broker that answered runs an older version, whose upgrade is already finalized \
             (format {format}). For format {FORMAT}, upgrade all brokers, then run this command again"
        )));
    }
    if json {
        let result =
            json!({ "format": format, "previous_format": previous_format, "changed": changed });
        return print_json(&result);
    }
    let result = match changed {
        true => format!("Raised the metadata format from {previous_format} to {format}."),
        false => format!("The cluster already has metadata format {format}: nothing changed."),
    };
    let effect = match format < FORMAT {
        true => {
            "That finalizes the older version that the brokers run. Run this command again \
             once they all run this version."
        }
        false => "Older brokers cannot join, so downgrading is no longer possible.",
    };
    print_line(&format!("{result} {effect}"))
}
