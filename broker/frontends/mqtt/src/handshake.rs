//! The handshake: from CONNECT through the login and the session to CONNACK.
//!
//! Every check precedes the session, so a refused client displaces nobody and leaves no will.

use std::sync::Arc;
use std::time::Duration;

use bellwether_cluster::metadata::Catalog;
use bellwether_mqtt::message::Importer;
use bellwether_mqtt::{Accepted, Connect, Encoder, Error, Reason, decode_connect, version_of};
use bellwether_protocol::client::stats::{ClientProtocol, ConnectionStats};
use bellwether_protocol::error::{ErrorBody, ErrorCode};
use bellwether_protocol::names::VirtualHost;
use bellwether_topics::{Filter, Resumed, RetainHandling, Subscription, Will};
use bytes::BytesMut;
use futures::future::OptionFuture;
use tokio::sync::Notify;

use super::connection::{Connection, Joined};
use super::errors::{of_admission, of_refusal};
use super::permissions::Permissions;
use super::sys::SysTopics;
use super::{Server, content};
use bellwether_frontends_common::{Admitted, Arrival, RefusalKind, generated_name};

/// How long a client that has logged in waits for the topic log, which may be failing over.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn accept(server: &Server, mut arrival: Arrival) -> Option<Box<Connection>> {
    let mut connect = loop {
        let encoder = Encoder::for_invalid_connect(version_of(&arrival.socket.input));
        match decode_connect(&mut arrival.socket.input) {
            Ok(Some(connect)) => break connect,
            Ok(None) => {}
            Err(error) => return refuse(arrival, encoder, error).await,
        }
        match arrival.read().await {
            Ok(()) => {}
            Err(refusal) if matches!(refusal.kind, RefusalKind::Disconnected) => return None,
            Err(refusal) => {
                arrival.refuse(&refusal.text, &[]).await;
                return None;
            }
        }
    };
    let (encoder, is_assigned) = (Encoder::for_client(&connect), connect.client_id.is_empty());
    let (admitted, joined) = match admit(server, &mut arrival, &mut connect).await {
        Ok(admitted) => admitted,
        Err(error) => return refuse(arrival, encoder, error).await,
    };
    let session_expiry_s = shortened_expiry_s(&arrival, &connect);
    let mut transport = arrival.open(admitted, |stats| describe(stats, &connect));
    // MQTT-3.1.2-22
    transport.set_silence_limit(Duration::from_millis(1500) * u32::from(connect.keep_alive_s));
    let accepted = Accepted {
        session_present: joined.is_present,
        session_expiry_s,
        assigned_client_id: is_assigned.then_some(&*connect.client_id),
        packet_bytes_max: u32::try_from(transport.frame_bytes_max()).unwrap_or(u32::MAX),
    };
    encoder.accept(&mut transport.output, accepted);
    Some(Box::new(Connection::new(transport, &connect, joined)))
}

async fn refuse<T>(arrival: Arrival, encoder: Encoder, error: Error) -> Option<T> {
    let mut connack = BytesMut::new();
    encoder.refuse(&mut connack, &error);
    arrival.refuse(&error.text, &connack).await;
    None
}

async fn admit(
    server: &Server,
    arrival: &mut Arrival,
    connect: &mut Connect,
) -> Result<(Admitted, Joined), Error> {
    connect.check_supported()?;
    assign_client_id(arrival, connect)?;
    let users_version = arrival.service.catalog.users_version();
    let (host, admitted) = log_in(arrival, connect).await?;
    let rights = admitted.admission.rights();
    let user = rights.user_name().map(ToString::to_string).unwrap_or_default();
    let mut will = will(server, connect, arrival, &user)?;
    if let Some(will) = &will {
        admitted.admission.message(super::outline(&will.content), &[]).map_err(of_admission)?;
    }
    let will_key = will.as_ref().map(|will| will.content.published_key());
    let mut permissions = Permissions::new(&admitted.admission, &server.exchange, will_key);
    permissions.fetch_for_will().await;
    match permissions.check_will() {
        // RabbitMQ accepts such a client, and drops its will.
        Err(error) if error.reason == Reason::NotAuthorized && permissions.has_login_service() => {
            permissions.forget_will();
            will = None;
        }
        checked => checked?,
    }
    let request = bellwether_topics::Connect {
        client_id: connect.client_id.to_string(),
        user,
        clean_start: connect.clean_start,
        expiry_s: connect.session_expiry_s,
        will,
    };
    let catalog = &arrival.service.catalog;
    let may_revoke = || check_login_is_current(catalog, users_version);
    let joining = join(server, &host, request, permissions, may_revoke);
    match tokio::time::timeout(SESSION_TIMEOUT, joining).await {
        Ok(Ok(joined)) => Ok((admitted, joined)),
        Ok(Err(error)) if error.code == ErrorCode::LimitReached => {
            Err(Reason::QuotaExceeded.because(error.message))
        }
        Ok(Err(error)) if error.code == ErrorCode::AccessRefused => {
            Err(Reason::NotAuthorized.because(error.message))
        }
        Ok(Err(error)) => Err(Reason::ServerUnavailable.because(error.message)),
        Err(_) => Err(Reason::ServerUnavailable.because("the topic log did not answer; try again")),
    }
}

/// Fills in an empty client id, and checks that the client accepts a CONNACK with it.
fn assign_client_id(arrival: &Arrival, connect: &mut Connect) -> Result<(), Error> {
    let session_expiry_s = shortened_expiry_s(arrival, connect);
    let mut connack = Accepted { session_expiry_s, ..Accepted::default() };
    if connect.client_id.is_empty() {
        connect.client_id = generated_name("auto").into();
        connack.assigned_client_id = Some(&connect.client_id);
    }
    if Encoder::for_client(connect).accept(&mut BytesMut::new(), connack) {
        return Ok(());
    }
    Err(Reason::ImplementationSpecific
        .because("the Maximum Packet Size is too small for a CONNACK"))
}

/// `mqtt-session-expiry-max`, if the client asks for more.
fn shortened_expiry_s(arrival: &Arrival, connect: &Connect) -> Option<u32> {
    let max = arrival.config.protocols.session_expiry_max?;
    u32::try_from(max.as_secs()).ok().filter(|max_s| *max_s < connect.session_expiry_s)
}

/// As in RabbitMQ, the user name may be `VHOST:USER`.
async fn log_in(
    arrival: &mut Arrival,
    connect: &Connect,
) -> Result<(VirtualHost, Admitted), Error> {
    let name = connect.user.as_deref().unwrap_or_default();
    let (host, user) = match name.rsplit_once(':') {
        Some((host, user)) => (VirtualHost::new(host), user),
        None => (Ok(arrival.config.protocols.mqtt.virtual_host.clone()), name),
    };
    let host = host.map_err(|error| Reason::BadCredentials.because(error.to_string()))?;
    let password = std::str::from_utf8(connect.password.as_deref().unwrap_or_default())
        .map_err(|_| Reason::BadCredentials.because("a password must be UTF-8"))?;
    let credentials = Some((user, password)).filter(|credentials| *credentials != ("", ""));
    let admitted = arrival.log_in(credentials, host.clone(), Some(&connect.client_id)).await;
    Ok((host, admitted.map_err(of_refusal)?))
}

fn will(
    server: &Server,
    connect: &Connect,
    arrival: &Arrival,
    user: &str,
) -> Result<Option<Will>, Error> {
    let Some(bellwether_mqtt::Will { message, delay_s }) = &connect.will else { return Ok(None) };
    let mut importer = Importer::for_client(connect, user);
    let content = content(&arrival.service, &server.exchange, &mut importer, message)?;
    Ok(Some(Will { content, delay_s: *delay_s }))
}

/// Starts or resumes the session, without the subscriptions that are no longer permitted.
async fn join(
    server: &Server,
    host: &VirtualHost,
    request: bellwether_topics::Connect,
    mut permissions: Permissions,
    may_revoke: impl FnOnce() -> Result<(), ErrorBody>,
) -> Result<Joined, ErrorBody> {
    let (log, wake) = (server.topics.open(host).await?, Arc::new(Notify::new()));
    let client_id = request.client_id.clone();
    permissions.check_session(&request, &log.session_queues(&client_id)).await?;
    let (session, resumed) = log.connect(request, &permissions, Arc::clone(&wake)).await?;
    let Resumed { is_present, subscriptions, received } = resumed;
    let mut sys = SysTopics::new(server.started_at);
    let filters = Vec::from_iter(subscriptions.iter().filter_map(|it| it.filter.to_mqtt()));
    let fetching = permissions.fetch_for_filters(filters.iter().map(|it| (it.as_str(), None)));
    OptionFuture::from(fetching).await;
    let mut revoked = Vec::new();
    for subscription in subscriptions {
        // A session from RabbitMQ also subscribes to its former queue, which is not a topic.
        let Some(text) = subscription.filter.to_mqtt() else { continue };
        if permissions.add(&text).is_ok() {
            permissions.note_if_moved(&subscription.filter);
            let filter = Filter::Mqtt(text);
            sys.subscribe(&Subscription { filter, ..subscription }, RetainHandling::Never);
        } else {
            revoked.push(subscription.filter);
        }
    }
    if !revoked.is_empty() {
        if permissions.was_refused_by_status() {
            let text = "the login service refuses a subscription of this session; connect with a \
                        clean start to discard the session";
            return Err(ErrorBody::not_done(ErrorCode::AccessRefused, text));
        }
        may_revoke()?;
        session.unsubscribe(revoked).await?;
    }
    let earlier_wills = log.unforwarded_wills(&client_id)?;
    Ok(Joined { earlier_wills, sys, log, session, wake, permissions, is_present, received })
}

/// Checks that a login at `users_version` lacks no permission that has been granted (G29).
fn check_login_is_current(catalog: &Catalog, users_version: u64) -> Result<(), ErrorBody> {
    catalog.check_users_are_current()?;
    if catalog.users_version() == users_version {
        return Ok(());
    }
    let text = "the users have changed during this login; try again";
    Err(ErrorBody::not_done(ErrorCode::LoginUnavailable, text))
}

fn describe(stats: &mut ConnectionStats, connect: &Connect) {
    stats.set_protocol(ClientProtocol::Mqtt);
    stats.protocol_version = Some(connect.version.name().to_owned());
    stats.client_name = Some(connect.client_id.to_string());
    stats.client_properties = serde_json::json!({ "client_id": &*connect.client_id }).to_string();
    stats.heartbeat_ms = u32::from(connect.keep_alive_s) * 1000;
}
