//! The rule for retained messages: a new subscription sees, for each topic, the last write that was
//! acknowledged or read before it, or a later one. One writer makes one write at a time.

use super::{MessageId, Violation};

/// The writes to a set of topics. A write's `producer` is its topic, and its `number` its version.
#[derive(Debug)]
pub struct RetainedTopics {
    name: String,
    /// For each topic, its writes by version. Version 0 stands for the topic before any write.
    writes: Vec<Vec<Write>>,
    oldest: OldestVersions,
}

/// For each topic, the oldest version that a new subscription may see.
#[derive(Clone, Debug)]
pub struct OldestVersions(Vec<usize>);

#[derive(Clone, Copy, Debug)]
struct Write {
    deletes: bool,
    /// A write without an acknowledgement may still take effect after later ones.
    is_acknowledged: bool,
}

impl RetainedTopics {
    #[must_use]
    pub fn new(name: &str, topics: usize) -> RetainedTopics {
        let writes = vec![vec![Write { deletes: true, is_acknowledged: true }]; topics];
        RetainedTopics { name: name.to_owned(), writes, oldest: OldestVersions(vec![0; topics]) }
    }

    /// Records that a write is about to be sent.
    pub fn write(&mut self, topic: u32, deletes: bool) -> MessageId {
        let writes = &mut self.writes[topic as usize];
        writes.push(Write { deletes, is_acknowledged: false });
        MessageId { producer: topic, number: writes.len() as u64 - 1 }
    }

    pub fn acknowledged(&mut self, write: MessageId) {
        let (topic, version) = (write.producer as usize, write.number as usize);
        self.writes[topic][version].is_acknowledged = true;
        self.oldest.0[topic] = version;
    }

    /// Call this before subscribing.
    #[must_use]
    pub fn begin_read(&self) -> OldestVersions {
        self.oldest.clone()
    }

    /// Judges all the retained messages that one subscription received.
    pub fn read(&mut self, oldest: &OldestVersions, seen: &[MessageId]) -> Vec<Violation> {
        let mut found = Vec::new();
        for (topic, &oldest) in oldest.0.iter().enumerate() {
            let of_topic = seen.iter().filter(|write| write.producer as usize == topic);
            let versions: Vec<usize> = of_topic.map(|write| write.number as usize).collect();
            if let Some(kind) = self.broken_rule(topic, oldest, &versions) {
                let what = format!("topic {topic} had version {oldest}, and then {versions:?}");
                found.push(Violation::Mqtt { kind, workload: self.name.clone(), what });
            } else if let [version] = versions[..] {
                self.oldest.0[topic] = self.oldest.0[topic].max(version);
            }
        }
        found
    }

    fn broken_rule(&self, topic: usize, oldest: usize, seen: &[usize]) -> Option<&'static str> {
        let writes = &self.writes[topic];
        let may_be_last = |version: usize| version >= oldest || !writes[version].is_acknowledged;
        match *seen {
            [] => {
                let mut deletions = (0..writes.len()).filter(|&version| writes[version].deletes);
                (!deletions.any(may_be_last)).then_some("lost")
            }
            [version] if writes.get(version).is_none_or(|write| write.deletes) => Some("invented"),
            [version] => (!may_be_last(version)).then_some("stale_retained"),
            _ => Some("duplicated"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One topic with acknowledged writes, of which those marked `true` delete.
    fn history(deletions: &[bool]) -> RetainedTopics {
        let mut topics = RetainedTopics::new("test", 1);
        for &deletes in deletions {
            let write = topics.write(0, deletes);
            topics.acknowledged(write);
        }
        topics
    }

    fn read(topics: &mut RetainedTopics, versions: &[u64]) -> Option<&'static str> {
        let seen: Vec<_> =
            versions.iter().map(|&number| MessageId { producer: 0, number }).collect();
        topics.read(&topics.begin_read(), &seen).first().map(Violation::kind)
    }

    #[test]
    fn subscription_sees_exactly_the_last_acknowledged_write() {
        let topics = &mut history(&[false, false]);
        assert_eq!(read(topics, &[1]), Some("stale_retained"));
        assert_eq!(read(topics, &[]), Some("lost"));
        assert_eq!(read(topics, &[3]), Some("invented"));
        assert_eq!(read(topics, &[2, 2]), Some("duplicated"));
        assert_eq!(read(topics, &[2]), None);
    }

    #[test]
    fn deleted_message_stays_deleted() {
        let topics = &mut history(&[false, true]);
        assert_eq!([read(topics, &[]), read(topics, &[1])], [None, Some("stale_retained")]);
    }

    #[test]
    fn unacknowledged_write_may_appear_but_not_vanish_again() {
        let topics = &mut history(&[false]);
        topics.write(0, false);
        assert_eq!([1, 2, 1].map(|it| read(topics, &[it])), [None, None, Some("stale_retained")]);
    }

    #[test]
    fn write_during_a_read_need_not_be_seen() {
        let mut topics = history(&[]);
        let (oldest, write) = (topics.begin_read(), topics.write(0, false));
        topics.acknowledged(write);
        assert!(topics.read(&oldest, &[]).is_empty());
    }
}
