//! `bellwether explain-login`: asks the identity providers of a config file what a broker would ask
//! them. It needs no broker, so it also helps when nobody can log in.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use bellwether_identity::{
    Explanation, LoginContext, LoginError, Provider, ProviderKind, Providers,
};
use clap::{ArgGroup, Args};
use serde_json::{Value, json};

use super::table::{Table, listed, print_json, print_table, print_warning};
use super::{login, token};
use crate::outcome::Failure;
use crate::serve::layers::FileLayer;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("who").required(true).args(["token_file", "directory_user", "service_user"])))]
pub struct ExplainLoginArgs {
    /// The broker's config file, with an oauth, ldap or login-service section
    #[arg(long, value_name = "FILE", env = "BELLWETHER_CONFIG")]
    config: PathBuf,
    /// File with an OAuth 2 access token; use - for standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// User to look up in the LDAP directory
    #[arg(long, value_name = "NAME")]
    directory_user: Option<String>,
    /// User to log in at the login service
    #[arg(long, value_name = "NAME", requires = "password_file")]
    service_user: Option<String>,
    /// Virtual host to ask the login service about
    #[arg(long, value_name = "NAME", default_value = "/")]
    vhost: String,
    /// MQTT client id to send to the login service
    #[arg(long, value_name = "ID", requires = "service_user")]
    client_id: Option<String>,
    /// The user's password, the first line of this file; use - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token_file")]
    password_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(args: ExplainLoginArgs) -> Result<(), Failure> {
    let providers = FileLayer::read(&args.config).map_err(Failure::usage)?.identity.open()?;
    let (outcome, reason) = match ask(&args, &providers).await? {
        Ok(found) => return report(&args, &providers, &found),
        Err(LoginError::Refused(why) | LoginError::WrongCredentials(why)) => ("refused", why),
        Err(LoginError::Unavailable { detail, .. }) => ("unavailable", detail),
    };
    if args.json {
        print_json(&json!({"outcome": outcome, "reason": reason}))?;
    }
    Err(Failure::not_done(format!("{outcome}: {reason}")))
}

async fn ask(
    args: &ExplainLoginArgs,
    providers: &Providers,
) -> Result<Result<Explanation, LoginError>, Failure> {
    let missing =
        |name| Failure::usage(format!("{} has no [{name}] section", args.config.display()));
    if let Some(file) = &args.token_file {
        let oauth = providers.oauth().ok_or_else(|| missing(ProviderKind::OAuth))?;
        return Ok(oauth.explain(&token::read(file).map_err(Failure::usage)?).await);
    }
    let password = args.password_file.as_deref().map(login::read).transpose()?;
    if let Some(user) = &args.service_user {
        let kind = ProviderKind::Service;
        let service = providers.of_kind(kind).ok_or_else(|| missing(kind))?;
        return Ok(ask_service(args, service, user, password.as_deref().unwrap_or_default()).await);
    }
    let ldap = providers.ldap().ok_or_else(|| missing(ProviderKind::Ldap))?;
    let user = args.directory_user.as_deref().unwrap_or_default();
    Ok(ldap.explain(user, password.as_deref()).await)
}

/// Asks what a broker asks for a connection from loopback.
async fn ask_service(
    args: &ExplainLoginArgs,
    provider: &dyn Provider,
    user: &str,
    password: &str,
) -> Result<Explanation, LoginError> {
    let vhost = args.vhost.as_str();
    let client_id = args.client_id.as_deref();
    let context =
        LoginContext { vhost: client_id.and(Some(vhost)), client_id, has_certificate: false };
    let identity = provider.authenticate_in(context, user, password).await?;
    let service = identity.service.as_ref().expect("the provider is a login service");
    service.explain_vhost(vhost, Ipv4Addr::LOCALHOST.into()).await?;
    let used = vec![format!("the login service, which allows virtual host {vhost}")];
    Ok(Explanation { identity, used, ignored: Vec::new() })
}

fn report(
    args: &ExplainLoginArgs,
    providers: &Providers,
    found: &Explanation,
) -> Result<(), Failure> {
    let grants = &found.identity.grants;
    let may_be_stored = args.directory_user.is_some()
        && providers.ldap().is_some_and(Provider::uses_stored_permissions);
    let has_rights = may_be_stored
        || args.service_user.is_some()
        || !grants.scopes().is_empty()
        || !grants.tags().is_empty();
    match args.json {
        true => print_json(&to_json(found, if has_rights { "accepted" } else { "no_rights" }))?,
        false => print_table(&to_table(found))?,
    }
    if args.directory_user.is_some() && args.password_file.is_none() {
        print_warning("the password was not checked; pass --password-file to check it");
    }
    if may_be_stored {
        print_warning(
            "if a stored user without a password has this name, its rights apply instead",
        );
    }
    let refusal = || Failure::not_done("refused: no scope or group gives a permission or a tag");
    has_rights.ok_or_else(refusal)
}

fn expiry(found: &Explanation) -> Option<String> {
    let time = humantime::format_rfc3339_seconds(found.identity.expires_at);
    (found.identity.provider == ProviderKind::OAuth).then(|| time.to_string())
}

fn to_json(found: &Explanation, outcome: &str) -> Value {
    let Explanation { identity, used, ignored } = found;
    let ignored = ignored.iter().map(|(name, reason)| json!({"name": name, "reason": reason}));
    json!({
        "outcome": outcome,
        "provider": identity.provider.name(),
        "user": identity.name.as_str(),
        "subject": identity.subject,
        "expires": expiry(found),
        "tags": identity.grants.tags(),
        "permissions": identity.grants.scopes(),
        "from": used,
        "ignored": ignored.collect::<Vec<_>>(),
    })
}

fn to_table(found: &Explanation) -> Table {
    let Explanation { identity, used, ignored } = found;
    let mut table = Table::plain();
    for (label, values) in [
        ("user", vec![format!("{} ({})", identity.name, identity.provider)]),
        ("subject", vec![identity.subject.clone()]),
        ("expires", Vec::from_iter(expiry(found))),
        ("tags", vec![listed(identity.grants.tags())]),
        ("permission", identity.grants.scopes()),
        ("from", used.clone()),
        ("ignored", ignored.iter().map(|(name, why)| format!("{name}: {why}")).collect()),
    ] {
        values.iter().for_each(|value| table.add_row([label, value]));
    }
    table
}
