//! Describes the replicas and leaderships that no broker can take, with possible fixes.

use bellwether_client::admin::{ClusterStatus, Drain, MoveKind, Stuck, StuckQueues};
use bellwether_client::{BrokerId, Client, QueryError, QueueName, VirtualHost};

use super::text::{brokers, counted, qualified_name, some_of};

/// Maximum number of queues named per problem. The rest are only counted.
const NAMED_MAX: usize = 5;

/// Queries the moves that are blocked now, or that would be under the drain in `suppose`.
pub async fn query(
    client: &Client,
    suppose: Option<(BrokerId, Drain)>,
) -> Result<Stuck, QueryError> {
    client.stuck(suppose, NAMED_MAX as u32).await
}

/// One line for each kind of blocked move. `supposed` is the broker whose drain is only being
/// simulated.
pub fn lines(stuck: &Stuck, status: &ClusterStatus, supposed: Option<BrokerId>) -> Vec<String> {
    let line = |one: &StuckQueues| {
        format!(
            "{}: {}.",
            describe_problem(one, &stuck.takers),
            remedy(one.what, stuck, status, supposed)
        )
    };
    stuck.queues.iter().map(line).collect()
}

fn describe_problem(one: &StuckQueues, takers: &[BrokerId]) -> String {
    let queues = format!(
        "{}{}",
        counted(one.queues.count, "queue", "queues"),
        named(&one.queues.first, one.queues.count)
    );
    let several = one.queues.count != 1;
    let (need, each) = if several { ("need", " each") } else { ("needs", "") };
    let (have, are) = if several { ("have", "are") } else { ("has", "is") };
    let copies = counted(u64::from(one.copies), "replica", "replicas");
    let may = match takers {
        [] => "no broker is eligible".to_owned(),
        [one] => format!("only broker {one} is eligible"),
        many => format!("only {} are eligible", brokers(many)),
    };
    match (one.what, one.missing) {
        (MoveKind::Copy, false) if takers.len() >= usize::from(one.copies) => format!(
            "{queues} {need} two racks, but {may}, so a replica has nowhere to go in a second rack"
        ),
        (MoveKind::Copy, false) => {
            format!("{queues} {need} {copies}{each}, but {may}, so a replica has nowhere to go")
        }
        (MoveKind::Copy, true) => {
            format!(
                "{queues} {need} {copies}{each}, but {may}, so missing replicas cannot be created"
            )
        }
        (MoveKind::Leadership, _) => format!(
            "{queues} {are} led by a drained broker and {have} no other replica on a broker that \
             may lead"
        ),
    }
}

/// Suggests ways to make more brokers eligible.
fn remedy(
    what: MoveKind,
    stuck: &Stuck,
    status: &ClusterStatus,
    supposed: Option<BrokerId>,
) -> String {
    let absent = status.absent.iter().filter(|one| one.drain.is_none()).map(|one| one.broker);
    let absent: Vec<BrokerId> = absent.collect();
    let mut ways = vec![match absent.as_slice() {
        [] => "start another broker".to_owned(),
        away => format!("start {} again, or another one", brokers(away)),
    }];
    let live = status.brokers.iter().map(|one| (one.address.broker, one.drain));
    let away = status.absent.iter().map(|one| (one.broker, one.drain));
    let mut drained: Vec<BrokerId> = live
        .chain(away)
        .filter(|(broker, drain)| undo_would_help(*drain, what) && Some(*broker) != supposed)
        .map(|(broker, _)| broker)
        .collect();
    drained.sort_unstable();
    ways.extend(drained.iter().map(|broker| {
        format!("cancel the drain of broker {broker} (`bellwether cluster drain {broker} --undo`)")
    }));
    if let Some(broker) = supposed.filter(|broker| !stuck.takers.contains(broker)) {
        ways.push(format!("leave broker {broker} as it is"));
    }
    ways.join(", or ")
}

/// Whether cancelling `drain` would make a broker eligible for `what`. A broker drained only of
/// leaderships already accepts replicas.
fn undo_would_help(drain: Option<Drain>, what: MoveKind) -> bool {
    match (drain, what) {
        (None, _) | (Some(Drain::Leaderships), MoveKind::Copy) => false,
        (Some(Drain::Copies), _) | (Some(Drain::Leaderships), MoveKind::Leadership) => true,
    }
}

fn named(first: &[(VirtualHost, QueueName)], count: u64) -> String {
    let names =
        first.iter().take(NAMED_MAX).map(|(host, name)| qualified_name(host, name.as_str()));
    some_of(&names.collect::<Vec<_>>(), count)
}
