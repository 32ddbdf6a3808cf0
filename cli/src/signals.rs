//! Signal handling (SIGTERM, SIGINT and SIGHUP), and detection of the parent process's exit.

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::outcome::Failure;

/// The action that a signal requests from a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalRequest {
    Stop,
    Reload,
}

/// The handlers for SIGTERM, SIGINT and SIGHUP.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// SIGHUP: a reload request for a broker, and a closed terminal for other commands.
    hangup: Signal,
}

impl Signals {
    /// Installs the signal handlers.
    pub fn catch() -> Result<Signals, Failure> {
        let catch = |kind| {
            signal(kind).map_err(|error| {
                Failure::NotDone(format!("cannot install signal handlers: {error}"))
            })
        };
        Ok(Signals {
            terminate: catch(SignalKind::terminate())?,
            interrupt: catch(SignalKind::interrupt())?,
            hangup: catch(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal to a broker. As is usual for daemons, SIGHUP requests a reload.
    pub async fn next_request(&mut self) -> SignalRequest {
        tokio::select! {
            _ = self.terminate.recv() => SignalRequest::Stop,
            _ = self.interrupt.recv() => SignalRequest::Stop,
            _ = self.hangup.recv() => SignalRequest::Reload,
        }
    }

    /// Waits for SIGTERM or SIGINT. A SIGHUP that arrives meanwhile stays pending for
    /// [`Signals::next_request`].
    pub async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => (),
            _ = self.interrupt.recv() => (),
        }
    }

    /// Awaits `done`, unless a signal arrives first.
    ///
    /// # Errors
    /// The error of `done`, or [`Failure::Interrupted`].
    pub async fn interruptible<T>(
        &mut self,
        done: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            () = self.next() => Err(Failure::Interrupted),
            done = done => done,
        }
    }

    /// Waits for any of the three signals. Client commands treat each as a request to stop.
    pub async fn next(&mut self) {
        self.next_kind().await;
    }

    pub async fn next_kind(&mut self) -> SignalKind {
        tokio::select! {
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.hangup.recv() => SignalKind::hangup(),
        }
    }
}

/// Returns a token that is cancelled when standard input closes. The parent holds the other end of
/// the pipe, which the OS closes even if the parent dies from SIGKILL, so no broker is orphaned.
pub fn parent_exit_token() -> CancellationToken {
    let gone = CancellationToken::new();
    let told = gone.clone();
    std::thread::spawn(move || {
        // Discard the input. End of file and an error both mean that the parent is gone.
        let _copied = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        told.cancel();
    });
    gone
}
