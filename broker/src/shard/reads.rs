//! Reads that come back from the disk. Meanwhile the log may have been cut or replaced, or led by others and here again, with other
//! records at the same offsets. So whoever waits for a read keeps its ticket, and what nobody has the ticket of is dropped (promise G1).

use bellwether_log::Batch;

use super::errands::ReadPurpose;
use super::guard::Guard;
use super::queue::LocalQueue;
use super::tools::Tools;

impl LocalQueue {
    pub(super) fn read_done(
        &mut self,
        tools: &mut Tools,
        purpose: &ReadPurpose,
        batches: &[Batch],
    ) {
        if !self.redeems(purpose) {
            return tools.guards.held(Guard::LateReadDropped);
        }
        match *purpose {
            ReadPurpose::Apply { .. } => self.apply_read(tools, batches),
            ReadPurpose::Stream { to, .. } => _ = self.send_batches(tools, to, batches),
            ReadPurpose::Deliver { consumer, .. } => self.deliver_read(tools, consumer, batches),
            ReadPurpose::Post { .. } => self.post_read_on_disk(tools, batches),
            ReadPurpose::Browse | ReadPurpose::Verify => {}
        }
        tools.touch(self.id);
    }

    /// What was damaged may be read again: it may be settled or purged by now.
    pub(super) fn read_again(&mut self, tools: &mut Tools, purpose: &ReadPurpose) {
        tools.guards.held(Guard::DamagedTriedAgain);
        if self.redeems(purpose) {
            match *purpose {
                ReadPurpose::Deliver { consumer, .. } => self.hand_over(tools, consumer),
                ReadPurpose::Post { .. } => self.post_read_on_disk(tools, &[]),
                // The end of the turn sees to the others.
                _ => {}
            }
        }
        tools.touch(self.id);
    }

    /// Whether this read is waited for; then it is no longer.
    fn redeems(&mut self, purpose: &ReadPurpose) -> bool {
        let leader = self.leader.as_mut();
        let (kept, ticket) = match purpose {
            ReadPurpose::Apply { ticket } => (Some(&mut self.applying_from_disk), ticket),
            ReadPurpose::Stream { to, ticket, .. } => {
                let stream = leader.and_then(|leader| leader.streams.get_mut(to));
                (stream.map(|stream| &mut stream.reading), ticket)
            }
            ReadPurpose::Deliver { consumer, ticket } => {
                let consumer = leader.and_then(|leader| leader.consumers.get_mut(consumer));
                (consumer.map(|consumer| &mut consumer.reading), ticket)
            }
            ReadPurpose::Post { ticket } => {
                (leader.map(|leader| &mut leader.posting.reading), ticket)
            }
            ReadPurpose::Browse | ReadPurpose::Verify => return true,
        };
        kept.is_some_and(|kept| kept.take_if(|kept| kept == ticket).is_some())
    }
}
