//! The settings of the standalone mode, its first user, and the definitions to import.

use std::path::PathBuf;

use bellwether_client::VirtualHost;
use bellwether_client::admin::UserName;
use clap::Args;

use crate::secrets::Secret;

/// The broker's mode, and what it creates when it starts.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Standalone mode and first start")]
pub struct StartupSettings {
    /// Run one broker without ZooKeeper [default: the mode of the data directory; false for a new
    /// one]
    ///
    /// A standalone broker has id 1, opens the AMQP and HTTP ports on loopback, requires a login and
    /// has no peer port. To move it into a cluster, set this to `false` and set `zookeeper`.
    #[arg(long, env = "BELLWETHER_STANDALONE", value_name = "BOOL",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub standalone: Option<bool>,
    /// Administrator that a standalone broker creates if it has no user
    ///
    /// The user gets all permissions in `default-vhost`, and may log in from any address. Once any
    /// user exists, changing this setting or the password has no effect.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_DEFAULT_USER")]
    pub default_user: Option<UserName>,
    /// Password of --default-user
    ///
    /// Pass it in the environment, because other users of the machine can see flags.
    #[arg(
        long,
        value_name = "SECRET",
        env = "BELLWETHER_DEFAULT_PASSWORD",
        hide_env_values = true
    )]
    pub default_password: Option<Secret>,
    /// File whose first line is the password of --default-user
    ///
    /// Use it instead of `default-password` for a mounted secret.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_DEFAULT_PASSWORD_FILE")]
    pub default_password_file: Option<PathBuf>,
    /// Virtual host that is created with --default-user [default: /]
    ///
    /// Set it if the applications' URLs name a virtual host.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_DEFAULT_VHOST")]
    pub default_vhost: Option<VirtualHost>,
    /// Definitions to import at every start, before the broker reports ready
    ///
    /// The file is an export from RabbitMQ or the HTTP API, or comes from `bellwether backup`. Its
    /// users replace existing ones of the same name. This also works in a cluster.
    #[arg(long, value_name = "FILE", env = "BELLWETHER_DEFINITIONS")]
    pub definitions: Option<PathBuf>,
    /// Exit if --definitions conflicts with the cluster or cannot be imported
    ///
    /// Otherwise the broker starts, and `bellwether cluster status` shows what it has left out.
    #[arg(long, env = "BELLWETHER_DEFINITIONS_STRICT", value_name = "BOOL", default_value = "false",
          default_missing_value = "true", num_args = 0..=1, require_equals = true, hide_possible_values = true)]
    pub definitions_strict: bool,
    /// Existing user whose password and tags --definitions does not replace
    ///
    /// Name the administrator that your automation logs in as.
    #[arg(long, value_name = "NAME", env = "BELLWETHER_DEFINITIONS_KEEP_USER")]
    pub definitions_keep_user: Option<UserName>,
}
