//! `serve --definitions`: imports a definitions file through the broker that is starting.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bellwether_backup::definitions::{self, Planned};
use bellwether_backup::{Console, Meter, RestoreOptions};
use bellwether_broker::{Initialize, LocalAccess};
use bellwether_client::admin::UserName;
use bellwether_client::dialer::{Dialed, Dialer};
use bellwether_client::{BrokerId, Client, VirtualHost};
use bellwether_definitions::policy_effect::Loss;
use bellwether_definitions::{Cluster, Document, Existing, Import, Login};
use futures::future::BoxFuture;
use tracing::{info, warn};

use super::Terminal;
use crate::outcome::Failure;
use crate::secrets::redact;
use crate::serve::reconfigure::ChangeableSettings;

/// Brokers that start together import at the same time, and can outdate each other's plans.
const ATTEMPTS_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Limits on the problems in the broker's registration. Its log has all of them.
const PROBLEMS_MAX: usize = 10;
const PROBLEM_CHARS_MAX: usize = 500;

const USER_KEPT: &str = "the definitions do not replace this user, as definitions-keep-user asks";

/// Reads and validates the file, and returns the hook that imports it.
pub fn prepare(
    path: &Path,
    is_strict: bool,
    kept_user: Option<UserName>,
) -> Result<Initialize, Failure> {
    let in_file = |why: String| Failure::Usage(format!("--definitions {}: {why}", path.display()));
    let text = definitions::read_file(path).map_err(|error| in_file(error.to_string()))?;
    match Document::is_rabbitmq(&text) {
        true => drop(Document::parse(&text, None).map_err(|why| in_file(why.to_string()))?),
        false => definitions::check(&text).map_err(in_file)?,
    }
    let file = File { path: path.to_owned(), text, is_strict, kept_user };
    Ok(Box::new(move |access| Box::pin(file.import(OwnBroker(Arc::new(access))))))
}

struct File {
    path: PathBuf,
    text: Vec<u8>,
    /// Whether a conflict or a failed import stops the broker.
    is_strict: bool,
    kept_user: Option<UserName>,
}

impl File {
    /// Returns the problems for the cluster's status.
    async fn import(self, broker: OwnBroker) -> Result<Vec<String>, String> {
        let file = self.path.display();
        let problems = match self.import_with_retries(&broker).await {
            Ok(conflicts) => conflicts,
            Err(why) if self.is_strict => return Err(format!("--definitions {file}: {why}")),
            Err(why) => vec![why],
        };
        for problem in &problems {
            warn!(%file, %problem, "the definitions are not fully imported");
        }
        if problems.is_empty() {
            info!(%file, "the definitions are imported");
        }
        Ok(shortened(&problems))
    }

    /// Returns the conflicts that were skipped.
    async fn import_with_retries(&self, broker: &OwnBroker) -> Result<Vec<String>, String> {
        let file = self.path.display();
        let mut attempt = 1;
        loop {
            let imported = match Document::is_rabbitmq(&self.text) {
                true => self.import_rabbitmq(broker).await,
                false => self.restore_backup(broker).await,
            };
            let why = match imported {
                Ok(conflicts) => return Ok(conflicts),
                Err(Failure::NotDone(why) | Failure::Usage(why) | Failure::Unknown(why)) => why,
                Err(Failure::Interrupted | Failure::OutputClosed) => "interrupted".to_owned(),
            };
            if attempt == ATTEMPTS_MAX {
                return Err(why);
            }
            info!(%file, why, attempt, "the definitions were not imported; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
            attempt += 1;
        }
    }

    async fn import_rabbitmq(&self, broker: &OwnBroker) -> Result<Vec<String>, Failure> {
        let mut document = Document::parse(&self.text, None).map_err(Failure::usage)?;
        if let Some(user) = self.existing_kept_user(broker).await?
            && document.remove_user(user)
        {
            warn!(%user, "{USER_KEPT}");
        }
        let existing = if self.is_strict { Existing::Replace } else { Existing::ReplaceOrSkip };
        let plan = Import::plan(broker, document, existing, Login::Native).await?;
        log_loss(&plan.report().loss);
        let report = plan.apply(broker).await?;
        for note in report.notes {
            match note.skipped {
                true => warn!(object = %note.object, why = note.text, "a definition was skipped"),
                false => info!(object = %note.object, note = note.text, "a note on a definition"),
            }
        }
        Ok(report.conflicts)
    }

    async fn restore_backup(&self, broker: &OwnBroker) -> Result<Vec<String>, Failure> {
        let mut wanted = definitions::parse(&self.text).map_err(Failure::Usage)?;
        if let Some(user) = self.existing_kept_user(broker).await?
            && let Some(users) = &mut wanted.users
            && users.remove(user.as_str()).is_some()
        {
            warn!(%user, "{USER_KEPT}");
        }
        let host = wanted.virtual_host.parse::<VirtualHost>().map_err(Failure::usage)?;
        let client = broker.client(&host).await.map_err(Failure::NotDone)?;
        let options = RestoreOptions {
            path: &self.path,
            user: None,
            replace: true,
            append: false,
            // Only a restore of messages waits for confirms.
            timeout: Duration::ZERO,
            setting_rules: &ChangeableSettings,
            console: &Log,
        };
        let mut planned = Planned::compare(options, &client, &wanted).await?;
        if self.is_strict {
            planned.refuse_conflicts()?;
        }
        let created = planned.create().await;
        let mut loss = Loss::default();
        loss.add(&host, planned.plan.loss.clone());
        log_loss(&loss);
        created?;
        planned.restore_users().await?;
        Ok(planned.conflicts().to_vec())
    }

    async fn existing_kept_user(&self, broker: &OwnBroker) -> Result<Option<&UserName>, Failure> {
        let Some(user) = &self.kept_user else { return Ok(None) };
        let client = broker.client(&VirtualHost::default()).await.map_err(Failure::NotDone)?;
        let accounts = client.accounts(false).await?;
        Ok(accounts.iter().any(|account| account.user == *user).then_some(user))
    }
}

/// Nobody can be asked while a broker starts.
fn log_loss(loss: &Loss) {
    for estimate in &loss.warnings {
        warn!(change = "import definitions", estimate, "a change of policies drops messages");
    }
}

/// The first problems, each on one short line without secrets.
fn shortened(problems: &[String]) -> Vec<String> {
    let mut lines = Vec::new();
    for problem in problems.iter().take(PROBLEMS_MAX) {
        let line = Vec::from_iter(problem.lines().map(str::trim)).join(" ");
        lines.push(String::from_iter(redact(&line).chars().take(PROBLEM_CHARS_MAX)));
    }
    if problems.len() > PROBLEMS_MAX {
        lines.push(format!("the log names {} more conflicts", problems.len() - PROBLEMS_MAX));
    }
    lines
}

/// Reports in the broker's log.
struct Log;

impl Console for Log {
    fn notice(&self, text: &str) {
        info!("{text}");
    }

    fn meter(&self, what: &'static str, total: Option<u64>) -> Box<dyn Meter> {
        Terminal.meter(what, total)
    }
}

#[derive(Clone, Debug)]
struct OwnBroker(Arc<LocalAccess>);

impl Cluster for OwnBroker {
    async fn client(&self, host: &VirtualHost) -> Result<Client, String> {
        let builder = Client::builder().name("definitions").virtual_host(host.as_str());
        builder.connect_through(Arc::new(self.clone())).await.map_err(|error| error.to_string())
    }
}

impl Dialer for OwnBroker {
    fn home(&self) -> BrokerId {
        self.0.broker()
    }

    fn dial(&self, to: BrokerId) -> BoxFuture<'_, io::Result<Dialed>> {
        Box::pin(async move {
            if to != self.home() {
                return Err(io::Error::other("an import at the start uses only its own broker"));
            }
            let (stream, login) = self.0.dial();
            Ok(Dialed { stream: Box::new(stream), login })
        })
    }
}
