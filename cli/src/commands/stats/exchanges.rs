//! The message rates of exchanges, for `exchange list` and `exchange describe`.

use bellwether_client::stats::{ExchangeStats, Meter};
use bellwether_client::{Client, ExchangeName};
use serde_json::{Value, json};

use super::figures::rate;
use super::warn_if_unanswered;
use crate::commands::table::grouped;
use crate::outcome::Failure;

/// A figure's name in JSON and in a description, and its meter.
type Figure = (&'static str, &'static str, fn(&ExchangeStats) -> Meter);

const FIGURES: [Figure; 4] = [
    ("published", "published", |stats| stats.published),
    ("routed", "routed to queues", |stats| stats.routed),
    ("dropped", "unroutable, dropped", |stats| stats.dropped),
    ("returned", "unroutable, returned", |stats| stats.returned),
];

/// The exchanges that have been published to, sorted by name.
pub struct ExchangeRates(Vec<ExchangeStats>);

impl ExchangeRates {
    pub async fn load(client: &Client) -> Result<ExchangeRates, Failure> {
        let overview = client.overview(Some(client.virtual_host())).await?;
        warn_if_unanswered(&overview.unanswered, "the rates lack what is published there");
        Ok(ExchangeRates(overview.exchanges))
    }

    /// The published, routed, dropped and returned messages per second.
    pub fn cells(&self, name: &ExchangeName) -> [String; 4] {
        FIGURES.map(|(_, _, of)| rate(self.meter(name, of).rate))
    }

    /// The label and the text of each figure.
    pub fn lines(&self, name: &ExchangeName) -> [(&'static str, String); 4] {
        let text = |meter: Meter| format!("{} ({}/s)", grouped(meter.total), rate(meter.rate));
        FIGURES.map(|(_, label, of)| (label, text(self.meter(name, of))))
    }

    pub fn add_to_json(&self, name: &ExchangeName, object: &mut Value) {
        for (key, _, of) in FIGURES {
            let meter = self.meter(name, of);
            object[key] = json!(meter.total);
            object[format!("{key}_rate")] = json!(meter.rate.per_second());
        }
    }

    fn meter(&self, name: &ExchangeName, of: fn(&ExchangeStats) -> Meter) -> Meter {
        let found = self.0.binary_search_by(|one| one.name.cmp(name));
        found.map(|at| of(&self.0[at])).unwrap_or_default()
    }
}
