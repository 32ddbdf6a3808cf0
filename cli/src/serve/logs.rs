//! Logging setup: text or JSON on standard error, with a filter that can change at runtime.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::IsTerminal;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use rustix::fs::FileType;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use super::log_filter::{self, LogFilter};
use super::log_queue::{GapLine, LogQueue};
use super::settings::LogFormat;
use crate::escape::Escaping;
use crate::outcome::Failure;

/// How long an exit or a panic waits for the log's reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

const GAP: &str = "log lines were dropped here, because the log's reader did not keep up";

/// Set if standard error is no file.
static QUEUE: OnceLock<LogQueue> = OnceLock::new();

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
    let writer = writer(format)?;
    let started = match format {
        LogFormat::Text => {
            let lines = text_layer(std::io::stderr().is_terminal());
            registry.with(lines.with_writer(writer)).try_init()
        }
        LogFormat::Json => {
            let lines = fmt::layer().json().flatten_event(true);
            registry.with(lines.with_writer(writer)).try_init()
        }
    };
    started.map_err(Failure::not_done)?;
    log_filter::log_warnings(&warnings);
    Ok(LogFilterHandle(Some(handle)))
}

/// Writes `text` to standard error, behind the log's lines and without waiting for their reader.
pub fn print(text: &str) {
    match QUEUE.get() {
        Some(queue) => queue.push(format!("{text}\n").as_bytes()),
        None => eprintln!("{text}"),
    }
}

/// Waits briefly for the lines that are not written yet. Call it before the process ends.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.drain(FLUSH_TIMEOUT);
    }
}

/// A file has no reader to wait for, so it is written directly, and a kill loses no line.
fn writer(format: LogFormat) -> Result<BoxMakeWriter, Failure> {
    let stat = rustix::fs::fstat(std::io::stderr());
    if stat.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile) {
        return Ok(BoxMakeWriter::new(std::io::stderr));
    }
    let gap_line: GapLine = match format {
        LogFormat::Text => |lines| format!("{}  WARN {GAP} audit=true lines={lines}\n", now()),
        LogFormat::Json => |lines| {
            let line = serde_json::json!({
                "timestamp": now(), "level": "WARN", "message": GAP,
                "audit": true, "lines": lines, "target": "audit",
            });
            format!("{line}\n")
        },
    };
    let queue = LogQueue::start(std::io::stderr(), gap_line)?;
    std::panic::set_hook(Box::new(print_panic));
    Ok(BoxMakeWriter::new(QUEUE.get_or_init(|| queue).clone()))
}

/// The standard hook would wait for the log's reader without a limit.
fn print_panic(panic: &std::panic::PanicHookInfo<'_>) {
    print(&format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>")));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print(&format!("stack backtrace:\n{backtrace}"));
    }
    flush();
}

fn now() -> String {
    humantime::format_rfc3339_micros(SystemTime::now()).to_string()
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
