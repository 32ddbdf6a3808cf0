//! Logging setup: text or JSON on standard error, with a filter that can change at runtime.

use std::io::IsTerminal;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use super::log_filter::{self, LogFilter};
use super::settings::LogFormat;
use crate::escape::Escaping;
use crate::outcome::Failure;

/// Changes the log filter at runtime.
pub struct LogFilterHandle(Option<reload::Handle<EnvFilter, Registry>>);

impl LogFilterHandle {
    /// Replaces the log filter.
    ///
    /// # Errors
    /// The subscriber has been dropped.
    pub fn set(&self, filter: LogFilter) -> Result<(), String> {
        if let Some(handle) = &self.0 {
            handle.reload(filter.filter).map_err(|error| error.to_string())?;
        }
        log_filter::log_warnings(&filter.warnings);
        Ok(())
    }

    /// A no-op handle for tests.
    #[cfg(test)]
    pub fn none() -> LogFilterHandle {
        LogFilterHandle(None)
    }
}

/// Installs the global subscriber. Must be called only once.
pub fn start(format: LogFormat, given: Option<&str>) -> Result<LogFilterHandle, Failure> {
    let LogFilter { filter, warnings } =
        log_filter::parse(given).map_err(|why| Failure::usage(format!("--log {why}")))?;
    let (filter, handle) = reload::Layer::new(filter);
    let registry = tracing_subscriber::registry().with(filter);
    let started = match format {
        LogFormat::Text => {
            let lines = text_layer(std::io::stderr().is_terminal());
            registry.with(lines.with_writer(std::io::stderr)).try_init()
        }
        LogFormat::Json => {
            let lines = fmt::layer().json().flatten_event(true);
            registry.with(lines.with_writer(std::io::stderr)).try_init()
        }
    };
    started.map_err(Failure::not_done)?;
    log_filter::log_warnings(&warnings);
    Ok(LogFilterHandle(Some(handle)))
}

fn text_layer<S>(colours: bool) -> fmt::Layer<S, EscapedFields> {
    fmt::layer().with_ansi(colours).with_target(false).fmt_fields(EscapedFields)
}

/// Formats the fields of a text log line with control characters escaped. Fields hold what clients
/// sent, and a newline in one would otherwise start a forged line.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        writer: Writer<'writer>,
        fields: R,
    ) -> std::fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut Escaping(writer)), fields)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn control_characters_are_escaped_in_messages_fields_and_spans() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let lines = text_layer(false).with_writer(Arc::new(log.reopen().unwrap()));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), || {
            let name = "a\nb\x1b[2J";
            let _span = tracing::info_span!("connection", %name).entered();
            tracing::warn!(%name, "refused {name}");
        });
        let logged = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(logged.matches(r"a\nb").count(), 3, "{logged}");
        assert!(!logged.trim_end().contains(char::is_control), "{logged}");
    }
}
