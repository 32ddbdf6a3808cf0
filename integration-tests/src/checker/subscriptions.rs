//! The rules for MQTT subscriptions at QoS 1 and 2. Each subscriber matches every publisher.

use std::collections::BTreeMap;

use super::{MessageId, Violation};

/// What a subscriber must receive of the acknowledged messages that were sent after its SUBACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriberKind {
    /// All of them, in order.
    Persistent,
    /// All of them, in order, up to the last one that its only connection received.
    Clean,
    /// The members of a shared subscription together: all of them, in any order.
    Shared,
}

/// Identifies a subscriber in [`Subscriptions`].
#[derive(Clone, Copy, Debug)]
pub struct SubscriberIndex(usize);

/// The publishes and deliveries of one workload.
#[derive(Debug)]
pub struct Subscriptions {
    name: String,
    qos: u8,
    /// For each publisher, its messages from number 1 on.
    sent: Vec<Vec<Sent>>,
    subscribers: Vec<Subscriber>,
}

#[derive(Debug)]
struct Sent {
    attempts: u32,
    is_acknowledged: bool,
}

#[derive(Debug)]
struct Subscriber {
    name: String,
    kind: SubscriberKind,
    /// For each publisher, the last number sent before the SUBACK, and the highest received.
    sent_before: Vec<u64>,
    highest: Vec<u64>,
    received: BTreeMap<MessageId, Received>,
}

#[derive(Debug)]
struct Received {
    /// The deliveries that the subscriber could not recognize as repeats.
    copies: u32,
    is_overtaken: bool,
}

impl Subscriptions {
    #[must_use]
    pub fn new(name: &str, qos: u8, publishers: u32) -> Subscriptions {
        let sent = (0..publishers).map(|_| Vec::new()).collect();
        Subscriptions { name: name.to_owned(), qos, sent, subscribers: Vec::new() }
    }

    /// Records a SUBACK.
    pub fn subscribed(&mut self, name: &str, kind: SubscriberKind) -> SubscriberIndex {
        self.subscribers.push(Subscriber {
            name: name.to_owned(),
            kind,
            sent_before: self.sent.iter().map(|sent| sent.len() as u64).collect(),
            highest: vec![0; self.sent.len()],
            received: BTreeMap::new(),
        });
        SubscriberIndex(self.subscribers.len() - 1)
    }

    /// Records that the publisher is about to send its next message.
    pub fn publish(&mut self, producer: u32) -> MessageId {
        let sent = &mut self.sent[producer as usize];
        sent.push(Sent { attempts: 1, is_acknowledged: false });
        MessageId { producer, number: sent.len() as u64 }
    }

    /// Records that the message is about to be sent again, on a new connection.
    pub fn resend(&mut self, message: MessageId) {
        self.find(message).expect("the message was published").attempts += 1;
    }

    /// Records a successful PUBACK or PUBREC.
    pub fn acknowledged(&mut self, message: MessageId) {
        self.find(message).expect("the message was published").is_acknowledged = true;
    }

    /// Records a delivery. At QoS 2, the caller leaves out those with an unreleased packet id.
    pub fn delivered(
        &mut self,
        to: SubscriberIndex,
        message: MessageId,
        dup: bool,
    ) -> Option<Violation> {
        let Some(attempts) = self.find(message).map(|sent| sent.attempts) else {
            return Some(self.violation("invented", format!("nobody published {message}")));
        };
        let subscriber = &mut self.subscribers[to.0];
        let highest = &mut subscriber.highest[message.producer as usize];
        let first = Received { copies: 0, is_overtaken: message.number < *highest };
        *highest = message.number.max(*highest);
        let received = subscriber.received.entry(message).or_insert(first);
        // At QoS 1, each attempt may be stored, and a shared message may pass to another member.
        let allowed = match self.qos {
            2 => 1,
            _ if dup || subscriber.kind == SubscriberKind::Shared => return None,
            _ => attempts,
        };
        received.copies += 1;
        let (name, copies) = (&subscriber.name, received.copies);
        let what = (copies > allowed)
            .then(|| format!("{name} received {message} as new {copies} times"))?;
        Some(self.violation("duplicated", what))
    }

    /// Whether the sessions that outlast their connections have all their messages.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        let mut lasting = self.subscribers.iter().filter(|it| it.kind != SubscriberKind::Clean);
        lasting.all(|it| self.owed(it).all(|message| it.received.contains_key(&message)))
    }

    /// The lost and reordered messages of a finished history.
    #[must_use]
    pub fn violations(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for subscriber @ Subscriber { name, kind, received, .. } in &self.subscribers {
            for message in self.owed(subscriber) {
                let (rule, what) = match received.get(&message) {
                    None => ("lost", "never reached"),
                    Some(first) if first.is_overtaken && *kind != SubscriberKind::Shared => {
                        ("reordered", "a later message overtook it on the way to")
                    }
                    Some(_) => continue,
                };
                let what = format!("{message} was acknowledged, and {what} {name}");
                found.push(self.violation(rule, what));
            }
        }
        found
    }

    /// The number of deliveries that the rules required.
    #[must_use]
    pub fn checked(&self) -> u64 {
        self.subscribers.iter().map(|subscriber| self.owed(subscriber).count() as u64).sum()
    }

    fn owed(&self, subscriber: &Subscriber) -> impl Iterator<Item = MessageId> {
        self.sent.iter().enumerate().flat_map(move |(producer, sent)| {
            let last = match subscriber.kind {
                SubscriberKind::Clean => subscriber.highest[producer],
                SubscriberKind::Persistent | SubscriberKind::Shared => sent.len() as u64,
            };
            (subscriber.sent_before[producer]..last)
                .filter(move |&index| sent[index as usize].is_acknowledged)
                .map(move |index| MessageId { producer: producer as u32, number: index + 1 })
        })
    }

    fn find(&mut self, MessageId { producer, number }: MessageId) -> Option<&mut Sent> {
        self.sent.get_mut(producer as usize)?.get_mut(number.checked_sub(1)? as usize)
    }

    fn violation(&self, kind: &'static str, what: String) -> Violation {
        Violation::Mqtt { kind, workload: self.name.clone(), what }
    }
}

#[cfg(test)]
mod tests {
    use super::SubscriberKind::{Clean, Persistent, Shared};
    use super::*;

    /// Message 1 precedes the SUBACK, 3 is sent twice, and 5 is not acknowledged. A negative number
    /// is a delivery with the DUP flag.
    fn judge(qos: u8, kind: SubscriberKind, deliveries: &[i64]) -> Vec<&'static str> {
        let id = |number| MessageId { producer: 0, number };
        let mut history = Subscriptions::new("test", qos, 1);
        history.publish(0);
        let to = history.subscribed("subscriber", kind);
        for number in 1..=4 {
            history.publish(0);
            history.acknowledged(id(number));
        }
        history.resend(id(3));
        let mut found = Vec::new();
        for number in deliveries {
            found.extend(history.delivered(to, id(number.unsigned_abs()), *number < 0));
        }
        found.iter().chain(&history.violations()).map(Violation::kind).collect()
    }

    #[test]
    fn lasting_session_is_owed_every_acknowledged_message_after_its_suback() {
        for kind in [Persistent, Shared] {
            assert!(judge(1, kind, &[2, 3, 4]).is_empty());
            assert!(judge(1, kind, &[1, 2, 3, 4, 5]).is_empty());
            assert_eq!(judge(1, kind, &[2, 3]), ["lost"]);
            assert_eq!(judge(1, kind, &[2, 3, 4, 6]), ["invented"]);
        }
    }

    #[test]
    fn clean_session_may_end_early_but_has_no_gap() {
        assert!(judge(1, Clean, &[2]).is_empty());
        assert_eq!(judge(1, Clean, &[2, 4]), ["lost"]);
        assert_eq!(judge(1, Clean, &[3, 4]), ["lost"]);
    }

    #[test]
    fn first_deliveries_are_in_order_unless_shared() {
        assert_eq!(judge(1, Persistent, &[2, 4, -3]), ["reordered"]);
        assert!(judge(1, Shared, &[2, 4, 3]).is_empty());
    }

    #[test]
    fn qos_1_repeat_needs_a_resend_or_the_dup_flag() {
        assert!(judge(1, Persistent, &[2, 3, 4, 3, -4]).is_empty());
        assert_eq!(judge(1, Persistent, &[2, 3, 4, 4]), ["duplicated"]);
    }

    #[test]
    fn nothing_excuses_a_qos_2_repeat() {
        assert!(judge(2, Persistent, &[2, -3, 4]).is_empty());
        assert_eq!(judge(2, Persistent, &[2, 3, 4, -3]), ["duplicated"]);
    }
}
