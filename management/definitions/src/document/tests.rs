//! Tests of reading definitions files.

use serde_json::json;

use super::*;

const FILE: &str = include_str!("../../fixtures/hand-edited.json");

fn host(name: &str) -> VirtualHost {
    VirtualHost::new(name).unwrap()
}

fn parse(file: &Value, into: Option<&str>) -> Result<Document, Invalid> {
    Document::parse(file.to_string().as_bytes(), into.map(host).as_ref())
}

fn queues(document: &Document) -> Vec<String> {
    let all = document.hosts.iter();
    all.flat_map(|(host, it)| it.queues.keys().map(move |name| format!("{host} {name}"))).collect()
}

#[test]
fn a_hand_edited_file_is_read_with_defaults_and_loose_types() {
    let file = format!("\u{FEFF}{}", FILE.replace('\n', "\r\n"));
    assert!(Document::is_rabbitmq(file.as_bytes()));
    let document = Document::parse(file.as_bytes(), None).unwrap();
    assert_eq!(
        queues(&document),
        ["plant readings", "shop history", "shop orders.dead", "shop orders.new"]
    );
    let shop = &document.hosts[&host("shop")];
    let queue = shop.queues.values().last().unwrap();
    assert_eq!(json!(queue.arguments), json!({"x-queue-type": "quorum", "x-message-ttl": 60_000}));
    assert!(queue.durable && queue.options.limits.message_ttl_ms == Some(60_000));
    assert_eq!(shop.policies.values().last().unwrap().policy.options.limits.max_length, Some(100));
    let ops = document.users.values().next().unwrap();
    assert_eq!(ops.tags.as_deref().unwrap(), ["monitoring", "policymaker"]);
}

#[test]
fn what_has_no_equivalent_is_named_without_its_passwords() {
    let notes = Document::parse(FILE.as_bytes(), None).unwrap().notes;
    let named = |skipped| -> Vec<String> {
        let notes = notes.iter().filter(|note| note.skipped == skipped);
        notes.map(|note| format!("{} {}", note.object.kind.name(), note.object.name)).collect()
    };
    let skipped = ["exchange later"];
    assert_eq!(named(true), skipped);
    assert_eq!(named(false), ["policy short", "policy mirrored"]);
    assert!(!format!("{notes:?}").contains("iris"));
}

#[test]
fn hash_exchange_is_imported_and_exported_as_it_was_written() {
    let exchange = json!({
        "name": "shards", "vhost": "/", "type": "x-consistent-hash", "durable": true,
        "auto_delete": false, "internal": false, "arguments": {"hash-property": "message_id"},
    });
    let document = parse(&json!({ "exchanges": [exchange] }), None).unwrap();
    let read = document.hosts[&host("/")].exchanges.values().map(|one| one.to_json(&host("/")));
    assert_eq!(read.collect::<Vec<_>>(), [exchange]);
}

#[test]
fn delayed_exchange_is_imported_and_exported_as_it_was_written() {
    let written = |routes_by: &str| {
        json!({
            "name": "later", "vhost": "/", "type": "x-delayed-message", "durable": true,
            "auto_delete": false, "internal": false, "arguments": {"x-delayed-type": routes_by},
        })
    };
    let [fanout, random] = ["fanout", "x-random"].map(|routes_by| {
        let document = parse(&json!({ "exchanges": [written(routes_by)] }), None).unwrap();
        let read = document.hosts[&host("/")].exchanges.values().next().unwrap().clone();
        assert_eq!(read.to_json(&host("/")), written(routes_by));
        read
    });
    assert_eq!(fanout.difference(&random).unwrap().argument, "x-delayed-type");
    assert!(parse(&json!({ "exchanges": [written("x-delayed-message")] }), None).is_err());
}

#[test]
fn a_backup_is_not_taken_for_rabbitmqs_format() {
    for other in [r#"{"format": 1, "queues": {}}"#, r#"{"name": "x"}"#, "[]", "{", ""] {
        assert!(!Document::is_rabbitmq(other.as_bytes()), "{other}");
    }
}

#[test]
fn every_mistake_is_named_with_its_place() {
    let file = json!({
        "users": [{"name": "u", "password": 12345}, {"name": "v", "password_hash": "${secret}"}],
        "permissions": [{"user": "u", "vhost": "/", "configure": "", "write": "(a)\\1", "read": ""}],
        "policies": {"name": "p"},
        "queues": [{"name": "q"}, {"name": "q", "durable": false}, {}, {"name": "r", "arguments": {"x-expires": "soon"}}],
    });
    let Invalid(error) = parse(&file, None).err().unwrap();
    for part in [
        r#"users[0] ("u"): "password": expected a string, found a number"#,
        r#"users[1] ("v"): the password hash is not base64"#,
        r#"permissions[0] ("u"): the pattern "(a)\\1" is not supported"#,
        "policies: expected a list, found an object",
        r#"queues[1] ("q"): an earlier entry defines it differently"#,
        r#"queues[2]: "name" is missing"#,
        r#"queues[3] ("r"): invalid arg 'x-expires'"#,
    ] {
        assert!(error.contains(part), "{part}: {error}");
    }
    assert!(!error.contains("12345") && !error.contains("secret"), "{error}");
}

#[test]
fn a_repeated_section_is_refused_and_unknown_keys_are_noted() {
    let Invalid(error) = Document::parse(br#"{"queues": [], "queues": []}"#, None).err().unwrap();
    assert!(error.contains("\"queues\" appears twice at line 1"), "{error}");
    let file = json!({"queue": [], "queues": [{"name": "q", "autoDelete": true, "//": "x"}]});
    let notes = parse(&file, None).unwrap().notes;
    assert_eq!(notes[0].object.name, "queue");
    assert_eq!(notes[1].text, "ignored the unknown fields \"autoDelete\"");
}

#[test]
fn a_per_vhost_file_goes_to_the_chosen_or_the_original_virtual_host() {
    let mut file = json!({"queues": [{"name": "q"}]});
    assert_eq!(queues(&parse(&file, None).unwrap()), ["/ q"]);
    file["original_vhost_name"] = "old".into();
    assert_eq!(queues(&parse(&file, None).unwrap()), ["old q"]);
    file["queues"][0]["vhost"] = "old".into();
    assert_eq!(queues(&parse(&file, Some("new")).unwrap()), ["new q"]);
}

#[test]
fn choosing_a_virtual_host_imports_neither_users_nor_other_hosts() {
    let document = Document::parse(FILE.as_bytes(), Some(&host("plant"))).unwrap();
    assert_eq!(queues(&document), ["plant readings"]);
    assert!(document.users.is_empty() && document.grants.is_empty() && document.hosts.len() == 1);
    assert!(Document::parse(FILE.as_bytes(), Some(&host("third"))).is_err());
}

#[test]
fn topic_patterns_keep_their_meaning_and_expand_variables() {
    let topic = |exchange| json!({"user": "a.b", "vhost": "/", "exchange": exchange, "write": r"^{username}\.|{client_id}", "read": ""});
    let document =
        parse(&json!({"topic_permissions": [topic("events"), topic("")]}), None).unwrap();
    assert_eq!((document.topics.len(), document.notes.len()), (1, 1));
    let topic = document.topics.values().next().unwrap();
    let permits =
        |text, key| bellwether_coordinator::users::Pattern::new(text).unwrap().permits(key);
    assert!(permits(&topic.write, "a.b.created") && !permits(&topic.write, "axb.created"));
    assert!(permits(&topic.read, "") && !permits(&topic.read, "#"));
}

#[test]
fn a_placeholder_hash_gives_no_password() {
    let document =
        parse(&json!({"users": [{"name": "u", "password_hash": "REDACTED"}]}), None).unwrap();
    assert!(document.users.values().all(|user| user.password.is_none()));
    assert!(document.notes[0].text.starts_with("the password hash has 6 bytes"));
}

#[test]
fn short_text_cannot_take_unbounded_memory() {
    let error = |row: &str, count| {
        let file = format!(r#"{{"queues": [{}0]}}"#, row.repeat(count));
        Document::parse(file.as_bytes(), None).err().unwrap().0
    };
    assert!(error("0,", VALUES_MAX).contains("JSON values; split it"));
    assert!(error(r#"{"a":0},"#, OBJECTS_MAX).contains("JSON objects; split it"));
    assert!(error("0,", 2 * PROBLEMS_MAX).ends_with("and at least 980 more"));
}

#[test]
fn the_queue_of_an_mqtt_session_becomes_a_session() {
    let names = ["mqtt-subscription-valve-7qos1", "mqtt-subscription-audit"];
    let file = json!({ "queues": names.map(|name| json!({ "name": name, "vhost": "/" })) });
    let document = parse(&file, None).unwrap();
    assert_eq!(queues(&document), ["/ mqtt-subscription-audit"]);
    assert!(document.hosts.values().any(|host| host.sessions.contains_key("valve-7")));
}
