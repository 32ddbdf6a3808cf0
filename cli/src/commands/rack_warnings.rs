//! Warnings for planned changes after which queues would not survive the loss of a rack.

use std::collections::BTreeMap;

use bellwether_client::admin::{ClusterStatus, Placement};
use bellwether_client::{BrokerId, Client, QueueName};
use bellwether_management::operations::conditions::Conditions;

use crate::outcome::Failure;

/// Refuses to lift `min-racks` while that would split the queues between two running sites.
pub async fn check_lift(client: &Client) -> Result<(), Failure> {
    match Conditions::query(client, None, 0).await?.failed_link_line() {
        Some(why) => Err(Failure::NotDone(format!(
            "min-racks is unchanged. {why} To lift it anyway, add --force"
        ))),
        None => Ok(()),
    }
}

/// Warns if the loss of one rack would leave a queue with fewer than `min-isr` replicas.
pub async fn before_move(
    client: &Client,
    queue: &QueueName,
    placement: &Placement,
) -> Result<(), Failure> {
    if placement.brokers.len() < usize::from(placement.replicas) {
        return Ok(());
    }
    let conditions = Conditions::query(client, Some(queue.as_str()), 0).await?;
    let racks = count_per_rack(placement.brokers.iter().map(|broker| conditions.rack(*broker)));
    let spare = usize::from(placement.replicas.saturating_sub(placement.min_isr));
    if let Some((rack, _)) = racks.into_iter().find(|(_, replicas)| *replicas > spare) {
        eprintln!("warning: with these replicas, the queue would stop if rack {rack} were lost");
    }
    Ok(())
}

/// Warns if the brokers that may hold replicas form a weaker layout without `leaving`.
pub async fn before_drain(
    client: &Client,
    status: &ClusterStatus,
    leaving: BrokerId,
) -> Result<(), Failure> {
    let conditions = Conditions::query(client, None, 0).await?;
    let Some(rack) = conditions.rack(leaving) else { return Ok(()) };
    let undrained = status.brokers.iter().filter(|one| one.drain.is_none());
    let staying = undrained.map(|one| one.address.broker).filter(|broker| *broker != leaving);
    if weakens_layout(rack, &count_per_rack(staying.map(|broker| conditions.rack(broker)))) {
        eprintln!(
            "warning: without broker {leaving}, queues may not survive the loss of a rack; add a \
             broker to rack {rack} or to a new one"
        );
    }
    Ok(())
}

/// Three racks need a broker each, and two racks need two each.
fn weakens_layout(rack: &str, staying: &BTreeMap<&str, usize>) -> bool {
    match staying.get(rack) {
        None => staying.len() < 3,
        Some(brokers) => staying.len() == 2 && *brokers < 2,
    }
}

fn count_per_rack<'a>(racks: impl Iterator<Item = Option<&'a str>>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for rack in racks.flatten() {
        *counts.entry(rack).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_weakens_the_layout_only_below_a_supported_one() {
        for (rack, staying, is_weaker) in [
            ("c", "a a b", true),
            ("a", "a b c", false),
            ("d", "a b c", false),
            ("b", "a a b", true),
            ("b", "a a b b", false),
        ] {
            let counts = count_per_rack(staying.split(' ').map(Some));
            assert_eq!(weakens_layout(rack, &counts), is_weaker, "{rack} leaves {staying}");
        }
    }
}
