//! Turns the state into pages of bounded size and cost. Deliveries wait while a page is built.

use std::time::SystemTime;

use bellwether_protocol::client::{
    RetainedMessage, SessionSummary, SessionsResponse, TopicPage, TopicQuery, TopicTotals,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use bellwether_topics::{Machine, Published, SessionInfo, Totals};
use bytes::Bytes;

/// The sessions and subscriptions that the search for one page visits.
const VISITS_MAX: usize = 10_000;

/// The subscriptions that a row lists.
const FILTERS_MAX: usize = 50;

/// The characters that it shows of each, so that a row fits in a frame.
const FILTER_CHARS_MAX: usize = 512;

const PREVIEW_BYTES: usize = 256;

/// The bytes of retained messages that are read for the previews of one page.
const READ_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// MQTT's limit for a string.
const FILTER_BYTES_MAX: usize = u16::MAX as usize;

/// Approximate size of a row without its texts.
const ROW_BYTES: usize = 128;

pub(super) fn sessions(
    machine: &Machine,
    query: &TopicQuery,
    bytes_max: usize,
    expiry_max_ms: Option<u64>,
) -> TopicPage<SessionSummary> {
    let mut page = TopicPage::default();
    let mut bytes = 0;
    let mut visits = 0;
    let filter = query.filter.to_lowercase();
    let matches = |text: &str| filter.is_empty() || text.to_lowercase().contains(&filter);
    let mut all = machine.sessions(&query.after);
    while let Some(session) = all.next() {
        visits += 1 + session.subscriptions.len();
        if matches(&session.client_id) || matches(&session.user) {
            let row = summary(machine, &session, expiry_max_ms);
            bytes += session_size(&row);
            page.items.push(row);
        }
        let is_full = page.items.len() >= query.limit as usize || bytes >= bytes_max;
        if is_full || visits >= VISITS_MAX {
            let has_more = all.next().is_some();
            page.next = has_more.then_some(session.client_id);
            break;
        }
    }
    page
}

/// The rows without their bodies, and their messages.
pub(super) fn retained(
    machine: &Machine,
    query: &TopicQuery,
    bytes_max: usize,
) -> (TopicPage<RetainedMessage>, Vec<Published>) {
    let mut page = TopicPage::default();
    let mut messages = Vec::new();
    let mut bytes = 0;
    let mut read_bytes = 0;
    let mut all = machine.retained(&query.filter, &query.after);
    while let Some((topic, message)) = all.next() {
        let mut row = RetainedMessage::new(topic.to_owned());
        row.qos = message.qos();
        row.expires_ms = unix_ms(machine, message.expires_ms());
        bytes += retained_size(&row) + PREVIEW_BYTES;
        read_bytes += message.bytes();
        page.items.push(row);
        messages.push(message);
        let is_full = page.items.len() >= query.limit as usize || bytes >= bytes_max;
        if is_full || read_bytes >= READ_BYTES_MAX {
            let has_more = all.next().is_some();
            page.next = has_more.then(|| topic.to_owned());
            break;
        }
    }
    (page, messages)
}

pub(super) fn add_body(row: &mut RetainedMessage, body: &[u8]) {
    row.bytes = body.len() as u64;
    row.preview = Bytes::copy_from_slice(&body[..body.len().min(PREVIEW_BYTES)]);
}

pub(super) fn totals((host, totals): (VirtualHost, Totals)) -> TopicTotals {
    let mut row = TopicTotals::new(host);
    row.sessions = totals.sessions;
    row.connected = totals.connected;
    row.subscriptions = totals.subscriptions;
    row.pending = totals.pending;
    row.retained = totals.retained;
    row.bytes = totals.bytes;
    row.bytes_max = totals.bytes_max;
    row.disk_bytes = totals.disk_bytes;
    row.disk_bytes_max = totals.disk_bytes_max;
    row
}

/// Refuses a misplaced wildcard, with which a deletion would select more than it says.
pub(super) fn check_filter(filter: &str) -> Result<(), ErrorBody> {
    let has_valid_length = (1..=FILTER_BYTES_MAX).contains(&filter.len());
    if has_valid_length && !has_misplaced_wildcard(filter) {
        return Ok(());
    }
    let text = format!(
        "invalid topic filter: it needs 1 to {FILTER_BYTES_MAX} bytes, + must be a whole level, and \
         # must be the whole last level"
    );
    Err(ErrorBody::not_done(ErrorCode::InvalidOption, text))
}

fn has_misplaced_wildcard(filter: &str) -> bool {
    for (from_end, level) in filter.rsplit('/').enumerate() {
        let is_last = from_end == 0;
        let is_valid_wildcard = level == "+" || (level == "#" && is_last);
        if level.contains(['+', '#']) && !is_valid_wildcard {
            return true;
        }
    }
    false
}

/// The approximate memory of a response.
pub fn response_size(response: &SessionsResponse) -> usize {
    match response {
        SessionsResponse::Totals(hosts) => hosts.len() * ROW_BYTES,
        SessionsResponse::Sessions(page) => page.items.iter().map(session_size).sum(),
        SessionsResponse::Retained(page) => page.items.iter().map(retained_size).sum(),
        SessionsResponse::Exported(part) => part.bytes.len(),
        SessionsResponse::Changed(_) | SessionsResponse::Received(_) => 0,
    }
}

fn summary(machine: &Machine, session: &SessionInfo, expiry_max_ms: Option<u64>) -> SessionSummary {
    let mut row = SessionSummary::new(session.client_id.clone(), session.user.clone());
    row.broker = session.broker;
    row.is_persistent = session.is_persistent;
    let latest_ms =
        session.offline_since_ms.zip(expiry_max_ms).map(|(at, ms)| at.saturating_add(ms));
    row.expires_ms = unix_ms(machine, session.expires_ms.into_iter().chain(latest_ms).min());
    row.subscriptions = session.subscriptions.len() as u32;
    let listed = session.subscriptions.iter().take(FILTERS_MAX);
    for subscription in listed {
        let filter = &subscription.filter;
        let text = filter.to_mqtt().unwrap_or_else(|| filter.as_str().to_owned());
        row.filters.push((format!("{text:.FILTER_CHARS_MAX$}"), subscription.qos));
    }
    row.pending = session.pending;
    row.pending_bytes = session.pending_bytes;
    row.dropped = session.dropped;
    row.has_will = session.has_will;
    row
}

/// Converts a log time to this broker's wall clock.
fn unix_ms(machine: &Machine, log_ms: Option<u64>) -> Option<u64> {
    let left_ms = log_ms?.saturating_sub(machine.now_ms());
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Some(left_ms.saturating_add(now.as_millis() as u64))
}

fn session_size(row: &SessionSummary) -> usize {
    let filters = row.filters.iter().map(|it| size_of_val(it) + it.0.len()).sum::<usize>();
    ROW_BYTES + row.client_id.len() + row.user.len() + filters
}

fn retained_size(row: &RetainedMessage) -> usize {
    ROW_BYTES + row.topic.len() + row.preview.len()
}
