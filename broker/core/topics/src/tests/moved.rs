//! Sessions that move over from RabbitMQ.

use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::*;

fn import_moved(node: &mut Node, filters: &[&str]) -> Answer {
    import_at_qos(node, filters, 1)
}

fn import_at_qos(node: &mut Node, filters: &[&str], qos: u8) -> Answer {
    let subscription = |(filter, id): (&&str, u32)| Subscription {
        filter: mqtt(filter).as_moved(),
        qos,
        no_local: false,
        retain_as_published: false,
        id: Some(id),
    };
    let subscriptions: Vec<_> = filters.iter().zip(1..).map(subscription).collect();
    let mut moved = Machine::new(NodeId(0));
    moved.add_moved_session("pump", 3600, &subscriptions);
    node.import(&crate::export::begin(&moved).freeze()).unwrap()
}

fn moved_message(topic: &str) -> Content {
    let exchange = ExchangeName::default();
    let routing_key = RoutingKey::new("mqtt-subscription-pumpqos1").unwrap();
    Content { exchange, routing_key, ..message(topic, 1) }
}

#[test]
fn a_moved_filter_matches_dots_and_slashes() {
    let mut node = Node::new();
    import_moved(&mut node, &["spBv1/0/#"]);
    for topic in ["spBv1.0/a", "spBv1/0/b", "spBv2.0/c"] {
        node.append(message(topic, 1));
    }
    let (id, _) = node.connect(persistent("pump"));
    assert_eq!(node.topics(id), ["spBv1.0/a", "spBv1/0/b"]);
}

#[test]
fn an_import_adds_what_an_existing_session_lacks() {
    let mut node = Node::new();
    node.sleeper(persistent("pump"), "v1.0/+");
    node.append(message("v1.0/before", 1));
    assert_eq!(import_moved(&mut node, &["v1/0/+", "later/#"]), Answer::Changed(1));
    node.reload();
    node.append(moved_message("later/mo.ved"));
    node.append(message("later/new", 1));
    let (id, _) = node.connect(persistent("pump"));
    let taken = node.take(id);
    let found: Vec<_> = taken.iter().map(|it| (&*it.message.topic, it.ids.as_slice())).collect();
    assert_eq!(found, [("v1.0/before", &[7][..]), ("later/mo.ved", &[2]), ("later/new", &[2])]);
}

#[test]
fn the_same_import_does_not_undo_an_unsubscribe() {
    let mut node = Node::new();
    import_moved(&mut node, &["old", "kept"]);
    let (id, _) = node.connect(persistent("pump"));
    node.run(Command::Session(id, Step::Unsubscribe(vec![mqtt("old")])));
    import_moved(&mut node, &["old", "kept"]);
    node.append(message("old", 1));
    node.append(message("kept", 1));
    assert_eq!(node.topics(id), ["kept"]);
}

#[test]
fn a_later_import_raises_the_qos() {
    let mut node = Node::new();
    import_at_qos(&mut node, &["a/#"], 0);
    import_at_qos(&mut node, &["a/#"], 1);
    node.append(message("a/b", 1));
    let (id, _) = node.connect(persistent("pump"));
    assert_eq!(node.topics(id), ["a/b"]);
}

#[test]
fn an_import_and_a_moved_message_each_restart_the_expiry() {
    const NEARLY_THE_EXPIRY_MS: u64 = 3_000_000;
    let mut node = Node::new();
    for _ in 0..2 {
        import_moved(&mut node, &["a/#"]);
        node.wait_ms(NEARLY_THE_EXPIRY_MS);
    }
    node.append(moved_message("a/mo.ved"));
    node.wait_ms(NEARLY_THE_EXPIRY_MS);
    let (id, _) = node.connect(persistent("pump"));
    assert_eq!(node.topics(id), ["a/mo.ved"]);
}
