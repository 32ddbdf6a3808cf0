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
    /// SIGHUP: a reload request for a broker, and a closed terminal for other commands. `None`
    /// if it stays ignored.
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the signal handlers of a command. SIGHUP stays ignored if it is, as under `nohup`.
    pub fn catch() -> Result<Signals, Failure> {
        Signals::install(!is_hangup_ignored())
    }

    /// Installs the signal handlers of a broker, which reloads on SIGHUP even under `nohup`.
    pub fn catch_for_broker() -> Result<Signals, Failure> {
        Signals::install(true)
    }

    fn install(with_hangup: bool) -> Result<Signals, Failure> {
        let catch = |kind| {
            signal(kind).map_err(|error| {
                Failure::NotDone(format!("cannot install signal handlers: {error}"))
            })
        };
        Ok(Signals {
            terminate: catch(SignalKind::terminate())?,
            interrupt: catch(SignalKind::interrupt())?,
            hangup: with_hangup.then(|| catch(SignalKind::hangup())).transpose()?,
        })
    }

    /// Waits for the next signal to a broker. As is usual for daemons, SIGHUP requests a reload.
    pub async fn next_request(&mut self) -> SignalRequest {
        tokio::select! {
            _ = self.terminate.recv() => SignalRequest::Stop,
            _ = self.interrupt.recv() => SignalRequest::Stop,
            () = receive(&mut self.hangup) => SignalRequest::Reload,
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
            () = receive(&mut self.hangup) => SignalKind::hangup(),
        }
    }
}

async fn receive(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => _ = signal.recv().await,
        None => std::future::pending().await,
    }
}

/// Asks `/proc`, because `sigaction` needs unsafe code. Without `/proc`, the answer is no.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    let hangup_bit = 1 << (SignalKind::hangup().as_raw_value() - 1);
    mask.is_some_and(|mask| mask & hangup_bit != 0)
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
