//! `bellwether policy`: manages policies, which apply options to queues and exchanges by name
//! pattern.

use bellwether_client::admin::{PolicyDetails, Put};
use bellwether_client::{Client, ExchangeName, Policy, PolicyName, PolicyOptions, RoutingKey};
use bellwether_coordinator::users::Pattern;
use bellwether_definitions::pattern;
use bellwether_definitions::policy::{definition, parse};
use bellwether_management::operations::option_text::policy_options;
use bellwether_management::operations::policy_preview::Rule;
use bellwether_options::{further_keys, set_further_keys};
use bellwether_protocol::stream::interval_text;
use bellwether_shard::names::QueueKind;
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use super::deduplication::DeduplicationArgs;
use super::limits::{FurtherArgs, LimitArgs};
use super::patterns::warn_if_misread;
use super::policy_change::{Consent, PolicyChange};
use super::stream::partitioned::partition_pattern;
use super::table::{counted, grouped, print_json, print_table, print_warning, table};
use super::{ClientArgs, vhost};
use crate::outcome::Failure;
use crate::values::DurationArg;

/// Flags of `policy`.
#[derive(Args, Debug)]
pub struct PolicyArgs {
    #[command(subcommand)]
    command: PolicyCommand,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum PolicyCommand {
    /// Create or replace a policy
    Set(Box<SetArgs>),
    /// Delete a policy. The next matching one takes over, and its limits can drop messages at once
    Delete {
        /// Policy name
        name: PolicyName,
        /// Show what would take over and be dropped, but do not delete the policy
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// List the policies of the virtual host
    List,
}

#[derive(Args, Debug)]
#[command(
    after_help = "If several policies match a name, only the one with the highest priority applies.\n\
         A queue's declared options override its policy; if both set a limit, the smaller one \
         applies. A policy for streams overrides their declared retention."
)]
struct SetArgs {
    /// Policy name
    name: PolicyName,
    /// Regular expression that must match the whole queue or exchange name, such as 'orders-.*'
    pattern: String,
    /// Policy priority; the highest one applies when several policies match
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    priority: i16,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    further: FurtherArgs,
    /// For exchanges: the alternate exchange, which receives the messages that match no binding
    #[arg(long, value_name = "EXCHANGE")]
    alternate: Option<ExchangeName>,
    /// Set the retention of streams, with --max-age and --max-bytes, and leave queues alone. Implied
    /// by --max-age, and by --max-bytes alone if the pattern is a stream's name
    #[arg(long)]
    streams: bool,
    /// For streams: remove messages that are older than this, such as 7d
    #[arg(long, value_name = "TIME")]
    max_age: Option<DurationArg>,
    #[command(flatten)]
    deduplication: DeduplicationArgs,
    /// Show what the policy would match, displace and drop, but do not set it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

impl SetArgs {
    /// The policy for streams, if one is meant. A broad pattern never implies it, because a length
    /// limit for queues must not cut the history of a stream.
    fn stream_policy(&self, names_a_stream: bool) -> Result<Option<PolicyDetails>, Failure> {
        let mut others = self.policy().options;
        let max_bytes = others.limits.max_bytes.take();
        let mut keys = self.deduplication.policy_keys()?;
        let is_retention = others == PolicyOptions::default()
            && (max_bytes.is_some() || self.max_age.is_some() || !keys.is_empty());
        let is_named = is_retention && names_a_stream;
        if !self.streams && self.max_age.is_none() && !is_named {
            return Ok(None);
        }
        if !is_retention || max_bytes == Some(0) || self.max_age.is_some_and(|age| age.0.is_zero())
        {
            return Err(Failure::usage(
                "a policy for streams takes a positive --max-age, --max-bytes or both, and no other limit",
            ));
        }
        let max_age = self.max_age.map(|age| interval_text(age.as_millis().div_ceil(1_000)));
        let limits = [("max-age", json!(max_age)), ("max-length-bytes", json!(max_bytes))];
        let given = limits.into_iter().filter(|(_, value)| !value.is_null());
        keys.extend(given.map(|(key, value)| (key.to_owned(), value)));
        keys.extend(self.further.set_values());
        self.with_definition("streams", &keys).map(Some)
    }

    /// The policy for queues, if a [`Policy`] cannot hold it. One that deduplicates has RabbitMQ's
    /// form, in which it covers streams too.
    fn detailed_policy(&self) -> Result<Option<PolicyDetails>, Failure> {
        let (mut keys, further) = (self.deduplication.policy_keys()?, self.further.set_values());
        if keys.is_empty() && further.is_empty() {
            return Ok(None);
        }
        let mut native = PolicyDetails::from(self.policy());
        if keys.is_empty() && native.policy.options.concerns_queues() {
            set_further_keys(&mut native, &further);
            return Ok(Some(native));
        }
        keys.extend(further);
        // That form lacks the first two, and the others would change which queues are affected.
        let limits = self.limits.limits();
        if limits.max_priority.is_some()
            || limits.retries.is_some()
            || limits.max_bytes.is_some()
            || limits.delivery_limit.is_some()
        {
            return Err(Failure::usage(
                "--deduplicate-by cannot be combined with --max-priority, --retry-delay, \
                 --max-bytes or --delivery-limit; declare the queues with those, or use the HTTP API",
            ));
        }
        keys.extend(definition(&native));
        let apply_to = if self.alternate.is_some() { "all" } else { "queues" };
        self.with_definition(apply_to, &keys).map(Some)
    }

    fn with_definition(
        &self,
        apply_to: &str,
        keys: &Map<String, Value>,
    ) -> Result<PolicyDetails, Failure> {
        let body = json!({
            "pattern": pattern::from_native(&self.pattern),
            "apply-to": apply_to,
            "priority": self.priority,
            "definition": keys,
        });
        Ok(parse(self.name.as_str(), &body).map_err(Failure::usage)?.details)
    }

    fn policy(&self) -> Policy {
        let options = PolicyOptions {
            limits: self.limits.limits(),
            dead_letters: self.limits.dead_letters(),
            expires_ms: self.limits.expires_ms(),
            alternate: self.alternate.clone(),
        };
        Policy {
            name: self.name.clone(),
            pattern: self.pattern.clone(),
            priority: self.priority,
            options,
        }
    }
}

/// Runs a `policy` subcommand.
pub async fn run(args: PolicyArgs) -> Result<(), Failure> {
    let client = args.client.client().await?;
    let json = args.client.json;
    match args.command {
        PolicyCommand::Set(_) => vhost::note_if_new(&client).await?,
        PolicyCommand::Delete { .. } | PolicyCommand::List => vhost::check_exists(&client).await?,
    }
    match args.command {
        PolicyCommand::Set(args) => set(&client, *args, json).await,
        PolicyCommand::Delete { name, dry_run, consent } => {
            delete(&client, &name, dry_run, consent, json).await
        }
        PolicyCommand::List => {
            list(&client.policy_details().await.map_err(Failure::not_done)?, json)
        }
    }
}

/// Sets the policy and reports how many names its pattern matches.
async fn set(client: &Client, mut args: SetArgs, json: bool) -> Result<(), Failure> {
    let partitions = partition_pattern(client, &args.pattern).await?;
    let names_a_stream = partitions.is_some();
    args.pattern = partitions.unwrap_or(args.pattern);
    let policy = args.policy();
    let pattern = Pattern::new(&policy.pattern).map_err(Failure::usage)?;
    let all = client.queues().await?;
    let names = |is_stream: bool| -> Vec<&str> {
        let kind = all.iter().filter(|queue| QueueKind::of(queue.id).is_stream() == is_stream);
        kind.map(|queue| queue.name.as_str()).collect()
    };
    let names_a_stream = names_a_stream || names(true).contains(&args.pattern.as_str());
    let stream_policy = args.stream_policy(names_a_stream)?;
    let for_streams = stream_policy.is_some();
    let details = if for_streams { stream_policy } else { args.detailed_policy()? };
    let mut queues = names(for_streams);
    if details.as_ref().is_some_and(|it| it.apply_to.is_some()) && !for_streams {
        queues.extend(names(true));
    }
    if !for_streams
        && policy.options.limits.max_bytes.is_some()
        && names(true).iter().any(|name| pattern.permits(name))
    {
        print_warning("this policy does not apply to streams; set their retention with --streams");
    }
    // Only a policy with an alternate exchange applies to exchanges.
    let has_alternate = policy.options.alternate.is_some();
    let exchanges = if has_alternate { client.exchanges().await? } else { Vec::new() };
    let named = exchanges.iter().filter(|exchange| !exchange.name.is_default());
    let exchanges: Vec<&str> = named.map(|exchange| exchange.name.as_str()).collect();
    if let Some(warning) = warn_if_misread(&policy.pattern, &[&queues[..], &exchanges].concat()) {
        print_warning(&warning);
    }
    let rule = Rule::of_policy(&details.clone().unwrap_or_else(|| policy.clone().into()));
    let change = PolicyChange::of_setting(client, &rule.map_err(Failure::usage)?).await;
    if !args.dry_run {
        args.consent.require(change.loss())?;
    }
    match details {
        _ if args.dry_run => {}
        Some(details) => client.put(Put::Policy(details)).await.map(drop)?,
        None => client.set_policy(policy.clone()).await?,
    }
    args.deduplication.warn_of_second_connections();
    let matching =
        |names: &[&str]| names.iter().filter(|name| pattern.permits(name)).count() as u64;
    if json {
        let mut value = policy_json(&policy);
        value["streams"] = for_streams.into();
        value["max_age_ms"] = args.max_age.map(DurationArg::as_millis).into();
        value["matching_queues"] = matching(&queues).into();
        value["matching_exchanges"] = matching(&exchanges).into();
        return change.print_json(value, args.dry_run);
    }
    let share = |names: &[&str], one, many| {
        format!("{} of {}", grouped(matching(names)), counted(names.len() as u64, one, many))
    };
    let (one, many) = if for_streams { ("stream", "streams") } else { ("queue", "queues") };
    let mut matches = share(&queues, one, many);
    if has_alternate {
        matches = format!("{matches} and {}", share(&exchanges, "exchange", "exchanges"));
    }
    let state = if args.dry_run { "would be set" } else { "is set" };
    let result = format!("policy {} {state}; its pattern matches {matches}", policy.name);
    change.print_line(&result, args.dry_run)
}

async fn delete(
    client: &Client,
    name: &PolicyName,
    dry_run: bool,
    consent: Consent,
    json: bool,
) -> Result<(), Failure> {
    if !client.policies().await?.iter().any(|policy| policy.name == *name) {
        return Err(Failure::NotDone(format!(
            "there is no policy {name}; see `bellwether policy list`"
        )));
    }
    let change = PolicyChange::of_deleting(client, name.as_str(), false).await;
    if !dry_run {
        consent.require(change.loss())?;
        client.delete_policy(name).await?;
    }
    if json {
        return change.print_json(json!({ "policy": name.as_str(), "deleted": !dry_run }), dry_run);
    }
    let state = if dry_run { "would be deleted" } else { "is deleted" };
    change.print_line(&format!("policy {name} {state}"), dry_run)
}

fn policy_json(policy: &Policy) -> Value {
    let PolicyOptions { limits, dead_letters, expires_ms, alternate } = &policy.options;
    json!({
        "policy": policy.name.as_str(),
        "pattern": policy.pattern,
        "priority": policy.priority,
        "message_ttl_ms": limits.message_ttl_ms,
        "delivery_limit": limits.delivery_limit,
        "max_length": limits.max_length,
        "max_bytes": limits.max_bytes,
        "overflow": limits.overflow.name(),
        "max_priority": limits.max_priority,
        "retries": limits.retries,
        "dead_letter_exchange": dead_letters.exchange.as_ref().map(ExchangeName::as_str),
        "dead_letter_routing_key": dead_letters.routing_key.as_ref().map(RoutingKey::as_str),
        "expires_ms": expires_ms,
        "alternate": alternate.as_ref().map(ExchangeName::as_str),
    })
}

fn list(policies: &[PolicyDetails], json: bool) -> Result<(), Failure> {
    if json {
        let with_definition = |details: &PolicyDetails| {
            let mut value = policy_json(&details.policy);
            value["definition"] = definition(details).into();
            value
        };
        return print_json(&policies.iter().map(with_definition).collect());
    }
    let mut rows = table(&["policy", "pattern", "priority", "options"]);
    for details in policies {
        let policy = &details.policy;
        // The native options only approximate a policy that was set in RabbitMQ's form.
        let (options, keys) = match (further_keys(details), &details.source) {
            (None, Some(_)) => (Vec::new(), definition(details)),
            (further, _) => (policy_options(&policy.options), further.unwrap_or_default()),
        };
        let options = options.iter().map(|(what, value)| format!("{what} {value}"));
        let keys = keys.iter().map(|(key, value)| format!("{key} {value}"));
        let given = Vec::from_iter(options.chain(keys));
        rows.add_row([
            policy.name.to_string(),
            policy.pattern.clone(),
            policy.priority.to_string(),
            given.join(", "),
        ]);
    }
    print_table(&rows)
}
