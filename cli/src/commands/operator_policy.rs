//! `bellwether operator-policy`: manages the policies that cap what applications declare.

use bellwether_client::Client;
use bellwether_client::admin::{Component, Parameter, ParameterName};
use bellwether_coordinator::users::Pattern;
use bellwether_definitions::{parameter, pattern};
use bellwether_management::operations::policy_preview::Rule;
use bellwether_options::key;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::limits::parse_unsigned;
use super::patterns::warn_if_misread;
use super::policy_change::{Consent, PolicyChange};
use super::stream::partitioned::partition_pattern;
use super::table::{counted, listed, print_json, print_table, print_warning, table};
use super::{ClientArgs, vhost};
use crate::outcome::Failure;
use crate::values::{ByteSize, DurationArg};

/// Flags of `operator-policy`.
#[derive(Args, Debug)]
pub struct OperatorPolicyArgs {
    #[command(subcommand)]
    command: OperatorPolicyCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum OperatorPolicyCommand {
    /// Create or replace an operator policy. A lower length limit can drop messages at once
    Set(Box<SetArgs>),
    /// Delete an operator policy. The next matching one takes over, and can drop messages at once
    Delete {
        /// Operator policy name
        name: ParameterName,
        /// Show what would take over and be dropped, but do not delete the operator policy
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// List the operator policies of the virtual host
    List,
}

#[derive(Args, Debug)]
struct SetArgs {
    /// Operator policy name
    name: ParameterName,
    /// Regular expression that must match the whole queue name, such as 'orders-.*'
    pattern: String,
    /// The highest one applies when several operator policies match
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    priority: i16,
    /// The queue types. With --max-bytes alone, `queues` also cuts the retention of streams
    #[arg(long, value_name = "TYPES", default_value = "queues",
          value_parser = ["queues", "classic_queues", "quorum_queues", "streams"])]
    apply_to: String,
    /// Maximum number of ready messages
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse_unsigned::<u64>)]
    max_length: Option<u64>,
    /// Maximum total size of ready messages, such as 500MiB
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<ByteSize>,
    /// What to do when a length limit is reached
    #[arg(long, value_parser = ["drop-head", "reject-publish", "reject-publish-dlx"])]
    overflow: Option<String>,
    /// The longest time that a message may wait, such as 1h
    #[arg(long, value_name = "TIME")]
    message_ttl: Option<DurationArg>,
    /// The longest time that a queue may be unused before it is deleted
    #[arg(long, value_name = "TIME")]
    expires: Option<DurationArg>,
    /// How many times a message may be requeued. With this, the policy skips classic queues
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    delivery_limit: Option<u32>,
    /// Show what the operator policy would match, displace and drop, but do not set it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

impl SetArgs {
    /// The broker leaves out the keys that are `null`.
    fn body(&self) -> Value {
        let definition = Value::from_iter([
            (key::MAX_LENGTH, json!(self.max_length)),
            (key::MAX_BYTES, json!(self.max_bytes.as_ref().map(|size| size.0))),
            (key::OVERFLOW, json!(self.overflow)),
            (key::MESSAGE_TTL, json!(self.message_ttl.map(DurationArg::as_millis))),
            (key::EXPIRES, json!(self.expires.map(DurationArg::as_millis))),
            (key::DELIVERY_LIMIT, json!(self.delivery_limit)),
        ]);
        json!({
            "pattern": pattern::from_native(&self.pattern), "apply-to": self.apply_to,
            "priority": self.priority, "definition": definition,
        })
    }
}

/// Runs an `operator-policy` subcommand.
pub async fn run(args: OperatorPolicyArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let json = args.client.json;
    // A put would bring a mistyped virtual host into existence.
    vhost::existing(&client, client.virtual_host()).await?;
    match args.command {
        OperatorPolicyCommand::Set(args) => set(&client, *args, json).await,
        OperatorPolicyCommand::Delete { name, dry_run, consent } => {
            delete(&client, name, dry_run, consent, json).await
        }
        OperatorPolicyCommand::List => list(&client, json).await,
    }
}

async fn set(client: &Client, mut args: SetArgs, json: bool) -> Result<(), Failure> {
    args.pattern = partition_pattern(client, &args.pattern).await?.unwrap_or(args.pattern);
    let pattern = Pattern::new(&args.pattern).map_err(Failure::usage)?;
    let queues = client.queues().await?;
    let names: Vec<&str> = queues.iter().map(|queue| queue.name.as_str()).collect();
    if let Some(warning) = warn_if_misread(&args.pattern, &names) {
        print_warning(&warning);
    }
    let (name, body, dry_run) = (args.name.as_str(), args.body(), args.dry_run);
    let rule = Rule::of_operator_policy(name, &body).map_err(Failure::usage)?;
    let change = PolicyChange::of_setting(client, &rule).await;
    if !dry_run {
        args.consent.require(change.loss())?;
        let policy = Parameter::new(Component::OperatorPolicy, args.name.clone(), body.to_string());
        client.put_parameter(policy).await?;
    }
    let matching = names.iter().filter(|name| pattern.permits(name)).count();
    if json {
        return change.print_json(json!({ "name": name, "matching_queues": matching }), dry_run);
    }
    let all = counted(names.len() as u64, "queue", "queues");
    let state = if dry_run { "would be set" } else { "is set" };
    let mut result =
        format!("operator policy {name} {state}; its pattern matches {matching} of {all}");
    if let Some(capped) = change.applies_to().filter(|capped| *capped < matching as u64) {
        result = format!("{result}, but it applies to {capped} of them");
    }
    change.print_line(&result, dry_run)
}

async fn delete(
    client: &Client,
    name: ParameterName,
    dry_run: bool,
    consent: Consent,
    json: bool,
) -> Result<(), Failure> {
    let policies = parameter::operator_policies(client).await.map_err(Failure::not_done)?;
    if !policies.iter().any(|policy| policy["name"] == name.as_str()) {
        return Err(Failure::NotDone(format!(
            "there is no operator policy {name}; see `bellwether operator-policy list`"
        )));
    }
    let change = PolicyChange::of_deleting(client, name.as_str(), true).await;
    if !dry_run {
        consent.require(change.loss())?;
        client.delete_parameter(Component::OperatorPolicy, name.clone()).await?;
    }
    if json {
        return change.print_json(json!({ "name": name.as_str(), "deleted": !dry_run }), dry_run);
    }
    let state = if dry_run { "would be deleted" } else { "is deleted" };
    change.print_line(&format!("operator policy {name} {state}"), dry_run)
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let policies = parameter::operator_policies(client).await.map_err(Failure::not_done)?;
    if json {
        return print_json(&policies.into());
    }
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut rows = table(&["name", "pattern", "applies to", "priority", "definition"]);
    for policy in &policies {
        let keys = policy["definition"].as_object().into_iter().flatten();
        rows.add_row([
            text(&policy["name"]),
            pattern::to_native(&text(&policy["pattern"])).map_err(Failure::not_done)?,
            text(&policy["apply-to"]),
            text(&policy["priority"]),
            listed(keys.map(|(key, value)| format!("{key} {}", text(value)))),
        ]);
    }
    print_table(&rows)
}
