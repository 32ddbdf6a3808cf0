//! What the status says about the links between racks, their names and ZooKeeper's servers.

use bellwether_client::stats::RackLink;

use super::conditions::Conditions;

/// A link has become slow at this many times its best round trip, if it has also lost this time.
const SLOW_FACTOR: u32 = 3;
const SLOW_MARGIN_US: u32 = 10_000;

/// What to do about a failed link that pauses queues.
const FAILED_LINK_ADVICE: &str = "If that rack is down, wait until its brokers are no longer live. \
    Otherwise repair the link, or stop the brokers of one rack. Only then lift min-racks: while \
    both run, each would keep the queues that it leads.";

impl Conditions {
    /// Names a rack that is registered but unreachable, if that pauses queues.
    pub fn failed_link_line(&self) -> Option<String> {
        let racks = &self.registered.racks;
        let link = racks.links.iter().find(|link| !link.is_reachable)?;
        let pauses = racks.below_min_racks.count > 0;
        pauses.then(|| format!("{} {FAILED_LINK_ADVICE}", self.describe_failed(link)))
    }

    /// Warns of links that have failed or become slow, and of rack names that look alike.
    pub fn site_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for link in &self.registered.racks.links {
            if !link.is_reachable && self.failed_link_line().is_none() {
                warnings.push(self.describe_failed(link));
            }
            warnings.extend(describe_slow(link));
        }
        warnings.extend(similar_names_warning(self.racks()));
        warnings
    }

    pub fn round_trips_line(&self) -> Option<String> {
        let links = &self.registered.racks.links;
        let describe = |it: &RackLink| Some(format!("{} to {}", millis(it.round_trip_us?), it.to));
        let each: Vec<String> = links.iter().filter_map(describe).collect();
        let from = &links.first().filter(|_| !each.is_empty())?.from;
        Some(format!("Round trips from rack {from}: {}.", each.join(", ")))
    }

    pub fn zookeeper_line(&self) -> Option<String> {
        let servers = &self.registered.racks.coordinator_servers;
        let with_state = |state| {
            let found = servers.iter().filter(|(_, serves)| *serves == state);
            found.map(|(address, _)| address.as_str()).collect::<Vec<_>>()
        };
        let serving = with_state(Some(true)).len();
        let members = self.registered.racks.coordinator_members as usize;
        let mut parts = vec![match members.saturating_sub(servers.len()) {
            0 => format!("ZooKeeper: {serving} of {} servers serving", servers.len()),
            rest => format!("ZooKeeper: {members} members, {serving} serving, {rest} not checked"),
        }];
        for (state, name) in [(Some(false), "not serving"), (None, "unknown (no answer)")] {
            let addresses = with_state(state);
            if !addresses.is_empty() {
                parts.push(format!("{name}: {}", addresses.join(", ")));
            }
        }
        (!servers.is_empty()).then(|| parts.join("; "))
    }

    /// Warns while a server of the ensemble does not serve.
    pub fn zookeeper_warning(&self) -> Option<String> {
        let servers = self.registered.racks.coordinator_servers.iter();
        let missing = servers.filter(|(_, serves)| *serves != Some(true));
        let missing: Vec<&str> = missing.map(|(address, _)| address.as_str()).collect();
        (!missing.is_empty()).then(|| {
            format!(
                "ZooKeeper servers that do not serve or answer: {}. Without a majority of its \
                 servers, elections and declarations stop.",
                missing.join(", ")
            )
        })
    }

    fn describe_failed(&self, link: &RackLink) -> String {
        let other = self.describe_rack(&link.to);
        format!("Rack {} cannot reach {other}, which is still registered.", link.from)
    }
}

/// Warns of two rack names that differ only in case.
pub fn similar_names_warning<'a>(racks: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let racks = Vec::from_iter(racks);
    racks.iter().find_map(|one| {
        let is_similar =
            |other: &&&str| *other != one && other.to_lowercase() == one.to_lowercase();
        let other = racks.iter().find(is_similar)?;
        Some(format!(
            "The racks {one} and {other} count as two sites. If they are one, spell them alike."
        ))
    })
}

fn describe_slow(link: &RackLink) -> Option<String> {
    let (recent, best) = (link.round_trip_us?, link.best_round_trip_us?);
    let is_slow = recent / SLOW_FACTOR >= best && recent - best >= SLOW_MARGIN_US;
    is_slow.then(|| {
        format!(
            "The link from rack {} to rack {} has become slow: a round trip takes {}, and took {}. \
             Confirms wait for it.",
            link.from,
            link.to,
            millis(recent),
            millis(best)
        )
    })
}

fn millis(micros: u32) -> String {
    format!("{:.1} ms", f64::from(micros) / 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_slow_only_against_its_own_best_round_trip() {
        let is_slow = |(best, recent)| {
            let mut link = RackLink::new("east".into(), "west".into());
            (link.best_round_trip_us, link.round_trip_us) = (Some(best), Some(recent));
            describe_slow(&link).is_some()
        };
        let round_trips = [(100, 900), (60_000, 80_000), (2_000, 80_000)];
        assert_eq!(round_trips.map(is_slow), [false, false, true]);
    }

    #[test]
    fn names_that_differ_in_case_are_reported() {
        assert_eq!(similar_names_warning(["west", "east", "west"]), None);
        assert!(similar_names_warning(["West", "east", "west"]).unwrap().contains("West and west"));
    }
}
