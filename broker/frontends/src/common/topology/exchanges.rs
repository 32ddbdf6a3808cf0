//! `exchange.declare` and `exchange.delete`, and the standard `amq.*` exchanges.

use bellwether_amqp::{Exception, ReplyCode, STANDARD_EXCHANGES};
use bellwether_cluster::auth::ResourceKind;
use bellwether_cluster::metadata::Unless;
use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::client::{ExchangeOptions, Request};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::names::ExchangeName;

use super::{Client, equivalence, with_retries};
use crate::common::errors::{exception, exchange_name, not_found, precondition};

/// Only the broker creates queues and exchanges whose names begin with this.
pub(super) const RESERVED_PREFIX: &str = "amq.";

type Found = (ExchangeOptions, Option<AmqpDeclaration>);

impl Client {
    /// Looks up an exchange, which another broker may have declared a moment ago.
    pub async fn find_exchange(&self, name: &ExchangeName) -> Result<Option<Found>, Exception> {
        let catalog = &self.service.catalog;
        if let Some(found) = catalog.find_exchange(&self.host, name) {
            return Ok(Some(found));
        }
        if let Some(options) = standard_exchange(name) {
            let declaration = AmqpDeclaration { durable: true, ..AmqpDeclaration::default() };
            return self.create_exchange(name, &options, &declaration).await.map(Some);
        }
        self.catch_up().await;
        Ok(catalog.find_exchange(&self.host, name))
    }

    async fn create_exchange(
        &self,
        name: &ExchangeName,
        options: &ExchangeOptions,
        declaration: &AmqpDeclaration,
    ) -> Result<Found, Exception> {
        let declarations = &self.service.declarations;
        let create =
            || declarations.create_exchange(&self.host, name, options.clone(), declaration.clone());
        let (options, declaration, created) = with_retries(create).await.map_err(exception)?;
        if created {
            // Another exchange may already name this one as its alternate.
            self.service.relay.propagate().await;
        }
        Ok((options, declaration))
    }

    /// A passive declare.
    pub(super) async fn check_exchange(&self, name: &str) -> Result<(), Exception> {
        let name = named_exchange(name)?;
        self.permit_passive(name.as_str())?;
        if standard_exchange(&name).is_none()
            && self.service.catalog.find_exchange(&self.host, &name).is_some()
        {
            self.ensure_current().await?;
        }
        let found = self.find_exchange(&name).await?;
        found.map(drop).ok_or_else(|| not_found("exchange", name.as_str(), &self.host))
    }

    pub(super) async fn declare_exchange(
        &self,
        name: &str,
        options: ExchangeOptions,
        declaration: AmqpDeclaration,
    ) -> Result<(), Exception> {
        let name = named_exchange(name)?;
        let request = Request::DeclareExchange { exchange: name.clone(), options: options.clone() };
        let may_create = self.rights.check(&request);
        self.permit(self.rights.may_redeclare(ResourceKind::Exchange, name.as_str(), &may_create))?;
        let check = |(is, declared): &Found| {
            equivalence::check_exchange(
                (&self.host, &name),
                (is, declared.as_ref()),
                (&options, &declaration),
            )
        };
        if name.as_str().starts_with(RESERVED_PREFIX) {
            return check(
                &self
                    .find_exchange(&name)
                    .await?
                    .ok_or_else(|| reserved("exchange", name.as_str()))?,
            );
        }
        let is_cached = || {
            let cached = self.service.catalog.find_exchange(&self.host, &name);
            cached.is_some_and(|found| check(&found).is_ok())
        };
        if is_cached() {
            self.ensure_current().await?;
        } else if options.auto_delete {
            // A user who may only redeclare must find an exchange that was created again just now.
            self.catch_up().await;
        }
        if is_cached() {
            return Ok(());
        }
        self.permit(may_create)?;
        check(&self.create_exchange(&name, &options, &declaration).await?)
    }

    pub(super) async fn delete_exchange(
        &self,
        name: &str,
        if_unused: bool,
    ) -> Result<(), Exception> {
        let name = named_exchange(name)?;
        if name.as_str().starts_with(RESERVED_PREFIX) {
            let text = format!(
                "deletion of system exchange '{name}' in vhost '{}' not allowed",
                self.host
            );
            return Err(Exception::new(ReplyCode::AccessRefused, text));
        }
        let request = Request::DeleteExchange { exchange: name.clone(), if_unused };
        self.permit(self.rights.check(&request))?;
        if if_unused {
            // The bindings of a server-named queue outlive it until its delete is written.
            self.service.relay.flush_others().await;
        }
        self.flush_deferred().await;
        let unless = if if_unused { Unless::Used } else { Unless::Nothing };
        let deleted =
            with_retries(|| self.service.declarations.delete_exchange(&self.host, &name, unless))
                .await;
        self.audit(&request, &deleted);
        match deleted {
            Ok(()) => self.service.relay.propagate().await,
            Err(error) if error.code == ErrorCode::NoSuchExchange => {}
            Err(error) if error.code == ErrorCode::InUse => {
                return Err(precondition(format!(
                    "exchange '{name}' in vhost '{}' in use",
                    self.host
                )));
            }
            Err(error) => return Err(exception(error)),
        }
        Ok(())
    }
}

/// The options of a standard exchange.
pub(crate) fn standard_exchange(name: &ExchangeName) -> Option<ExchangeOptions> {
    let (_, kind, internal) = STANDARD_EXCHANGES.into_iter().find(|one| one.0 == name.as_str())?;
    Some(ExchangeOptions { internal, ..kind.into() })
}

/// Parses the name of any exchange but the default one.
pub(super) fn named_exchange(name: &str) -> Result<ExchangeName, Exception> {
    let refusal = || {
        Exception::new(ReplyCode::AccessRefused, "operation not permitted on the default exchange")
    };
    Some(exchange_name(name)?).filter(|name| !name.is_default()).ok_or_else(refusal)
}

pub(super) fn reserved(kind: &str, name: &str) -> Exception {
    let text = format!("{kind} name '{name}' contains reserved prefix '{RESERVED_PREFIX}*'");
    Exception::new(ReplyCode::AccessRefused, text)
}
