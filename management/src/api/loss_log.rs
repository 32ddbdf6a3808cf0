//! Logging what a change through RabbitMQ's routes destroys. Their clients cannot be asked.

use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::admin::{Component, Parameter};
use bellwether_definitions::parameter;
use bellwether_definitions::policy_effect::Loss;

use crate::operations::policy_preview::{Preview, PreviewError, Rule, preview, preview_deletion};

/// How long an estimate may delay the change, which may be the remedy in an incident.
const ESTIMATE_TIMEOUT: Duration = Duration::from_secs(5);

/// An estimate from before a change, to be logged once the change is made.
#[derive(Default)]
pub(super) struct LossLog {
    change: String,
    loss: Loss,
}

impl LossLog {
    pub async fn of_setting(client: &Client, rule: &Rule) -> LossLog {
        let change = format!("set {} {}", rule.noun(), rule.name);
        LossLog::estimate(client, change, preview(client, rule), rule.sets_a_limit()).await
    }

    /// Only an operator policy can destroy anything, and the broker refuses an invalid one.
    pub async fn of_parameter(client: &Client, put: &Parameter) -> LossLog {
        if put.component != Component::OperatorPolicy {
            return LossLog::default();
        }
        match Rule::of_operator_policy(put.name.as_str(), &parameter::value(put)) {
            Ok(rule) => LossLog::of_setting(client, &rule).await,
            Err(_invalid) => LossLog::default(),
        }
    }

    pub async fn of_deleting(client: &Client, name: &str, of_operator: bool) -> LossLog {
        let change = format!("delete {}policy {name}", if of_operator { "operator " } else { "" });
        LossLog::estimate(client, change, preview_deletion(client, name, of_operator), true).await
    }

    pub fn of_import(loss: Loss) -> LossLog {
        LossLog { change: "import definitions".to_owned(), loss }
    }

    pub fn write(&self) {
        for estimate in &self.loss.warnings {
            tracing::warn!(change = self.change, estimate, "a change of policies drops messages");
        }
    }

    async fn estimate(
        client: &Client,
        change: String,
        preview: impl Future<Output = Result<Preview, PreviewError>>,
        may_tighten: bool,
    ) -> LossLog {
        let mut log = LossLog { change, loss: Loss::default() };
        let why = match tokio::time::timeout(ESTIMATE_TIMEOUT, Box::pin(preview)).await {
            Ok(Ok(preview)) => {
                log.loss.add(client.virtual_host(), preview.loss);
                return log;
            }
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        if may_tighten {
            let host = client.virtual_host();
            log.loss.warnings.push(format!("in vhost {host:?}, it is unknown how many: {why}"));
        }
        log
    }
}
