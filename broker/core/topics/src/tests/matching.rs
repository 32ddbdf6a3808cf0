//! Filters against topics and routing keys.

use super::*;

/// Every text of one to three of these words, sorted.
fn texts(words: &[&str], separator: char) -> Vec<String> {
    let mut all: Vec<String> = words.iter().map(ToString::to_string).collect();
    for at in 0..words.len() + words.len().pow(2) {
        let start = all[at].clone();
        all.extend(words.iter().map(|word| format!("{start}{separator}{word}")));
    }
    all.retain(|text| !text.is_empty());
    all.sort();
    all
}

fn is_match(filter: &str, topic: &str, separator: char) -> bool {
    fn compare(filter: &[&str], topic: &[&str]) -> bool {
        match (filter, topic) {
            (["#", rest @ ..], _) => (0..=topic.len()).any(|skip| compare(rest, &topic[skip..])),
            ([wanted, rest @ ..], [word, others @ ..]) => {
                ["+", "*", word].contains(wanted) && compare(rest, others)
            }
            _ => filter.is_empty() && topic.is_empty(),
        }
    }
    compare(&Vec::from_iter(filter.split(separator)), &Vec::from_iter(topic.split(separator)))
}

#[test]
fn live_and_retained_messages_match_as_the_standard_defines() {
    // `.` sorts before `/`, and `0` after it.
    let topics = texts(&["", "$", "a", "a.", "a0"], '/');
    let mut filters = texts(&["", "$", "a", "a0", "+", "#"], '/');
    filters.retain(|filter| !filter.contains("#/"));
    let mut node = Node::new();
    let live: Vec<_> = filters.iter().map(|it| node.subscriber(anonymous(), mqtt(it))).collect();
    for topic in &topics {
        node.append(retained_message(topic, QOS_0));
    }
    for (filter, live) in filters.iter().zip(live) {
        let mut expected = topics.clone();
        expected.retain(|it| {
            is_match(filter, it, '/') && it.starts_with('$') == filter.starts_with('$')
        });
        let late = node.subscriber(anonymous(), mqtt(filter));
        assert_eq!(node.topics(live), expected, "live {filter}");
        assert_eq!(node.topics(late), expected, "retained {filter}");
    }
}

#[test]
fn patterns_match_as_in_a_topic_exchange() {
    for pattern in texts(&["a", "*", "#"], '.') {
        let mut node = Node::new();
        let id = node.subscriber(anonymous(), Filter::Pattern(pattern.clone()));
        let other_node = Machine::restore(OTHER_NODE, &node.machine.snapshot()).unwrap();
        for key in texts(&["a", "*", "#"], '.') {
            let expected = is_match(&pattern, &key, '.');
            node.append(message(&key, QOS_0));
            let ids: usize = node.take(id).iter().map(|it| it.ids.as_slice().len()).sum();
            assert_eq!(ids, usize::from(expected), "{pattern} {key}");
            assert_eq!(other_node.has_subscribers(&[&key.parse().unwrap()], None), expected);
        }
    }
}

#[test]
fn subscriber_gets_no_forged_topic_invalid_topic_or_message_of_a_session_queue() {
    let mut node = Node::new();
    let all = node.subscriber(clean("all"), mqtt("#"));
    let queue = node.subscriber(anonymous(), Filter::Queue("own".to_owned()));
    node.append(Content { routing_key: "own".parse().unwrap(), ..message("foreign", QOS_1) });
    node.append(Content { exchange: Default::default(), ..retained_message("own", QOS_1) });
    node.append(retained_message("a/+", QOS_1));
    node.append(retained_message("", QOS_1));
    assert_eq!([node.topics(all), node.topics(queue)], [["own"], ["own"]]);
    assert_eq!(node.machine.totals().retained, 0);
}

#[test]
fn routing_key_matches_dotted_filters_only_under_the_new_rules() {
    for (mut node, copies) in [(Node::with_old_rules(), 0), (Node::new(), 1)] {
        let id = node.subscriber(persistent("a"), mqtt("a.b/c"));
        // This filter gives the same pattern, and its removal must leave the other one.
        node.run(Command::Session(id, subscribe(mqtt("a/b.c"))));
        node.run(Command::Session(id, Step::Unsubscribe(vec![mqtt("a/b.c")])));
        node.append(message("a/b/c", QOS_1));
        assert_eq!(node.take(id).len(), 0);
        node.append(Content { headers: None, ..message("a/b/c", QOS_1) });
        assert_eq!(node.take(id).len(), copies);
        assert_eq!(node.machine.has_subscribers(&[&"a.b.c".parse().unwrap()], None), copies == 1);
    }
}

#[test]
fn deepest_filter_matches_and_is_removed_without_its_prefix() {
    let mut node = Node::new();
    let topic = "/".repeat(u16::MAX.into());
    let id = node.subscriber(clean("a"), mqtt(&topic));
    node.run(Command::Session(id, subscribe(mqtt("//"))));
    let address = Address { topic: Some(topic.clone()), extra_keys: Vec::new() };
    let long = Content { address: Some(address.into()), ..message(&topic[..255], QOS_0) };
    node.append(long.clone());
    node.run(Command::Session(id, Step::Unsubscribe(vec![mqtt(&topic)])));
    node.append(long);
    node.append(message("//", QOS_0));
    assert_eq!(node.topics(id), [topic.as_str(), "//"]);
}

#[test]
fn wrapped_message_keeps_its_stored_format() {
    let address = Address { topic: Some("t".to_owned()), extra_keys: vec!["k".to_owned()] };
    let plain = message("t", QOS_1);
    let (exchange, body) = address.wrap(&plain.exchange, &plain.body);
    assert_eq!(body[..], *b"\x01\x09amq.topic\x01\x01t\x01\x01kbody");
    let unwrapped = Content { exchange, body, ..plain.clone() }.unwrapped();
    assert_eq!(unwrapped, Content { address: Some(address.into()), ..plain });
}

#[test]
fn copied_headers_neither_retain_a_message_nor_withhold_it_from_its_first_publisher() {
    let mut node = Node::new();
    let (id, _) = node.connect(persistent("pump"));
    let wanted = Subscription {
        filter: mqtt("#"),
        qos: 1,
        no_local: true,
        retain_as_published: true,
        id: None,
    };
    node.run(Command::Session(id, Step::Subscribe(vec![(wanted, RetainHandling::Never)])));
    let with_headers_of_pump = |topic| {
        let content = retained_message(topic, QOS_1);
        let mut values = Headers::decode(content.headers.as_ref().unwrap()).unwrap();
        values.0.insert(headers::OWNER.to_owned(), HeaderValue::UInt(1));
        values.0.insert(headers::CLIENT_ID.to_owned(), HeaderValue::Text("pump".to_owned()));
        Content { headers: Some(values.encode().unwrap()), ..content }
    };
    node.append(from_mqtt_client(with_headers_of_pump("original")));
    node.append(with_headers_of_pump("copy"));
    assert_eq!(node.topics(id), ["copy"]);
    assert!(node.machine.retained("#", "").map(|(topic, _)| topic).eq(["original"]));
}

#[test]
fn a_key_that_is_no_topic_has_no_mqtt_subscriber() {
    let mut node = Node::new();
    node.subscriber(anonymous(), mqtt("#"));
    let has_subscribers = |key: &str| node.machine.has_subscribers(&[&key.parse().unwrap()], None);
    assert_eq!(["sms.49", "sms.+49", ""].map(has_subscribers), [true, false, false]);
}

#[test]
fn a_message_has_subscribers_only_if_it_would_be_delivered() {
    let mut node = Node::new();
    node.subscriber(anonymous(), mqtt("fw/+/+"));
    let Content { routing_key, headers, .. } = message("fw/1.2", 1);
    assert!(node.machine.has_subscribers(&[&routing_key], None));
    assert!(!node.machine.has_subscribers(&[&routing_key], headers.as_ref()));
    assert!(node.machine.has_subscribers(&[&"c".parse().unwrap(), &routing_key], None));
    assert!(!node.machine.has_subscribers(&[&"c++".parse().unwrap(), &routing_key], None));
}
