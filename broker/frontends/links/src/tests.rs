//! Definitions, and the plan that follows from them.

use std::sync::Arc;

use bellwether_cluster::metadata::{Federated, LinkSources};
use bellwether_coordinator::records::LinkTerms;
use bellwether_options::key;
use bellwether_protocol::client::stats::LinkKind;
use bellwether_protocol::ids::BrokerId;
use bellwether_protocol::names::VirtualHost;
use bellwether_shovel::{Backlog, Kind};
use serde_json::{Value, json};

use super::plan::{HOST_LINKS_MAX, Inputs, Plan};
use super::{cursors, shovel, upstream};

fn stored(component: &str, name: &str, value: Value) -> Value {
    json!({ "component": component, "name": name, "value": value, "revision": 1 })
}

/// Three brokers, the upstreams `east` and `west`, a set, and a policy for `queues` queues.
fn inputs(key: &'static str, choice: &str, queues: usize) -> Inputs {
    let members = json!([{ "upstream": "west", "queue": "other" }, { "upstream": "gone" }]);
    let parameters = [
        stored("federation-upstream", "east", json!({ "uri": "amqp://ann:iris@east" })),
        stored("federation-upstream", "west", json!({ "uri": "amqp://west" })),
        stored("federation-upstream-set", "some", members),
    ];
    let parameters = Arc::new(serde_json::from_value(json!({ "parameters": parameters })).unwrap());
    let resources = (0..queues).map(|n| (LinkKind::Queue, format!("q{n}"))).collect();
    let federated = vec![Federated { choice: (key, choice.to_owned()), resources }];
    let sources = vec![LinkSources { host: VirtualHost::default(), parameters, federated }];
    Inputs { sources, brokers: (1..=3).map(BrokerId).collect(), ..Inputs::default() }
}

#[test]
fn a_policy_chooses_upstreams_by_name_pattern_or_set() {
    for (key, choice, expected) in [
        (key::UPSTREAM, "east", &["east q0"][..]),
        (key::UPSTREAM_PATTERN, "^w", &["west q0"]),
        (key::UPSTREAM_SET, "all", &["east q0", "west q0"]),
        (key::UPSTREAM_SET, "some", &["west other"]),
        (key::UPSTREAM_SET, "missing", &[]),
    ] {
        let queues = 1;
        let links = Plan::new(&inputs(key, choice, queues)).links;
        let rows = links.values().map(|it| format!("{} {}", it.row.name, it.row.source.resource()));
        let mut rows = Vec::from_iter(rows);
        rows.sort();
        assert_eq!(rows, expected);
        assert!(!format!("{links:?}").contains("iris"));
    }
}

#[test]
fn the_links_of_a_stopped_upstream_are_listed_and_may_not_run() {
    let mut inputs = inputs(key::UPSTREAM_SET, "all", 1);
    let running = Plan::new(&inputs);
    Arc::make_mut(&mut inputs.sources[0].parameters).parameters[0].terms.is_stopped = true;
    let plan = Plan::new(&inputs);
    assert_eq!(plan.links.len(), 2);
    for (id, link) in &plan.links {
        let is_stopped = link.row.name == "east";
        assert_eq!((link.row.is_stopped, link.link.is_err()), (is_stopped, is_stopped));
        assert_eq!(link.row.source, running.links[id].row.source);
        assert!(!plan.has_abandoned(&running.links[id]));
    }
}

#[test]
fn a_lost_broker_moves_only_its_own_links() {
    let queues = 90;
    let about_a_third = queues / 6..queues / 2;
    let mut inputs = inputs(key::UPSTREAM, "east", queues);
    let before = Plan::new(&inputs);
    let lost = inputs.brokers.pop();
    let after = Plan::new(&inputs);
    let on_lost_broker = before.links.values().filter(|link| link.row.broker == lost).count();
    assert!(about_a_third.contains(&on_lost_broker));
    for (id, old) in &before.links {
        assert_eq!(after.links[id] != *old, old.row.broker == lost);
        assert!(!after.has_abandoned(old));
    }
}

#[test]
fn a_link_that_is_forbidden_or_over_the_limit_keeps_its_waiting_messages() {
    let queues = 2;
    let mut west = inputs(key::UPSTREAM, "west", queues);
    let running = Plan::new(&west);
    west.hosts = "east".parse().unwrap();
    let forbidden = Plan::new(&west);
    let crowded = Plan::new(&inputs(key::UPSTREAM_SET, "all", HOST_LINKS_MAX));
    assert_eq!(crowded.links.len(), HOST_LINKS_MAX + 1);
    for (id, old) in &running.links {
        assert!(forbidden.links[id].link.is_err() && !forbidden.has_abandoned(old));
        assert!(crowded.links.get(id).is_none_or(|it| it.link.is_err()));
        assert!(!crowded.has_abandoned(old) && Plan::default().has_abandoned(old));
    }
}

#[test]
fn a_mistake_in_a_shovel_is_named_without_its_value() {
    let valid = json!({ "src-uri": "amqp://", "src-queue": "a", "dest-uri": ["amqp://"] });
    shovel::parse(&VirtualHost::default(), "s", &valid, LinkTerms::default()).unwrap();
    for (key, value, expected) in [
        ("src-uri", json!("http://ann:iris@west"), "src-uri"),
        ("src-uri", json!("amqp://ann:***@west"), "masked"),
        ("dest-uri", json!([]), "1 to 16"),
        ("dest-protocol", json!("amqp10"), "amqp091 or local"),
        ("dest-queue", json!("a"), "circle"),
        ("src-exchange", json!("x"), "exactly one"),
        ("prefetch-count", json!(-1), "an integer from 0"),
        ("dest-publish-properties", json!({ "expiration": "iris" }), "expiration"),
        ("password", json!("iris"), "unknown"),
    ] {
        let mut definition = valid.clone();
        definition[key] = value;
        let error = shovel::parse(&VirtualHost::default(), "s", &definition, LinkTerms::default())
            .unwrap_err();
        assert!(error.contains(expected) && !error.contains("iris"), "{error}");
    }
}

#[test]
fn a_set_cannot_point_an_upstream_elsewhere() {
    let check = |member: Value| upstream::check_set(&VirtualHost::default(), "s", &json!([member]));
    assert_eq!(check(json!({ "upstream": "west", "max-hops": 2 })), Ok(()));
    assert!(check(json!({ "upstream": "west", "uri": "amqp:///other" })).is_err());
}

#[test]
fn only_a_new_upstreams_uri_defaults_to_its_own_virtual_host() {
    let shop = VirtualHost::new("shop").unwrap();
    for (uri, uses_own_host, expected) in [
        ("amqp://west", true, "shop"),
        ("amqp://", true, "shop"),
        ("amqp://west/%2F", true, "/"),
        ("amqp://west", false, "/"),
        ("amqp://", false, "/"),
    ] {
        let terms = LinkTerms { uses_own_host, ..LinkTerms::default() };
        let link = upstream::parse(&shop, "u", &json!({ "uri": uri }), terms, LinkKind::Queue, "q");
        assert_eq!(link.unwrap().source[0].virtual_host(), Some(expected), "{uri}");
    }
}

#[test]
fn a_reconnect_delay_of_0_keeps_only_a_shovel_down() {
    let host = &VirtualHost::default();
    let terms = LinkTerms::default();
    let value = json!({ "uri": "amqp://", "reconnect-delay": 0 });
    let link = upstream::parse(host, "u", &value, terms, LinkKind::Queue, "q").unwrap();
    assert!(!link.reconnect_delay.is_zero());
    let value = json!({
        "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "reconnect-delay": 0,
    });
    assert!(shovel::parse(host, "s", &value, terms).unwrap().reconnect_delay.is_zero());
}

#[test]
fn a_shovel_takes_the_values_that_rabbitmq_takes() {
    let value = json!({
        "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "reconnect-delay": 2.5,
        "src-prefetch-count": 100_000, "internal": false, "src-consumer-name": "mover",
    });
    let link = shovel::parse(&VirtualHost::default(), "s", &value, LinkTerms::default()).unwrap();
    assert_eq!((link.reconnect_delay.as_millis(), link.prefetch), (2_500, Some(u16::MAX)));
    assert!(matches!(link.kind, Kind::Shovel(it) if it.consumer_tag.as_deref() == Some("mover")));
}

#[test]
fn an_edited_upstream_keeps_its_backlog_and_a_removed_one_does_not() {
    let queues = 1;
    let running = Plan::new(&inputs(key::UPSTREAM, "west", queues));
    let old = running.links.values().next().unwrap();
    let edited = Plan::new(&inputs(key::UPSTREAM_SET, "some", queues));
    assert_eq!(edited.clean_up_after(old), Some(Backlog::Keep));
    assert_eq!(Plan::default().clean_up_after(old), Some(Backlog::Keep));
}

#[test]
fn only_the_cursors_of_this_clusters_undefined_shovels_count_as_deleted() {
    let value =
        json!({ "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b" });
    let long = "x".repeat(216);
    let link = shovel::parse(
        &VirtualHost::new("production").unwrap(),
        &long,
        &value,
        LinkTerms::default(),
    );
    let shortened = link.unwrap().identity("us");
    let shovels = [stored("shovel", "copy", value), stored("shovel", "unreadable", json!({}))];
    let parameters = |host: &VirtualHost| match host.as_str() {
        "/" | "shop (eu)" => {
            Arc::new(serde_json::from_value(json!({ "parameters": shovels })).unwrap())
        }
        _ => Arc::default(),
    };
    for (cursor, is_deleted) in [
        ("link: gone -> us:/", true),
        ("link: copy -> us:deleted", true),
        ("link: copy -> us:/ (0000002a)", true),
        ("link: copy -> us:/", false),
        ("link: copy -> us:shop (eu)", false),
        ("link: unreadable -> us:/ (0000002a)", false),
        ("link: gone -> them:/", false),
        (shortened.as_str(), false),
        ("billing", false),
    ] {
        assert_eq!(cursors::is_deleted(cursor, "us", parameters), is_deleted, "{cursor}");
    }
}
