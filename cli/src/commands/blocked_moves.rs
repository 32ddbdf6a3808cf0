//! Blocked moves: describes replicas and leaderships that no broker can take, with the affected
//! queues and possible fixes. Shown before a drain and while waiting for one.

use std::time::{Duration, Instant};

use bellwether_client::admin::{ClusterStatus, Drain, MoveKind, Stuck};
use bellwether_client::{BrokerId, Client, QueueName};
use bellwether_management::operations::balance;
pub use bellwether_management::operations::blocked_moves::{lines, query};
use bellwether_protocol::names::VirtualHost;
use bellwether_shard::names::shell_quote::{flag_for_shell, quote_for_shell};
use indicatif::ProgressBar;

use super::table::print_notice;
use crate::outcome::Failure;
use crate::suggestions;

/// How often a waiting command looks for blocked moves. The controller finds a lack of disk space
/// only after a drain has begun.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How often the report is repeated while a command waits.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);

/// The moves that block a drain. Excludes replicas that are missing regardless of the drain, which
/// `cluster status` reports.
pub async fn of_drain(client: &Client, suppose: (BrokerId, Drain)) -> Result<Stuck, Failure> {
    let mut stuck = query(client, Some(suppose)).await?;
    retain_for_drain(&mut stuck, suppose.1);
    Ok(stuck)
}

fn retain_for_drain(stuck: &mut Stuck, drain: Drain) {
    stuck.queues.retain(|one| match one.what {
        MoveKind::Leadership => true,
        MoveKind::Copy => drain == Drain::Copies && !one.missing,
    });
}

/// One line for each blocked move of `queue`. The broker caps its list, so with thousands of
/// blocked queues this one may be omitted.
pub async fn of_queue(client: &Client, queue: &QueueName) -> Result<Vec<String>, Failure> {
    let mut stuck = client.stuck(None, u32::MAX).await?;
    retain_for_queue(&mut stuck, client.virtual_host(), queue);
    if stuck.queues.is_empty() {
        return Ok(Vec::new());
    }
    Ok(lines(&stuck, &client.cluster_status().await?, None))
}

/// Keeps only the entries for `queue`.
fn retain_for_queue(stuck: &mut Stuck, host: &VirtualHost, queue: &QueueName) {
    for one in &mut stuck.queues {
        one.queues.first.retain(|(at, name)| at == host && name == queue);
        one.queues.count = one.queues.first.len() as u64;
    }
    stuck.queues.retain(|one| one.queues.count > 0);
}

/// The shell arguments that identify a queue, with `--vhost` unless the command runs in the
/// default virtual host without it.
pub fn in_command(host: &VirtualHost, queue: &str) -> String {
    match host.as_str() {
        "/" if !suggestions::adds_vhost() => quote_for_shell(queue),
        host => format!("{} {}", flag_for_shell("vhost", host), quote_for_shell(queue)),
    }
}

/// Reports blocked moves while a command waits: once they appear, then every `REPEAT_INTERVAL`.
pub struct BlockedReporter {
    suppose: Option<(BrokerId, Drain)>,
    next: Instant,
    /// Whether the last query found a blocked move.
    is_stuck: bool,
}

impl BlockedReporter {
    /// `suppose` is the drain that this command just requested, which the responding broker may not
    /// have seen yet.
    pub fn new(suppose: Option<(BrokerId, Drain)>) -> BlockedReporter {
        BlockedReporter { suppose, next: Instant::now(), is_stuck: false }
    }

    /// Prints the blocked moves if a report is due. `left` describes the remaining work. Returns
    /// whether any move is known to be blocked.
    pub async fn report(
        &mut self,
        client: &Client,
        status: &ClusterStatus,
        left: &str,
        bar: &ProgressBar,
    ) -> Result<bool, Failure> {
        if Instant::now() < self.next {
            return Ok(self.is_stuck);
        }
        let stuck = match self.suppose {
            Some(suppose) => of_drain(client, suppose).await?,
            None => query(client, None).await?,
        };
        let mut lines = lines(&stuck, status, None);
        // Leaderships need no disk space. If no controller answers, the next check asks again.
        let moves_replicas = !matches!(self.suppose, Some((_, Drain::Leaderships)));
        if moves_replicas && let Ok(report) = balance::query(client).await {
            lines.extend(report.obstacles);
        }
        self.is_stuck = !lines.is_empty();
        self.next = Instant::now() + if self.is_stuck { REPEAT_INTERVAL } else { CHECK_INTERVAL };
        if self.is_stuck {
            bar.suspend(|| {
                eprintln!("Waiting for {left} to be moved; some moves are currently blocked:");
                lines.iter().for_each(|line| print_notice(&format!("  - {line}")));
            });
        }
        Ok(self.is_stuck)
    }
}

#[cfg(test)]
mod tests {
    use bellwether_client::admin::{
        AbsentBroker, AffectedQueues, BrokerAddress, BrokerStatus, StuckQueues,
    };
    use bellwether_protocol::ids::ClusterId;

    use super::*;

    fn status(drained: &[u32], offline: &[u32]) -> ClusterStatus {
        let drain = |id: &u32| drained.contains(id).then_some(Drain::Copies);
        let broker = |id: u32| BrokerStatus {
            address: BrokerAddress { broker: BrokerId(id), address: format!("h:{id}") },
            incarnation: String::new(),
            version: String::new(),
            leads: 0,
            copies: 0,
            drain: drain(&id),
        };
        let live = (1..=3).filter(|id| !offline.contains(id)).map(broker).collect();
        let gone = |id: &u32| AbsentBroker { broker: BrokerId(*id), copies: 4, drain: drain(id) };
        ClusterStatus {
            cluster: ClusterId(uuid::Uuid::from_u128(1)),
            brokers: live,
            coordinator_connected: true,
            session_timeout_ms: 6000,
            queues: 9,
            queues_without_leader: 0,
            queues_under_replicated: 0,
            absent: offline.iter().map(gone).collect(),
            controller: None,
            tombstones: Vec::new(),
        }
    }

    fn stuck(what: MoveKind, missing: bool, count: u64, takers: &[u32]) -> Stuck {
        let first = vec![(VirtualHost::default(), QueueName::new("orders").unwrap())];
        let queues =
            StuckQueues { what, missing, copies: 3, queues: AffectedQueues { count, first } };
        Stuck { takers: takers.iter().copied().map(BrokerId).collect(), queues: vec![queues] }
    }

    #[test]
    fn a_blocked_drain_names_the_queues_the_cause_and_the_remedy() {
        let twelve = stuck(MoveKind::Copy, false, 12, &[1, 2]);
        assert_eq!(
            lines(&twelve, &status(&[], &[]), Some(BrokerId(3))),
            ["12 queues (orders, …) need 3 replicas each, but only brokers 1 and 2 are \
                 eligible, so a replica has nowhere to go: start another broker, or leave broker \
                 3 as it is."]
        );
        assert_eq!(
            lines(&twelve, &status(&[3], &[]), None),
            ["12 queues (orders, …) need 3 replicas each, but only brokers 1 and 2 are \
                 eligible, so a replica has nowhere to go: start another broker, or cancel the \
                 drain of broker 3 (`bellwether cluster drain 3 --undo`)."]
        );
    }

    /// A leadership drain must not report replicas that were already missing, or advise cancelling
    /// unrelated drains.
    #[test]
    fn a_drain_reports_only_its_own_blocked_moves_and_relevant_advice() {
        let mut all = stuck(MoveKind::Copy, true, 12, &[1]);
        all.queues.extend(stuck(MoveKind::Copy, false, 2, &[1]).queues);
        all.queues.extend(stuck(MoveKind::Leadership, false, 3, &[1]).queues);
        let mut copies = all.clone();
        retain_for_drain(&mut copies, Drain::Copies);
        let counts: Vec<u64> = copies.queues.iter().map(|one| one.queues.count).collect();
        assert_eq!(counts, [2, 3]);
        retain_for_drain(&mut all, Drain::Leaderships);
        assert_eq!(all.queues.len(), 1);

        let mut status = status(&[3], &[]);
        status.brokers[2].drain = Some(Drain::Leaderships);
        let output = lines(&copies, &status, None);
        assert!(
            !output[0].contains("--undo") && output[1].contains("drain 3 --undo"),
            "{output:?}"
        );
    }

    /// The same name in another virtual host is another queue.
    #[test]
    fn a_report_for_one_queue_omits_other_queues() {
        let orders = QueueName::new("orders").unwrap();
        let mut some = stuck(MoveKind::Copy, false, 12, &[1, 2]);
        some.queues.extend(stuck(MoveKind::Leadership, false, 1, &[]).queues);
        some.queues[1].queues.first[0].0 = VirtualHost::new("shop").unwrap();
        retain_for_queue(&mut some, &VirtualHost::default(), &orders);
        let output = lines(&some, &status(&[], &[]), None);
        assert_eq!(
            output,
            ["1 queue (orders) needs 3 replicas, but only brokers 1 and 2 are eligible, so a \
                 replica has nowhere to go: start another broker."]
        );
        retain_for_queue(&mut some, &VirtualHost::default(), &QueueName::new("others").unwrap());
        assert!(some.queues.is_empty());
    }

    #[test]
    fn the_advice_for_an_offline_broker_is_to_restart_it() {
        let one = stuck(MoveKind::Copy, true, 1, &[1]);
        let output = lines(&one, &status(&[], &[2]), None);
        assert_eq!(
            output,
            ["1 queue (orders) needs 3 replicas, but only broker 1 is eligible, so missing \
                 replicas cannot be created: start broker 2 again, or another one."]
        );
    }

    #[test]
    fn blocked_leaderships_are_reported_and_an_empty_report_has_no_lines() {
        let output = lines(&stuck(MoveKind::Leadership, false, 2, &[]), &status(&[1], &[]), None);
        assert!(output[0].contains("2 queues (orders, …) are led by a drained broker"));
        assert!(output[0].contains("drain 1 --undo"), "{output:?}");
        assert!(lines(&Stuck::default(), &status(&[1], &[]), None).is_empty());
    }

    #[test]
    fn a_suggested_command_names_a_non_default_virtual_host() {
        assert_eq!(in_command(&VirtualHost::default(), "two words"), "'two words'");
        let host = VirtualHost::new("eu west").unwrap();
        assert_eq!(in_command(&host, "orders"), "--vhost 'eu west' orders");
    }
}
