//! Access tokens. One task per client calls the application's callback, and every connection uses
//! its latest result. A failover therefore never waits for the issuer.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bellwether_protocol::client::{LoginData, LoginStart, PLAIN};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The shortest time between two calls of the callback. A callback with a cache of its own returns
/// the same token until shortly before it expires.
const CALL_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// The longest time between two calls.
const CALL_INTERVAL_MAX: Duration = Duration::from_hours(24);

/// The pause after the callback has failed or a broker has refused its token.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type Callback =
    Arc<dyn Fn() -> BoxFuture<'static, Result<String, Box<dyn Error + Send + Sync>>> + Send + Sync>;

/// A client's token. The task that renews it ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct TokenLogin {
    pub(crate) token: watch::Receiver<LoginData>,
    /// `None` for a token without a callback.
    pub(crate) schedule: Option<Arc<Schedule>>,
}

/// When the callback is called next.
#[derive(Debug)]
pub(crate) struct Schedule {
    due: watch::Sender<Instant>,
    /// Whether a broker has accepted one of the callback's tokens.
    has_worked: AtomicBool,
}

impl TokenLogin {
    pub(crate) fn fixed(token: &str) -> TokenLogin {
        TokenLogin { token: watch::channel(token.trim().to_owned().into()).1, schedule: None }
    }

    /// Gets the first token. Each call of `callback` may take until `deadline`.
    pub(crate) async fn renewing(
        callback: Callback,
        deadline: Duration,
    ) -> Result<TokenLogin, String> {
        let (latest, token) = watch::channel(fetch(&callback, deadline).await?);
        let due = watch::Sender::new(Instant::now() + CALL_INTERVAL_MAX);
        let schedule = Arc::new(Schedule { due, has_worked: AtomicBool::new(false) });
        let login = TokenLogin { token, schedule: Some(Arc::clone(&schedule)) };
        tokio::spawn(async move {
            tokio::select! {
                () = schedule.run(&callback, deadline, &latest) => {}
                () = latest.closed() => {}
            }
        });
        Ok(login)
    }

    /// A PLAIN login without a user name.
    pub(crate) fn start(&self) -> LoginStart {
        let message = [&b"\0\0"[..], &self.token.borrow().0[..]].concat();
        LoginStart { mechanism: PLAIN.to_owned(), initial_response: LoginData(message.into()) }
    }

    /// Asks for a new token after a refused login. Returns whether a retry may then succeed.
    pub(crate) fn replace_refused(&self) -> bool {
        // The task that calls the callback ends with its runtime.
        let is_renewing = self.token.has_changed().is_ok();
        let schedule = self.schedule.as_ref().filter(|_| is_renewing);
        let schedule = schedule.filter(|it| it.has_worked.load(Ordering::Relaxed));
        schedule.inspect(|schedule| schedule.renew_within(RETRY_INTERVAL)).is_some()
    }
}

impl Schedule {
    pub(crate) fn record_login(&self) {
        self.has_worked.store(true, Ordering::Relaxed);
    }

    pub(crate) fn renew_within(&self, wait: Duration) {
        let at = Instant::now() + wait.clamp(CALL_INTERVAL_MIN, CALL_INTERVAL_MAX);
        self.due.send_modify(|due| *due = at.min(*due));
    }

    async fn run(
        &self,
        callback: &Callback,
        deadline: Duration,
        latest: &watch::Sender<LoginData>,
    ) {
        let mut due = self.due.subscribe();
        loop {
            let at = *due.borrow_and_update();
            if timeout_at(at, due.changed()).await.is_ok() {
                continue;
            }
            match fetch(callback, deadline).await {
                Ok(token) => {
                    self.due.send_replace(Instant::now() + CALL_INTERVAL_MAX);
                    latest.send_replace(token);
                }
                Err(error) => {
                    tracing::warn!(error, "could not get a new token");
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

async fn fetch(callback: &Callback, deadline: Duration) -> Result<LoginData, String> {
    match timeout(deadline, callback()).await {
        Ok(Ok(token)) => Ok(token.trim().to_owned().into()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("it did not return within {deadline:?}")),
    }
}
