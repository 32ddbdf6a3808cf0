//! Frame size estimation: the approximate memory of a frame that is queued for a client.

use bellwether_cluster::stats::Size;
use bellwether_protocol::client::stats::BrokerConditions;
use bellwether_protocol::client::{
    Account, AccountResponse, BacklogResponse, BackupResponse, BrokerFrame, LeftoversResponse,
    Permissions, QueueSummary, RecoveryResponse, Response, TopicPermission, UserSummary,
};
use bellwether_protocol::error::ErrorBody;

/// Fixed size of every frame.
const FRAME: usize = size_of::<super::outbox::Item>();
/// Size of a list entry, excluding its strings.
const ENTRY: usize = 192;

/// Estimates a frame's memory. Only lists and strings add to the fixed size.
pub(super) fn estimated_size(frame: &BrokerFrame) -> usize {
    FRAME
        + match frame {
            BrokerFrame::Response { response, .. } => response_size(response),
            BrokerFrame::Failure { error, .. }
            | BrokerFrame::PublishFailed { error, .. }
            | BrokerFrame::SettleFailed { error, .. }
            | BrokerFrame::ConsumerClosed { error, .. }
            | BrokerFrame::Goodbye(error) => error_size(error),
            BrokerFrame::Confirmed { ranges, .. } | BrokerFrame::Duplicates { ranges, .. } => {
                size_of_val(ranges.as_slice())
            }
            BrokerFrame::LinkEpochs { starts, .. } => size_of_val(starts.as_slice()),
            BrokerFrame::TakenBack { ranges, .. } => size_of_val(ranges.as_slice()),
            _ => 0,
        }
}

fn conditions_size(conditions: &BrokerConditions) -> usize {
    let brokers = conditions.brokers.iter().map(|(_, one)| {
        entry_size([&one.rack, &one.slow].map(|text| text.as_deref().unwrap_or_default()))
    });
    let racks = conditions.critical_racks.iter();
    let queues = racks.clone().flat_map(|(_, queues)| &queues.first);
    let queues = queues.chain(&conditions.lowered_min_isr.first).chain(&conditions.paused.first);
    let queues = queues.chain(&conditions.racks.below_min_racks.first);
    let queues = queues.chain(&conditions.racks.exposed_to_rack_loss.first);
    let queues = queues.map(|(host, queue)| entry_size([host.as_str(), queue.as_str()]));
    let ports = conditions.open_ports.iter();
    let ports = ports.map(|port| entry_size([port.setting.as_str(), port.address.as_str()]));
    let retyped = conditions.retyped_exchanges.iter();
    let retyped = retyped.map(|(host, name)| entry_size([host.as_str(), name.as_str()]));
    brokers
        .chain(retyped)
        .chain(
            conditions
                .racks
                .links
                .iter()
                .map(|link| entry_size([link.from.as_str(), link.to.as_str()])),
        )
        .chain(conditions.racks.coordinator_servers.iter().map(|(at, _)| entry_size([at.as_str()])))
        .chain(conditions.import_problems.iter().map(|(text, _)| entry_size([text.as_str()])))
        .chain(queues)
        .chain(ports)
        .chain(racks.map(|(rack, _)| entry_size([rack.as_str()])))
        .sum()
}

fn accounts_size(response: &AccountResponse) -> usize {
    match response {
        AccountResponse::Accounts(list) => list.iter().map(account_size).sum(),
        AccountResponse::VirtualHosts(list) => list
            .iter()
            .map(|one| {
                entry_size([one.name.as_str(), &one.options.description])
                    + tags_size(&one.options.tags)
            })
            .sum(),
        AccountResponse::PolicyDetails(list) => list
            .iter()
            .map(|one| {
                let source = one.source.as_deref().unwrap_or_default();
                entry_size([one.policy.name.as_str(), &one.policy.pattern, source])
            })
            .sum(),
        AccountResponse::Parameters(list) => {
            list.iter().map(|one| entry_size([one.name.as_str(), &one.value])).sum()
        }
        AccountResponse::Outcome(_)
        | AccountResponse::Deletion { .. }
        | AccountResponse::TokenRenewed { .. } => 0,
    }
}

pub(super) fn account_size(account: &Account) -> usize {
    let patterns = |of: &Permissions| of.configure.len() + of.write.len() + of.read.len();
    let grants = account.grants.iter().map(|grant| {
        entry_size([grant.virtual_host.as_str()])
            + patterns(&grant.permissions)
            + grant.rabbitmq.as_ref().map_or(0, patterns)
    });
    let topics = account.topics.iter().map(|topic| {
        let TopicPermission { virtual_host, exchange, write, read, rabbitmq } = topic;
        entry_size([
            virtual_host.as_str(),
            exchange.as_str(),
            write,
            read,
            &rabbitmq.0,
            &rabbitmq.1,
        ])
    });
    let permissions: usize = grants.chain(topics).sum();
    ENTRY + entry_size([account.user.as_str()]) + tags_size(&account.tags) + permissions
}

fn tags_size(tags: &[String]) -> usize {
    tags.iter().map(|tag| size_of::<String>() + tag.len()).sum()
}

fn backup_size(response: &BackupResponse) -> usize {
    match response {
        BackupResponse::Page(page) => page.0.iter().map(|run| ENTRY + run.size()).sum(),
        BackupResponse::Outline(outline) => {
            let cursors = outline.cursors.iter();
            cursors.map(|it| entry_size([it.name.as_str()]) + size_of_val(&it.acked[..])).sum()
        }
        BackupResponse::Keys { page, .. } => page.len(),
        BackupResponse::Done | BackupResponse::Paused { .. } | BackupResponse::Imported(_) => 0,
    }
}

fn response_size(response: &Response) -> usize {
    match response {
        Response::Backlog(BacklogResponse::Scheduled(page)) => {
            size_of_val(page.messages.as_slice())
        }
        Response::Backlog(BacklogResponse::Changed { .. }) | Response::ReaderAttached(_) => 0,
        Response::Backlog(BacklogResponse::Stream(report)) => {
            report.cursors.iter().map(|cursor| entry_size([cursor.name.as_str()])).sum()
        }
        Response::Backlog(BacklogResponse::Groups(report)) => {
            size_of_val(report.longest.as_slice()) + size_of_val(report.retrying.as_slice())
        }
        Response::Sessions(response) => {
            bellwether_frontends_topics::operator::response_size(response)
        }
        Response::Backup(response) => backup_size(response),
        Response::PartitionedStreams(list) => {
            let partitions = list.iter().flat_map(|stream| &stream.partitions);
            let partitions =
                partitions.map(|one| entry_size([one.stream.as_str(), one.key.as_str()]));
            partitions.chain(list.iter().map(|stream| entry_size([stream.name.as_str()]))).sum()
        }
        Response::Exchanges(list) => list.iter().map(|(name, _)| entry_size([name.as_str()])).sum(),
        Response::Queues(list) => list.iter().map(queue).sum(),
        Response::ExchangeSummaries(list) => list
            .iter()
            .map(|one| {
                let alternate = one.options.alternate.as_ref().map_or("", |name| name.as_str());
                entry_size([one.name.as_str(), alternate])
            })
            .sum(),
        Response::AllBindings(list) => list.size(),
        Response::ScannedBindings(run) => run.0.size(),
        Response::ScannedExchanges(run) => run.0.size(),
        Response::Bindings(list) => list
            .iter()
            .map(|one| {
                entry_size([one.exchange.as_str(), one.queue.as_str(), one.routing_key.as_str()])
            })
            .sum(),
        Response::Definitions(list) => {
            list.iter().map(|(name, _)| entry_size([name.as_str()])).sum()
        }
        Response::AmqpDeclarations(list) => list
            .iter()
            .map(|(object, declared)| entry_size([object.name(), &declared.arguments]))
            .sum(),
        Response::Plan { moves, .. } => moves
            .iter()
            .map(|one| entry_size([one.virtual_host.as_str(), one.queue.as_str()]))
            .sum(),
        Response::Stuck(stuck) => {
            let first = stuck.queues.iter().flat_map(|one| &one.queues.first);
            let first = first.map(|(host, queue)| entry_size([host.as_str(), queue.as_str()]));
            let kinds = stuck.queues.len() * ENTRY;
            kinds + first.sum::<usize>() + size_of_val(stuck.takers.as_slice())
        }
        Response::Cluster(cluster) => {
            let brokers = cluster.brokers.iter().map(|one| {
                entry_size([one.address.address.as_str(), &one.incarnation, &one.version])
            });
            brokers.sum::<usize>()
                + size_of_val(cluster.absent.as_slice())
                + size_of_val(cluster.tombstones.as_slice())
        }
        Response::Exclusive { .. } => ENTRY,
        Response::Stats(response) => ENTRY + bellwether_cluster::stats::response_size(response),
        Response::Policies(list) => {
            list.iter().map(|one| entry_size([one.name.as_str(), &one.pattern])).sum()
        }
        Response::Settings(list) => {
            list.iter().map(|(key, value)| entry_size([&**key, value])).sum()
        }
        Response::Accounts(response) => accounts_size(response),
        Response::Users(list) => list.iter().map(user).sum(),
        Response::Elections(list) => list
            .iter()
            .map(|one| {
                let why = one.why.as_deref().unwrap_or_default();
                entry_size([one.virtual_host.as_str(), one.queue.as_str(), why])
            })
            .sum(),
        Response::Condition(condition) => {
            let why = condition.resigned.as_ref().map_or(0, |resigned| resigned.why.len());
            let live: usize =
                condition.live.iter().map(|one| entry_size([one.address.as_str()])).sum();
            let entries = condition.isr.len() + condition.drained.len();
            (1 + entries) * ENTRY + live + why
        }
        Response::Replica(replica) => {
            let copy = replica.copy.as_ref();
            let why = copy.and_then(|copy| copy.why.as_ref()).map_or(0, String::len);
            (1 + copy.map_or(0, |copy| copy.others.len())) * ENTRY + why
        }
        Response::Attention(attention) => {
            let queues = [
                &attention.without_leader,
                &attention.tainted,
                &attention.below_min_isr,
                &attention.under_replicated,
            ];
            let queues = queues.iter().flat_map(|troubled| &troubled.first);
            let queues = queues.map(|(host, queue)| entry_size([host.as_str(), queue.as_str()]));
            let stopped = attention.stopped.iter().map(|copy| {
                entry_size([copy.virtual_host.as_str(), copy.queue.as_str(), &copy.why])
            });
            queues.sum::<usize>() + stopped.sum::<usize>()
        }
        Response::IndexOverruns(queues) => queues
            .first
            .iter()
            .map(|(host, queue)| entry_size([host.as_str(), queue.as_str()]))
            .sum(),
        Response::BlockedTransfers(list) => {
            let texts = list.iter().map(|one| {
                [
                    one.virtual_host.as_str(),
                    one.source.as_str(),
                    one.target.as_str(),
                    one.why.as_str(),
                ]
            });
            texts.map(entry_size).sum()
        }
        Response::BrokerConditions(conditions) => conditions_size(conditions),
        Response::Counted(list) => list.len() * ENTRY,
        Response::Credentials(list) => {
            list.iter().map(|(user, _)| entry_size([user.as_str()])).sum()
        }
        Response::Browsed(browsed) => {
            let messages: usize = browsed.runs.iter().map(|run| run.messages.len()).sum();
            let states = browsed.states.as_ref().map_or(0, |states| states.starts().count());
            (browsed.runs.len() + states) * ENTRY + messages
        }
        Response::ConsumerAttached(attached) => {
            size_of_val(attached.held.as_slice()) + size_of_val(attached.settled.as_slice())
        }
        Response::Taken { held, .. } => size_of_val(held.as_slice()),
        Response::Declared { warning, .. } => ENTRY + warning.as_ref().map_or(0, String::len),
        Response::Queue { summary, .. } => queue(summary),
        Response::Balance(report) => {
            let moves = report.running.iter().chain(&report.planned);
            let moves =
                moves.map(|one| ENTRY + one.virtual_host.as_str().len() + one.queue.as_str().len());
            moves.sum::<usize>() + (report.brokers.len() + report.obstacles.len()) * ENTRY
        }
        Response::Load(report) => size_of_val(report.replicas.as_slice()),
        Response::Placement(_) => ENTRY,
        Response::Recovered(_) => ENTRY,
        Response::Salvaged(report) => {
            let ranges = report.lost_offsets.len() + report.unreadable_offsets.len();
            (1 + ranges + report.kept_files.len()) * ENTRY
        }
        Response::Leftovers(result) => match &**result {
            LeftoversResponse::Done => 0,
            LeftoversResponse::Listed(all) => {
                // A file or a replica has a queue's name and a text beside its numbers.
                let named = all.files.len() + all.waiting.len() + all.offline.len();
                (3 * named + all.orphans.len()) * ENTRY
            }
            LeftoversResponse::Page(read) => {
                read.identities.len() + read.page.0.iter().map(|run| run.size()).sum::<usize>()
            }
        },
        Response::Recovery(result) => match &**result {
            RecoveryResponse::Done | RecoveryResponse::Evidence(None) => 0,
            RecoveryResponse::Evidence(Some(evidence)) => {
                ENTRY + evidence.state.as_ref().map_or(0, |(_, document)| document.len())
            }
            RecoveryResponse::Identities(page) => page.identities.len(),
        },
        Response::Remnant(chunk) => chunk.bytes.len(),
        Response::Done
        | Response::Purged { .. }
        | Response::UpgradeFinalized { .. }
        | Response::MoveProgress(_)
        | Response::Pulled { .. }
        | Response::RelayCounts(_)
        | Response::PeerReport(_)
        | Response::LastPublishingId(_)
        | Response::ProducerAttached { .. } => 0,
    }
}

/// Size of a list entry that holds these strings.
fn entry_size<const N: usize>(text: [&str; N]) -> usize {
    ENTRY + text.iter().map(|word| word.len()).sum::<usize>()
}

fn queue(queue: &QueueSummary) -> usize {
    let brokers = size_of_val(queue.replicas.as_slice()) + size_of_val(queue.in_sync.as_slice());
    entry_size([queue.name.as_str()]) + brokers
}

fn user(user: &UserSummary) -> usize {
    let permissions = user.permissions.iter().map(|(host, permissions)| {
        entry_size([host.as_str(), &permissions.configure, &permissions.write, &permissions.read])
    });
    entry_size([user.user.as_str()]) + permissions.sum::<usize>()
}

fn error_size(error: &ErrorBody) -> usize {
    error.message.len()
}

#[cfg(test)]
mod tests {
    use bellwether_protocol::client::{ConsumerAttached, Permissions, QueueBinding};
    use bellwether_protocol::ids::{Epoch, Offset, OffsetRange, QueueId, RequestId};
    use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, UserName, VirtualHost};

    use super::*;

    fn of(response: Response) -> usize {
        estimated_size(&BrokerFrame::Response { id: RequestId(1), response })
    }

    /// The estimate must count list entries. Otherwise a client that attaches with large claims and
    /// reads no responses holds memory outside every limit.
    #[test]
    fn response_size_grows_with_the_length_of_its_lists() {
        let range = OffsetRange::new(Offset(0), Offset(1));
        let queue = QueueId(uuid::Uuid::from_u128(1));
        let (held, settled) = (vec![range; 10_000], vec![range; 10_000]);
        let attached = ConsumerAttached { epoch: Epoch(1), queue, held, settled };
        assert!(of(Response::ConsumerAttached(attached)) > 20_000 * size_of::<OffsetRange>());

        let pattern = "x".repeat(1_000);
        let permissions =
            Permissions { configure: pattern.clone(), write: pattern.clone(), read: pattern };
        let user = UserSummary {
            user: UserName::new("u").unwrap(),
            tags: Vec::new(),
            permissions: vec![(VirtualHost::default(), permissions)],
        };
        assert!(of(Response::Users(vec![user; 100])) > 300_000);
        assert!(of(Response::Done) < 1_000);
    }

    /// The estimate must count the bytes of each name, or it is far too low for a list of long
    /// names.
    #[test]
    fn response_size_grows_with_the_length_of_its_names() {
        let longest = "n".repeat(255);
        let binding = QueueBinding {
            exchange: ExchangeName::new(&*longest).unwrap(),
            queue: QueueName::new(&*longest).unwrap(),
            routing_key: RoutingKey::new(&*longest).unwrap(),
        };
        assert!(of(Response::Bindings(vec![binding; 100])) > 100 * 3 * 255);
    }
}
