//! Stall notices: explain on standard error why a command is waiting, so that it does not appear to
//! hang.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bellwether_client::{Producer, QueueName};
use bellwether_shard::names::shell_quote::quote_for_shell;
use indicatif::ProgressBar;

use super::table::{counted, print_notice};

/// How often the counters are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the first notice. With typical timeouts, this is longer than the failover of a hung
/// broker.
pub const FIRST_NOTICE_AFTER: Duration = Duration::from_secs(5);
/// Interval between later notices.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Counts of messages sent and of messages with a known outcome.
#[derive(Debug, Default)]
pub struct PublishCounters {
    sent: AtomicU64,
    resolved: AtomicU64,
}

impl PublishCounters {
    /// Counts a sent message.
    pub fn sent(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a message whose outcome is now known.
    pub fn resolved(&self) {
        self.resolved.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of sent messages without an outcome.
    pub fn open(&self) -> u64 {
        let resolved = self.resolved.load(Ordering::Relaxed);
        self.sent.load(Ordering::Relaxed).saturating_sub(resolved)
    }
}

/// Prints the cause whenever confirms stall. Runs until the future is dropped.
pub async fn report_stalls(
    producer: &Producer,
    seen: &PublishCounters,
    bar: &ProgressBar,
) -> Infallible {
    let mut waiting = NoticeTimer::since(Instant::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let resolved = seen.resolved.load(Ordering::Relaxed);
        if waiting.is_due(Instant::now(), resolved, seen.open())
            && let Some(why) = producer.stall_reason()
        {
            let open = counted(seen.open(), "message is waiting", "messages are waiting");
            bar.suspend(|| eprintln!("Stalled: {open} for a confirm; {why}."));
        }
    }
}

/// Awaits a response from a queue's leader, and prints one notice if it takes longer than
/// `FIRST_NOTICE_AFTER`.
pub async fn for_the_queue<T>(queue: &QueueName, answer: impl Future<Output = T>) -> T {
    let mut answer = pin!(answer);
    if let Ok(answer) = tokio::time::timeout(FIRST_NOTICE_AFTER, answer.as_mut()).await {
        return answer;
    }
    let advice = explain_advice(queue);
    print_notice(&format!("Waiting: queue {queue} is not available yet; {advice}."));
    answer.await
}

/// Suggests the command that diagnoses `queue`.
pub fn explain_advice(queue: &QueueName) -> String {
    format!("run `bellwether queue explain {}` for the reason", quote_for_shell(queue.as_str()))
}

/// Decides when the next notice is due.
struct NoticeTimer {
    resolved: u64,
    next: Instant,
}

impl NoticeTimer {
    fn since(now: Instant) -> NoticeTimer {
        NoticeTimer { resolved: 0, next: now + FIRST_NOTICE_AFTER }
    }

    fn is_due(&mut self, now: Instant, resolved: u64, open: u64) -> bool {
        if open == 0 || resolved != self.resolved {
            self.resolved = resolved;
            self.next = now + FIRST_NOTICE_AFTER;
        }
        let due = now >= self.next;
        if due {
            self.next = now + REPEAT_INTERVAL;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_is_due_after_5_seconds_and_then_every_30_until_there_is_progress() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut waiting = NoticeTimer::since(begin);
        let notices: Vec<u64> = (1..=70).filter(|now| waiting.is_due(at(*now), 0, 9)).collect();
        assert_eq!(notices, [5, 35, 65]);
        assert!(!waiting.is_due(at(71), 1, 8), "progress resets the timer");
        assert!(!waiting.is_due(at(75), 1, 8) && waiting.is_due(at(76), 1, 8));
        assert!(!waiting.is_due(at(200), 1, 0), "nothing is outstanding");
    }
}
