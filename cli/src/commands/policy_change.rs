//! What the commands that set or delete a policy say about its effect.

use bellwether_client::Client;
use bellwether_management::operations::policy_preview::{
    Preview, PreviewError, Rule, preview, preview_deletion,
};
use serde_json::Value;

use super::table::{counted, print_json, print_line, print_warning};
use crate::outcome::Failure;

/// A change whose warnings have been printed.
pub struct PolicyChange {
    preview: Preview,
    is_known: bool,
}

impl PolicyChange {
    pub async fn of_setting(client: &Client, rule: &Rule) -> PolicyChange {
        PolicyChange::warn(preview(client, rule).await)
    }

    pub async fn of_deleting(client: &Client, name: &str, of_operator: bool) -> PolicyChange {
        PolicyChange::warn(preview_deletion(client, name, of_operator).await)
    }

    /// How many queues and exchanges get the policy.
    pub fn applies_to(&self) -> Option<u64> {
        self.is_known.then_some(self.preview.applies_to)
    }

    /// Prints the command's result with the effect.
    pub fn print_json(&self, mut result: Value, dry_run: bool) -> Result<(), Failure> {
        result["applies_to"] = self.applies_to().into();
        result["dropped_messages"] = self.preview.dropped_messages.into();
        result["warnings"] = self.preview.warnings.clone().into();
        result["dry_run"] = dry_run.into();
        print_json(&result)
    }

    /// Like [`PolicyChange::print_json`]. Only a dry run mentions that nothing is dropped.
    pub fn print_line(&self, result: &str, dry_run: bool) -> Result<(), Failure> {
        let verb = if dry_run { "would drop" } else { "drops" };
        match self.preview.dropped_messages {
            Some(0) if dry_run => print_line(&format!("{result}; it {verb} no messages")),
            Some(0) | None => print_line(result),
            Some(count) => {
                let messages = counted(count, "message", "messages");
                print_line(&format!("{result}; it {verb} about {messages}"))
            }
        }
    }

    fn warn(preview: Result<Preview, PreviewError>) -> PolicyChange {
        let is_known = preview.is_ok();
        // The cluster may be unable to answer, and a policy may be what an incident needs.
        let preview = preview.unwrap_or_else(|error| {
            let text = "it is unknown whether this displaces another policy or drops messages";
            Preview { warnings: vec![format!("{text}: {error}")], ..Preview::default() }
        });
        for warning in &preview.warnings {
            print_warning(warning);
        }
        PolicyChange { preview, is_known }
    }
}
