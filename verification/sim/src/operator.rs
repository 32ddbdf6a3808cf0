//! A simulated operator, who now and then releases or cancels scheduled messages.

use bellwether_protocol::ids::OffsetRange;

use crate::client_protocol::{ClientId, Request};
use crate::ports::Input;
use crate::random::Random;
use crate::world::World;

/// The operator acts in one client turn of this many.
const TURNS_PER_REQUEST: u64 = 300;

impl World {
    /// Sometimes sends a request over a client's connection. The range also covers offsets that
    /// are not scheduled messages, which the broker must skip.
    pub(crate) fn operator_turn(&mut self, node: usize, client: ClientId) {
        if self.quiet || !self.numbers.workload.has_schedules() {
            return;
        }
        let mut random = Random::new(Random::new(self.seed).number() ^ self.happened);
        if !random.one_in(TURNS_PER_REQUEST) {
            return;
        }
        let waiting: Vec<_> = self.checker.schedules.waiting().collect();
        let Some(first) = random.pick(&waiting) else { return };
        let range = OffsetRange::new(*first, first.plus(random.between(1, 20)));
        let cancel = random.chance(50);
        self.checker.schedules.requested(range, cancel);
        let request = Request::ChangeScheduled { cancel, range };
        self.log_request(client.0 as usize, node, &request);
        self.feed(node, Input::Client { client, request });
    }
}
