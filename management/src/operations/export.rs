//! Message exports: one JSON object per line, with everything that a publish needs to send the
//! message again. See docs/reference/formats.md for the fields.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bellwether_client::admin::{BrowsedMessage, ManageError, tag};
use bellwether_client::{Client, Message, ProducerBuilder};
use bellwether_protocol::message::{MESSAGE_BYTES_MAX, PRIORITY_MAX};
use bellwether_text::DecodeError;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::export_info;

const FORMAT: u32 = 1;

/// The longest line. Escaping at most doubles a body, and the rest is for the headers.
pub const LINE_BYTES_MAX: usize = 3 * MESSAGE_BYTES_MAX;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    format: u32,
    /// For people. A publish reads only its edits.
    info: Option<Value>,
    exchange: String,
    routing_key: String,
    #[serde(default)]
    priority: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    due_ms: Option<u64>,
    /// The stored bytes, because JSON would lose the types of headers and properties.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

/// How much of its saved address a republished message keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keeps {
    /// An importer stores it in one queue, without routing it.
    ExchangeAndKey,
    /// The producer's exchange routes it by its saved key.
    Key,
    /// It gets the producer's exchange and key.
    Nothing,
}

/// What to tell a user who republishes into a queue with [`Keeps::Nothing`].
pub const ADDRESS_WARNING: &str = "the messages get the default exchange, the queue's name as \
    their routing key, and a priority of at most 9; keeping the originals needs the administrator \
    tag";

/// The line for a message of `queue`, with its line feed.
pub fn to_line(queue: &str, message: &BrowsedMessage) -> String {
    let text = plain_text(message.body());
    let line = Line {
        format: FORMAT,
        info: Some(export_info::of(queue, message)),
        exchange: message.exchange().to_owned(),
        routing_key: message.routing_key().to_owned(),
        priority: message.priority(),
        ttl_ms: message.ttl().map(|ttl| ttl.as_millis() as u64),
        due_ms: message.due_ms(),
        headers_base64: message.encoded_headers().map(|bytes| STANDARD.encode(bytes)),
        body: text.map(str::to_owned),
        body_base64: text.is_none().then(|| STANDARD.encode(message.body())),
    };
    serde_json::to_string(&line).expect("a line has only text keys") + "\n"
}

/// The message of the line with this `number`, or `None` if the line is blank.
pub fn from_line(number: u64, line: &[u8], keeps: Keeps) -> Result<Option<Message>, String> {
    // The file was split at the byte of a newline, which works only for UTF-8.
    let text = bellwether_text::decode(line)
        .map_err(|_| DecodeError { encoding: "UTF-8", line: number }.to_string())?;
    let line = text.as_bytes().trim_ascii();
    if line.is_empty() {
        return Ok(None);
    }
    if line == b"{" || line.starts_with(b"[") {
        return Err(format!(
            "line {number} is not a whole message, as after pretty-printing; `jq -c . FILE` puts \
             each message on one line again"
        ));
    }
    // An error can quote its input.
    let invalid = |why: String| format!("line {number} is not an exported message: {why:.300}");
    parse(line, keeps).map(Some).map_err(|why| invalid(why.to_string()))
}

/// A producer that stores messages in `queue` alone, as faithfully as the user may.
pub async fn producer_into(
    client: &Client,
    queue: &str,
) -> Result<(ProducerBuilder, Keeps), ManageError> {
    let account = client.whoami().await?;
    let builder = client.producer().allow_added_headers();
    Ok(match account.is_none_or(|account| account.has_any_tag(&[tag::ADMINISTRATOR])) {
        true => (builder.import_into(queue), Keeps::ExchangeAndKey),
        false => (builder.to_queue(queue), Keeps::Nothing),
    })
}

fn plain_text(body: &[u8]) -> Option<&str> {
    let is_plain = |letter: char| !letter.is_control() || matches!(letter, '\n' | '\r' | '\t');
    std::str::from_utf8(body).ok().filter(|text| text.chars().all(is_plain))
}

fn parse(line: &[u8], keeps: Keeps) -> Result<Message, Box<dyn std::error::Error>> {
    let line: Line = serde_json::from_slice(line)?;
    if line.format != FORMAT {
        return Err(
            format!("it has format {}, and this version reads {FORMAT}", line.format).into()
        );
    }
    let mut message = match (line.body, line.body_base64) {
        (Some(text), None) => Message::new(text),
        (None, Some(encoded)) => Message::new(STANDARD.decode(encoded)?),
        _ => return Err("it needs either body or body_base64".into()),
    };
    let stored = line.headers_base64.map(|encoded| STANDARD.decode(encoded)).transpose()?;
    let info = line.info.unwrap_or_default();
    if let Some(headers) = export_info::with_edits(stored.map(Into::into), &info)? {
        message = message.with_encoded_headers(headers)?;
    }
    if let Some(ttl_ms) = line.ttl_ms {
        // AMQP allows a TTL of 0.
        message = message.with_ttl(Duration::from_millis(ttl_ms.max(1)))?;
    }
    if let Some(due_ms) = line.due_ms {
        let due = UNIX_EPOCH.checked_add(Duration::from_millis(due_ms));
        message = message.with_due_time(due.ok_or("due_ms is out of range")?)?;
    }
    if keeps != Keeps::Nothing {
        message = message.with_key(line.routing_key)?;
    }
    Ok(match keeps {
        Keeps::ExchangeAndKey => {
            message.to_exchange(line.exchange)?.with_amqp_priority(line.priority)
        }
        Keeps::Key | Keeps::Nothing => message.with_priority(line.priority.min(PRIORITY_MAX))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = include_str!("../../fixtures/export-format-1.jsonl");

    fn read(line: &str) -> Result<Option<Message>, String> {
        from_line(7, line.as_bytes(), Keeps::ExchangeAndKey)
    }

    #[test]
    fn format_1_keeps_every_field() -> anyhow::Result<()> {
        let expected = Message::new(vec![0xff_u8, 0])
            .with_header("a", "b")?
            .to_exchange("shop")?
            .with_key("eu")?
            .with_amqp_priority(200)
            .with_ttl(Duration::from_mins(1))?
            .with_due_time(UNIX_EPOCH + Duration::from_secs(1_700_000_000))?;
        let found = read(&format!("\u{feff}{FORMAT_1}\r\n")).unwrap();
        assert_eq!(format!("{found:?}"), format!("{:?}", Some(expected)));
        Ok(())
    }

    #[test]
    fn a_line_in_another_encoding_is_refused_by_its_number() {
        let why = from_line(7, b"{\"body\":\"gr\xf6\xdfe\"}", Keeps::ExchangeAndKey).unwrap_err();
        assert_eq!(why, "line 7 cannot be read as UTF-8; save the file as UTF-8");
    }

    #[test]
    fn pretty_printed_export_gets_advice() {
        assert!(read("{\r\n").unwrap_err().contains("pretty-printing"));
    }

    #[test]
    fn damaged_line_is_refused_with_its_number() {
        for (from, to, why) in [
            ("\"format\":1", "\"format\":2", "format 2"),
            ("ttl_ms", "ttl", "unknown field"),
            ("\"priority\":200", "\"body\":\"\"", "either body"),
            ("\"/wA=\"}", "\"/w", "EOF"),
        ] {
            let error = read(&FORMAT_1.replace(from, to)).unwrap_err();
            assert!(error.starts_with("line 7 ") && error.contains(why), "{error}");
        }
    }
}
