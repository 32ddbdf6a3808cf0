//! Test support: the identities and registrations of brokers.

use bellwether_coordinator::records::{BrokerRecord, FEATURE_LEVEL, UnknownFields};
use bellwether_protocol::ids::{BrokerId, BrokerIncarnation, Incarnation, StoreId};
use uuid::Uuid;

pub fn incarnation_of(broker: u32) -> BrokerIncarnation {
    BrokerIncarnation { broker: BrokerId(broker), incarnation: Incarnation(u64::from(broker) << 8) }
}

pub fn record(incarnation: BrokerIncarnation) -> BrokerRecord {
    BrokerRecord {
        incarnation,
        store: StoreId(Uuid::from_u128(u128::from(incarnation.broker.0))),
        client_address: format!("127.0.0.1:{}", 5000 + incarnation.broker.0),
        peer_address: format!("127.0.0.1:{}", 6000 + incarnation.broker.0),
        host: "here".to_owned(),
        version: "test".to_owned(),
        rack: None,
        peer_tls: false,
        disk_stalls: false,
        disk_full: false,
        slow: None,
        clock_skew_ms: None,
        clock_disputed: false,
        has_rack_floor: false,
        open_ports: Vec::new(),
        stream_addresses: Default::default(),
        import_problems: Vec::new(),
        unusable_replicas: Default::default(),
        feature_level: FEATURE_LEVEL,
        unknown: UnknownFields::new(),
    }
}
