//! The message ids and the marks that a client has received. For deduplicating queues, all its
//! connections count as one, so the client itself tells a retry from a resend (guarantee G26).

use std::sync::{Arc, Weak};

use bellwether_protocol::client::Deliver;
use bellwether_protocol::deduplication::{ReceivedIds, ReceivedMarks, may_have_marks};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::message::Message;

/// A full record takes about 640 KiB. Beyond it, every publish counts as a retry and is stored.
const IDS_MAX: usize = 114_000;

/// A mark outlasts its message by at least this many others.
const SPARE_MARKS: usize = 10_000;

#[derive(Clone, Debug)]
pub(crate) struct Received(Arc<Mutex<Records>>);

#[derive(Debug)]
struct Records {
    ids: ReceivedIds,
    marks: ReceivedMarks<Weak<()>>,
}

impl Default for Received {
    fn default() -> Received {
        let records = Records { ids: ReceivedIds::new(IDS_MAX), marks: ReceivedMarks::default() };
        Received(Arc::new(Mutex::new(records)))
    }
}

impl Received {
    pub(crate) fn add_ids(&self, deliver: &Deliver) {
        let mut records = self.0.lock();
        for run in &deliver.runs {
            records.ids.add(&run.messages);
        }
    }

    /// Records the marks of a message that the application is handed. It counts as held until the
    /// result is dropped.
    pub(crate) fn add_marks(&self, headers: &Bytes) -> Option<Arc<()>> {
        if !may_have_marks(headers) {
            return None;
        }
        let held = Arc::new(());
        let marks = &mut self.0.lock().marks;
        marks.add(headers, &Arc::downgrade(&held));
        if marks.is_due_for_pruning(SPARE_MARKS) {
            marks.prune(SPARE_MARKS, is_held);
        }
        Some(held)
    }

    /// Gives `message` the marks that the client has received for its keys. Returns whether the
    /// client may have received its id.
    pub(crate) fn prepare_retry(&self, message: &mut Message) -> bool {
        let Some(headers) = &mut message.headers else { return false };
        let records = self.0.lock();
        if let Some(marked) = records.marks.recall(headers, is_held) {
            *headers = marked;
        }
        records.ids.may_include(headers)
    }
}

fn is_held(delivery: &Weak<()>) -> bool {
    delivery.strong_count() > 0
}
