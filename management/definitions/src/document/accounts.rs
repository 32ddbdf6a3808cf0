//! The sections with users, permissions and topic permissions.

use bellwether_client::{Grant, Secret, UserName};
use bellwether_coordinator::users::Pattern;
use bellwether_protocol::secret::InvalidSecret;
use serde_json::Value;

use super::{Reader, Row, insert_once};
use crate::grant;
use crate::json::Invalid;
use crate::user::{Password, User};

/// Topic patterns that restrict nothing.
const ANY_KEY: [&str; 4] = [".*", "^.*", ".*$", "^.*$"];

impl Reader {
    pub(super) fn read_user(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let (mut body, mut why) = (row.value.clone(), "the file has no password for it".to_owned());
        // RabbitMQ accepts a hash of the wrong length, such as a placeholder. No password fits it.
        let hash = row.fields.text("password_hash")?.unwrap_or_default();
        if let Err(error @ InvalidSecret::Length { .. }) =
            Secret::import(row.fields.nonempty("hashing_algorithm")?, hash)
        {
            (body["password_hash"], why) = (Value::Null, error.to_string());
        }
        let user = User::parse(&row.object.name, &body)?;
        if user.password.as_ref().is_none_or(|it| *it == Password::Hashed(Secret::default())) {
            let text = format!("{why}; without a password it logs in only with a certificate");
            self.note(row.object.clone().remark(text));
        }
        self.note_limits(row.object, row.fields);
        insert_once(&mut self.document.users, user.name.clone(), user)
    }

    pub(super) fn read_permission(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let mut grant = grant::parse(row.host.clone(), row.value)?;
        if row.fields.flag(grant::NATIVE)? == Some(true) {
            grant.rabbitmq = None;
        }
        self.host(&row.host);
        insert_once(&mut self.document.grants, (UserName::new(&row.object.name)?, row.host), grant)
    }

    /// Routing keys are not checked here, so access to the exchange would become access to all of
    /// its keys. The user loses that access instead.
    pub(super) fn read_topic_permission(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let exchange = row.fields.required("exchange")?;
        let restricts = |name| row.fields.required(name).map(|keys| !ANY_KEY.contains(&keys));
        let restricted = (restricts("write")?, restricts("read")?);
        let key = (UserName::new(&row.object.name)?, row.host);
        let instead = match self.document.grants.get_mut(&key) {
            None => "the file grants the user nothing there, and whatever it has covers all keys"
                .to_owned(),
            Some(grant) => match withhold(grant, exchange, restricted)?.join(" and ") {
                lost if lost.is_empty() => "it restricted nothing that the user may do".to_owned(),
                lost => format!("the user gets no {lost} permission on that exchange instead"),
            },
        };
        let text = format!("routing keys on exchange {exchange:?} cannot be restricted; {instead}");
        self.note(row.object.skipped(text));
        Ok(())
    }
}

/// Takes write and read permission on `exchange` out of a grant. Returns which it had.
fn withhold(
    grant: &mut Grant,
    exchange: &str,
    (write, read): (bool, bool),
) -> Result<Vec<&'static str>, Invalid> {
    let (mut original, mut lost) = (grant::shown(grant), Vec::new());
    for (name, is_restricted, native, text) in [
        ("write", write, &grant.permissions.write, &mut original.write),
        ("read", read, &grant.permissions.read, &mut original.read),
    ] {
        let pattern = Pattern::new(native).map_err(|error| Invalid(error.to_string()))?;
        // The default exchange has no topics. Its empty name also matches the empty pattern, which
        // would match every name once it is part of a larger one.
        if is_restricted && !exchange.is_empty() && pattern.permits(exchange) {
            *text = excluding(text, exchange);
            lost.push(name);
        }
    }
    if !lost.is_empty() {
        *grant = grant::convert(grant.virtual_host.clone(), original)?;
    }
    Ok(lost)
}

/// The RabbitMQ pattern that matches what `pattern` does, except `name`.
fn excluding(pattern: &str, name: &str) -> String {
    let name = Pattern::escape(name);
    // Further names join the same lookahead, because a pattern may have only a few.
    match pattern.strip_prefix("^(?!(?:").filter(|rest| is_exclusion(rest)) {
        Some(rest) => format!("^(?!(?:{name}|{rest}"),
        None => format!("^(?!(?:{name})$).*(?:{pattern})"),
    }
}

/// Whether the text after `^(?!(?:` has the form that [`excluding`] writes, and nothing after it.
fn is_exclusion(rest: &str) -> bool {
    let is_whole = |part: &str| Pattern::syntax(part).is_ok();
    let parts = rest
        .split_once(")$).*(?:")
        .and_then(|(names, tail)| Some((names, tail.strip_suffix(')')?)));
    parts.is_some_and(|(names, inner)| is_whole(names) && is_whole(inner))
}
