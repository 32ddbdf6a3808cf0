//! Binding arguments: the flags that set the match criteria for a headers exchange.

use bellwether_client::{Arguments, HeaderValue, Headers, X_MATCH};
use bellwether_coordinator::records::{arguments_from_json, arguments_to_json};
use clap::{Args, ValueEnum};
use serde_json::{Map, Value};

use crate::outcome::Failure;

/// Match criteria of a binding to a headers exchange.
#[derive(Args, Debug)]
pub struct MatchArgs {
    /// For headers exchanges: match messages whose header NAME equals TEXT, or without TEXT,
    /// messages that have the header. On other exchanges, arguments only tell bindings apart
    #[arg(long = "header", visible_alias = "argument", value_name = "NAME[=TEXT]")]
    headers: Vec<String>,
    /// Headers to match as JSON, for non-string values: {"pages": 3, "signed": true}
    #[arg(long = "headers-json", visible_alias = "arguments-json", value_name = "JSON")]
    headers_json: Option<String>,
    /// How many headers must match. Names starting with x- are ignored unless the mode ends in
    /// -with-x [default: all]
    #[arg(long = "match", value_name = "HOW", value_enum)]
    how: Option<How>,
}

/// See [`bellwether_client::MatchMode`].
#[derive(Clone, Copy, Debug, ValueEnum)]
enum How {
    /// Every header must match
    All,
    /// At least one header must match
    Any,
    /// Like all, including headers that start with x-
    AllWithX,
    /// Like any, including headers that start with x-
    AnyWithX,
}

impl MatchArgs {
    /// Builds the binding arguments from the flags.
    pub fn arguments(&self) -> Result<Arguments, Failure> {
        let mut headers = match &self.headers_json {
            Some(json) => headers_of_json(json)?,
            None => Headers::default(),
        };
        for header in &self.headers {
            let (name, value) = match header.split_once('=') {
                Some((name, text)) => (name, HeaderValue::Text(text.to_owned())),
                None => (header.as_str(), HeaderValue::Nil),
            };
            headers.0.insert(name.to_owned(), value);
        }
        if let Some(how) = self.how {
            let name =
                how.to_possible_value().expect("no variant is skipped").get_name().to_owned();
            headers.0.insert(X_MATCH.to_owned(), HeaderValue::Text(name));
        }
        Arguments::try_from(headers).map_err(Failure::usage)
    }
}

/// Parses the value of `--headers-json`.
pub fn headers_of_json(json: &str) -> Result<Headers, Failure> {
    let json: Map<String, Value> = serde_json::from_str(json)
        .map_err(|error| Failure::Usage(format!("--headers-json is not a JSON object: {error}")))?;
    Ok(arguments_from_json(json).map_err(Failure::Usage)?.to_headers())
}

/// Binding arguments as a plain JSON object.
pub fn arguments_json(arguments: &Arguments) -> Value {
    Value::Object(arguments_to_json(arguments))
}
