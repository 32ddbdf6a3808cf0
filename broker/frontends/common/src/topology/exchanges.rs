//! `exchange.declare` and `exchange.delete`.

use bellwether_admission::{built_in_exchange, is_reserved};
use bellwether_amqp::{Exception, ReplyCode};
use bellwether_cluster::auth::ResourceKind;
use bellwether_coordinator::records::AmqpDeclaration;
use bellwether_protocol::client::{ExchangeOptions, Request};
use bellwether_protocol::error::ErrorCode;
use bellwether_protocol::names::ExchangeName;

use super::{Client, equivalence};
use crate::errors::{exception, exchange_name, not_found, precondition, refused};

type Found = (ExchangeOptions, Option<AmqpDeclaration>);

impl Client {
    /// Looks up an exchange, which another broker may have declared a moment ago.
    pub async fn find_exchange(&self, name: &ExchangeName) -> Result<Option<Found>, Exception> {
        let catalog = &self.service.catalog;
        if let Some(found) = catalog.find_exchange(&self.host, name) {
            return Ok(Some(found));
        }
        self.service.topology.store_built_in(&self.host, name).await.map_err(exception)?;
        if catalog.find_exchange(&self.host, name).is_none() {
            self.catch_up().await;
        }
        Ok(catalog.find_exchange(&self.host, name))
    }

    /// A passive declare.
    pub(super) async fn check_exchange(&self, name: &str) -> Result<(), Exception> {
        let name = named_exchange(name)?;
        self.permit_passive(name.as_str())?;
        if built_in_exchange(&name).is_none()
            && self.service.catalog.find_exchange(&self.host, &name).is_some()
        {
            self.ensure_current(&[&name]).await?;
            self.service.topology.confirm_exchange(&self.host, &name).await;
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
        self.admission
            .redeclare(ResourceKind::Exchange, name.as_str(), &request)
            .map_err(refused)?;
        let check = |(is, declared): &Found| {
            equivalence::check_exchange(
                (&self.host, &name),
                (is, declared.as_ref()),
                (&options, &declaration),
            )
        };
        if is_reserved(name.as_str())
            && let Some(found) = self.find_exchange(&name).await?
        {
            return check(&found);
        }
        let is_cached = || {
            let cached = self.service.catalog.find_exchange(&self.host, &name);
            cached.is_some_and(|found| check(&found).is_ok())
        };
        if is_cached() {
            self.ensure_current(&[&name]).await?;
        } else if options.auto_delete {
            // A user who may only redeclare must find an exchange that was created again just now.
            self.catch_up().await;
        }
        if is_cached() {
            self.service.topology.confirm_exchange(&self.host, &name).await;
            return Ok(());
        }
        let admitted = self.admit(request).await?;
        let create =
            self.service.topology.create_exchange(&self.host, &name, &options, &declaration);
        check(&admitted.execute(|_| create).await.map_err(exception)?)
    }

    pub(super) async fn delete_exchange(
        &self,
        name: &str,
        if_unused: bool,
    ) -> Result<(), Exception> {
        let name = named_exchange(name)?;
        let request = Request::DeleteExchange { exchange: name.clone(), if_unused };
        let admitted = self.admit(request).await?;
        let delete = self.service.topology.delete_exchange(&self.host, &name, if_unused);
        match admitted.execute(|_| delete).await {
            Ok(()) => {}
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

/// Parses the name of any exchange but the default one.
pub(super) fn named_exchange(name: &str) -> Result<ExchangeName, Exception> {
    let refusal = || {
        Exception::new(ReplyCode::AccessRefused, "operation not permitted on the default exchange")
    };
    Some(exchange_name(name)?).filter(|name| !name.is_default()).ok_or_else(refusal)
}
