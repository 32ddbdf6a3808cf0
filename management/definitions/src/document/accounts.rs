//! The sections with users, permissions and topic permissions.

use bellwether_client::admin::{Secret, UserName};
use bellwether_protocol::secret::InvalidSecret;
use serde_json::Value;

use super::{Reader, Row, insert_once};
use crate::json::Invalid;
use crate::user::{Password, User};
use crate::{grant, topic};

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
            let text =
                format!("{why}; without a password it logs in only with a certificate or LDAP");
            self.note(row.object.clone().remark(text));
        }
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

    pub(super) fn read_topic_permission(&mut self, row: Row<'_>) -> Result<(), Invalid> {
        let user = UserName::new(&row.object.name)?;
        let topic = topic::parse(&user, row.host, row.value)?;
        if topic.exchange.is_default() {
            self.note(row.object.skipped("the default exchange has no topics"));
            return Ok(());
        }
        insert_once(&mut self.document.topics, (user, topic.key()), topic)
    }
}
