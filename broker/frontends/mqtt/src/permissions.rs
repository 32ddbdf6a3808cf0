//! The permissions that a connection needs for longer than one packet: those for its subscriptions,
//! their messages and its will.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bellwether_admission::Admission;
use bellwether_cluster::auth::{ReadCheck, ResourceKind, Rights, Users};
use bellwether_mqtt::{Error, Reason, topic};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::{ExchangeName, RoutingKey};
use bellwether_protocol::topic_log::session_queue;
use bellwether_topics::{Connect, Filter, ForeignSession, Message};
use futures::future::{BoxFuture, OptionFuture};

use super::errors::of_admission;
use bellwether_frontends_topics::{Claimant, Session};

/// The most bytes of removed filters that a connection remembers.
const FORMER_BYTES_MAX: usize = 16 * 1024;

#[derive(Clone)]
pub(super) struct Permissions {
    admission: Admission,
    exchange: ExchangeName,
    will: Option<RoutingKey>,
    /// The session's filters, all of which are permitted. The topic log limits their number.
    filters: BTreeSet<String>,
    /// Those of them with a dot.
    dotted: BTreeSet<String>,
    /// The patterns that an import from RabbitMQ has made of some of them.
    moved: BTreeSet<Filter>,
    /// The last removed filters that are still permitted. The backlog may hold their messages.
    former: VecDeque<String>,
    /// Set while it is checked whether the user may take a session from another.
    claims_from_user: bool,
    reads_every_topic: bool,
    /// Whether `filters` has changed since [`Permissions::read_check`].
    has_new_filters: bool,
}

impl Permissions {
    pub fn new(
        admission: &Admission,
        exchange: &ExchangeName,
        will: Option<RoutingKey>,
    ) -> Permissions {
        Permissions {
            admission: admission.clone(),
            exchange: exchange.clone(),
            will,
            filters: BTreeSet::new(),
            dotted: BTreeSet::new(),
            moved: BTreeSet::new(),
            former: VecDeque::new(),
            claims_from_user: false,
            has_new_filters: true,
            reads_every_topic: reads_every_topic(admission.rights(), exchange),
        }
    }

    /// Empty for the guest of a development cluster.
    pub fn user_name(&self) -> String {
        self.admission.rights().user_name().map(ToString::to_string).unwrap_or_default()
    }

    pub fn exchange(&self) -> &ExchangeName {
        &self.exchange
    }

    /// Applies the user's new rights. Fails if the will or a subscription is no longer permitted.
    pub fn update(&mut self, admission: &Admission) -> Result<(), Error> {
        self.admission = admission.clone();
        self.reads_every_topic = reads_every_topic(admission.rights(), &self.exchange);
        let former = std::mem::take(&mut self.former).into_iter();
        self.former = former.filter(|filter| self.check_filter(filter).is_ok()).collect();
        unless_outage(self.check_will())?;
        self.filters.iter().try_for_each(|filter| unless_outage(self.check_filter(filter)))
    }

    pub fn check_will(&self) -> Result<(), Error> {
        let Some(key) = &self.will else { return Ok(()) };
        self.admission.will(&self.exchange, key).map_err(of_admission)
    }

    /// Loads a login service's answers for [`Permissions::check_will`].
    pub async fn fetch_for_will(&self) {
        let check = |rights: &Rights| {
            let _unused = self.will.as_ref().map(|key| rights.may_leave_will(&self.exchange, key));
        };
        OptionFuture::from(self.admission.rights().fetch_answers(check)).await;
    }

    /// Loads them for these filters. A filter with a QoS is for a new subscription.
    pub fn fetch_for_filters<'a>(
        &self,
        filters: impl Iterator<Item = (&'a str, Option<u8>)>,
    ) -> Option<BoxFuture<'static, ()>> {
        self.admission.rights().fetch_answers(|rights| {
            let client_id = rights.service().and_then(|it| it.client_id()).unwrap_or_default();
            for (filter, qos) in filters {
                let queue = qos.map(|qos| session_queue(client_id, qos));
                let _unused = queue.map(|queue| rights.may_use_subscription_queue(&queue));
                let key = topic::binding_key(filter);
                let _unused = key.map(|key| rights.may_subscribe(&self.exchange, &key));
            }
        })
    }

    /// Checks the queues of a session that the client resumes or replaces. That it may be another
    /// user's is checked later.
    pub async fn check_session(
        &self,
        request: &Connect,
        queues: &BTreeSet<String>,
    ) -> Result<(), ErrorBody> {
        let check = |rights: &Rights| {
            let mut all = queues.iter();
            all.try_for_each(|queue| {
                rights.may_use_session_queue(queue, request.clean_start, false)
            })
        };
        let rights = self.admission.rights();
        OptionFuture::from(rights.fetch_answers(|rights| drop(check(rights)))).await;
        let client_id = &request.client_id;
        self.admission.permit("use session", client_id, check(rights)).map_err(|it| it.error)
    }

    /// See `ServiceUser::was_refused_by_status`.
    pub fn was_refused_by_status(&self) -> bool {
        self.admission.rights().service().is_some_and(|service| service.was_refused_by_status())
    }

    /// Keeps the will only if its permission outlasts the login (MQTT-3.1.2-8).
    pub fn log_out(&mut self, users: Option<&Users>, reason: &str) {
        match users.and_then(|users| self.admission.after_logout(users, reason)) {
            Some(admission) => self.admission = admission,
            None => self.will = None,
        }
    }

    /// Returns whether there was a will.
    pub fn forget_will(&mut self) -> bool {
        self.will.take().is_some()
    }

    pub fn has_permitted_will(&self) -> bool {
        self.will.is_some() && (self.has_login_service() || self.check_will().is_ok())
    }

    /// Adds a filter if it is permitted. Returns whether it is new.
    pub fn add(&mut self, filter: &str) -> Result<bool, Error> {
        unless_outage(self.check_filter(filter))?;
        if filter.contains('.') {
            self.dotted.insert(filter.to_owned());
        }
        self.has_new_filters = true;
        Ok(self.filters.insert(filter.to_owned()))
    }

    /// Adds the permitted filters that an import has given the session since it connected.
    pub fn add_imported(&mut self, session: &Session) {
        if self.reads_every_topic || self.has_login_service() {
            return;
        }
        let is_unknown = |filter: &Filter| match filter {
            Filter::Mqtt(text) => !self.filters.contains(text),
            Filter::Pattern(_) => !self.moved.contains(filter),
            Filter::Queue(_) => false,
        };
        for filter in session.filters(is_unknown) {
            let Some(text) = filter.to_mqtt() else { continue };
            // A refusal by `add` would be counted and logged, as if the client had asked.
            let is_permitted = topic::binding_key(&text).is_ok_and(|key| {
                self.admission.rights().may_subscribe(&self.exchange, &key).is_ok()
            });
            if is_permitted && self.add(&text).is_ok() {
                self.note_if_moved(&filter);
            }
        }
    }

    pub fn note_if_moved(&mut self, filter: &Filter) {
        if matches!(filter, Filter::Pattern(_)) {
            self.moved.insert(filter.clone());
        }
    }

    pub fn has_moved(&self, pattern: &Filter) -> bool {
        self.moved.contains(pattern)
    }

    /// Removes the pattern that stands for `filter`. Returns whether there was one.
    pub fn remove_moved(&mut self, filter: &Filter) -> bool {
        let pattern = self.moved.take(&filter.as_moved());
        let Some(text) = pattern.and_then(|it| it.to_mqtt()) else { return false };
        self.remove(&text);
        true
    }

    pub fn remove(&mut self, filter: &str) {
        self.dotted.remove(filter);
        let Some(removed) = self.filters.take(filter) else { return };
        self.has_new_filters = true;
        if self.reads_every_topic || self.has_login_service() || self.former.contains(&removed) {
            return;
        }
        self.former.push_back(removed);
        let bytes_of = |filter: &String| size_of::<String>() + filter.len();
        while self.former.iter().map(bytes_of).sum::<usize>() > FORMER_BYTES_MAX {
            self.former.pop_front();
        }
    }

    /// A session may still hold messages from a subscription that has lost its permission.
    pub fn may_receive(&self, message: &Message) -> bool {
        self.reads_every_topic || self.has_login_service() || self.may_read(message)
    }

    pub fn has_new_filters(&self) -> bool {
        self.has_new_filters
    }

    /// What a login service must go on allowing: the filters, and reading the session's `queues`.
    pub fn read_check(&mut self, queues: BTreeSet<String>) -> ReadCheck {
        self.has_new_filters = false;
        let exchange = self.exchange.clone();
        let keys = Vec::from_iter(self.filters.iter().filter_map(|it| topic::binding_key(it).ok()));
        Arc::new(move |rights| {
            rights.may_read_named(ResourceKind::Exchange, exchange.as_str())?;
            queues.iter().try_for_each(|it| rights.may_read_named(ResourceKind::Queue, it))?;
            keys.iter().try_for_each(|key| rights.may_subscribe(&exchange, key))
        })
    }

    /// Such a service decides about a will or a subscription, and not about single messages.
    pub fn has_login_service(&self) -> bool {
        self.admission.rights().service().is_some()
    }

    fn may_read(&self, message: &Message) -> bool {
        if self.reads_every_topic {
            return true;
        }
        let content = &message.content;
        // RabbitMQ has queued it for these filters, perhaps by a `BCC` key that it no longer has.
        if content.is_moved() && !self.filters.is_empty() && !self.claims_from_user {
            return true;
        }
        let extra_keys = content.extra_keys().iter().filter_map(|key| RoutingKey::new(key).ok());
        let may_read = |key: RoutingKey| {
            self.admission.rights().may_subscribe(&self.exchange, &key).is_ok()
                || self.permitted_filters().any(|it| topic::spelled_as(it, key.as_str()).is_some())
        };
        std::iter::once(read_key(message)).chain(extra_keys).any(may_read)
            || self
                .permitted_filters()
                .any(|it| topic::spelled_as(it, content.whole_key().as_str()).is_some())
            || self.has_filter_for(&message.topic)
            || content.extra_keys().iter().any(|key| self.has_filter_for(&key.replace('.', "/")))
    }

    /// The topic for a routing key that has matched a filter with dots. Client libraries
    /// discard a message whose topic matches none of their filters.
    pub fn respelled_topic(&self, message: &Message) -> Option<String> {
        // MQTT has no empty topic. An imported pattern can match such a message by its `CC` key.
        if message.topic.is_empty() {
            return Some("/".to_owned());
        }
        let content = &message.content;
        let is_exact = || content.has_exact_topic() && !content.has_inferred_sparkplug_topic();
        if self.dotted.is_empty() || is_exact() {
            return None;
        }
        let key = content.whole_key();
        let key = key.as_str();
        let respelled = self.dotted.iter().find_map(|filter| topic::spelled_as(filter, key))?;
        let is_left_out = |filter: &String| {
            topic::matches(filter, &message.topic) && !topic::matches(filter, &respelled)
        };
        if self.filters.iter().any(is_left_out) { None } else { Some(respelled) }
    }

    fn has_filter_for(&self, topic: &str) -> bool {
        self.permitted_filters().any(|filter| topic::matches(filter, topic))
    }

    fn permitted_filters(&self) -> impl Iterator<Item = &String> {
        self.filters.iter().chain(&self.former)
    }

    pub fn check_new_subscription(&self, filter: &str, qos: u8) -> Result<(), Error> {
        let queue = |client_id: &str| session_queue(client_id, qos);
        self.admission.subscription_queue(queue).map_err(of_admission)?;
        self.check_filter(filter)
    }

    fn check_filter(&self, filter: &str) -> Result<(), Error> {
        self.admission.subscribe(&self.exchange, &topic::binding_key(filter)?).map_err(of_admission)
    }

    fn check_takeover(
        &self,
        client_id: &str,
        read_keys: &[RoutingKey],
        will_key: Option<&RoutingKey>,
    ) -> Result<(), ErrorBody> {
        let decision = self.admission.rights().may_take_over_session(read_keys, will_key);
        self.admission.permit("take over session", &client_id, decision).map_err(|it| it.error)
    }
}

impl Claimant for Permissions {
    fn claim_session(
        &mut self,
        request: &Connect,
        session: &ForeignSession,
    ) -> Result<(), ErrorBody> {
        let (client_id, rights) = (&request.client_id, self.admission.rights());
        // A session without subscriptions still has a connection and a will to lose.
        let unused = session.queues.is_empty().then(|| session_queue(client_id, 1));
        for queue in session.queues.iter().chain(&unused) {
            let decision = rights.may_use_session_queue(queue, request.clean_start, true);
            let decision = decision.map_err(|error| {
                let message =
                    format!("another user's session has this client id: {}", error.message);
                ErrorBody { message, ..error }
            });
            self.admission
                .permit("take over session", client_id, decision)
                .map_err(|it| it.error)?;
        }
        self.claims_from_user = !session.user.is_empty();
        let mut keys = Vec::new();
        for filter in session.filters.iter().filter_map(Filter::to_mqtt) {
            // Only an edited backup can hold a filter without a key.
            let key = topic::binding_key(filter.as_str());
            keys.push(
                key.map_err(|error| ErrorBody::not_done(ErrorCode::AccessRefused, error.text))?,
            );
        }
        self.check_takeover(client_id, &keys, session.will_key.as_ref())?;
        self.filters.extend(session.filters.iter().filter_map(Filter::to_mqtt));
        Ok(())
    }

    fn reads_every_topic(&self) -> bool {
        self.reads_every_topic
    }

    fn claim_message(&self, client_id: &str, message: &Message) -> Result<(), ErrorBody> {
        if self.may_read(message) {
            return Ok(());
        }
        self.check_takeover(client_id, &[read_key(message)], None)
    }
}

/// An outage of the login service must not take away what a session has already.
fn unless_outage(checked: Result<(), Error>) -> Result<(), Error> {
    match checked {
        Err(error) if error.reason == Reason::ServerBusy => Ok(()),
        checked => checked,
    }
}

/// The key that a reader needs the permission for. A moved message's own key names its session.
fn read_key(message: &Message) -> RoutingKey {
    let of_topic = || RoutingKey::for_matching(&message.topic.replace('/', ".")).ok();
    let moved = if message.content.is_moved() { of_topic() } else { None };
    moved.unwrap_or_else(|| message.content.published_key())
}

fn reads_every_topic(rights: &Rights, exchange: &ExchangeName) -> bool {
    !rights.depends_on_key(exchange)
        && rights.may_read_named(ResourceKind::Exchange, exchange.as_str()).is_ok()
}
