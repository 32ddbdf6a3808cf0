//! `queue unbind` and `exchange unbind`. A broker accepts the removal of a binding that does not
//! exist, so these commands report whether there was one, and which bindings remain.

use bellwether_client::{Binding, Client};

use super::exchange::{binding_criteria, binding_json};
use super::table::{print_json, print_line};
use crate::outcome::Failure;

/// Maximum number of remaining bindings in the text output.
const LISTED_MAX: usize = 20;

/// Removes `binding`. Succeeds also if it does not exist, so that the command can be repeated.
pub async fn run(client: &Client, binding: Binding, json: bool) -> Result<(), Failure> {
    let mut remaining = client.bindings_to(Some(binding.destination.clone())).await?;
    client.unbind_with(binding.clone()).await?;
    let removed = remaining.contains(&binding);
    remaining.retain(|other| other.exchange == binding.exchange && *other != binding);
    if json {
        let mut value = binding_json(&binding);
        value["bound"] = false.into();
        value["removed"] = removed.into();
        value["remaining"] = remaining.iter().map(binding_json).collect();
        return print_json(&value);
    }
    let Binding { exchange, destination, .. } = &binding;
    let how = if remaining.is_empty() { binding_criteria(&binding) } else { criteria(&binding) };
    print_line(&match removed {
        true => format!("{destination} is no longer bound to exchange {exchange}{how}"),
        false => {
            format!("nothing was removed: {destination} has no binding to exchange {exchange}{how}")
        }
    })?;
    if !remaining.is_empty() {
        print_line("It is still bound to that exchange:")?;
    }
    for other in remaining.iter().take(LISTED_MAX) {
        print_line(&format!(" {}", criteria(other)))?;
    }
    if remaining.len() > LISTED_MAX {
        print_line(&format!("  and {} more; --json lists all", remaining.len() - LISTED_MAX))?;
    }
    Ok(())
}

/// Like [`binding_criteria`], but names the empty key too.
fn criteria(binding: &Binding) -> String {
    let criteria = binding_criteria(binding);
    if criteria.is_empty() { " by the empty key".to_owned() } else { criteria }
}
