//! Racks: the failure domain of each broker, and whether a set of brokers spans two of them (G27).

use std::collections::BTreeMap;
use std::sync::Arc;

use bellwether_protocol::ids::BrokerId;

/// The rack that each broker last registered. Clones share the map, because every replica has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Racks(Arc<BTreeMap<BrokerId, String>>);

impl Racks {
    pub fn set(&mut self, broker: BrokerId, rack: Option<&str>) {
        if self.of(broker) == rack {
            return;
        }
        let racks = Arc::make_mut(&mut self.0);
        match rack {
            Some(rack) => racks.insert(broker, rack.to_owned()),
            None => racks.remove(&broker),
        };
    }

    #[must_use]
    pub fn of(&self, broker: BrokerId) -> Option<&str> {
        self.0.get(&broker).map(String::as_str)
    }

    /// Whether `brokers` are known to be in two racks. A broker whose rack is unknown could be in
    /// any, so it does not count.
    pub fn span_two(&self, brokers: impl IntoIterator<Item = BrokerId>) -> bool {
        let mut racks = brokers.into_iter().filter_map(|broker| self.of(broker));
        let first = racks.next();
        racks.any(|rack| Some(rack) != first)
    }
}

impl<'a> FromIterator<(BrokerId, Option<&'a str>)> for Racks {
    fn from_iter<I: IntoIterator<Item = (BrokerId, Option<&'a str>)>>(brokers: I) -> Racks {
        let mut racks = Racks::default();
        for (broker, rack) in brokers {
            racks.set(broker, rack);
        }
        racks
    }
}
