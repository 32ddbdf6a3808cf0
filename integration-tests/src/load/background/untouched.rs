//! Browses a queue that no consumer has used yet. However often its leader changes, none of its
//! messages may be marked as redelivered (G13).

use anyhow::Result;

use super::Runner;
use crate::checker::Violation;

impl Runner {
    pub(super) async fn watch_untouched(mut self, queue: usize) -> Result<()> {
        let name = self.queues[queue].0.clone();
        while self.pause(500..=1_000).await {
            let mut browser = self.driver.client().browse(&name)?.page_messages(1);
            match self.stop.run_until_cancelled(browser.next_page()).await {
                Some(Ok(page)) if page.iter().flatten().any(|message| message.redelivered()) => {
                    self.recorder.broken(Violation::FalselyMarked { queue: name });
                    break;
                }
                Some(Err(error)) => self.recorder.note(&format!("browsing {name} failed: {error}")),
                Some(Ok(_)) | None => {}
            }
        }
        Ok(())
    }
}
