//! The flags of `migrate` for streams, and what it reports about them.

use bellwether_migrate::{Carried, Plan, QueuePlan, QueueProgress, StreamOptions, Tracked};
use clap::Args;
use serde_json::{Value, json};

use crate::commands::table::counted;

#[derive(Args, Debug)]
#[command(next_help_heading = "Streams")]
pub struct StreamArgs {
    /// The source's port for the stream protocol, or 0 to read streams over AMQP 0-9-1 [default:
    /// 5552, or 5551 with TLS, if --from has the usual port]
    #[arg(long, value_name = "PORT", env = "BELLWETHER_FROM_STREAM_PORT")]
    from_stream_port: Option<u16>,
    /// Carry over this consumer's stored offset in each stream; repeatable
    #[arg(long = "stored-offset", value_name = "NAME", conflicts_with = "follow")]
    consumers: Vec<String>,
    /// Translate the last offset that a reader has read and saved itself; repeatable
    #[arg(long = "saved-offset", value_name = "OFFSET", conflicts_with_all = ["follow", "dry_run"])]
    saved_offsets: Vec<u64>,
    /// Carry over this publisher's last publishing id in each stream; repeatable
    #[arg(long = "publisher", value_name = "NAME", conflicts_with = "follow")]
    publishers: Vec<String>,
    /// The application property that holds a message's filter value
    #[arg(long, value_name = "NAME")]
    filter_property: Option<String>,
}

/// A stored offset or a publishing id of the plan, and what a run has done with it.
pub struct Tracking<'a> {
    queue: &'a QueuePlan,
    tracked: &'a Tracked,
    carried: Option<&'a Carried>,
}

impl StreamArgs {
    pub fn options(&self) -> StreamOptions {
        StreamOptions {
            port: self.from_stream_port,
            filter_property: self.filter_property.clone(),
            consumers: self.consumers.clone(),
            saved_offsets: self.saved_offsets.clone(),
            publishers: self.publishers.clone(),
        }
    }

    /// What the copies of the plan's streams lack.
    pub fn stays_behind(&self, plan: &Plan) -> Vec<&'static str> {
        let Some(stream) = plan.queues.iter().find_map(|queue| queue.stream.as_ref()) else {
            return Vec::new();
        };
        let offsets = match self.consumers.is_empty() {
            true => "stored offsets; --stored-offset NAME carries one over",
            false => "the stored offsets of other names",
        };
        let ids = match self.publishers.is_empty() {
            true => "publishing ids; --publisher NAME carries one over",
            false => "the publishing ids of other names",
        };
        let times = "storage times, and the offsets after a new message: a warning says \
                     if any have changed, and the header x-source-offset has the old ones";
        let filters = "the filter values of stream clients: such a copy passes every filter of \
                       the stream protocol and no other; --filter-property NAME sets them";
        let properties = "AMQP 1.0 properties: over AMQP 0-9-1, subject and to vanish, numeric \
                          ids become text, and times lose their milliseconds; \
                          --from-stream-port PORT copies messages unchanged";
        let compressed = "compressed batches, which RabbitMQ does not deliver over AMQP 0-9-1";
        let removed = "whatever exceeds the target's size limit: copies take more room than their \
                       originals";
        let mut lines = vec![offsets, ids, times, removed];
        lines.extend(self.filter_property.is_none().then_some(filters));
        if stream.port.is_none() {
            lines.extend([properties, compressed]);
        }
        lines
    }
}

impl<'a> Tracking<'a> {
    /// `queues` is empty for a dry run.
    pub fn all(plan: &'a Plan, queues: &'a [QueueProgress]) -> Vec<Tracking<'a>> {
        let mut all = Vec::new();
        for (index, queue) in plan.queues.iter().enumerate() {
            for (at, tracked) in queue.stream.iter().flat_map(|it| &it.tracked).enumerate() {
                let carried = queues.get(index).and_then(|progress| progress.carried.get(at));
                all.push(Tracking { queue, tracked, carried });
            }
        }
        all
    }

    pub fn is_finished(&self) -> bool {
        matches!(self.carried, Some(Carried::As(_) | Carried::Repeating { .. } | Carried::Kept(_)))
    }

    pub fn line(&self) -> String {
        let Tracked { kind, name, value } = self.tracked;
        let outcome = match self.carried {
            None => "has yet to be carried over".to_owned(),
            Some(Carried::As(now)) => format!("is {now} in Bellwether"),
            Some(Carried::Repeating { offset, messages }) => format!(
                "is {offset} in Bellwether; its consumer will repeat {}, because new messages \
                 precede their copies",
                counted(*messages, "message", "messages")
            ),
            Some(Carried::Kept(why) | Carried::Failed(why)) => {
                format!("is not carried over: {why}")
            }
        };
        format!("{}: the {kind} of {name}, {value} at the source, {outcome}.", self.queue.source)
    }

    pub fn json(&self) -> Value {
        let Tracked { kind, name, value } = self.tracked;
        let (state, target, reason) = match self.carried {
            None => ("pending", None, None),
            Some(Carried::As(now) | Carried::Repeating { offset: now, .. }) => {
                ("carried", Some(now), None)
            }
            Some(Carried::Kept(why)) => ("kept", None, Some(why)),
            Some(Carried::Failed(why)) => ("failed", None, Some(why)),
        };
        let repeats = match self.carried {
            Some(Carried::Repeating { messages, .. }) => Some(*messages),
            Some(Carried::As(_)) => Some(0),
            Some(Carried::Kept(_) | Carried::Failed(_)) | None => None,
        };
        json!({
            "stream": self.queue.source.as_str(), "kind": kind.to_string(), "name": name,
            "source": value, "target": target, "state": state, "reason": reason, "repeats": repeats,
        })
    }
}
