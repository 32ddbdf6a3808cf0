//! Listings of queues, connections and consumers with their statistics, and the flags that they
//! share. `top` shows the same rows.

pub mod connections;
pub mod consumers;
pub mod exchanges;
pub mod figures;
pub mod grid;
pub mod queues;
mod session_links;

use bellwether_client::BrokerId;
use bellwether_client::stats::{NameFilter, Page};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::Value;

use super::explain::diagnosis::brokers;
use super::table::{grouped, print_json, print_notice, print_warning};
use crate::outcome::Failure;
use grid::{Column, Grid};

/// A sort order of a listing whose queries sort by `K`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order<K> {
    /// The value of `--sort`.
    pub name: &'static str,
    /// The title of the sorted column.
    pub column: &'static str,
    pub key: K,
    /// Figures start with the highest, and names with the lowest.
    pub descending: bool,
}

impl<K: Copy + Send + Sync> Order<K> {
    const fn ascending(name: &'static str, column: &'static str, key: K) -> Order<K> {
        Order { name, column, key, descending: false }
    }

    const fn descending(name: &'static str, column: &'static str, key: K) -> Order<K> {
        Order { name, column, key, descending: true }
    }

    /// Parses the name of one of `orders`.
    fn parser(orders: &'static [Order<K>]) -> impl TypedValueParser<Value = Order<K>> {
        PossibleValuesParser::new(orders.iter().map(|order| order.name)).map(|name| {
            *orders.iter().find(|order| order.name == name).expect("clap accepts only these names")
        })
    }
}

/// Flags of every listing.
#[derive(Args, Debug)]
pub struct ListingArgs {
    /// Show only rows with a name that contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Reverse the sort order
    #[arg(long)]
    reverse: bool,
    /// Show only the first N rows
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Show every column in full, even if the terminal is narrower
    #[arg(long)]
    wide: bool,
}

impl ListingArgs {
    fn name_filter(&self) -> NameFilter {
        NameFilter::containing(self.filter.as_deref().unwrap_or_default())
    }

    /// Prints `page` as a table, or as a JSON array if `to_json` is given.
    fn print<T>(
        &self,
        page: &Page<T>,
        columns: &[Column<T>],
        to_json: Option<fn(&T) -> Value>,
    ) -> Result<(), Failure> {
        if let Some(to_json) = to_json {
            return print_json(&page.items.iter().map(to_json).collect());
        }
        Grid::new(columns, &page.items).print(self.wide)?;
        let shown = page.items.len() as u64;
        if self.limit.is_some() && shown < page.filtered {
            print_notice(&format!("Showing {} of {}.", grouped(shown), grouped(page.filtered)));
        }
        Ok(())
    }
}

/// Warns that brokers did not answer, with the `consequence` for the listing.
fn warn_if_unanswered(unanswered: &[BrokerId], consequence: &str) {
    if !unanswered.is_empty() {
        print_warning(&format!(
            "{} did not answer, so {consequence}; see `bellwether cluster status`",
            brokers(unanswered)
        ));
    }
}
