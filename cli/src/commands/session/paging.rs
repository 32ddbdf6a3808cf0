//! Selects and prints a page of sessions or retained messages.

use bellwether_client::admin::{ManageError, TopicPage, TopicQuery};
use bellwether_shard::names::shell_quote::flag_for_shell;
use clap::Args;
use serde_json::{Value, json};

use crate::commands::table::{print_json, print_notice, print_table, table};
use crate::outcome::Failure;

/// The flags that select a page.
#[derive(Args, Debug)]
pub struct PageArgs {
    /// Maximum number of rows
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Start after this client id or topic
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
}

impl PageArgs {
    pub fn query(self, filter: String) -> TopicQuery {
        TopicQuery { filter, after: self.after.unwrap_or_default(), limit: self.limit }
    }
}

/// Prints a page as a table, or as JSON if `to_json` is given.
pub fn print<T, const N: usize>(
    listed: Result<TopicPage<T>, ManageError>,
    to_json: Option<impl Fn(&T) -> Value>,
    columns: [&str; N],
    row: fn(&T) -> [String; N],
) -> Result<(), Failure> {
    // A listing changes nothing, so its outcome is never unknown.
    let TopicPage { items, next } = listed.map_err(|error| match error {
        ManageError::Invalid { .. } => Failure::usage(error),
        _ => Failure::not_done(error),
    })?;
    if let Some(to_json) = to_json {
        let items: Value = items.iter().map(to_json).collect();
        return print_json(&json!({ "items": items, "next": next }));
    }
    let mut rows = table(&columns);
    items.iter().for_each(|item| rows.add_row(row(item)));
    print_table(&rows)?;
    if let Some(next) = next {
        print_notice(&format!("for more, raise --limit or add {}", flag_for_shell("after", &next)));
    }
    Ok(())
}
