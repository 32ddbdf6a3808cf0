//! Compatibility tests against metadata written by released versions, with fixtures for each
//! format. Every document must round-trip unchanged, even with unknown fields.

use serde_json::{Map, Value};

use super::*;
use crate::coordinator::Path;
use crate::paths::{self, PathKind};
use crate::users::{LoginRecord, UserRecord};

/// Parses a document and serializes it again.
fn round_trip(kind: &PathKind, document: &[u8]) -> Vec<u8> {
    macro_rules! again {
        ($record:ident) => {
            $record::parse(document).unwrap().to_bytes().to_vec()
        };
    }
    match kind {
        PathKind::Cluster => again!(ClusterRecord),
        PathKind::BrokerId(_) | PathKind::LiveBroker(_) => again!(BrokerRecord),
        PathKind::Drained(_) => again!(DrainRecord),
        PathKind::Store(_) => again!(StoreRecord),
        PathKind::Name(..) => again!(NameRecord),
        PathKind::Queue(_) => again!(QueueDefinition),
        PathKind::QueueState(_) => again!(QueueState),
        PathKind::Exchange(..) => again!(ExchangeRecord),
        PathKind::Bindings(..) => again!(BindingsRecord),
        PathKind::Deleted(_) => again!(TombstoneRecord),
        PathKind::Controller => again!(ControllerRecord),
        PathKind::Settings => again!(SettingsRecord),
        PathKind::Policies(_) => again!(PoliciesRecord),
        PathKind::Parameters(_) => again!(ParametersRecord),
        PathKind::VirtualHost(_) => again!(VirtualHostRecord),
        PathKind::VirtualHostDeletion(_) => document.to_vec(),
        PathKind::User(_) => again!(UserRecord),
        PathKind::Login => again!(LoginRecord),
    }
}

fn documents(fixture: &str) -> Vec<(PathKind, Value)> {
    let tree: Map<String, Value> = serde_json::from_str(fixture).unwrap();
    let document = |(path, document): (String, Value)| {
        let kind = paths::parse(&Path(path.clone()));
        (kind.unwrap_or_else(|| panic!("unknown path {path}")), document)
    };
    tree.into_iter().map(document).collect()
}

/// The first released format, and later additions that did not change the format number.
const FORMAT_1: [&str; 3] = [
    include_str!("../../fixtures/tree-format-1.json"),
    include_str!("../../fixtures/tree-format-1-stores.json"),
    include_str!("../../fixtures/tree-format-1-exchanges.json"),
];

#[test]
fn every_document_of_format_1_is_written_back_as_it_was() {
    let documents: Vec<_> = FORMAT_1.iter().flat_map(|fixture| documents(fixture)).collect();
    assert_eq!(documents.len(), 14 + 4 + 4);
    for (kind, document) in documents {
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}

/// AMQP declarations and ephemeral queues.
const FORMAT_8: &str = include_str!("../../fixtures/tree-format-8.json");

#[test]
fn every_document_of_format_8_is_written_back_as_it_was() {
    let documents = documents(FORMAT_8);
    assert_eq!(documents.len(), 6);
    for (kind, document) in documents {
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}

/// A marked default delivery limit, an inherited queue type, and an exchange that is bound to itself.
const FORMAT_9: &str = include_str!("../../fixtures/tree-format-9.json");

#[test]
fn format_9_documents_round_trip() {
    let documents = documents(FORMAT_9);
    assert_eq!(documents.len(), 4);
    for (place, document) in documents {
        let again = round_trip(&place, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{place:?}");
    }
}

#[test]
fn deduplicating_queue_of_format_13_keeps_its_mark() {
    let documents = documents(include_str!("../../fixtures/tree-format-13-deduplication.json"));
    let (_, document) = &documents[0];
    let queue = QueueDefinition::parse(document.to_string().as_bytes()).unwrap();
    assert!(queue.reads_deduplication);
    assert_eq!(&serde_json::from_slice::<Value>(&queue.to_bytes()).unwrap(), document);
}

/// A consistent-hash exchange.
const FORMAT_10: &str = include_str!("../../fixtures/tree-format-10.json");

#[test]
fn format_10_documents_round_trip() {
    let documents = documents(FORMAT_10);
    assert_eq!(documents.len(), 2);
    for (place, document) in documents {
        let again = round_trip(&place, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{place:?}");
    }
}

/// A slow broker with a wrong clock, and a shovel.
const FORMAT_11: &str = include_str!("../../fixtures/tree-format-11.json");

#[test]
fn format_11_documents_round_trip() {
    let documents = documents(FORMAT_11);
    assert_eq!(documents.len(), 3);
    for (kind, document) in documents {
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}

/// The election of a sole survivor, an operator's placement, and an imported upstream.
const FORMAT_12: &str = include_str!("../../fixtures/tree-format-12.json");

#[test]
fn format_12_documents_round_trip() {
    let documents = documents(FORMAT_12);
    assert_eq!(documents.len(), 3);
    for (kind, document) in documents {
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}

/// An orderly shutdown, and a forced epoch without a loss.
const FORMAT_13: &str = include_str!("../../fixtures/tree-format-13.json");

#[test]
fn format_13_documents_round_trip() {
    let documents = documents(FORMAT_13);
    assert_eq!(documents.len(), 1);
    let (kind, document) = &documents[0];
    let again = round_trip(kind, document.to_string().as_bytes());
    assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), *document);

    let state = QueueState::parse(&again).unwrap();
    assert!(state.shutdown().is_some());
    assert_eq!((state.history.forced_epoch(), state.history.taint()), (Epoch(5), None));
    assert_eq!(state.history.last_loss_epoch(), Some(Epoch(2)));
}

/// An operator policy, and the limits of a virtual host and a user.
const FORMAT_13_LIMITS: &str = include_str!("../../fixtures/tree-format-13-limits.json");

#[test]
fn limits_and_operator_policies_round_trip() {
    let documents = documents(FORMAT_13_LIMITS);
    assert_eq!(documents.len(), 2);
    for (kind, document) in documents {
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}

#[test]
fn paused_queue_round_trips() {
    let documents = documents(include_str!("../../fixtures/tree-format-13-paused.json"));
    assert_eq!(documents.len(), 1);
    for (_, document) in documents {
        let definition = QueueDefinition::parse(document.to_string().as_bytes()).unwrap();
        assert!(definition.paused);
        assert_eq!(serde_json::from_slice::<Value>(&definition.to_bytes()).unwrap(), document);
    }
}

#[test]
fn stopped_link_round_trips() {
    let documents = documents(include_str!("../../fixtures/tree-format-14-stopped-links.json"));
    assert_eq!(documents.len(), 1);
    for (_, document) in documents {
        let record = ParametersRecord::parse(document.to_string().as_bytes()).unwrap();
        assert!(record.parameters[0].terms.is_stopped);
        assert_eq!(serde_json::from_slice::<Value>(&record.to_bytes()).unwrap(), document);
    }
}

#[test]
fn staged_policies_round_trip() {
    let documents = documents(include_str!("../../fixtures/tree-format-14-staged-policies.json"));
    assert_eq!(documents.len(), 1);
    for (_, document) in documents {
        let record = PoliciesRecord::parse(document.to_string().as_bytes()).unwrap();
        assert!(record.staged.as_ref().unwrap().queues.contains("orders"));
        assert_eq!(serde_json::from_slice::<Value>(&record.to_bytes()).unwrap(), document);
    }
}

#[test]
fn earlier_values_of_an_updated_queue_are_written_back_as_they_were() {
    let documents = documents(include_str!("../../fixtures/tree-format-14-updated-queue.json"));
    assert_eq!(documents.len(), 1);
    for (_, document) in documents {
        let queue = QueueDefinition::parse(document.to_string().as_bytes()).unwrap();
        assert_eq!(queue.earlier_values["delivery-limit"], serde_json::json!([null, 3]));
        assert_eq!(serde_json::from_slice::<Value>(&queue.to_bytes()).unwrap(), document);
    }
}

#[test]
fn further_options_of_a_native_queue_are_written_back_as_they_were() {
    let documents = documents(include_str!("../../fixtures/tree-format-15-further-options.json"));
    assert_eq!(documents.len(), 1);
    for (_, document) in documents {
        let queue = QueueDefinition::parse(document.to_string().as_bytes()).unwrap();
        assert_eq!(queue.further, [("consumer-timeout".to_owned(), "9000".to_owned())]);
        assert_eq!(serde_json::from_slice::<Value>(&queue.to_bytes()).unwrap(), document);
    }
}

/// Imported users and policies, and added virtual hosts.
const FORMAT_8_ACCOUNTS: &str = include_str!("../../fixtures/tree-format-8-accounts.json");

#[test]
fn accounts_virtual_hosts_and_policy_details_are_written_back_as_they_were() {
    let documents = documents(FORMAT_8_ACCOUNTS);
    assert_eq!(documents.len(), 5);
    for (kind, document) in documents {
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}

/// A queue with three pages of bindings.
const FORMAT_8_PAGES: &str = include_str!("../../fixtures/tree-format-8-pages.json");

/// An exchange with a page of bindings.
const FORMAT_13_BINDINGS: &str = include_str!("../../fixtures/tree-format-13-bindings.json");

#[test]
fn pages_of_bindings_are_written_back_as_they_were() {
    let documents: Vec<_> =
        [FORMAT_8_PAGES, FORMAT_13_BINDINGS].into_iter().flat_map(documents).collect();
    assert_eq!(documents.len(), 5);
    for (kind, document) in documents {
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}

#[test]
fn page_table_must_list_its_open_page() {
    for (open, pages) in [(0, 1), (2, 1), (1, 256)] {
        let table = serde_json::json!({ "open": open, "versions": vec![0; pages] });
        let document = serde_json::json!({ "bindings": [], "pages": table }).to_string();
        assert!(BindingsRecord::parse(document.as_bytes()).is_err(), "{open} of {pages}");
    }
}

/// A record that dropped unknown fields would erase newer versions' data during a rolling upgrade.
#[test]
fn fields_of_a_later_version_survive_in_every_document() {
    for (kind, mut document) in FORMAT_1
        .into_iter()
        .chain([FORMAT_8, FORMAT_8_ACCOUNTS, FORMAT_8_PAGES, FORMAT_9])
        .flat_map(documents)
    {
        let fields = document.as_object_mut().unwrap();
        fields.insert("later".to_owned(), serde_json::json!({ "nested": [1, { "deep": null }] }));
        let again = round_trip(&kind, document.to_string().as_bytes());
        assert_eq!(serde_json::from_slice::<Value>(&again).unwrap(), document, "{kind:?}");
    }
}
