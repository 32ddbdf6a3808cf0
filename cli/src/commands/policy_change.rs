//! What the commands that change policies say about the effect, and their question before they
//! destroy anything.

use std::io::IsTerminal as _;

use bellwether_client::Client;
use bellwether_definitions::policy_effect::Loss;
use bellwether_management::operations::policy_preview::{
    Preview, PreviewError, Rule, preview, preview_deletion,
};
use clap::Args;
use serde_json::Value;

use super::recover::confirm;
use super::table::{counted, print_json, print_line, print_warning};
use crate::outcome::Failure;

/// The flag of every command that can destroy messages by changing their queues' limits.
#[derive(Args, Clone, Copy, Debug)]
pub struct Consent {
    /// Do not ask before new limits destroy messages or queues. Required for that without a terminal
    #[arg(long)]
    yes: bool,
}

impl Consent {
    /// Fails unless `loss` is nothing or the operator accepts it. Its warnings must have been
    /// printed.
    pub fn require(self, loss: &Loss) -> Result<(), Failure> {
        if !loss.is_destructive() {
            return Ok(());
        }
        let question = match loss.is_unknown {
            true => "Continue, although this may destroy messages?".to_owned(),
            false => format!("Destroy about {}?", messages(loss.destroyed_messages)),
        };
        let terminal = std::io::stdin();
        let terminal = terminal.is_terminal().then(|| terminal.lock());
        confirm(None, &question, self.yes, terminal, &mut std::io::stderr())
    }

    /// Whether [`Consent::require`] waits for an answer, during which the cluster may change.
    pub fn asks(self, loss: &Loss) -> bool {
        loss.is_destructive() && !self.yes
    }
}

pub fn print_loss(loss: &Loss) {
    for warning in &loss.warnings {
        print_warning(warning);
    }
}

/// A change whose warnings have been printed.
pub struct PolicyChange {
    preview: Preview,
    is_known: bool,
}

impl PolicyChange {
    pub async fn of_setting(client: &Client, rule: &Rule) -> PolicyChange {
        PolicyChange::warn(preview(client, rule).await, rule.sets_a_limit())
    }

    pub async fn of_deleting(client: &Client, name: &str, of_operator: bool) -> PolicyChange {
        // The policy that takes over may have any limit.
        PolicyChange::warn(preview_deletion(client, name, of_operator).await, true)
    }

    pub fn loss(&self) -> &Loss {
        &self.preview.loss
    }

    /// How many queues and exchanges get the policy.
    pub fn applies_to(&self) -> Option<u64> {
        self.is_known.then_some(self.preview.applies_to)
    }

    /// Prints the command's result with the effect.
    pub fn print_json(&self, mut result: Value, dry_run: bool) -> Result<(), Failure> {
        for (key, value) in self.preview.to_json().as_object().into_iter().flatten() {
            result[key] = value.clone();
        }
        result["applies_to"] = self.applies_to().into();
        result["dropped_messages"] = self.dropped_messages().into();
        result["dry_run"] = dry_run.into();
        print_json(&result)
    }

    /// Like [`PolicyChange::print_json`]. Only a dry run mentions that nothing is dropped.
    pub fn print_line(&self, result: &str, dry_run: bool) -> Result<(), Failure> {
        let verb = if dry_run { "would drop" } else { "drops" };
        match self.dropped_messages() {
            Some(0) if dry_run && !self.loss().is_destructive() => {
                print_line(&format!("{result}; it {verb} no messages"))
            }
            Some(0) | None => print_line(result),
            Some(count) => print_line(&format!("{result}; it {verb} about {}", messages(count))),
        }
    }

    fn dropped_messages(&self) -> Option<u64> {
        (self.is_known && !self.loss().is_unknown).then_some(self.loss().dropped_messages)
    }

    fn warn(preview: Result<Preview, PreviewError>, may_tighten: bool) -> PolicyChange {
        let is_known = preview.is_ok();
        // The cluster may be unable to answer, and a policy may be what an incident needs.
        let preview = preview.unwrap_or_else(|error| Preview::unknown(&error, may_tighten));
        for warning in preview.warnings() {
            print_warning(warning);
        }
        PolicyChange { preview, is_known }
    }
}

fn messages(count: u64) -> String {
    counted(count, "message", "messages")
}
