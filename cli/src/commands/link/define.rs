//! The flags that define a shovel, an upstream or a federation policy.

use std::path::{Path, PathBuf};

use bellwether_client::admin::{Component, Parameter, ParameterName, Put, UserName};
use bellwether_client::{Client, PolicyName, VirtualHost};
use bellwether_coordinator::users::Pattern;
use bellwether_definitions::{pattern, policy};
use bellwether_management::operations::policy_preview::Rule;
use bellwether_shard::names::QueueKind;
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::Named;
use crate::commands::login;
use crate::commands::policy_change::{Consent, PolicyChange};
use crate::commands::stream::partitioned;
use crate::commands::table::{print_json, print_line, print_warning};
use crate::outcome::Failure;
use crate::secrets::Secret;

#[derive(Args, Debug)]
pub(super) struct ShovelArgs {
    /// The source broker, such as amqps://host/vhost, with the user and an @ before the host.
    /// Repeat it for each broker of that cluster [default: this virtual host]
    #[arg(long, value_name = "URI")]
    from: Vec<Secret>,
    /// Take the messages of this queue or stream
    #[arg(long, value_name = "QUEUE", required_unless_present = "from_exchange")]
    from_queue: Option<String>,
    /// Copy the messages that this exchange routes by --from-key
    #[arg(long, value_name = "EXCHANGE", conflicts_with = "from_queue")]
    from_exchange: Option<String>,
    /// Binding key for --from-exchange
    #[arg(long, value_name = "KEY", conflicts_with = "from_queue")]
    from_key: Option<String>,
    /// The target broker, written like --from [default: this virtual host]
    #[arg(long, value_name = "URI")]
    to: Vec<Secret>,
    /// Publish to this queue
    #[arg(long, value_name = "QUEUE", required_unless_present_any = ["to_exchange", "to", "from"])]
    to_queue: Option<String>,
    /// Publish to this exchange [default: each message's own]
    #[arg(long, value_name = "EXCHANGE", conflicts_with = "to_queue")]
    to_exchange: Option<String>,
    /// Publish with this routing key [default: each message's own]
    #[arg(long, value_name = "KEY", conflicts_with = "to_queue")]
    to_key: Option<String>,
    /// File whose first line is the password of the user in --to
    #[arg(long, value_name = "FILE", requires = "to")]
    to_password_file: Option<PathBuf>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
pub(super) struct UpstreamArgs {
    /// The upstream broker, such as amqps://host/vhost, with the user and an @ before the host.
    /// Repeat it for each broker of that cluster
    #[arg(long, value_name = "URI", required = true)]
    from: Vec<Secret>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
struct CommonArgs {
    /// Its name
    name: ParameterName,
    /// File whose first line is the password of the user in --from
    #[arg(long, value_name = "FILE", requires = "from")]
    from_password_file: Option<PathBuf>,
    /// Any other key of RabbitMQ's definition, such as reconnect-delay=1. The value is JSON or else
    /// text. Repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<Secret>,
    /// For administrators: the user whose permissions apply in this cluster [default: the caller]
    #[arg(long, value_name = "USER")]
    owner: Option<UserName>,
}

#[derive(Args, Debug)]
pub(super) struct FederateArgs {
    /// Policy name. `policy delete` ends the federation
    policy: PolicyName,
    /// Regular expression that must match the whole name, such as 'orders-.*'
    pattern: String,
    /// What to federate
    #[arg(long, value_name = "KIND", value_parser = ["exchanges", "queues"])]
    apply_to: String,
    /// The upstream [default: all]
    #[arg(long, value_name = "NAME")]
    upstream: Option<ParameterName>,
    /// Policy priority; only the highest one applies when several policies match
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    priority: i16,
    #[command(flatten)]
    consent: Consent,
}

impl ShovelArgs {
    /// Checks the names that refer to this virtual host. A shovel declares a missing queue, and
    /// waits for a missing exchange.
    pub async fn check_own_ends(&self, client: &Client) -> Result<(), Failure> {
        let ends = [
            (&self.from, &self.from_queue, &self.from_exchange),
            (&self.to, &self.to_queue, &self.to_exchange),
        ];
        for (_, queue, exchange) in ends.into_iter().filter(|(uris, ..)| uris.is_empty()) {
            if let Some(name) = queue {
                partitioned::refuse(client, name, "a shovel takes one of its partitions").await?;
                if !client.queues().await?.iter().any(|queue| queue.name.as_str() == name) {
                    print_warning(&format!("there is no queue {name}, so the shovel declares it"));
                }
            }
            if let Some(name) = exchange.as_ref().filter(|name| !name.starts_with("amq."))
                && !client.exchanges().await?.iter().any(|one| one.name.as_str() == name)
            {
                print_warning(&format!("there is no exchange {name}, so the shovel waits for it"));
            }
        }
        self.warn_of_skipped_messages(client).await
    }

    async fn warn_of_skipped_messages(&self, client: &Client) -> Result<(), Failure> {
        let Some(name) = self.from_queue.as_ref().filter(|_| self.from.is_empty()) else {
            return Ok(());
        };
        let has_start = self.common.set.iter().any(|it| it.contains("x-stream-offset"));
        let queues = client.queues().await?;
        if !has_start
            && queues.iter().any(|it| it.name.as_str() == name && QueueKind::of(it.id).is_stream())
        {
            print_warning(&format!(
                "{name} is a stream, so a new shovel copies only later messages; for earlier ones, \
                 define it under another name with --set \
                 'src-consumer-args={{\"x-stream-offset\":\"first\"}}'"
            ));
        }
        Ok(())
    }

    pub fn parameter(&self, host: &VirtualHost) -> Result<Parameter, Failure> {
        let here = json!(format!("amqp:///{}", encoded(host.as_str())));
        let value = json!({
            "src-uri": uris(&self.from, self.common.from_password_file.as_deref())?
                .unwrap_or_else(|| here.clone()),
            "src-queue": self.from_queue,
            "src-exchange": self.from_exchange,
            "src-exchange-key": self.from_key,
            "dest-uri": uris(&self.to, self.to_password_file.as_deref())?.unwrap_or(here),
            "dest-queue": self.to_queue,
            "dest-exchange": self.to_exchange,
            "dest-exchange-key": self.to_key,
        });
        self.common.parameter(Component::Shovel, value)
    }
}

impl UpstreamArgs {
    pub fn parameter(&self) -> Result<Parameter, Failure> {
        let uri = uris(&self.from, self.common.from_password_file.as_deref())?;
        self.common.parameter(Component::Upstream, json!({ "uri": uri }))
    }
}

impl CommonArgs {
    fn parameter(&self, component: Component, mut value: Value) -> Result<Parameter, Failure> {
        for pair in &self.set {
            let (key, text) =
                pair.split_once('=').ok_or_else(|| Failure::usage("--set takes KEY=VALUE"))?;
            if !value[key].is_null() && !key.ends_with("-uri") {
                print_warning(&format!("--set {key} overrides an earlier flag"));
            }
            value[key] = text.parse().unwrap_or_else(|_| text.into());
        }
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        let mut parameter = Parameter::new(component, self.name.clone(), value.to_string());
        parameter.owner.clone_from(&self.owner);
        Ok(parameter)
    }
}

impl FederateArgs {
    pub async fn run(self, client: &Client, json: bool) -> Result<(), Failure> {
        Pattern::new(&self.pattern).map_err(Failure::usage)?;
        let definition = match self.upstream {
            Some(name) => {
                let named = Named { name, component: Some(Component::Upstream.name().to_owned()) };
                json!({ "federation-upstream": named.find(client).await?.name.as_str() })
            }
            None => {
                let all = client.parameters(false).await.map_err(Failure::not_done)?;
                if !all.iter().any(|one| one.component == Component::Upstream) {
                    print_warning("there is no upstream yet; `bellwether link upstream` adds one");
                }
                json!({ "federation-upstream-set": "all" })
            }
        };
        let body = json!({
            "pattern": pattern::from_native(&self.pattern), "apply-to": self.apply_to,
            "priority": self.priority, "definition": definition,
        });
        let details = policy::parse(self.policy.as_str(), &body).map_err(Failure::usage)?.details;
        let rule = Rule::of_policy(&details).map_err(Failure::usage)?;
        self.consent.require(PolicyChange::of_setting(client, &rule).await.loss())?;
        client.put(Put::Policy(details.clone())).await?;
        match json {
            true => print_json(&policy::to_json(&details, client.virtual_host())),
            false => print_line(&format!("policy {} is set", self.policy)),
        }
    }
}

/// One URI or a list of them, each with the password. `None` if none is given.
fn uris(given: &[Secret], password_file: Option<&Path>) -> Result<Option<Value>, Failure> {
    let password = password_file.map(login::read).transpose()?;
    let complete = |uri: &Secret| match (&password, uri.rsplit_once('@')) {
        (None, _) => Ok(Value::from(&**uri)),
        (Some(password), Some((user, host))) if user.matches(':').count() == 1 => {
            Ok(format!("{user}:{}@{host}", encoded(password)).into())
        }
        _ => Err(Failure::usage("with a password file, a URI needs a user and no password")),
    };
    let mut all = given.iter().map(complete).collect::<Result<Vec<Value>, Failure>>()?;
    Ok(if all.len() > 1 { Some(all.into()) } else { all.pop() })
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
