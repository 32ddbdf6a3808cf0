//! Selects the links and directions that a network fault affects.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::network::{Direction, Lane, Station};

/// The far ends of the affected links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// All other brokers. The ensemble stays reachable.
    Brokers,
    /// One other broker, selected by its distance from this one in the list.
    OneBroker(usize),
    /// The ensemble. Other brokers stay reachable.
    Ensemble,
    /// Brokers and ensemble.
    All,
}

/// Links of one broker, in one direction or in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkSet {
    pub others: Others,
    /// `None` for both directions.
    pub direction: Option<Direction>,
}

impl LinkSet {
    /// The selection that the random number `draw` determines.
    #[must_use]
    pub fn drawn(draw: u64) -> LinkSet {
        let mut random = StdRng::seed_from_u64(draw);
        let others = match random.random_range(0..4) {
            0 => Others::Brokers,
            1 => Others::OneBroker(random.random_range(1..=8)),
            2 => Others::Ensemble,
            _ => Others::All,
        };
        let direction = match random.random_range(0..4) {
            0 => Some(Direction::Out),
            1 => Some(Direction::In),
            _ => None,
        };
        LinkSet { others, direction }
    }

    /// Like [`LinkSet::drawn`], but always the links to all other brokers.
    #[must_use]
    pub fn drawn_between_brokers(draw: u64) -> LinkSet {
        LinkSet { others: Others::Brokers, ..LinkSet::drawn(draw) }
    }

    /// The affected directions.
    pub fn directions(self) -> impl Iterator<Item = Direction> {
        [Direction::Out, Direction::In]
            .into_iter()
            .filter(move |direction| self.direction.is_none_or(|only| only == *direction))
    }

    /// Whether the link from `brokers[at]` to `other` is affected.
    #[must_use]
    pub fn hits(self, brokers: &[u32], at: usize, other: Station) -> bool {
        match (self.others, other) {
            (Others::All, _)
            | (Others::Brokers, Station::Broker(_))
            | (Others::Ensemble, Station::Server(_)) => true,
            (Others::OneBroker(further), Station::Broker(id)) => {
                // With one broker there is no other one.
                brokers.len() > 1
                    && id == brokers[(at + 1 + further % (brokers.len() - 1)) % brokers.len()]
            }
            (Others::Brokers | Others::OneBroker(_), Station::Server(_))
            | (Others::Ensemble, Station::Broker(_)) => false,
        }
    }
}

impl fmt::Display for LinkSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.direction {
            None => "from and to ",
            Some(Direction::Out) => "to ",
            Some(Direction::In) => "from ",
        })?;
        f.write_str(match self.others {
            Others::Brokers => "brokers",
            Others::OneBroker(_) => "one broker",
            Others::Ensemble => "ensemble",
            Others::All => "all",
        })
    }
}

/// Draws the delay and bandwidth of a slow link.
#[must_use]
pub fn slow_lane(draw: u64) -> Lane {
    let mut random = StdRng::seed_from_u64(!draw);
    // Delays span the lease and the lag limit. The lowest bandwidths cannot carry the load.
    let delay = Duration::from_millis(random.random_range(1..=700));
    let bytes_per_second = random.random_bool(0.5).then(|| 1 << random.random_range(16..=24));
    Lane { delay, bytes_per_second, ..Lane::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_broker_selection_reaches_every_peer_and_never_itself() {
        let brokers = [1, 2, 5];
        for at in 0..3 {
            let mut hit = Vec::new();
            for further in 1..=8 {
                let cut = LinkSet { others: Others::OneBroker(further), direction: None };
                let of_this: Vec<u32> = brokers
                    .into_iter()
                    .filter(|&id| cut.hits(&brokers, at, Station::Broker(id)))
                    .collect();
                assert_eq!(of_this.len(), 1);
                assert_ne!(of_this[0], brokers[at]);
                hit.extend(of_this);
            }
            hit.sort_unstable();
            hit.dedup();
            assert_eq!(hit.len(), 2);
        }
    }

    #[test]
    fn every_direction_and_every_part_is_drawn() {
        let cuts: Vec<String> = (0..200).map(|draw| LinkSet::drawn(draw).to_string()).collect();
        for word in ["to all", "from ensemble", "from and to brokers", "to one broker"] {
            assert!(cuts.iter().any(|cut| cut == word), "{word}");
        }
    }
}
