//! Degraded brokers (G18) and racks: fetches what the brokers have registered, and words it for
//! `cluster status`, `queue explain` and the HTTP API.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bellwether_client::admin::AffectedQueues;
use bellwether_client::stats::{BrokerCondition, BrokerConditions};
use bellwether_client::{BrokerId, Client, QueryError};
use serde_json::{Value, json};

use super::text::{brokers, size, vhost_flag};

/// What the cluster does about a slow broker.
const SLOW_EFFECT: &str = "On purpose, it hands over its leaderships and its replicas \
    leave the ISRs where min-isr allows, so that confirms do not wait for it. It keeps \
    replicating, and rejoins once it has been fast throughout its probation. Check its disk, CPU \
    and network.";

/// What to do about queues that the rack floor has paused.
const RACK_FLOOR_ADVICE: &str = "Start a broker of another rack. To go on with one rack, run \
    `bellwether cluster config set min-racks 1`.";

const FREE_SPACE_TIMEOUT: Duration = Duration::from_secs(3);

/// The racks and degradations of the live brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    pub registered: BrokerConditions,
    /// Free bytes, which are fetched only while a disk is full.
    pub disk_free: BTreeMap<BrokerId, u64>,
}

impl Conditions {
    /// Asks any broker about `queue` or all queues.
    pub async fn query(
        client: &Client,
        queue: Option<&str>,
        limit: u32,
    ) -> Result<Conditions, QueryError> {
        let registered = client.broker_conditions(queue, limit).await?;
        let any_is_full = registered.brokers.iter().any(|(_, one)| one.disk_full);
        let disk_free = if any_is_full { free_space(client).await } else { BTreeMap::new() };
        Ok(Conditions { registered, disk_free })
    }

    pub fn rack(&self, broker: BrokerId) -> Option<&str> {
        self.registered.of(broker)?.rack.as_deref()
    }

    pub fn has_racks(&self) -> bool {
        self.registered.brokers.iter().any(|(_, one)| one.rack.is_some())
    }

    /// The brokers whose condition satisfies `holds`.
    pub fn brokers_where(&self, holds: impl Fn(&BrokerCondition) -> bool) -> Vec<BrokerId> {
        self.registered.brokers.iter().filter(|(_, one)| holds(one)).map(|(id, _)| *id).collect()
    }

    /// Formats a rack as "rack east (brokers 1 and 2)".
    pub fn describe_rack(&self, rack: &str) -> String {
        let members = self.brokers_where(|one| one.rack.as_deref() == Some(rack));
        format!("rack {rack} ({})", brokers(&members))
    }

    pub fn degradations(&self, broker: BrokerId) -> Vec<Degradation> {
        let free = self.disk_free.get(&broker).copied();
        self.registered.of(broker).map(|one| Degradation::all(one, free)).unwrap_or_default()
    }

    /// Names the paused queues. A pause is intended, so it does not make the cluster unhealthy.
    pub fn paused_line(&self) -> Option<String> {
        let paused = &self.registered.paused;
        (paused.count > 0).then(|| {
            format!(
                "Paused queues: {}. They deliver nothing until `bellwether queue resume`.",
                counted_names(paused)
            )
        })
    }

    pub fn rack_floor_advice(&self) -> String {
        self.failed_link_line().unwrap_or_else(|| RACK_FLOOR_ADVICE.to_owned())
    }

    /// The racks of the live brokers.
    pub fn racks(&self) -> BTreeSet<&str> {
        self.registered.brokers.iter().filter_map(|(_, one)| one.rack.as_deref()).collect()
    }

    /// Says whether every queue would survive the loss of any one rack, if there are racks.
    pub fn rack_survival_line(&self) -> Option<String> {
        let floor = match self.registered.racks.min_racks {
            _ if !self.has_racks() => return None,
            0 => return None,
            1 => "min-racks is 1, so a confirm may come from one rack",
            _ => "min-racks is 2, so a confirm means two racks",
        };
        let exposed = &self.registered.racks.exposed_to_rack_loss;
        let racks = self.racks().len();
        let survival = match exposed.count {
            0 if racks == 1 => "No queue would survive the loss of that rack".to_owned(),
            0 => "Every queue would survive the loss of any one rack".to_owned(),
            _ => format!(
                "Queues that would not survive the loss of one rack: {}",
                counted_names(exposed)
            ),
        };
        Some(format!("Racks: {racks} live; {floor}. {survival}."))
    }

    /// Whether stopping `broker` would leave the live ones among `in_sync` in too few racks.
    pub fn is_needed_for_min_racks(&self, broker: BrokerId, in_sync: &[BrokerId]) -> bool {
        let others = in_sync.iter().filter(|other| **other != broker);
        let racks: BTreeSet<&str> = others.filter_map(|other| self.rack(*other)).collect();
        self.registered.racks.min_racks > 1 && racks.len() < 2
    }

    /// A warning for each built-in exchange that is stored with another type.
    pub fn retyped_exchange_lines(&self) -> impl Iterator<Item = String> {
        self.registered.retyped_exchanges.iter().map(|(host, name)| {
            format!(
                "The built-in exchange {name} in virtual host {host} was declared with another \
                 type or flags, so messages may reach the wrong queues or none. To restore it, run \
                 `bellwether exchange delete {name}{}`, and create its bindings again.",
                vhost_flag(host)
            )
        })
    }

    /// Reminds of the last step of an upgrade. Waiting with it is intended, and no issue.
    pub fn finalize_line(&self) -> Option<&'static str> {
        self.registered.awaits_finalizing.then_some(
            "The upgrade is not finalized, so a downgrade is still possible and the new features \
             are off. To finish it, run `bellwether cluster finalize-upgrade`.",
        )
    }

    /// A warning for each part of a definitions file that was not imported.
    pub fn import_problem_lines(&self) -> impl Iterator<Item = String> {
        self.registered.import_problems.iter().map(|(problem, reporters)| {
            format!(
                "The definitions file of {} was not fully imported at the start: {problem}. The \
                 next start tries again.",
                brokers(reporters)
            )
        })
    }

    /// Adds the fields of [`with_condition`] to the JSON object of a broker or its replica.
    pub fn annotate(&self, broker: BrokerId, object: Value) -> Value {
        let condition = self.registered.of(broker).cloned().unwrap_or_default();
        with_condition(object, &condition, self.disk_free.get(&broker).copied())
    }
}

/// One way in which a broker is degraded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Degradation {
    DiskStalled,
    DiskFull { free: Option<u64> },
    Slow { evidence: String },
    ClockSkewed { ms: i64 },
    ClockDisputed,
}

impl Degradation {
    /// Everything that is wrong in `condition`, most severe first.
    pub fn all(condition: &BrokerCondition, free: Option<u64>) -> Vec<Degradation> {
        let each = [
            condition.disk_stalled.then_some(Degradation::DiskStalled),
            condition.disk_full.then_some(Degradation::DiskFull { free }),
            condition.slow.clone().map(|evidence| Degradation::Slow { evidence }),
            condition.clock_skew_ms.map(|ms| Degradation::ClockSkewed { ms }),
            condition.clock_disputed.then_some(Degradation::ClockDisputed),
        ];
        each.into_iter().flatten().collect()
    }

    /// The name in tables and in JSON.
    pub fn kind(&self) -> &'static str {
        match self {
            Degradation::DiskStalled => "disk stalled",
            Degradation::DiskFull { .. } => "disk full",
            Degradation::Slow { .. } => "slow",
            Degradation::ClockSkewed { .. } => "clock skewed",
            Degradation::ClockDisputed => "clock disputed",
        }
    }

    /// The finding with its evidence, as the words that follow "Broker 3".
    pub fn finding(&self) -> String {
        match self {
            Degradation::DiskStalled => {
                "has a stalled disk: writes or syncs are hanging, or were a moment ago".to_owned()
            }
            Degradation::DiskFull { free } => {
                let free = free.map(|free| format!(" ({} free)", size(free))).unwrap_or_default();
                format!("has a disk that is nearly full{free}")
            }
            Degradation::Slow { evidence } => format!("is slow: {evidence}"),
            Degradation::ClockSkewed { ms } => {
                let side = if *ms < 0 { "behind" } else { "ahead of" };
                format!("has a clock that is {} {side} the cluster's time", span(ms.unsigned_abs()))
            }
            Degradation::ClockDisputed => {
                "finds no majority of brokers whose clocks agree".to_owned()
            }
        }
    }

    /// The finding, followed by its effect and what to do about it.
    pub fn with_effect(&self) -> String {
        let finding = self.finding();
        match self {
            Degradation::DiskStalled => format!(
                "{finding}. It gives up leadership wherever another broker can lead, and its \
                 replicas do not count as in sync; check the disk."
            ),
            Degradation::DiskFull { .. } => {
                format!("{finding}: it refuses publishes, to queues of class vital last.")
            }
            Degradation::Slow { .. } => format!("{finding}. {SLOW_EFFECT}"),
            Degradation::ClockSkewed { .. } => format!(
                "{finding}. Expiry, retention and delays do not follow that clock. Check the time \
                 synchronization (NTP) on its host."
            ),
            Degradation::ClockDisputed => format!(
                "{finding}. Expiry, retention and delays may run late, but not early. Check the \
                 time synchronization (NTP) on every host."
            ),
        }
    }
}

/// Adds `rack` and `degraded` to the JSON object of a broker or its replica.
pub fn with_condition(mut object: Value, condition: &BrokerCondition, free: Option<u64>) -> Value {
    let degraded = Degradation::all(condition, free).into_iter().map(|one| {
        let evidence = format!("The broker {}.", one.finding());
        let mut shown = json!({ "kind": one.kind(), "evidence": evidence });
        match one {
            Degradation::DiskFull { free } => shown["disk_free"] = free.into(),
            Degradation::ClockSkewed { ms } => shown["clock_skew_ms"] = ms.into(),
            Degradation::DiskStalled | Degradation::Slow { .. } | Degradation::ClockDisputed => {}
        }
        shown
    });
    object["rack"] = condition.rack.clone().into();
    object["degraded"] = degraded.collect();
    object
}

/// Formats queues as "3 (orders, jobs in shop, and others)".
fn counted_names(queues: &AffectedQueues) -> String {
    let names = queues.first.iter().map(|(host, name)| match host.as_str() {
        "/" => name.to_string(),
        host => format!("{name} in {host}"),
    });
    let more = if queues.count > queues.first.len() as u64 { ", and others" } else { "" };
    format!("{} ({}{more})", queues.count, Vec::from_iter(names).join(", "))
}

/// A full disk is reported even if its free space is unknown, as it is when the broker does not
/// answer or the user lacks the monitoring tag.
async fn free_space(client: &Client) -> BTreeMap<BrokerId, u64> {
    let Ok(Ok(overview)) = tokio::time::timeout(FREE_SPACE_TIMEOUT, client.overview(None)).await
    else {
        return BTreeMap::new();
    };
    // The statistics are up to a second old, and may be from before the disk filled.
    let answered = overview.brokers.into_iter().filter_map(|one| Some((one.id, one.facts?)));
    answered
        .filter(|(_, facts)| facts.disk_alarm)
        .map(|(id, facts)| (id, facts.disk_free))
        .collect()
}

/// Formats a duration, rounded to the largest unit of which it has at least two.
fn span(ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "s")];
    let (unit, name) = units.into_iter().find(|(unit, _)| ms >= 2 * unit).unwrap_or((1, "ms"));
    format!("{} {name}", (ms + unit / 2) / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skew_is_rounded_and_has_a_direction() {
        for (ms, expected) in [
            (2_591_999_990, "30 days ahead of"),
            (-90_000, "90 s behind"),
            (1_500, "1500 ms ahead of"),
            (i64::MIN, "106751991167 days behind"),
        ] {
            let finding = Degradation::ClockSkewed { ms }.finding();
            assert_eq!(finding, format!("has a clock that is {expected} the cluster's time"));
        }
    }

    #[test]
    fn json_gives_the_figures_beside_the_evidence() {
        let mut condition = BrokerCondition::default();
        let healthy = with_condition(json!({ "id": 1 }), &condition, Some(9));
        assert_eq!(healthy, json!({ "id": 1, "rack": null, "degraded": [] }));
        (condition.disk_full, condition.clock_skew_ms) = (true, Some(-5_000));
        let degraded = &with_condition(json!({}), &condition, Some(2_048))["degraded"];
        let evidence = "The broker has a disk that is nearly full (2.0KiB free).";
        let full = json!({ "kind": "disk full", "evidence": evidence, "disk_free": 2_048 });
        assert_eq!((&degraded[0], &degraded[1]["clock_skew_ms"]), (&full, &json!(-5_000)));
    }
}
