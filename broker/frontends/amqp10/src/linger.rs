//! The wait between a client's `detach` or `end` and the end of its links. The broker first handles
//! and answers the transfers that came before, while the connection's other links go on.

use std::task::Waker;

use futures::future::BoxFuture;

use super::context::take_result;
use super::farewell::FAREWELL_TIMEOUT;

/// What a link still has to do for the transfers that it has received, from least to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unfinished {
    #[default]
    Nothing,
    /// The transfers take effect without the link, but the client lacks their answers.
    Answers,
    /// Messages or requests wait in the link, and would be discarded with it.
    Transfers,
}

pub(super) struct Linger {
    /// `None` once it has expired.
    timer: Option<BoxFuture<'static, ()>>,
    waker: Waker,
}

impl Linger {
    pub fn new(waker: Waker) -> Linger {
        Linger { timer: Some(Box::pin(tokio::time::sleep(FAREWELL_TIMEOUT))), waker }
    }

    /// Only the wait for answers has a time limit here. Route lookups and requests have their own.
    pub fn is_over(&mut self, unfinished: Unfinished) -> bool {
        match unfinished {
            Unfinished::Nothing => true,
            Unfinished::Answers => {
                take_result(&mut self.timer, &self.waker);
                self.timer.is_none()
            }
            Unfinished::Transfers => false,
        }
    }
}
