//! Regenerates the corpus seeds: golden frames, coordinator documents, shipped files, and scenarios
//! from a fixed random seed. Inputs that the fuzzers added are kept.
//!
//! Run it with `cargo run -p bellwether-fuzz-targets --example seeds`.

mod amqp;
mod mqtt;
mod proxy_header;
mod stomp;
mod stream;

use std::fs;
use std::path::{Path, PathBuf};

use bellwether_log::{Batch, Enqueue, ProducerSequence, Record, RemovalReason, SettleKind};
use bellwether_protocol::ids::{
    BrokerId, BrokerIncarnation, Epoch, Incarnation, Offset, OffsetRange, QueueId, Seq,
};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::{ExchangeName, ProducerName, RoutingKey};
use bellwether_queue::Queue;
use bytes::Bytes;
use uuid::Uuid;

fn main() -> std::io::Result<()> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let corpus = Corpus(here.join("../corpus"));
    let read = |path: &str| fs::read_to_string(here.join("../../..").join(path));
    amqp::seeds(&corpus, &read("broker/codec/amqp/tests/golden.txt")?)?;
    amqp10(&corpus, &read("broker/codec/amqp10/fixtures/proton.txt")?)?;
    frames(&corpus, &read("protocol/tests/golden.txt")?)?;
    batches(&corpus)?;
    checkpoints(&corpus)?;
    documents(&corpus)?;
    logins(&corpus)?;
    mqtt::seeds(&corpus)?;
    proxy_header::seeds(&corpus)?;
    stomp::seeds(&corpus)?;
    stream::seeds(&corpus)?;
    backups(&corpus)?;
    settings(&corpus, &read("deploy/bellwether.toml")?)?;
    scenarios(&corpus)
}

struct Corpus(PathBuf);

impl Corpus {
    fn put(&self, target: &str, name: &str, parts: &[&[u8]]) -> std::io::Result<()> {
        let dir = self.0.join(target);
        fs::create_dir_all(&dir)?;
        fs::write(dir.join(format!("seed-{name}")), parts.concat())
    }
}

/// One seed per golden frame, and one per direction with all its frames.
fn frames(corpus: &Corpus, golden: &str) -> std::io::Result<()> {
    // The prefix bytes select the limit, if the target has several, and how the stream is split.
    let directions: [(&str, &str, &[u8]); 3] = [
        ("client", "client_frames", &[0, 6, 0, 30, 2]),
        ("broker", "broker_frames", &[6, 0, 30, 2]),
        ("peer", "peer_frames", &[0, 6, 0, 30, 2]),
    ];
    for (direction, target, choices) in directions {
        let mut all = Vec::new();
        for line in golden.lines() {
            let Some((what, hex)) = line.split_once(": ") else { continue };
            let Some(name) = what.strip_prefix(direction) else { continue };
            let frame = unhex(hex);
            corpus.put(target, name.trim(), &[choices, &frame])?;
            all.extend(frame);
        }
        corpus.put(target, "all", &[choices, &all])?;
    }
    Ok(())
}

/// One seed per frame or message that Qpid Proton has encoded.
fn amqp10(corpus: &Corpus, samples: &str) -> std::io::Result<()> {
    for (name, hex) in samples.lines().filter_map(|line| line.split_once(": ")) {
        corpus.put("amqp10", name, &[&unhex(hex)])?;
    }
    Ok(())
}

fn unhex(hex: &str) -> Vec<u8> {
    let byte =
        |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("golden frames are hexadecimal");
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn range(first: u64, end: u64) -> OffsetRange {
    OffsetRange::new(Offset(first), Offset(end))
}

/// The records of a short queue history, each with the name of its seed file.
fn records() -> Vec<(&'static str, Record)> {
    let leader = BrokerIncarnation { broker: BrokerId(1), incarnation: Incarnation(7) };
    let enqueue = |producer, count: u64| {
        let messages = (0..count).map(|number| (None, Bytes::from(format!("message {number}"))));
        Record::Enqueue(Enqueue {
            producer,
            time_ms: 5,
            exchange: ExchangeName::new("events").expect("the name is valid"),
            routing_key: RoutingKey::new("orders").expect("the key is valid"),
            messages: MessageBlock::from_messages(messages),
            attributes: Vec::new(),
            screening: None,
            steps: None,
        })
    };
    let name = ProducerName::new("billing").expect("the name is valid");
    let mark = Some(ProducerSequence { name, first: Seq(1) });
    vec![
        ("epoch-start", Record::EpochStart { leader, time_ms: 5 }),
        ("enqueue", enqueue(mark, 5)),
        ("enqueue-unnamed", enqueue(None, 3)),
        ("requeue", Record::Requeue { ranges: vec![range(2, 4)] }),
        (
            "settle",
            Record::Settle { kind: SettleKind::Ack, ranges: vec![range(1, 2), range(4, 5)] },
        ),
        ("remove", Record::Remove { why: RemovalReason::Expired, ranges: vec![range(5, 7)] }),
        ("purge", Record::Purge { below: Offset(8), held: vec![range(3, 4)] }),
    ]
}

fn keyed_enqueue() -> Record {
    let messages = MessageBlock::from_messages(vec![(None, Bytes::from_static(b"m")); 4]);
    let keys = Bytes::from_static(b"\x01a\x02bc\x02bc\x00");
    Record::Enqueue(Enqueue {
        producer: None,
        time_ms: 5,
        exchange: ExchangeName::new("events").expect("the name is valid"),
        routing_key: RoutingKey::new("a").expect("the key is valid"),
        messages: messages.with_keys(keys).expect("there is one key per message"),
        attributes: Vec::new(),
        screening: None,
        steps: None,
    })
}

fn batches(corpus: &Corpus) -> std::io::Result<()> {
    let queue = QueueId(Uuid::from_u128(0x1000));
    for (name, record) in records().into_iter().chain([("enqueue-keyed", keyed_enqueue())]) {
        let batch = Batch::encode(queue, Epoch(3), Offset(9), &record);
        for (sealed, how) in [(0, "as-it-is"), (1, "sealed")] {
            corpus.put("batches", &format!("{name}-{how}"), &[&[sealed, 1, 3], batch.bytes()])?;
        }
    }
    Ok(())
}

fn checkpoints(corpus: &Corpus) -> std::io::Result<()> {
    let mut queue = Queue::new();
    corpus.put("checkpoints", "empty", &[&queue.checkpoint()])?;
    for (name, record) in records() {
        let applied = queue.apply(queue.applied(), &record, &mut Vec::new());
        applied.expect("the records are a valid history");
        corpus.put("checkpoints", &format!("behind-{name}"), &[&queue.checkpoint()])?;
    }
    Ok(())
}

/// One document per kind, in the order of the target's `KINDS`.
fn documents(corpus: &Corpus) -> std::io::Result<()> {
    const STORE: &str = "0f3b6d0e-7f43-4d0c-9d0f-0a4f0b1c2d3e";
    let key = "A".repeat(43) + "=";
    let kinds = [
        (
            "state",
            format!(
                r#"{{"epoch":3,"leader":"1.0000000000000abc","isr":[{{"broker":1,"store":"{STORE}"}},{{"broker":2,"store":"{STORE}"}}],"min_isr":2,"replicas":[1,2],"given_up":[{{"broker":3,"store":"{STORE}"}}],"elections":[{{"epoch":3,"at_ms":17,"from":"2.0000000000000009","to":"1.0000000000000abc","trigger":"resigned","why":"its disk failed","took_ms":34}}],"resigned":{{"by":"2.0000000000000009","why":"x"}},"committed":{{"end":9,"enqueued":7,"settled":2,"at_ms":5,"epoch":3,"epoch_start":6}},"tainted":{{"epoch":3,"by":"1.0000000000000abc","at_ms":6,"end":4,"lost":5,"more":true,"cleared":{{"at_ms":7,"by":"user ops"}}}}}}"#
            ),
        ),
        (
            "definition",
            format!(
                r#"{{"queue":"{STORE}","virtual_host":"/","name":"orders","replicas_wanted":3,"min_isr":2,"class":"vital"}}"#
            ),
        ),
        (
            "tombstone",
            format!(
                r#"{{"queue":"{STORE}","virtual_host":"/","name":"orders","stores":[{{"broker":1,"store":"{STORE}"}},{{"broker":2}}]}}"#
            ),
        ),
        ("store", format!(r#"{{"broker":1,"store":"{STORE}","former":["{STORE}"]}}"#)),
        ("bindings", r#"{"bindings":[{"exchange":"events","routing_key":"orders"}]}"#.to_owned()),
        ("exchange", r#"{"kind":"fanout"}"#.to_owned()),
        ("name", format!(r#"{{"queue":"{STORE}"}}"#)),
        ("cluster", format!(r#"{{"cluster":"{STORE}","format":1}}"#)),
        (
            "broker",
            format!(
                r#"{{"broker":1,"incarnation":"0000000000000abc","store":"{STORE}","client_address":"a:1","peer_address":"a:2","host":"a","version":"0.1.0","rack":"r1","peer_tls":true,"disk_stalls":true}}"#
            ),
        ),
        ("drain", r#"{"drain":"copies","retired":true}"#.to_owned()),
        ("controller", r#"{"controller":"1.0000000000000abc"}"#.to_owned()),
        ("settings", r#"{"settings":{"heartbeat":"20s","replace-after":"off"}}"#.to_owned()),
        (
            "user",
            format!(
                r#"{{"mechanism":"SCRAM-SHA-256","salt":"AAAA","iterations":4096,"stored_key":"{key}","server_key":"{key}","tags":["administrator"],"permissions":{{"/":{{"configure":"","write":"a","read":".*"}}}}}}"#
            ),
        ),
        ("login", format!(r#"{{"decoys":"{key}","later":[1.5,-3,null,"ü"]}}"#)),
    ];
    for (kind, (name, document)) in kinds.iter().enumerate() {
        corpus.put("records", name, &[&[kind as u8], document.as_bytes()])?;
    }
    for (number, name) in ["", ".", "orders/eu %41ü", "1.0000000000000abc"].into_iter().enumerate()
    {
        corpus.put("records", &format!("path-{number}"), &[&[99], name.as_bytes()])?;
    }
    Ok(())
}

fn logins(corpus: &Corpus) -> std::io::Result<()> {
    let put = |name: &str, kind: u8, one: &str, other: &str| {
        let choices = [kind, one.len() as u8];
        corpus.put("login", name, &[&choices, one.as_bytes(), other.as_bytes()])
    };
    let (nonce, key) = ("BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH", "A".repeat(43) + "=");
    put("asks", 0, "n,,n=user=2C=3D,r=abc", &format!("c=biws,r=abc{nonce},p={key}"))?;
    put("asks-without", 0, "y,,n=user,r=abc", &format!("c=eSws,r=abc{nonce},x=1,p={key}"))?;
    put("answers", 1, "xyz,s=AAAA,i=4096", &format!("v={key}"))?;
    put("answers-much", 1, "xyz,s=AAAA,i=4000000000", "")?;
    put("proves", 2, "", "bill, =ing/ü")?;
    put("plain", 3, "", "\0alice\0pencil")?;
    put("plain-for-another", 3, "", "bob\0alice\0pen\u{ad}cil\u{2168}")?;
    for (number, (pattern, name)) in
        [("orders-.*", "orders-eu"), ("a)|(b", "b"), ("(?x)a # b", "a"), (r"\w{9}\p{Greek}", "α")]
            .into_iter()
            .enumerate()
    {
        put(&format!("pattern-{number}"), 4, pattern, name)?;
    }
    Ok(())
}

fn backups(corpus: &Corpus) -> std::io::Result<()> {
    let message = |offset: u64, flags: u8, headers: &[u8], body: &[u8]| {
        let mut message =
            [&offset.to_be_bytes()[..], &7_u64.to_be_bytes(), &1_u32.to_be_bytes()].concat();
        message.push(flags);
        message.extend([0, 6, 0, 6]);
        message.extend((headers.len() as u32).to_be_bytes());
        message.extend((body.len() as u32).to_be_bytes());
        [&message, b"events" as &[u8], b"orders", headers, body].concat()
    };
    let begin = format!(
        r#"{{"backup":"{}","cluster":"c","virtual_host":"/","made_at_ms":1,"version":"0.1.0"}}"#,
        Uuid::nil()
    );
    let messages = [message(3, 1, b"", b"hello"), message(4, 2, &[0x80], b"")].concat();
    let queue = r#"{"name":"orders","id":"x","until":9}"#;
    // The totals of the messages above.
    let end = r#"{"messages":2,"bytes":6,"sha256":"SHA"}"#.replace("SHA", &"0".repeat(64));
    let parts: [(u8, &[u8]); 5] = [
        (1, begin.as_bytes()),
        (2, queue.as_bytes()),
        (3, &messages),
        (4, end.as_bytes()),
        (5, br#"{"queues":0,"messages":0}"#),
    ];
    let frame = |(kind, payload): &(u8, &[u8])| {
        let body = [&[*kind], *payload].concat();
        let head = [(body.len() as u32).to_be_bytes(), crc32c::crc32c(&body).to_be_bytes()];
        [&head.concat(), &body].map(|part| part.as_slice()).concat()
    };
    let file = |parts: &[(u8, &[u8])]| {
        let frames: Vec<u8> = parts.iter().flat_map(frame).collect();
        [b"BELLDATA" as &[u8], &1_u32.to_be_bytes(), &frames].concat()
    };
    corpus.put("backups", "incomplete", &[&[0], &file(&parts)])?;
    let nothing = file(&[parts[0], parts[4]]);
    corpus.put("backups", "of-nothing", &[&[0], &nothing])?;
    corpus.put("backups", "corrupt", &[&[3, 40, 0, 1], &nothing])?;
    let chosen = |(kind, payload): &(u8, &[u8])| {
        let length = (payload.len() as u16).to_be_bytes();
        [&[*kind], &length[..], payload].concat()
    };
    let chosen: Vec<u8> = parts.iter().flat_map(chosen).collect();
    corpus.put("backups", "sealed", &[&[2], &chosen])?;
    let definitions = r#"{"format":2,"virtual_host":"/","exchanges":{"events":"fanout"},"queues":{"orders":{"replicas":3,"min_isr":2,"class":"vital"}},"bindings":[{"exchange":"events","queue":"orders","routing_key":""}],"settings":{"heartbeat":"20s"},"users":{}}"#;
    corpus.put("backups", "definitions", &[&[1], definitions.as_bytes()])
}

fn settings(corpus: &Corpus, shipped: &str) -> std::io::Result<()> {
    let put = |name: &str, text: &str| corpus.put("settings", name, &[text.as_bytes()]);
    let lines_kept: Vec<&str> = shipped.lines().filter(|line| !line.starts_with("# ")).collect();
    put("shipped", &lines_kept.join("\n"))?;
    put("sizes", "segment-bytes = \"64MiB\"\ncache-bytes = 1048576\nheartbeat = \"1m 30s\"\n")?;
    put("texts", "id = 7\nrack = \"0x10\"\ndata = '''a\n\"b\"'''\ninsecure = true\n")?;
    put("wrong", "sesion-timeout = 5\n[limits]\nx = []\n")?;
    put("flags", "id = 1\n---\n--prefetch-max=9\n--log=info,a=b=c\nBELLWETHER_ADVERTISED\n")?;
    put("cluster", "\n---\nheartbeat=20s\nhartbeat=1\nreplace-after=off\ndata=x\nlog=debug\nlog\n")
}

/// Pseudo-random inputs from a fixed seed.
fn scenarios(corpus: &Corpus) -> std::io::Result<()> {
    for (target, longest) in [("queue_machine", 300), ("journal", 160), ("segments", 900)] {
        let mut state = 0x2026_u64;
        let mut roll = || {
            // splitmix64
            state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mut z = state;
            z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            z ^ (z >> 31)
        };
        for number in 0..24 {
            let length = 10 + longest * number / 24;
            let bytes: Vec<u8> = (0..length).map(|_| roll() as u8).collect();
            corpus.put(target, &format!("scenario-{number:02}"), &[&bytes])?;
        }
    }
    Ok(())
}
