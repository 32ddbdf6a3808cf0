//! `restore --all`: checks the whole backup, restores one virtual host after another, and ends with
//! the links, the lowered limits and the users. No application can therefore log in before its data
//! is back, and no link touches a queue that is being filled.

use std::path::PathBuf;

use bellwether_client::Client;
use bellwether_client::admin::Put;
use bellwether_definitions::policy_effect::Loss;

use super::{
    Connector, Manifest, SavedHost, definitions_path, link_backlogs, messages_path, sessions_path,
};
use crate::data::{self, Contents, Progress};
use crate::definitions::{self, Definitions, Planned};
use crate::{Failure, Interrupts, RestoreOptions, own_permissions, sessions, stopped};

/// The validated backup of one virtual host.
struct Host {
    definitions: Definitions,
    messages: Option<Contents>,
    /// It is read again in its turn, so that only one snapshot is in memory.
    sessions: Option<PathBuf>,
}

/// The restore of a backup that is valid, and whose definitions the cluster would accept.
pub struct Restore<'a> {
    options: RestoreOptions<'a>,
    connector: &'a dyn Connector,
    hosts: Vec<Host>,
    /// The settings and the users, which follow all virtual hosts.
    last: Definitions,
    pub warnings: Vec<String>,
    /// What the backup's policies and operator policies destroy in existing queues.
    pub loss: Loss,
}

impl<'a> Restore<'a> {
    /// Changes nothing. A dry run also reports the remarks, which a restore reports as it goes.
    pub async fn prepare(
        options: RestoreOptions<'a>,
        connector: &'a dyn Connector,
        without_links: bool,
        is_dry_run: bool,
    ) -> Result<Restore<'a>, Failure> {
        let manifest = Manifest::read(options.path)?;
        let (mut hosts, last) = tokio::task::block_in_place(|| read(options, &manifest))?;
        let warnings = Vec::from_iter(incomplete_warning(&manifest));
        for warning in &warnings {
            options.console.warning(warning);
        }
        let client = connector.connect(&last.virtual_host).await?;
        let cluster_id = client.cluster_id().await?.to_string();
        let links = hosts.iter().flat_map(|host| &host.definitions.parameters);
        let source_queues = links.filter_map(definitions::ParameterJson::source_queue).collect();
        // Older backups name their cluster only in the files of messages.
        let saved_id = hosts.iter().find_map(|host| Some(host.messages.as_ref()?.cluster_id()));
        let saved_id = saved_id.map(str::to_owned);
        for Host { definitions, messages, .. } in &mut hosts {
            definitions.cluster = definitions.cluster.take().or_else(|| saved_id.clone());
            if let Some(messages) = messages {
                link_backlogs::adopt(definitions, messages, &source_queues, &cluster_id);
            }
            if without_links {
                definitions.parameters.retain(definitions::ParameterJson::is_limit);
            }
        }
        let mut loss = Loss::default();
        let of_hosts = hosts.iter().map(|host| (&host.definitions, host.messages.as_ref()));
        for (wanted, messages) in of_hosts.chain([(&last, None)]) {
            let client = connector.connect(&wanted.virtual_host).await?;
            let mut planned = Planned::new(options, &client, wanted).await?;
            let has_all_permissions = own_permissions::lacking(&client).await?.is_none();
            planned.check(has_all_permissions).await?;
            loss.add(client.virtual_host(), planned.plan.loss.clone());
            if let Some(messages) = messages {
                data::check_existing_queues(&client, messages).await?;
            }
            if is_dry_run {
                planned.report_remarks();
            }
        }
        Ok(Restore { options, connector, hosts, last, warnings, loss })
    }

    pub async fn run(&mut self, interrupts: &mut dyn Interrupts) -> Result<(), Failure> {
        let Restore { options, connector, hosts, last, warnings, .. } = self;
        let console = options.console;
        // These files stay until the end, so that a repeated command skips the finished queues.
        let mut progress_files = Vec::new();
        for (number, host) in (1..).zip(hosts.iter()) {
            let name = &host.definitions.virtual_host;
            console.notice(&format!("restoring virtual host {name} ({number} of {})", hosts.len()));
            let client = interrupts.interruptible(connector.connect(name)).await?;
            let lacking = own_permissions::lacking(&client).await?;
            let work = Box::pin(restore_host(*options, &client, host, interrupts, warnings));
            progress_files
                .extend(own_permissions::with_all(&client, lacking, console, work).await?);
        }
        interrupts
            .interruptible(restore_links_and_users(*options, *connector, hosts, last, warnings))
            .await?;
        for progress in progress_files {
            progress.finish()?;
        }
        Ok(())
    }

    #[must_use]
    pub fn virtual_hosts(&self) -> u64 {
        self.hosts.len() as u64
    }

    #[must_use]
    pub fn users(&self) -> u64 {
        self.last.users.as_ref().map_or(0, |users| users.len() as u64)
    }

    /// The saved messages of each virtual host that has queues.
    pub fn contents(&self) -> impl Iterator<Item = &Contents> {
        self.hosts.iter().flat_map(|host| &host.messages)
    }
}

fn incomplete_warning(manifest: &Manifest) -> Option<String> {
    let queues = manifest.stopped_queues();
    if queues.is_empty() {
        return None;
    }
    let names = stopped::names(&queues);
    Some(format!("the backup lacks the messages of these queues, which it could not read: {names}"))
}

/// Validates every file. Returns the virtual hosts, and the definitions to restore after them.
fn read(
    options: RestoreOptions<'_>,
    manifest: &Manifest,
) -> Result<(Vec<Host>, Definitions), Failure> {
    let mut hosts = Vec::new();
    let mut last = Definitions::default();
    for (index, SavedHost { name, has_queues, has_sessions, .. }) in
        manifest.virtual_hosts.iter().enumerate()
    {
        let mut definitions = definitions::load(&definitions_path(options.path, index), name)?;
        let users = definitions.users.take();
        if index == 0 {
            last.virtual_host.clone_from(name);
            last.users = users;
            last.settings.clone_from(&definitions.settings);
        }
        definitions.settings =
            definitions::without_lowered_limits(&last.settings, options.setting_rules);
        // A queue without a definition was deleted during the backup.
        let is_defined = |queue: &str| definitions.queues.contains_key(queue);
        let read = || {
            Contents::read(&messages_path(options.path, index), name, is_defined, options.console)
        };
        let messages = has_queues.then(read).transpose()?;
        let sessions = has_sessions.then(|| sessions_path(options.path, index));
        if let Some(path) = &sessions {
            // Reading the file validates it.
            sessions::Saved::open(path)?;
        }
        hosts.push(Host { definitions, messages, sessions });
    }
    Ok((hosts, last))
}

/// Returns the progress of its messages, if it has any queues.
async fn restore_host(
    options: RestoreOptions<'_>,
    client: &Client,
    host: &Host,
    interrupts: &mut dyn Interrupts,
    warnings: &mut Vec<String>,
) -> Result<Option<Progress>, Failure> {
    let define = async {
        // An empty virtual host exists only if it is added.
        client.put(Put::VirtualHost(client.virtual_host().clone(), None)).await?;
        // A byte limit counts only the messages that arrive after it, so operator policies come
        // now.
        let mut wanted = host.definitions.clone();
        wanted.parameters.retain(definitions::ParameterJson::is_limit);
        let mut planned = Planned::new(options, client, &wanted).await?;
        planned.create().await.map(|()| planned.warnings)
    };
    warnings.extend(interrupts.interruptible(define).await?);
    // Sessions come first, because a restored queue may send them its dead letters.
    if let Some(path) = &host.sessions {
        let saved = sessions::Saved::open(path)?;
        let import = saved.import(client);
        options.console.notice(&sessions::added_line(interrupts.interruptible(import).await?));
    }
    let Some(messages) = &host.messages else { return Ok(None) };
    let mut restore =
        interrupts.interruptible(data::Restore::prepare(options, client, messages)).await?;
    restore.run(interrupts).await?;
    warnings.extend(restore.warnings);
    Ok(Some(restore.progress))
}

/// Creates the links of every virtual host, and then the settings and the users in `last`.
async fn restore_links_and_users(
    options: RestoreOptions<'_>,
    connector: &dyn Connector,
    hosts: &[Host],
    last: &Definitions,
    warnings: &mut Vec<String>,
) -> Result<(), Failure> {
    for host in hosts {
        let Definitions { virtual_host, cluster, parameters, .. } = &host.definitions;
        let parameters = Vec::from_iter(parameters.iter().filter(|one| !one.is_limit()).cloned());
        if parameters.is_empty() {
            continue;
        }
        let links = Definitions { cluster: cluster.clone(), parameters, ..Definitions::default() };
        let client = connector.connect(virtual_host).await?;
        let mut planned = Planned::new(options, &client, &links).await?;
        planned.create().await?;
        warnings.extend(planned.warnings);
    }
    let client = connector.connect(&last.virtual_host).await?;
    let mut planned = Planned::new(options, &client, last).await?;
    planned.create().await?;
    planned.restore_users().await
}
