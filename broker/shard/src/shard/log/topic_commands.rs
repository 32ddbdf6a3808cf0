//! A topic log's commands on a full disk. They are the connects and acknowledgements of MQTT
//! clients, so like settles they go on while messages are refused (guarantee G10).

use bellwether_journal::{DiskLevel, Headroom};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::topic_log::is_topic_log_id;

use super::ReplicatedLog;
use crate::shard::context::ShardContext;
use crate::shard::input::QueuePublish;

/// How much a topic log may grow while it refuses messages. Trims count against the growth.
const GROWTH_BYTES_MAX: u64 = 64 * 1024 * 1024;

impl ReplicatedLog {
    pub fn is_topic_command(&self, publish: &QueuePublish) -> bool {
        is_topic_log_id(self.id)
            && publish.may_hold_topic_commands()
            && publish.routing_key.as_str().is_empty()
    }

    /// Like [`ReplicatedLog::check_accepts_publishes`], with the exception for commands. They never
    /// take the space that the leader's journal keeps for settles and compaction.
    pub(super) fn check_accepts(
        &mut self,
        ctx: &ShardContext,
        publish: &QueuePublish,
    ) -> Result<(), ErrorBody> {
        let result = self.check_accepts_publishes(ctx, self.class_of(publish));
        let is_command = self.is_topic_command(publish);
        let Some(term) = self.term.as_mut().filter(|_| is_topic_log_id(self.id)) else {
            return result;
        };
        let Err(error) = result else {
            term.bytes_when_full = None;
            return Ok(());
        };
        if !is_command || error.code != ErrorCode::DiskFull {
            return Err(error);
        }
        let stored = ctx.logs.live_bytes(self.id);
        let bytes = publish.messages.len() as u64;
        let fits = stored + bytes <= *term.bytes_when_full.get_or_insert(stored) + GROWTH_BYTES_MAX
            && ctx.logs.disk_level() != DiskLevel::Starved
            && ctx.logs.has_space_for(bytes, Headroom::Ample);
        if fits { Ok(()) } else { Err(error) }
    }
}
