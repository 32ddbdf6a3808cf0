//! Connects with the client id of another user's session.

use super::*;

fn with_will(topic: &str, request: Connect) -> Connect {
    Connect { will: Some(Will { content: message(topic, QOS_1), delay_s: 5 }), ..request }
}

fn stranger(clean_start: bool) -> Connect {
    Connect { clean_start, ..of_user("stranger", persistent("pump")) }
}

#[test]
fn unchecked_connect_leaves_the_session_its_connection_and_its_will() {
    for owner in [persistent("pump"), clean("pump")] {
        for clean_start in [false, true] {
            let mut node = Node::new();
            let id = node.subscriber(with_will("gone", owner.clone()), mqtt("set"));
            node.append(message("set", QOS_1));
            let before: Vec<_> = node.machine.sessions("").collect();
            let connect = Command::Connect(Box::new(stranger(clean_start)));
            assert_eq!(node.run(connect), Answer::OtherUser);
            assert_eq!(node.machine.sessions("").collect::<Vec<_>>(), before);
            assert_eq!(node.drain(id), ["set"]);
        }
    }
}

#[test]
fn check_does_not_cover_a_later_will() {
    let mut node = Node::new();
    node.connect(with_will("public", persistent("pump")));
    let outdated = node.permitted(stranger(true));
    node.connect(with_will("secret", persistent("pump")));
    assert_eq!(node.run(outdated), Answer::OtherUser);
}

#[test]
fn check_does_not_cover_the_messages_of_a_subscription_that_came_and_went() {
    let mut node = Node::new();
    let (id, _) = node.connect(persistent("pump"));
    let outdated = node.permitted(stranger(true));
    node.run(Command::Session(id, subscribe(mqtt("secret"))));
    node.append(message("secret", QOS_1));
    node.run(Command::Session(id, Step::Unsubscribe(vec![mqtt("secret")])));
    assert_eq!(node.run(outdated), Answer::OtherUser);
}

#[test]
fn broker_can_check_a_clean_start_under_every_version_of_the_rules() {
    for mut node in [Node::with_old_rules(), Node::with_second_rules(), Node::new()] {
        node.sleeper(with_will("pump/gone", persistent("pump")), "set");
        assert!(node.machine.foreign_session(&clean("pump")).is_none());
        let found = node.machine.foreign_session(&stranger(true)).unwrap();
        assert_eq!(found.filters, [mqtt("set")]);
        assert_eq!(found.will_key.unwrap().as_str(), "pump.gone");
        let permitted = node.permitted(stranger(true));
        // A message for a checked filter does not outdate the check.
        node.append(message("set", QOS_1));
        assert_eq!(node.run(permitted), Answer::Connected(Resumed::default()));
        assert_eq!(node.machine.wills().count(), 1);
    }
}
