//! The fence of a topic log: its leader refuses commands from before an unclean election.
//!
//! Commands name deliveries, wills and offsets by numbers that the log reuses after such an
//! election. A late acknowledgement would remove a newer message, and a late snapshot would replace
//! newer records (guarantee G20). A hub cannot recall what it has sent, so the leader must check.

use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::ids::Epoch;
use bellwether_topics::forced_epoch_of;

use crate::shard::input::QueuePublish;

/// `forced` is the epoch of the stream's last unclean election, or zero.
pub(super) fn check(publish: &QueuePublish, forced: Epoch) -> Result<(), ErrorBody> {
    if forced == Epoch(0) || !publish.may_hold_topic_commands() {
        return Ok(());
    }
    let mut rest = publish.messages.clone();
    while let Some((key, run)) = rest.split_by_key(&publish.routing_key) {
        if key.as_str().is_empty() && run.iter().any(|it| forced_epoch_of(&it.body) < Some(forced))
        {
            // An earlier attempt may be stored (G11).
            let text = "the topic log has had an unclean leader election; connect again";
            return Err(ErrorBody::unknown(ErrorCode::NotAllowed, text));
        }
    }
    Ok(())
}
