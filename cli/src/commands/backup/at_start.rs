//! `serve --definitions`: imports a definitions file through the broker that is starting.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bellwether_broker::{Initialize, LocalAccess};
use bellwether_client::dialer::{Dialed, Dialer};
use bellwether_client::{BrokerId, Client, VirtualHost};
use bellwether_definitions::{Cluster, Document, Existing, Import, Login};
use futures::future::BoxFuture;
use tracing::{info, warn};

use super::definitions::{self, Planned};
use crate::outcome::Failure;

/// Brokers that start together import at the same time, and can outdate each other's plans.
const ATTEMPTS_MAX: u32 = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Reads and validates the file, and returns the hook that imports it.
pub fn prepare(path: &Path) -> Result<Initialize, Failure> {
    let in_file = |why: String| Failure::Usage(format!("--definitions {}: {why}", path.display()));
    let text = definitions::read_file(path).map_err(|error| in_file(error.to_string()))?;
    match Document::is_rabbitmq(&text) {
        true => drop(Document::parse(&text, None).map_err(|why| in_file(why.to_string()))?),
        false => definitions::check(&text).map_err(in_file)?,
    }
    let file = File { path: path.to_owned(), text };
    Ok(Box::new(move |access| Box::pin(file.import(OwnBroker(Arc::new(access))))))
}

struct File {
    path: PathBuf,
    text: Vec<u8>,
}

impl File {
    async fn import(self, broker: OwnBroker) -> Result<(), String> {
        let file = self.path.display();
        let mut attempt = 1;
        loop {
            let imported = match Document::is_rabbitmq(&self.text) {
                true => self.import_rabbitmq(&broker).await,
                false => self.restore_backup(&broker).await,
            };
            let why = match imported {
                Ok(()) => break,
                Err(Failure::NotDone(why) | Failure::Usage(why) | Failure::Unknown(why)) => why,
                Err(Failure::Interrupted | Failure::OutputClosed) => "interrupted".to_owned(),
            };
            if attempt == ATTEMPTS_MAX {
                return Err(format!("--definitions {file}: {why}"));
            }
            info!(%file, why, attempt, "the definitions were not imported; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
            attempt += 1;
        }
        info!(%file, "the definitions are imported");
        Ok(())
    }

    async fn import_rabbitmq(&self, broker: &OwnBroker) -> Result<(), Failure> {
        let document = Document::parse(&self.text, None).map_err(Failure::usage)?;
        let plan = Import::plan(broker, document, Existing::Replace, Login::Native).await?;
        for note in plan.apply(broker).await?.notes {
            match note.skipped {
                true => warn!(object = %note.object, why = note.text, "a definition was skipped"),
                false => info!(object = %note.object, note = note.text, "a note on a definition"),
            }
        }
        Ok(())
    }

    async fn restore_backup(&self, broker: &OwnBroker) -> Result<(), Failure> {
        let wanted = definitions::parse(&self.text).map_err(Failure::Usage)?;
        let host = wanted.virtual_host.parse::<VirtualHost>().map_err(Failure::usage)?;
        let client = broker.client(&host).await.map_err(Failure::NotDone)?;
        let mut planned = Planned::compare(&self.path, None, true, &client, &wanted).await?;
        planned.create_with(|remark| info!("{remark}")).await?;
        planned.restore_users().await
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
