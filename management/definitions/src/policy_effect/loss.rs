//! The estimate of what a change destroys. It compares each queue's limits before and after, so
//! the change may come from policies, operator policies, an import or the queue's own declaration.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::SystemTime;

use bellwether_client::stats::{QueueActivity, QueueStats};
use bellwether_client::{Binding, Client, ExchangeOptions, QueryError, VirtualHost};
use futures::future::join_all;
use serde_json::{Value, json};

use super::DropLimits;
use super::drops::{DeadLetterRoute, share};
use super::routes::Routes;
use crate::steps::CONCURRENCY;
use crate::wording::{counted, listed};

/// The most queues whose leaders are asked one by one. The others have the figures of the listing,
/// which are up to a second old.
const FRESH_READS_MAX: usize = 1_000;

/// One queue's limits before and after a change.
pub struct QueueChange<'a> {
    pub queue: &'a QueueStats,
    pub before: DropLimits,
    pub after: DropLimits,
}

/// What the same change creates first, and dead letters can therefore reach.
#[derive(Default)]
pub struct Additions {
    pub(super) exchanges: BTreeMap<String, ExchangeOptions>,
    pub(super) queues: BTreeMap<String, DropLimits>,
    pub(super) bindings: Vec<Binding>,
}

/// What a change would drop and destroy. All counts are estimates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The messages that leave their queues at once, including dead letters.
    pub dropped_messages: u64,
    /// Those that no queue is known to keep, and the messages of the deleted queues.
    pub destroyed_messages: u64,
    /// The queues with messages that expire unless they are used.
    pub deleted_queues: u64,
    /// Whether a limit tightens on a queue whose contents are unknown.
    pub is_unknown: bool,
    /// Sentences without a full stop.
    pub warnings: Vec<String>,
    /// The queues that lose something, each with the binary logarithm of how much. A preview is
    /// stale once this differs.
    pub(crate) outline: Vec<(String, Option<u32>)>,
}

/// The ready messages, or the pending dead letters, that leave one queue.
#[derive(Clone, Copy)]
struct Excess<'a> {
    change: &'a QueueChange<'a>,
    activity: QueueActivity,
    messages: u64,
}

/// What a queue would hold under its new limits, once the dead letters have arrived.
struct Fill<'a> {
    limits: &'a DropLimits,
    messages: u64,
    bytes: u64,
}

impl Loss {
    /// `changes` has every queue of the client's virtual host, because any may get dead letters.
    ///
    /// # Errors
    /// The cluster did not answer.
    pub async fn estimate(
        client: &Client,
        changes: &[QueueChange<'_>],
        additions: &Additions,
    ) -> Result<Loss, QueryError> {
        let tightened = Vec::from_iter(changes.iter().filter(|it| it.is_tightened()));
        let activities = fresh_activities(client, &tightened).await;
        let now_ms = now_ms();
        let mut loss = Loss::default();
        let (mut excesses, mut kept, mut unknown, mut expiring) = (vec![], vec![], vec![], vec![]);
        let mut pending = Vec::new();
        for (change, activity) in tightened.into_iter().zip(activities) {
            let (name, QueueChange { before, after, .. }) = (change.name(), change);
            let Some(activity) = activity else {
                unknown.push(format!("queue {name}"));
                loss.outline.push((name.to_owned(), None));
                continue;
            };
            let excess = if after.is_below(before) { after.excess(&activity, now_ms) } else { 0 };
            if excess > 0 {
                excesses.push(Excess { change, activity, messages: excess });
            }
            if after.releases_pending(before) && activity.dead_letters_waiting > 0 {
                pending.push(Excess { change, activity, messages: activity.dead_letters_waiting });
            }
            let of_kept = after.kept_excess(before, &activity);
            if of_kept > 0 {
                kept.push(format!("{of_kept} of queue {name}"));
                loss.dropped_messages += of_kept;
                loss.destroy(name, of_kept);
            }
            let held = activity.ready + activity.kept.unwrap_or_default().messages();
            if after.expires_before(before) && activity.consumers == 0 && held > 0 {
                expiring.push(format!("queue {name} with {}", messages(held)));
                loss.deleted_queues += 1;
                loss.destroy(name, held - excess - of_kept);
            }
        }
        let leaving = [excesses.as_slice(), pending.as_slice()].concat();
        let routes = match leaving.iter().any(|it| it.change.after.dead_letters.is_some()) {
            true => Routes::read(client, additions).await?,
            false => Routes::default(),
        };
        let fills = fills(changes, additions, &leaving, &routes);
        loss.add_excesses(excesses, &routes, &fills);
        loss.add_pending(&pending, &routes, &fills);
        loss.outline.sort_unstable();
        loss.is_unknown = !unknown.is_empty();
        loss.warn("this discards kept messages:", &kept);
        loss.warn("no leader has said how many messages this drops from", &unknown);
        loss.warn("unless they are used, the new expiry deletes", &expiring);
        Ok(loss)
    }

    /// Whether the change needs the operator's consent.
    #[must_use]
    pub fn is_destructive(&self) -> bool {
        self.destroyed_messages > 0 || self.deleted_queues > 0 || self.is_unknown
    }

    /// Adds the loss in one of several virtual hosts.
    pub fn add(&mut self, host: &VirtualHost, other: Loss) {
        self.dropped_messages += other.dropped_messages;
        self.destroyed_messages += other.destroyed_messages;
        self.deleted_queues += other.deleted_queues;
        self.is_unknown |= other.is_unknown;
        self.warnings.extend(other.warnings.iter().map(|it| format!("in vhost {host:?}, {it}")));
        self.outline.extend(other.outline);
    }

    /// The form of the commands' `--json` and of the HTTP API.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let known = |count: u64| (!self.is_unknown).then_some(count);
        json!({
            "destructive": self.is_destructive(),
            "dropped_messages": known(self.dropped_messages),
            "destroyed_messages": known(self.destroyed_messages),
            "deleted_queues": known(self.deleted_queues),
            "warnings": self.warnings,
        })
    }

    fn add_excesses(
        &mut self,
        mut excesses: Vec<Excess<'_>>,
        routes: &Routes,
        fills: &BTreeMap<&str, Fill<'_>>,
    ) {
        excesses.sort_by_key(|it| Reverse(it.messages));
        let total: u64 = excesses.iter().map(|it| it.messages).sum();
        let (mut destroying, mut sparing) = (Vec::new(), Vec::new());
        for Excess { change, activity, messages } in excesses {
            let (is_destroyed, how) = match &change.after.dead_letters {
                Some(route) => fate(route, routes, fills),
                None => (true, String::new()),
            };
            let mut text = format!("{messages} from queue {}{how}", change.name());
            if change.after.is_over_bytes(&activity) {
                text += &format!(" (up to {} if their sizes differ)", activity.ready);
            }
            if is_destroyed {
                self.destroy(change.name(), messages);
                destroying.push(text);
            } else {
                sparing.push(text);
            }
        }
        self.dropped_messages += total;
        let intro = format!("this drops about {} at once:", messages(total));
        self.warn(&intro, &[destroying, sparing].concat());
    }

    fn add_pending(
        &mut self,
        pending: &[Excess<'_>],
        routes: &Routes,
        fills: &BTreeMap<&str, Fill<'_>>,
    ) {
        let mut texts = Vec::new();
        for Excess { change, messages, .. } in pending {
            let Some(route) = &change.after.dead_letters else { continue };
            let (is_destroyed, how) = fate(route, routes, fills);
            if is_destroyed {
                self.dropped_messages += *messages;
                self.destroy(change.name(), *messages);
                texts.push(format!("up to {messages} from queue {}{how}", change.name()));
            }
        }
        self.warn("this releases pending dead letters:", &texts);
    }

    fn destroy(&mut self, queue: &str, messages: u64) {
        self.destroyed_messages += messages;
        self.outline.push((queue.to_owned(), messages.checked_ilog2()));
    }

    fn warn(&mut self, intro: &str, items: &[String]) {
        if !items.is_empty() {
            self.warnings.push(format!("{intro} {}", listed(items)));
        }
    }
}

impl QueueChange<'_> {
    pub(super) fn name(&self) -> &str {
        self.queue.summary.name.as_str()
    }

    fn is_tightened(&self) -> bool {
        let has_pending = self.queue.activity.is_some_and(|it| it.dead_letters_waiting > 0);
        self.after.is_tighter_than(&self.before)
            || (has_pending && self.after.releases_pending(&self.before))
    }
}

pub(super) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
}

/// The figures of each queue, so that the messages of the last second count too.
async fn fresh_activities(
    client: &Client,
    changes: &[&QueueChange<'_>],
) -> Vec<Option<QueueActivity>> {
    let (asked, others) = changes.split_at(changes.len().min(FRESH_READS_MAX));
    let mut activities = Vec::new();
    for batch in asked.chunks(CONCURRENCY) {
        let details = join_all(batch.iter().map(|it| client.queue_detail(it.name()))).await;
        activities.extend(details.into_iter().map(|detail| match detail {
            Ok(detail) => detail.stats.activity,
            Err(QueryError::NoSuchQueue { .. }) => Some(QueueActivity::default()),
            // The estimate then says that it is unknown.
            Err(_) => None,
        }));
    }
    activities.extend(others.iter().map(|it| it.queue.activity));
    activities
}

fn fills<'a>(
    changes: &'a [QueueChange<'_>],
    additions: &'a Additions,
    excesses: &[Excess<'_>],
    routes: &Routes,
) -> BTreeMap<&'a str, Fill<'a>> {
    let mut fills = BTreeMap::new();
    for (name, limits) in &additions.queues {
        fills.insert(name.as_str(), Fill { limits, messages: 0, bytes: 0 });
    }
    for change in changes {
        // A queue without figures has room only if it has no limit.
        let held = change.queue.activity.map(|it| (it.due(), it.bytes));
        let (messages, bytes) = held.unwrap_or((u64::MAX, u64::MAX));
        fills.insert(change.name(), Fill { limits: &change.after, messages, bytes });
    }
    for Excess { change, activity, messages } in excesses {
        let Some(route) = &change.after.dead_letters else { continue };
        let bytes = share(activity.bytes, *messages, activity.messages());
        for target in routes.targets(route).queues {
            if let Some(fill) = fills.get_mut(target.as_str()) {
                fill.messages = fill.messages.saturating_add(*messages);
                fill.bytes = fill.bytes.saturating_add(bytes);
            }
        }
    }
    fills
}

/// Whether dead letters on this route may be destroyed, and the words for what happens to them.
fn fate(
    route: &DeadLetterRoute,
    routes: &Routes,
    fills: &BTreeMap<&str, Fill<'_>>,
) -> (bool, String) {
    let targets = routes.targets(route);
    let existing = targets.queues.iter().filter_map(|name| fills.get_key_value(name.as_str()));
    let existing = Vec::from_iter(existing);
    let exchange = &route.exchange;
    if existing.is_empty() {
        let why = match routes.has_exchange(exchange) {
            true => format!("dead-letter exchange {exchange:?} routes them to no queue"),
            false => format!("there is no dead-letter exchange {exchange:?}"),
        };
        return match route.waits_for_route {
            true => (false, format!(" as dead letters (they stay pending, because {why})")),
            false => (true, format!(" (they are destroyed, because {why})")),
        };
    }
    let full = existing.iter().find(|(_, it)| !it.limits.has_room_for(it.messages, it.bytes));
    if let Some((name, _)) = full {
        return (
            true,
            format!(" as dead letters (queue {name} then overflows and drops messages)"),
        );
    }
    if !targets.is_certain && !route.waits_for_route {
        return (
            true,
            format!(" (destroyed unless they match a binding of exchange {exchange:?})"),
        );
    }
    (false, " as dead letters".to_owned())
}

fn messages(count: u64) -> String {
    counted(count, "message", "messages")
}
