//! Adding virtual hosts. A virtual host exists once it is added, or while a queue, an exchange, a
//! policy or a permission names it. Only an added one has a document.

use std::sync::Arc;

use bellwether_coordinator::coordinator::{Coordinator, Document, Path, Write};
use bellwether_coordinator::paths;
use bellwether_coordinator::records::VirtualHostRecord;
use bellwether_coordinator::users::check_tags;
use bellwether_protocol::client::{PutOutcome, VirtualHostOptions};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use tokio::time::Instant;

use super::Declarations;
use super::blank_names::check_not_blank;
use super::exchanges::unreadable;
use super::queues::{RACES_MAX, create, raced};
use super::writes::Decision;
use crate::cache::refresh::REQUEST_TIMEOUT;
use crate::users::being_deleted;

/// Maximum number of added virtual hosts. With the longest names, their list stays below
/// ZooKeeper's limit of 1 MB.
const ADDED_MAX: usize = 1_000;

/// Longest description, in bytes.
const DESCRIPTION_BYTES_MAX: usize = 1_024;

/// RabbitMQ's queue types.
const QUEUE_TYPES: [&str; 3] = ["classic", "quorum", "stream"];

impl Declarations {
    /// Adds a virtual host, or replaces its options if there are any.
    ///
    /// # Errors
    /// An option is invalid, the virtual host is being deleted, or the coordinator is unreachable.
    pub async fn put_virtual_host(
        &self,
        host: &VirtualHost,
        options: Option<&VirtualHostOptions>,
        dry_run: bool,
    ) -> Result<PutOutcome, ErrorBody> {
        options.map(check_options).transpose()?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let (path, marker) = (paths::virtual_host(host), paths::virtual_host_deletion(host));
        let (path, marker) = (&path, &marker);
        let read = |session: Arc<dyn Coordinator>| async move {
            session.sync().await?;
            Ok((session.read(path).await?, session.read(marker).await?.is_some()))
        };
        for _ in 0..RACES_MAX {
            let (present, deleting) = self.catalog.read_with_retry(deadline, read).await?;
            if deleting {
                return Err(being_deleted(host, ErrorCode::NotAllowed));
            }
            let outcome = self.put_outcome(host, present.as_ref(), options)?;
            let write = to_write(path, present.as_ref(), options)?;
            if let Some(write) = write.filter(|_| !dry_run) {
                let writes = [write].into_iter().chain(Write::absent(marker.clone())).collect();
                let done = |session: Arc<dyn Coordinator>| async move {
                    let now = session.read(path).await?;
                    Ok(matches!(to_write(path, now.as_ref(), options), Ok(None)))
                };
                if self.writer.decide(writes, deadline, done).await? != Decision::Done {
                    self.writer.create_parents(&[path.clone(), marker.clone()]).await?;
                    continue;
                }
            }
            self.catalog.refresh_paths(vec![path.clone()], deadline).await;
            if !dry_run && outcome == PutOutcome::Created {
                self.catalog.report_vhost("vhost.created", host);
            }
            return Ok(outcome);
        }
        Err(raced())
    }

    /// A virtual host that exists without a document counts as having the default options.
    fn put_outcome(
        &self,
        host: &VirtualHost,
        present: Option<&Document>,
        options: Option<&VirtualHostOptions>,
    ) -> Result<PutOutcome, ErrorBody> {
        if present.is_none() && self.catalog.tree().virtual_hosts.len() >= ADDED_MAX {
            let text = format!("the cluster has the maximum of {ADDED_MAX} added virtual hosts");
            return Err(ErrorBody::not_done(ErrorCode::LimitReached, text));
        }
        if present.is_none() && !self.catalog.virtual_host_exists(host) {
            check_not_blank("virtual host", host.as_str())?;
            return Ok(PutOutcome::Created);
        }
        let before = parse(present)?.options;
        Ok(match options.is_none_or(|options| *options == before) {
            true => PutOutcome::Unchanged,
            false => PutOutcome::Updated,
        })
    }
}

fn parse(present: Option<&Document>) -> Result<VirtualHostRecord, ErrorBody> {
    let record = present.map(|document| VirtualHostRecord::parse(&document.bytes)).transpose();
    Ok(record.map_err(|error| unreadable(&error))?.unwrap_or_default())
}

/// The write that applies `options`, or `None` if they are already applied.
fn to_write(
    path: &Path,
    present: Option<&Document>,
    options: Option<&VirtualHostOptions>,
) -> Result<Option<Write>, ErrorBody> {
    let before = parse(present)?;
    let options = options.unwrap_or(&before.options).clone();
    let record = VirtualHostRecord { options, ..before.clone() };
    let bytes = record.to_bytes();
    Ok(match present {
        None => Some(create(path, bytes)),
        Some(_) if record == before => None,
        Some(document) => Some(Write::Set { path: path.clone(), bytes, version: document.version }),
    })
}

fn check_options(options: &VirtualHostOptions) -> Result<(), ErrorBody> {
    let invalid = |text: String| ErrorBody::not_done(ErrorCode::InvalidOption, text);
    if options.description.len() > DESCRIPTION_BYTES_MAX {
        let text = format!("the description is longer than {DESCRIPTION_BYTES_MAX} bytes");
        return Err(invalid(text));
    }
    if options.default_queue_type.as_deref().is_some_and(|kind| !QUEUE_TYPES.contains(&kind)) {
        let text = format!("the default queue type must be one of {}", QUEUE_TYPES.join(", "));
        return Err(invalid(text));
    }
    check_tags(&options.tags).map_err(invalid)
}
