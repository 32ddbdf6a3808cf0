//! The flags of `migrate` that describe the source.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use bellwether_client::VirtualHost;
use bellwether_migrate::{Source, SourceTls, SourceUrl};
use clap::Args;

use crate::commands::login;
use crate::outcome::Failure;
use crate::secrets::Secret;

const PASSWORD_VARIABLE: &str = "BELLWETHER_FROM_PASSWORD";

#[derive(Args, Debug)]
#[command(next_help_heading = "Source")]
pub struct SourceArgs {
    /// The broker to move messages from, such as amqp://host:5672/vhost, or amqps:// for TLS. Put
    /// the user and an @ before the host
    #[arg(long, value_name = "URL", env = "BELLWETHER_FROM")]
    from: Secret,
    /// File whose first line is the source's password; otherwise it comes from the URL,
    /// BELLWETHER_FROM_PASSWORD or a prompt
    #[arg(long, value_name = "FILE")]
    from_password_file: Option<PathBuf>,
    /// CA certificates to trust instead of the system's
    #[arg(long, value_name = "FILE")]
    from_tls_ca: Option<PathBuf>,
    /// Client certificate for mutual TLS; it is the login if the URL has no user
    #[arg(long, value_name = "FILE", requires = "from_tls_key")]
    from_tls_cert: Option<PathBuf>,
    /// Private key for --from-tls-cert
    #[arg(long, value_name = "FILE", requires = "from_tls_cert")]
    from_tls_key: Option<PathBuf>,
    /// Name to expect in the source's certificate, if it differs from the URL's host
    #[arg(long, value_name = "NAME")]
    from_tls_server_name: Option<String>,
}

impl SourceArgs {
    /// Reads the password and the TLS files. Returns the source and its virtual host.
    pub fn open(&self) -> Result<(Source, VirtualHost), Failure> {
        let mut url: SourceUrl = self.from.parse().map_err(Failure::usage)?;
        let host = VirtualHost::new(&url.virtual_host).map_err(Failure::usage)?;
        url.password = self.password(&url)?;
        let tls = SourceTls {
            ca: self.from_tls_ca.clone(),
            identity: self.from_tls_cert.clone().zip(self.from_tls_key.clone()),
            server_name: self.from_tls_server_name.clone(),
        };
        Ok((Source::new(url, &tls).map_err(Failure::usage)?, host))
    }

    fn password(&self, url: &SourceUrl) -> Result<Option<String>, Failure> {
        if let Some(file) = &self.from_password_file {
            return login::read(file).map(Some);
        }
        match url.password.clone().or_else(|| std::env::var(PASSWORD_VARIABLE).ok()) {
            None if url.user.is_some() && std::io::stdin().is_terminal() => {
                login::prompt_password(&format!("Password at {url}: ")).map(Some)
            }
            None if url.user.is_some() => Err(Failure::usage(format!(
                "no password for the source: pass --from-password-file FILE, or set \
                 {PASSWORD_VARIABLE}"
            ))),
            password => Ok(password),
        }
    }
}
