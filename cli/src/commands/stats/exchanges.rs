//! The message rates of exchanges, for `exchange list` and `exchange describe`.

use bellwether_client::stats::{ExchangeStats, Meter};
use bellwether_client::{Client, ErrorCode, ExchangeName, QueryError};
use serde_json::{Value, json};

use super::figures::{or_unknown, rate};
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

/// The exchanges that have been published to, sorted by name. `None` if the broker is too old.
pub struct ExchangeRates(Option<Vec<ExchangeStats>>);

impl ExchangeRates {
    pub async fn load(client: &Client) -> Result<ExchangeRates, Failure> {
        let overview = match client.overview(Some(client.virtual_host())).await {
            Err(QueryError::Refused { code: ErrorCode::UnsupportedVersion, .. }) => {
                return Ok(ExchangeRates(None));
            }
            answer => answer?,
        };
        warn_if_unanswered(&overview.unanswered, "the rates lack what is published there");
        Ok(ExchangeRates(Some(overview.exchanges)))
    }

    /// The published, routed, dropped and returned messages per second.
    pub fn cells(&self, name: &ExchangeName) -> [String; 4] {
        FIGURES.map(|(_, _, of)| or_unknown(self.meter(name, of).map(|meter| rate(meter.rate))))
    }

    /// The label and the text of each figure.
    pub fn lines(&self, name: &ExchangeName) -> [(&'static str, String); 4] {
        let text = |meter: Meter| format!("{} ({}/s)", grouped(meter.total), rate(meter.rate));
        FIGURES.map(|(_, label, of)| (label, or_unknown(self.meter(name, of).map(text))))
    }

    pub fn add_to_json(&self, name: &ExchangeName, object: &mut Value) {
        for (key, _, of) in FIGURES {
            let meter = self.meter(name, of);
            object[key] = json!(meter.map(|meter| meter.total));
            object[format!("{key}_rate")] = json!(meter.map(|meter| meter.rate.per_second()));
        }
    }

    fn meter(&self, name: &ExchangeName, of: fn(&ExchangeStats) -> Meter) -> Option<Meter> {
        let all = self.0.as_ref()?;
        let found = all.binary_search_by(|one| one.name.cmp(name));
        Some(found.map(|at| of(&all[at])).unwrap_or_default())
    }
}
