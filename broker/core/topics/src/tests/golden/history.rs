//! Seeded histories under small limits. Each phase favours one action, so that sessions, backlogs,
//! retained messages and wills all reach their limits. A change here changes every golden line.

use bellwether_protocol::client::PLACEHOLDER_EXCHANGE;

use super::replay::Replay;
use crate::tests::*;

const PHASES: u64 = 12;
const ACTIONS_PER_PHASE: u64 = 200;
const KIB: u64 = 1024;

const USERS: [&str; 6] = ["ann", "bob", "cat", "dan", "eve", "fay"];
const FILTERS: [&str; 8] = ["#", "a/#", "b/+", "c/1", "a.*", "b.1", "$share/g/a/#", "$share/h/#"];

/// Each has the memory limit, the disk limit and the largest body.
const SCALES: [(u64, u64, u64); 6] = [
    (48 * KIB, u64::MAX, 64),
    (160 * KIB, u64::MAX, KIB),
    (MIB, 256 * KIB, 4 * KIB),
    (3 * MIB, 4 * MIB, 32 * KIB),
    (128 * KIB, u64::MAX, 64 * KIB),
    (96 * KIB, 96 * KIB, 64),
];

const ACTIONS: [fn(&mut History); 9] = [
    History::connect,
    History::leave_session,
    History::subscribe,
    History::publish,
    History::publish,
    History::retain,
    History::retain,
    History::acknowledge,
    History::disconnect,
];

pub struct History {
    replay: Replay,
    random: u64,
    body_bytes_max: u64,
    forced_epoch: u64,
    /// An earlier snapshot, for imports.
    backup: bytes::Bytes,
}

impl History {
    /// Runs a history that starts under the first rules and is upgraded to `rules`. Returns its
    /// line.
    pub fn run(seed: u64, rules: Rules) -> String {
        let (state_bytes, disk_bytes, body_bytes_max) = SCALES[seed as usize % SCALES.len()];
        let mut replay = Replay::new();
        replay.run(Command::Join { broker: THIS_BROKER });
        let backup = replay.machine.snapshot();
        let mut history = History { replay, random: seed, body_bytes_max, forced_epoch: 0, backup };
        let session_messages = history.pick(&[40, 1_000, 1_000]);
        let limits = Limits { state_bytes, session_messages, ..Limits::default() };
        history.replay.run(Command::Configure(limits));
        let upgrade_phase = history.below(4);
        for phase in 0..PHASES {
            if rules >= Rules::V2 && phase == upgrade_phase {
                history.replay.run(Command::UseDisk(disk_bytes));
            }
            if rules >= Rules::V3 && phase == 2 * upgrade_phase {
                history.replay.run(Command::UseRules3);
            }
            if rules >= Rules::V4 && phase == 3 * upgrade_phase {
                history.replay.run(Command::UseRules4);
            }
            history.run_phase();
        }
        assert_eq!(history.replay.machine.rules(), rules);
        history.replay.summary()
    }

    fn run_phase(&mut self) {
        let favourite = self.pick(&ACTIONS);
        for _ in 0..ACTIONS_PER_PHASE {
            self.replay.now_ms += self.pick(&[0, 0, 1, 20, 150]);
            let action = match self.below(100) {
                0..70 => favourite,
                70..96 => self.pick(&ACTIONS),
                _ => History::operate,
            };
            action(self);
        }
        self.replay.take_snapshot();
        for inline in self.replay.machine.inline_messages() {
            let content = inline.message.unwrap().content.clone();
            self.replay.run(Command::Move(inline.id, Box::new(content)));
        }
    }

    fn connect(&mut self) {
        let number = self.below(150) as usize;
        let user = if self.one_in(6) { self.pick(&USERS) } else { USERS[number % USERS.len()] };
        let will = Will { content: self.content(false), delay_s: self.pick(&[0, 2]) };
        let request = Box::new(Connect {
            client_id: if self.one_in(20) { String::new() } else { number.to_string() },
            user: user.to_owned(),
            clean_start: self.one_in(5),
            expiry_s: self.pick(&[0, 20, u32::MAX, u32::MAX]),
            will: self.one_in(3).then_some(will),
        });
        if self.one_in(2) {
            return self.replay.run(Command::Connect(request));
        }
        let checked = self.checked_hash(&request);
        self.replay.run(Command::Adopt(request, checked));
    }

    fn checked_hash(&self, request: &Connect) -> NameHash {
        let machine = &self.replay.machine;
        if let Some(hash) = machine.foreign_session(request).and_then(|session| session.hash) {
            return hash;
        }
        let session = machine.sessions("").find(|it| it.client_id == request.client_id);
        NameHash::of_filters(&session.map(|it| it.subscriptions).unwrap_or_default())
    }

    fn leave_session(&mut self) {
        let id = ConnectionId(self.replay.writer.next_number());
        self.connect();
        let wanted = vec![self.subscription()];
        self.replay.run(Command::Session(id, Step::Subscribe(wanted)));
        self.close(id);
    }

    fn subscribe(&mut self) {
        let step = match self.one_in(3) {
            true => Step::Unsubscribe(vec![self.subscription().0.filter]),
            false => Step::Subscribe(vec![self.subscription(), self.subscription()]),
        };
        self.step(step);
    }

    fn publish(&mut self) {
        let content = self.content(false);
        let packet_id = 1 + self.below(4) as u16;
        match self.below(10) {
            0 => self.step(Step::PublishOnce(packet_id, Box::new(content))),
            1 => self.step(Step::Release(packet_id)),
            2 | 3 => self.replay.append(Content { headers: None, ..content }),
            _ => self.replay.append(content),
        }
    }

    /// Some messages skip the check, as those of other protocols do.
    fn retain(&mut self) {
        let content = self.content(true);
        if self.one_in(4) || self.replay.machine.may_retain(&Message::new(content.clone(), 0)) {
            self.replay.append(content);
        }
    }

    fn acknowledge(&mut self) {
        let id = self.connection();
        let Some(seq) = self.replay.connections.get_mut(&id).and_then(|it| it.pop_front()) else {
            return;
        };
        let has_packet_id_steps = self.replay.machine.rules() >= Rules::V2;
        let step = match self.below(10) {
            0 => Step::Received(seq),
            1 if has_packet_id_steps => Step::Renumber(seq, 9),
            2 if has_packet_id_steps => Step::ClearIds(seq),
            _ => Step::Acknowledge(seq),
        };
        self.replay.run(Command::Session(id, step));
    }

    fn disconnect(&mut self) {
        let id = self.connection();
        self.close(id);
    }

    fn close(&mut self, id: ConnectionId) {
        let step = Step::Disconnect {
            with_will: self.one_in(2),
            expiry_s: self.one_in(10).then_some(1),
            sent_below: self.below(30),
        };
        self.replay.run(Command::Session(id, step));
        self.replay.connections.remove(&id);
    }

    /// Does what an operator, the steward or a failure does.
    fn operate(&mut self) {
        let will = self.replay.machine.wills().next().map_or(0, |(id, _)| id);
        let filter = self.below(150).to_string();
        let command = match self.below(40) {
            0 => return self.force_election(),
            1 | 2 => {
                self.backup = self.replay.machine.snapshot();
                return;
            }
            3..8 => Command::Import(Part::split(self.backup.clone(), 1 << 30).next().unwrap()),
            8 => Command::RemoveRetained("a/#".to_owned()),
            9..14 => Command::RemoveSession(filter),
            14..17 => Command::RemoveOffline(OfflineSessions { filter, since_ms: u64::MAX }),
            17 | 18 => Command::Pin(self.replay.machine.offset()),
            19..22 => Command::Stage(MessageId(self.below(50)), Box::new(self.content(false))),
            22..26 => Command::WillReached(will, 1),
            _ => Command::WillForwarded(will),
        };
        self.replay.run(command);
    }

    /// Half of these elections are salvages, which leave a placeholder before some older records.
    fn force_election(&mut self) {
        self.forced_epoch += 1;
        if self.one_in(2) {
            let exchange = PLACEHOLDER_EXCHANGE.parse().unwrap();
            let epoch = self.forced_epoch.to_string();
            self.replay.append(Content { exchange, ..message(&epoch, QOS_0) });
            self.replay.now_ms -= 500;
            self.publish();
            self.replay.now_ms += 501;
            self.acknowledge();
        }
        self.replay.writer = CommandWriter::new(THIS_NODE, Epoch(self.forced_epoch));
        self.replay.run(Command::Join { broker: THIS_BROKER });
    }

    fn step(&mut self, step: Step) {
        let id = self.connection();
        self.replay.run(Command::Session(id, step));
    }

    /// An open connection, or else one that is fenced.
    fn connection(&mut self) -> ConnectionId {
        let open: Vec<_> = self.replay.connections.keys().copied().collect();
        if open.is_empty() { ConnectionId(0) } else { self.pick(&open) }
    }

    fn subscription(&mut self) -> (Subscription, RetainHandling) {
        let filter = match self.below(30) {
            0 => mqtt(&"x".repeat(self.pick(&[512, 513]))),
            1 => Filter::Pattern("*.1".to_owned()),
            _ => mqtt(self.pick(&FILTERS)),
        };
        let subscription = Subscription {
            filter,
            qos: self.pick(&[0, 1, 1, 2]),
            no_local: self.one_in(4),
            retain_as_published: self.one_in(2),
            id: self.one_in(4).then_some(7),
        };
        let handlings = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never];
        (subscription, self.pick(&handlings))
    }

    fn content(&mut self, retain: bool) -> Content {
        let topics = if retain { 200 } else { 3 };
        let topic = format!("{}/{}", self.pick(&["a", "b", "c"]), self.below(topics));
        let mut content = mqtt_content(&topic, self.pick(&[QOS_0, QOS_1, QOS_1, QOS_2]), retain);
        let mut values = Headers::decode(content.headers.as_ref().unwrap()).unwrap();
        // A few owners are heavy and many are light. Owner 0 stands for the other protocols.
        let owners = self.pick(&[2, 8, 100]);
        values.0.insert(headers::OWNER.to_owned(), HeaderValue::UInt(self.below(owners)));
        let client_id = HeaderValue::Text(self.below(150).to_string());
        values.0.insert(headers::CLIENT_ID.to_owned(), client_id);
        content.headers = Some(values.encode().unwrap());
        content.properties.ttl_ms = self.one_in(8).then_some(self.pick(&[100, 5_000]));
        if !self.one_in(8) {
            content = from_mqtt_client(content);
        }
        sized(content, self.below(self.body_bytes_max))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// A linear congruential generator, because a library's sequence may change with its version.
    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % end
    }
}
