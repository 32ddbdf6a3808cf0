//! The wills that clients have discarded at a hub that failed before the log had stored that. The
//! next hub's join would publish them, so the broker discards them again first (MQTT-3.14.4-3).

use bellwether_protocol::ids::Epoch;
use bellwether_topics::{Command, CommandWriter, NodeId};

use super::hub::Hub;

#[derive(Default)]
pub(super) struct Discards {
    commands: Vec<Command>,
    /// The forced epoch with which they were sent. A later unclean election refuses them.
    sent_in: Option<Epoch>,
}

impl Discards {
    /// The unanswered discards of a closed hub whose connections have ended.
    pub fn of(hub: &Hub) -> Discards {
        let connections = hub.commands.unanswered_discards().into_iter();
        let commands = connections.map(|id| Command::DiscardWillOf(hub.node, id)).collect();
        Discards { commands, sent_in: None }
    }

    /// The publisher retries them until they are stored, ahead of the commands of `hub`.
    pub fn send_before(&mut self, hub: &Hub) {
        let epoch = hub.service.catalog.last_forced_epoch(hub.queue).unwrap_or_default();
        if self.sent_in == Some(epoch) {
            return;
        }
        self.sent_in = Some(epoch);
        let mut writer = CommandWriter::new(NodeId(rand::random()), epoch);
        for command in &self.commands {
            writer.push(command);
        }
        for batch in writer.take() {
            drop(hub.publish(&batch, vec![hub.queue]));
        }
    }
}
