//! `bellwether user`: manages users and permissions. Administrators work through a broker. The
//! first administrator is created by writing directly to ZooKeeper.

mod change;
mod direct;
mod list;

use std::collections::BTreeSet;
use std::path::PathBuf;

use bellwether_client::admin::{Permissions, UserName, tag};
use bellwether_shard::names::shell_quote::quote_for_shell;
use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args, Subcommand, ValueEnum};

use super::ClientArgs;
use super::login::new_password;
use super::patterns;
use super::table::{print_json, print_line, print_warning};
use crate::outcome::Failure;
use crate::secrets::Secret;
use crate::serve::coordination::AuthScheme;
use crate::serve::settings::ZooKeeperTlsArgs;
use crate::values::DurationArg;
use change::Change;

/// Flags of `user`.
#[derive(Args, Debug)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
    /// Write directly to this ZooKeeper ensemble instead of through a broker:
    /// h1:2181,h2:2181/chroot. Use it to create the first administrator. There is no broker login,
    /// so the audit log records the change but not who made it
    #[arg(long, global = true, value_name = "ENSEMBLE")]
    zookeeper: Option<String>,
    /// With --zookeeper: allow a chroot that holds no cluster yet, to create a user before the
    /// brokers first start. Otherwise such a chroot is treated as a typo
    #[arg(long, global = true)]
    found: bool,
    /// ZooKeeper credentials, the same as the brokers use: user:password (prefer the environment
    /// variable) or `certificate`
    #[arg(
        long,
        global = true,
        value_name = "AUTH",
        env = "BELLWETHER_ZOOKEEPER_AUTH",
        hide_env_values = true
    )]
    zookeeper_auth: Option<Secret>,
    /// How to log in with the user:password of --zookeeper-auth
    #[arg(
        long,
        global = true,
        value_name = "SCHEME",
        env = "BELLWETHER_ZOOKEEPER_AUTH_SCHEME",
        default_value = "digest"
    )]
    zookeeper_auth_scheme: AuthScheme,
    #[command(flatten)]
    zookeeper_tls: ZooKeeperTlsArgs,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum UserCommand {
    /// Create a user with no permissions; prompts for the password
    Add {
        /// Name of the new user
        name: UserName,
        /// Tag that grants a cluster-wide role in addition to permissions. Repeatable
        #[arg(long = "tag", value_name = "TAG")]
        tags: Vec<Tag>,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Change a user's password and close the connections that used the old one
    Passwd {
        /// User name
        name: UserName,
        /// Keep the old password and its connections valid for this long, such as 1h, while
        /// applications move to the new one
        #[arg(long, value_name = "DURATION")]
        keep_old: Option<DurationArg>,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Replace a user's tags; give none to remove them all
    Tags {
        /// User name
        name: UserName,
        /// Tags, which grant cluster-wide roles in addition to permissions
        #[arg(value_name = "TAG")]
        tags: Vec<Tag>,
        /// A tag given as a flag, as in `user add`. Repeatable
        #[arg(long = "tag", value_name = "TAG")]
        more: Vec<Tag>,
        /// Proceed even if no administrator would remain
        #[arg(long)]
        force: bool,
    },
    /// Restrict a user to logins from the broker's own machine, or lift that; closes its connections
    Loopback {
        /// User name
        name: UserName,
        /// on or off
        #[arg(value_name = "on|off", action = ArgAction::Set, value_parser = BoolishValueParser::new(),
              hide_possible_values = true)]
        only: bool,
    },
    /// Delete a user and close its connections
    Delete {
        /// User name
        name: UserName,
        /// Proceed even if this is the last administrator
        #[arg(long)]
        force: bool,
    },
    /// List users with their tags and permissions
    List,
    /// Replace a user's permissions in the virtual host (--vhost)
    #[command(
        after_help = "A PATTERN is a regular expression that must match the whole name: orders matches \
             only that name, orders.* every name with that prefix, and .* everything. An omitted \
             pattern permits nothing."
    )]
    Permit {
        /// User name
        name: UserName,
        /// Queues and exchanges that the user may declare and delete
        #[arg(long, value_name = "PATTERN", default_value = "", hide_default_value = true)]
        configure: String,
        /// Exchanges that the user may publish to, and queues that it may publish to directly or
        /// bind
        #[arg(long, value_name = "PATTERN", default_value = "", hide_default_value = true)]
        write: String,
        /// Queues that the user may consume, browse and purge, and exchanges that it may bind
        /// queues to
        #[arg(long, value_name = "PATTERN", default_value = "", hide_default_value = true)]
        read: String,
    },
    /// Revoke all of a user's permissions in the virtual host (--vhost)
    Deny {
        /// User name
        name: UserName,
    },
}

/// The source of a new password.
#[derive(Args, Debug)]
struct NewPassword {
    /// File whose first line is the new password; use - for standard input. Distinct from
    /// --password-file, which holds the login password [default: prompt on a terminal, otherwise
    /// standard input]
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
}

/// A cluster-wide role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Tag {
    /// Manage brokers, users and virtual hosts
    Administrator,
    /// Read cluster status
    Monitoring,
    /// Change policies where the user has permissions
    Policymaker,
    /// Use the web UI and the HTTP API
    Management,
    /// Publish over AMQP with any user-id property
    Impersonator,
}

impl Tag {
    fn name(self) -> &'static str {
        match self {
            Tag::Administrator => tag::ADMINISTRATOR,
            Tag::Monitoring => tag::MONITORING,
            Tag::Policymaker => tag::POLICYMAKER,
            Tag::Management => tag::MANAGEMENT,
            Tag::Impersonator => tag::IMPERSONATOR,
        }
    }
}

/// The names of `tags`, in a fixed order and without repetitions.
fn tag_names<'a>(tags: impl IntoIterator<Item = &'a Tag>) -> Vec<String> {
    let tags: BTreeSet<&Tag> = tags.into_iter().collect();
    tags.into_iter().map(|tag| tag.name().to_owned()).collect()
}

/// Runs a `user` subcommand.
pub async fn run(args: UserArgs) -> Result<(), Failure> {
    let json = args.client.json;
    let Some((name, change)) = requested_change(&args)? else {
        let accounts = match direct::session(&args).await? {
            Some(session) => direct::accounts(&args, &session).await?,
            None => args.client.client().await?.accounts(false).await.map_err(Failure::not_done)?,
        };
        return list::print(&accounts, json);
    };
    if args.found && args.zookeeper.is_none() {
        print_warning("--found has no effect without --zookeeper");
    }
    let text = change.description(name, &args.client.vhost);
    for pattern in change.patterns() {
        if let Some(warning) = patterns::warn_if_misread(pattern, &[]) {
            print_warning(&warning);
        }
    }
    let value = change.as_json(name, &args.client.vhost);
    let itself = change.closes_connections() && args.client.login.user.as_ref() == Some(name);
    match direct::session(&args).await? {
        Some(session) => direct::write(&args, &session, name, change).await?,
        None => {
            let client = args.client.client().await?;
            change.note_replaced(&client, name).await?;
            change.apply(&client, name, &args.client.vhost).await?;
        }
    }
    if json {
        return print_json(&value);
    }
    print_line(&text)?;
    if args.zookeeper.is_some() {
        eprintln!(
            "Written directly to ZooKeeper: the brokers' audit log records the change to user \
             {name}, but not who made it."
        );
    }
    if itself && args.zookeeper.is_none() {
        print_line("This command was logged in as that user, whose connections are now closed")?;
    }
    Ok(())
}

/// The user to change and the change to make, or `None` for `user list`.
fn requested_change(args: &UserArgs) -> Result<Option<(&UserName, Change)>, Failure> {
    Ok(Some(match &args.command {
        UserCommand::List => return Ok(None),
        UserCommand::Add { name, tags, password } => {
            let password = password.read(args, name)?;
            (name, Change::Add(password, tag_names(tags)))
        }
        UserCommand::Passwd { name, keep_old: None, password } => {
            (name, Change::Password(password.read(args, name)?))
        }
        UserCommand::Passwd { name, keep_old: Some(keep_old), password } => {
            (name, Change::Rotate(password.read(args, name)?, *keep_old))
        }
        UserCommand::Tags { name, tags, more, force } => {
            (name, Change::Tags(tag_names(tags.iter().chain(more)), *force))
        }
        UserCommand::Loopback { name, only } => (name, Change::LoopbackOnly(*only)),
        UserCommand::Delete { name, force } => (name, Change::Delete(*force)),
        UserCommand::Permit { name, configure, write, read } => {
            let of = |pattern: &String| pattern.clone();
            let permissions =
                Permissions { configure: of(configure), write: of(write), read: of(read) };
            (name, Change::Permissions(Some(permissions)))
        }
        UserCommand::Deny { name } => (name, Change::Permissions(None)),
    }))
}

impl NewPassword {
    /// Reads the new password from the file, the terminal or standard input.
    fn read(
        &self,
        args: &UserArgs,
        user: &UserName,
    ) -> Result<bellwether_client::admin::Password, Failure> {
        let login = args.client.login.password_file.as_ref();
        // Reject only an explicit `--password-file`. The environment variable may be set for other
        // commands.
        let given = login.filter(|file| {
            std::env::var_os("BELLWETHER_PASSWORD_FILE").is_none_or(|set| set != file.as_os_str())
        });
        if self.new_password_file.is_none()
            && (args.zookeeper.is_some() || args.client.login.user.is_none())
            && let Some(file) = given
        {
            return Err(Failure::usage(format!(
                "--password-file holds the login password, but this command does not log in: for \
                 the new password of {user}, pass --new-password-file {}",
                quote_for_shell(&file.display().to_string())
            )));
        }
        new_password(user, self.new_password_file.as_deref())
    }
}
