//! The progress of the controller's replica moves, as `cluster status` and the UI show it.

use std::time::Duration;

use bellwether_client::Client;
use bellwether_client::admin::{ClusterStatus, MoveProgress};

use super::text::grouped;

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The moves in progress, if the controller reports any. One that does not answer is already a
/// health issue, and an older one does not know the request.
pub async fn query(client: &Client, status: &ClusterStatus) -> Option<MoveProgress> {
    let controller =
        status.brokers.iter().find(|one| Some(one.address.broker) == status.controller)?;
    let progress = client.move_progress(&controller.address, QUERY_TIMEOUT).await;
    progress.ok().filter(|progress| progress.running > 0)
}

/// One sentence with the counts and the time left.
#[must_use]
pub fn describe(progress: &MoveProgress) -> String {
    let all = grouped(progress.done + progress.running + progress.waiting);
    let (done, running) = (grouped(progress.done), grouped(progress.running));
    let left = match progress.time_left().map(|left| left.as_secs().max(1)) {
        None => "the time left is not known yet".to_owned(),
        Some(seconds @ ..120) => format!("about {seconds} s left"),
        Some(seconds) => format!("about {} min left", grouped(seconds / 60)),
    };
    format!("Moving replicas: {done} of about {all} done, {running} in progress; {left}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_follows_from_the_rate_so_far() {
        let after = |done, seconds| {
            describe(&MoveProgress::new(done, 16, 984 - done, Duration::from_secs(seconds)))
        };
        assert_eq!(
            after(800, 40),
            "Moving replicas: 800 of about 1,000 done, 16 in progress; about 10 s left."
        );
        assert!(after(100, 60).ends_with("about 9 min left."));
        assert!(after(0, 60).ends_with("not known yet."));
    }
}
