//! The audit log: one line per administrative change, with the user, client address, action and
//! outcome. Lines have the target `audit` and also the field `audit`, because text logs do not show
//! targets.

use std::fmt::Display;
use std::net::IpAddr;
use std::time::Instant;

use bellwether_cluster::auth::Rights;
use bellwether_protocol::client::SalvageReport;
use bellwether_protocol::client::stats::StatsRequest;
use bellwether_protocol::client::{
    AccountRequest, BacklogRequest, BackupStep, Drain, LeftoversRequest, PolicyBatch, Put,
    RecoveryRequest, Request, SessionsRequest, UserTag, limit,
};
use bellwether_protocol::error::{ErrorBody, ErrorCode, Outcome};
use bellwether_protocol::ids::OffsetRange;
use bellwether_protocol::names::{QueueName, UserName};
use bellwether_telemetry::log_rate_limit::LogRateLimiter;
use parking_lot::Mutex;

/// The characters of an object's description that are logged. A refused one was never validated.
const TEXT_CHARS_MAX: usize = 4_096;

/// An audited action and its object. Never contains keys or passwords.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    what: &'static str,
    with: String,
}

/// The audit event for a request, if it is audited: changes to users, permissions, policies and
/// settings, and drains, recoveries, deletions and purges. An event whose object is one name comes
/// from the request's rules. A relayed deletion or purge is audited where its user is known.
pub fn audit_event_for(request: &Request) -> Option<AuditEvent> {
    let event = |what, with: String| Some(AuditEvent { what, with });
    match request {
        Request::AddUser { user, tags, credentials: _ } => {
            let tags: Vec<&str> = tags.iter().copied().map(UserTag::name).collect();
            event("add user", format!("{user}, tags {tags:?}"))
        }
        Request::SetTags { user, tags, force: _ } => {
            let tags: Vec<&str> = tags.iter().copied().map(UserTag::name).collect();
            event("change the tags of", format!("{user} to {tags:?}"))
        }
        Request::SetPermissions { user, virtual_host, permissions: Some(permissions) } => event(
            "permit",
            format!(
                "{user} in {virtual_host}: configure {:?}, write {:?}, read {:?}",
                permissions.configure, permissions.write, permissions.read
            ),
        ),
        Request::SetPermissions { user, virtual_host, permissions: None } => {
            event("deny", format!("{user} in {virtual_host}"))
        }
        Request::ChangeSetting { key, value } => {
            event("change setting", format!("{key:?} to {value:?}"))
        }
        Request::Drain { broker, drain } => {
            let what = match drain {
                Some(Drain::Leaderships) => "drain of leaderships",
                Some(Drain::Copies) => "drain of replicas",
                None => "end the drain of",
            };
            event(what, format!("broker {broker}"))
        }
        Request::Recover(recover) => event(
            "recover",
            format!(
                "queue {}, giving up {:?}, lost {}",
                recover.queue, recover.given_up, recover.lost
            ),
        ),
        Request::Salvage(request) => {
            let SalvageReport { sources, lost, unreadable, .. } = request.accepted.as_ref()?;
            let queue = &request.queue;
            let sources = Vec::from_iter(sources.iter().map(|id| id.0));
            let loss = format!("lost {lost}, unreadable {unreadable}");
            event("salvage", format!("queue {queue} from brokers {sources:?}, {loss}"))
        }
        Request::Leftovers(request) => match &**request {
            LeftoversRequest::List(_) => None,
            LeftoversRequest::Read { file, from: (position, _) } => {
                event("read the set-aside file", format!("{file:?} from byte {position}"))
            }
            LeftoversRequest::DiscardFile(file) => {
                event("discard the set-aside file", format!("{file:?}"))
            }
            LeftoversRequest::DiscardWaiting(id) => {
                event("discard the unsaved messages of", format!("queue {id}"))
            }
            LeftoversRequest::DropOrphan(id) => {
                event("drop the orphaned log of", format!("queue {id}"))
            }
        },
        Request::Recovery(request) => match request {
            RecoveryRequest::Evidence(_) | RecoveryRequest::Identities { .. } => None,
            RecoveryRequest::ForgetFiles(broker) => {
                event("give up the set-aside files of", format!("broker {broker}"))
            }
        },
        Request::PlaceQueue { queue, change } if !change.is_empty() && !change.dry_run => {
            event("place", format!("queue {queue}: {change:?}"))
        }
        Request::Retire { broker } => event("retire", format!("broker {broker}")),
        Request::ClearTaint { queue, epoch } => {
            event("clear the taint of", format!("queue {queue}, epoch {epoch}"))
        }
        Request::Backlog(BacklogRequest::RemoveMessages {
            queue, ranges, dry_run: false, ..
        }) => event("remove messages of", format!("{queue}: {}", chosen_offsets(ranges))),
        Request::Backlog(BacklogRequest::ChangeScheduled { queue, cancel, .. }) => match cancel {
            true => event("cancel scheduled messages of", queue.to_string()),
            false => event("release scheduled messages of", queue.to_string()),
        },
        Request::Backlog(BacklogRequest::SetCursor { queue, cursor, offset }) => match offset {
            Some(offset) => event("set cursor", format!("{cursor} of {queue} to offset {offset}")),
            None => event("delete cursor", format!("{cursor} of {queue}")),
        },
        Request::Sessions(request) => sessions_event(request),
        Request::Backup(request) => match request.step {
            BackupStep::Pause(_) if request.step.is_of_restore() => {
                event("restore queue", request.queue.to_string())
            }
            BackupStep::Pause(_) => event("pause for a backup", format!("queue {}", request.queue)),
            _ => None,
        },
        Request::SetPolicy(policy) => event(
            "set policy",
            format!("{} for {:?}: {:?}", policy.name, policy.pattern, policy.options),
        ),
        // Neither text has been validated yet, so both are cut short and escaped.
        Request::Stats(StatsRequest::CloseConnection { name, reason }) => {
            let [name, reason] = [name, reason].map(|text| format!("{text:.255}"));
            event("close connection", format!("{name:?}: {reason:?}"))
        }
        Request::Stats(StatsRequest::Shed(shed)) if !shed.dry_run => {
            let port = format!("{:.16}", shed.port);
            let what = format!("up to {} on {port:?} of broker {}", shed.count, shed.broker);
            event("rebalance connections", what)
        }
        Request::Accounts(request) => account_event(request),
        _ => request.rules().audit.and_then(|(what, object)| event(what, object.to_string())),
    }
}

/// The event for chosen messages that are handed to their queue's leader for a move.
pub(crate) fn move_event(from: &QueueName, to: &QueueName, ranges: &[OffsetRange]) -> AuditEvent {
    let with = format!("{from} to {to}: {}", chosen_offsets(ranges));
    AuditEvent { what: "start moving messages of", with }
}

/// The count comes first, because a long line is cut short.
fn chosen_offsets(ranges: &[OffsetRange]) -> String {
    let count = ranges.iter().fold(0_u64, |sum, range| sum.saturating_add(range.count()));
    let each = ranges.iter().map(|range| match range.count() {
        0 | 1 => range.first.0.to_string(),
        _ => format!("{}-{}", range.first.0, range.end.0 - 1),
    });
    format!("{count} chosen, at offsets {}", Vec::from_iter(each).join(","))
}

fn sessions_event(request: &SessionsRequest) -> Option<AuditEvent> {
    let (what, with) = match request {
        SessionsRequest::DeleteSession(client_id) => ("delete session", Some(client_id)),
        SessionsRequest::DeleteOffline { filter, offline_ms, dry_run: false } => {
            let filter = format!("{filter:.255}");
            let with = format!("{filter:?}, offline for {offline_ms} ms");
            return Some(AuditEvent { what: "delete offline sessions", with });
        }
        SessionsRequest::DeleteRetained(filter) => ("delete retained messages", Some(filter)),
        SessionsRequest::Export { offset: 0, .. } => ("back up sessions", None),
        SessionsRequest::Import(part) if part.is_last() => ("restore sessions", None),
        SessionsRequest::Totals
        | SessionsRequest::Sessions(_)
        | SessionsRequest::Retained(_)
        | SessionsRequest::DeleteOffline { dry_run: true, .. }
        | SessionsRequest::Export { .. }
        | SessionsRequest::Append(_)
        | SessionsRequest::Import(_) => return None,
    };
    let with = with.map(|text| format!("{text:.255}")).map(|text| format!("{text:?}"));
    Some(AuditEvent { what, with: with.unwrap_or_default() })
}

fn account_event(request: &AccountRequest) -> Option<AuditEvent> {
    let event = |what, with: String| Some(AuditEvent { what, with });
    match request {
        AccountRequest::ListAccounts { secrets: true, after } => {
            let after = after.as_ref().map(|name| format!("after {name}"));
            event("read the credentials of all users", after.unwrap_or_default())
        }
        AccountRequest::GetAccount { secrets: true, user } => event(
            "read the credentials of",
            user.as_ref().map_or("itself", UserName::as_str).into(),
        ),
        AccountRequest::Put { put, dry_run: false } => Some(put_event(put)),
        AccountRequest::DeleteVirtualHost(host) => event("delete virtual host", host.to_string()),
        AccountRequest::ListParameters { secrets: true } => {
            event("read the passwords of links", String::new())
        }
        // Only the value of a link can hold a password.
        AccountRequest::PutParameter { parameter, dry_run: false }
            if !parameter.component.is_link() =>
        {
            event("put parameter", format!("{parameter}: {:.255}", parameter.value))
        }
        AccountRequest::PutParameter { parameter, dry_run: false } => {
            event("put parameter", parameter.to_string())
        }
        AccountRequest::DeleteParameter(component, name) => {
            event("delete parameter", format!("{} {name}", component.name()))
        }
        AccountRequest::RestartLinks(component, name) => {
            event("restart", format!("{} {name}", component.name()))
        }
        AccountRequest::ListAccounts { secrets: false, .. }
        | AccountRequest::GetAccount { secrets: false, .. }
        | AccountRequest::Put { dry_run: true, .. }
        | AccountRequest::ListParameters { secrets: false }
        | AccountRequest::PutParameter { dry_run: true, .. }
        | AccountRequest::ListVirtualHosts { .. }
        | AccountRequest::GetVirtualHost(_)
        | AccountRequest::RenewToken(_)
        | AccountRequest::ListLimits
        | AccountRequest::ListPolicyDetails => None,
    }
}

/// A refused request is audited too, so the number and the names of `limits` are unchecked.
fn limits_text(limits: &[limit::Change]) -> String {
    let parts = limits.iter().take(limit::OF_USER.len()).map(|(name, max)| match max {
        Some(max) => format!("{name:.80} {max}"),
        None => format!("no {name:.80}"),
    });
    parts.collect::<Vec<_>>().join(", ")
}

fn put_event(put: &Put) -> AuditEvent {
    let (what, with) = match put {
        Put::Account(update) => {
            let parts = [
                Some(update.user.to_string()),
                update.secret.as_ref().map(|_| "password".to_owned()),
                update.keep_old_ms.map(|ms| format!("old password kept for {ms} ms")),
                update.old_password.as_ref().map(|_| "old password".to_owned()),
                update.tags.as_ref().map(|tags| format!("tags {tags:?}")),
                update.loopback_only.map(|only| format!("loopback only {only}")),
                (update.set_topics.len() + update.clear_topics.len() > 0)
                    .then(|| "topic permissions".to_owned()),
                (!update.limits.is_empty()).then(|| limits_text(&update.limits)),
            ];
            ("put user", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
        }
        Put::Grant(user, grant) => {
            let (host, may) = (&grant.virtual_host, &grant.permissions);
            let (configure, write, read) = (&may.configure, &may.write, &may.read);
            let patterns = format!("configure {configure:?}, write {write:?}, read {read:?}");
            ("permit", format!("{user} in {host}: {patterns}"))
        }
        Put::VirtualHost(host, _) => ("put virtual host", host.to_string()),
        Put::Policy(details) => {
            let policy = &details.policy;
            (
                "set policy",
                format!("{} for {:?}: {:?}", policy.name, policy.pattern, policy.options),
            )
        }
        Put::Policies(batch) => match &batch.staged_for {
            Some(queues) => ("stage policies", format!("for {} queues", queues.len())),
            None => ("set policies", policies_text(batch)),
        },
    };
    AuditEvent { what, with }
}

fn policies_text(batch: &PolicyBatch) -> String {
    /// A broker refuses a batch with more.
    const ENTRIES_MAX: usize = 200;
    let policies = batch.policies.iter().map(|details| {
        let policy = &details.policy;
        format!("{} for {:?}: {:?}", policy.name, policy.pattern, policy.options)
    });
    let of_operator = batch.operator_policies.iter();
    let of_operator = of_operator.map(|(name, value)| format!("operator_policy {name}: {value}"));
    let entries = policies.chain(of_operator).take(ENTRIES_MAX).map(|text| format!("{text:.1000}"));
    entries.collect::<Vec<_>>().join("; ")
}

impl AuditEvent {
    pub fn new(what: &'static str, object: &dyn Display) -> AuditEvent {
        AuditEvent { what, with: format!("{object:.255}") }
    }

    pub fn action(&self) -> &'static str {
        self.what
    }

    /// Writes the line. Only a refusal has a `reason`: other errors may quote a secret.
    pub fn write(
        &self,
        rights: &Rights,
        from: Option<IpAddr>,
        failure: Option<&ErrorBody>,
        reason: Option<&str>,
        times: u64,
    ) {
        let from = from.map(tracing::field::display);
        let user = rights.user_name().map_or("nobody", |user| user.as_str());
        let what = self.what;
        let with = format!("{:.TEXT_CHARS_MAX$}", self.with);
        let reason = reason.map(|reason| format!("{reason:.TEXT_CHARS_MAX$}"));
        let outcome = match failure {
            None => "done".to_owned(),
            Some(error) => {
                let known = if error.outcome == Outcome::Unknown { "unknown" } else { "not done" };
                format!("{known}: {:?}", error.code)
            }
        };
        let virtual_host = rights.host_name();
        tracing::info!(target: "audit", audit = true, user, virtual_host, from, what, with, outcome, times, reason);
    }
}

/// Remembers a connection's last failed request, so that a client that retries 30 times a second
/// does not flood the log.
#[derive(Debug, Default)]
pub struct AuditLimiter(Mutex<Option<LastFailure>>);

#[derive(Debug)]
struct LastFailure {
    event: AuditEvent,
    code: ErrorCode,
    limiter: LogRateLimiter,
}

impl AuditLimiter {
    /// Records an outcome. If it should be logged, returns how often it has occurred since the last
    /// line.
    pub fn record(
        &self,
        event: &AuditEvent,
        failure: Option<&ErrorBody>,
        now: Instant,
    ) -> Option<u64> {
        let mut last = self.0.lock();
        let code = match failure {
            None => {
                *last = None;
                return Some(1);
            }
            Some(error) if is_redirect(error) => return None,
            Some(error) => error.code,
        };
        match last.as_mut().filter(|last| last.event == *event && last.code == code) {
            Some(last) => last.limiter.record(now),
            None => {
                let mut limiter = LogRateLimiter::default();
                let times = limiter.record(now);
                *last = Some(LastFailure { event: event.clone(), code, limiter });
                times
            }
        }
    }
}

/// Whether the error only redirects the client to another broker, which then logs the outcome.
fn is_redirect(error: &ErrorBody) -> bool {
    error.code == ErrorCode::NotLeader
        && error.outcome == Outcome::NotDone
        && error.leader.is_some()
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::names::QueueName;
    use bellwether_protocol::scram::Credentials;

    use super::*;

    #[test]
    fn persistent_changes_are_audited_without_key_material() {
        let user = UserName::new("bob").unwrap();
        let credentials =
            Credentials { stored_key: [0xAB; 32], ..Credentials::decoy(b"secret", "bob") };
        let add = Request::AddUser {
            user: user.clone(),
            credentials: credentials.clone(),
            tags: vec![UserTag::Administrator],
        };
        assert_eq!(
            audit_event_for(&add).unwrap(),
            AuditEvent { what: "add user", with: "bob, tags [\"administrator\"]".to_owned() }
        );
        let password = Request::SetPassword { user, credentials };
        assert_eq!(audit_event_for(&password).unwrap().with, "bob");
        let queue = QueueName::new("q").unwrap();
        assert!(audit_event_for(&Request::PurgeQueue { queue: queue.clone() }).is_some());
        assert_eq!(audit_event_for(&Request::DescribeQueue { queue }), None);
    }

    /// A client retries a `purge` below min-isr many times a second, which would flood the audit
    /// log. A redirect is not logged, because "not done" would be misleading for a request that
    /// then succeeds on the leader.
    #[test]
    fn repeated_failures_are_rate_limited_and_redirects_are_not_audited() {
        use std::time::Duration;

        use bellwether_protocol::error::BrokerAddress;
        use bellwether_protocol::ids::BrokerId;

        let (audit_limiter, now) = (AuditLimiter::default(), Instant::now());
        let purge =
            audit_event_for(&Request::PurgeQueue { queue: QueueName::new("q").unwrap() }).unwrap();
        let refused = |code| ErrorBody::not_done(code, "x");
        let stuck = refused(ErrorCode::NotEnoughReplicas);
        assert_eq!(audit_limiter.record(&purge, Some(&stuck), now), Some(1));
        for _ in 0..30 {
            assert_eq!(audit_limiter.record(&purge, Some(&stuck), now), None);
        }
        assert_eq!(
            audit_limiter.record(&purge, Some(&stuck), now + Duration::from_secs(11)),
            Some(31)
        );
        assert_eq!(
            audit_limiter.record(&purge, Some(&refused(ErrorCode::AccessRefused)), now),
            Some(1)
        );
        assert_eq!(audit_limiter.record(&purge, None, now), Some(1));

        let leader = BrokerAddress { broker: BrokerId(2), address: "h:1".to_owned() };
        let elsewhere =
            ErrorBody { leader: Some(leader), ..ErrorBody::not_done(ErrorCode::NotLeader, "x") };
        assert_eq!(audit_limiter.record(&purge, Some(&elsewhere), now), None);
        assert_eq!(
            audit_limiter.record(&purge, Some(&refused(ErrorCode::NotLeader)), now),
            Some(1)
        );
    }
}
