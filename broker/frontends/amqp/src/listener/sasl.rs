//! AMQP logins: PLAIN, AMQPLAIN and EXTERNAL.

use bellwether_amqp::{Exception, ReplyCode, Table};
use bellwether_cluster::auth::Origin;
use bellwether_cluster::config::PortProtocol;
use bytes::Bytes;

use bellwether_frontends_common::login::{
    Authenticator, Identity, Refusal, RefusalKind, parse_plain,
};

/// Why a login failed.
pub(super) enum LoginError {
    /// The credentials are wrong.
    Refused(Exception),
    /// The credentials were not checked.
    NotChecked(Exception),
}

/// The mechanisms to offer. Clients choose among them, so EXTERNAL is there only if it can succeed.
pub(super) fn mechanisms(origin: &Origin) -> &'static str {
    match origin.certificate {
        Some(_) => "PLAIN AMQPLAIN EXTERNAL",
        None => "PLAIN AMQPLAIN",
    }
}

/// Checks a client's response. That of EXTERNAL is ignored, as in RabbitMQ: clients send various
/// placeholders.
pub(super) async fn authenticate(
    logins: &Authenticator<'_>,
    mechanism: &str,
    response: &Bytes,
) -> Result<Identity, LoginError> {
    let credentials = match mechanism {
        "PLAIN" => parse_plain(response),
        "AMQPLAIN" => parse_amqplain(response),
        "EXTERNAL" => return Ok(logins.certificate().await?),
        _ => {
            let offered = mechanisms(logins.origin);
            let text = format!("unknown login mechanism {mechanism:?}; use one of {offered}");
            return Err(not_checked(ReplyCode::CommandInvalid, text));
        }
    };
    logins.check_encrypted(PortProtocol::Amqp)?;
    let Some((name, password)) = credentials else {
        return Err(logins.refuse(None, &format!("the {mechanism} response is malformed")).into());
    };
    Ok(logins.password(&name, &password).await?)
}

/// Parses a table without its length prefix, with the fields `LOGIN` and `PASSWORD`.
fn parse_amqplain(response: &Bytes) -> Option<(String, String)> {
    let table = Table::decode_entries(response).ok()?;
    let user = table.get("LOGIN")?.as_str()?;
    let password = table.get("PASSWORD")?.as_str()?;
    Some((user.to_owned(), password.to_owned()))
}

impl From<Refusal> for LoginError {
    fn from(Refusal { kind, text }: Refusal) -> LoginError {
        match kind {
            RefusalKind::Credentials => {
                LoginError::Refused(Exception::new(ReplyCode::AccessRefused, text))
            }
            RefusalKind::NotAuthorized => not_checked(ReplyCode::AccessRefused, text),
            // Not 403, after which some clients stop reconnecting.
            RefusalKind::Unavailable
            | RefusalKind::TooLarge
            | RefusalKind::Limit
            | RefusalKind::Disconnected => not_checked(ReplyCode::ConnectionForced, text),
        }
    }
}

fn not_checked(code: ReplyCode, text: impl Into<String>) -> LoginError {
    LoginError::NotChecked(Exception::new(code, text))
}
