//! What every system is given to do: the same for each, and written into every result.

use std::fmt;

/// Deliveries that a consumer acknowledges together, at most: as many as have arrived when it looks.
pub const ACKS_MAX: usize = 500;

/// Copies of every queue.
pub const REPLICAS: usize = 3;

/// A load. Producers send to all queues in turn; each queue has one consumer. Every producer and every consumer has a connection of its own.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub name: &'static str,
    pub what: &'static str,
    /// Bytes of a message.
    pub payload: usize,
    pub producers: usize,
    pub queues: usize,
    /// Messages in a row that a producer sends to a queue before it is the turn of the next.
    pub in_a_row: u64,
    /// Most unconfirmed messages of a producer.
    pub window: usize,
    /// Most unacknowledged messages of a consumer.
    pub prefetch: u32,
    pub course: Course,
    /// Says only how Bellwether bears more of something: its peers get it if it is asked for by name.
    pub is_ours: bool,
}

/// How a load goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Course {
    /// As fast as the windows let it, for a time.
    TopSpeed,
    /// First so, then for the same time at half of the speed that this came to. Latencies count from when a message was due.
    HalfSpeed,
    /// A number of messages in, without a consumer, and then out, without a producer.
    FillThenDrain,
}

const KIB: usize = 1024;

/// The first load: the others say what they change of it.
const ONE_KIB: Workload = Workload {
    name: "1k",
    what: "1 KiB, 1 producer, 1 consumer, window 1000",
    payload: KIB,
    producers: 1,
    queues: 1,
    in_a_row: 1,
    window: 1000,
    prefetch: 2000,
    course: Course::TopSpeed,
    is_ours: false,
};

/// All of them, in the order in which they run.
pub const WORKLOADS: [Workload; 14] = [
    ONE_KIB,
    Workload {
        name: "100b",
        what: "100 B, window 2000",
        payload: 100,
        window: 2000,
        prefetch: 4000,
        ..ONE_KIB
    },
    Workload {
        name: "16k",
        what: "16 KiB, window 250",
        payload: 16 * KIB,
        window: 250,
        prefetch: 500,
        ..ONE_KIB
    },
    Workload {
        name: "64k",
        what: "64 KiB, window 100",
        payload: 64 * KIB,
        window: 100,
        prefetch: 200,
        ..ONE_KIB
    },
    Workload {
        name: "10-queues",
        what: "1 KiB, 10 queues, 4 producers of window 1000, 10 consumers",
        queues: 10,
        producers: 4,
        ..ONE_KIB
    },
    Workload {
        name: "50-queues",
        what: "1 KiB, 50 queues, 4 producers of window 1000, 50 consumers",
        queues: 50,
        producers: 4,
        ..ONE_KIB
    },
    Workload {
        name: "64-queues",
        what: "1 KiB, 64 queues, 4 producers of window 1000, 64 consumers",
        queues: 64,
        producers: 4,
        is_ours: true,
        ..ONE_KIB
    },
    Workload {
        name: "1024-queues",
        what: "1 KiB, 1,024 queues, 4 producers of window 1000, 1,024 consumers",
        queues: 1024,
        producers: 4,
        is_ours: true,
        ..ONE_KIB
    },
    // Beside the two before, these tell what many queues cost from what messages cost that travel alone.
    Workload {
        name: "64-queues-rows",
        what: "1 KiB, 64 queues, the same with 32 in a row to each",
        queues: 64,
        in_a_row: 32,
        producers: 4,
        is_ours: true,
        ..ONE_KIB
    },
    Workload {
        name: "1024-queues-rows",
        what: "1 KiB, 1,024 queues, the same with 32 in a row to each",
        queues: 1024,
        in_a_row: 32,
        producers: 4,
        is_ours: true,
        ..ONE_KIB
    },
    Workload { name: "single", what: "1 KiB, one message at a time", window: 1, ..ONE_KIB },
    Workload {
        name: "half-speed",
        what: "1 KiB at half of the top speed, fixed",
        // The rate bounds it; a window that did would hide how long messages wait.
        window: 100_000,
        course: Course::HalfSpeed,
        ..ONE_KIB
    },
    Workload {
        name: "backlog",
        what: "1 KiB, a million in first (or what 60 s take), then out",
        course: Course::FillThenDrain,
        ..ONE_KIB
    },
    Workload {
        name: "1000-connections",
        what: "100 B, 1,000 producers of window 100, 1 consumer",
        payload: 100,
        producers: 1000,
        window: 100,
        prefetch: 4000,
        ..ONE_KIB
    },
];

impl Workload {
    /// The one of this name.
    pub fn named(name: &str) -> Result<Workload, String> {
        let found = WORKLOADS.iter().find(|workload| workload.name == name);
        found.copied().ok_or_else(|| {
            let names: Vec<&str> = WORKLOADS.iter().map(|workload| workload.name).collect();
            format!("there is no such workload; there are {}", names.join(", "))
        })
    }

    /// The queue that the producer of this number sends its `message` to, and the number of the message among those that it sends there.
    pub fn place(&self, producer: usize, message: u64) -> (usize, u64) {
        let (queues, row) = (self.queues as u64, message / self.in_a_row);
        let number = row / queues * self.in_a_row + message % self.in_a_row;
        (((producer as u64 + row) % queues) as usize, number)
    }

    /// How many of its first `sent` messages the producer has sent to this queue.
    pub fn share(&self, producer: usize, sent: u64, queue: usize) -> u64 {
        let queues = self.queues as u64;
        let round = queues * self.in_a_row;
        let (all, rest) = (sent / round * self.in_a_row, sent % round);
        // Those of the last, unfinished turn go to the queues from `producer` on.
        let turn = (queue as u64 + queues - producer as u64 % queues) % queues;
        all + rest.saturating_sub(turn * self.in_a_row).min(self.in_a_row)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_queue_is_to_get_is_what_is_sent_there() {
        for (queues, in_a_row, sent) in
            [(1, 1, 7), (10, 1, 0), (10, 1, 3), (10, 1, 27), (50, 1, 1234), (10, 32, 1234)]
        {
            let workload = Workload { queues, in_a_row, ..ONE_KIB };
            for producer in [0, 1, 3, 57] {
                let mut counts = vec![0; queues];
                for message in 0..sent {
                    let (queue, number) = workload.place(producer, message);
                    assert_eq!(number, counts[queue], "numbers have no gaps");
                    counts[queue] += 1;
                }
                let shares: Vec<u64> =
                    (0..queues).map(|queue| workload.share(producer, sent, queue)).collect();
                assert_eq!(shares, counts);
            }
        }
    }
}
