// The parts of the API's responses that the UI reads. Only the type checker loads this file.

/** @import { Figure } from "./core/format.js" */

/**
 * @typedef {Record<string, unknown>} Arguments
 * @typedef {{ rate?: Figure, samples?: { sample: Figure, rate?: Figure, timestamp: number }[] }} Details
 * @typedef {{ configure: boolean, write: boolean, read: boolean }} Access
 * @typedef {{ vhost: string, name: string }} Named
 * @typedef {{ vhost: string, configure: string, write: string, read: string }} Grant
 * @typedef {Grant & { user: string }} Permission
 * @typedef {{ name: string, tags: string[] }} User
 * @typedef {User & { principal: string, permissions: Grant[], unrestricted: boolean }} Caller
 * @typedef {Caller & { csrf_token: string }} Session
 */

/**
 * @template T
 * @typedef {object} Paged
 * @property {T[]} items
 * @property {number} page
 * @property {number} page_count
 * @property {number} filtered_count
 * @property {number} total_count
 * @property {string[]} [unanswered_nodes] Brokers whose rows are missing.
 * @property {string} [invalid] Set by the UI: what is wrong with the regular expression.
 */

/**
 * @typedef {object} MessageStats
 * @property {Details} [publish_details]
 * @property {Details} [publish_in_details] Of an exchange.
 * @property {Details} [publish_out_details] Of an exchange.
 * @property {number} [publish_in]
 * @property {number} [publish_out]
 * @property {number} [drop_unroutable] Of an exchange or a total.
 * @property {Details} [drop_unroutable_details]
 * @property {number} [return_unroutable] Of an exchange or a total.
 * @property {Details} [return_unroutable_details]
 * @property {Details} [deliver_get_details]
 * @property {Details} [ack_details]
 * @property {Details} [redeliver_details]
 *
 * @typedef {object} Lengths
 * @property {number} [queues_unknown] Queues that a total lacks.
 * @property {Figure} [messages]
 * @property {Figure} [messages_ready]
 * @property {Figure} [messages_delayed] Scheduled or waiting for a retry, and not in `messages`.
 * @property {Figure} [messages_retained] In the streams of a total, and not in its `messages`.
 * @property {Figure} [messages_unacknowledged]
 * @property {Details} [messages_ready_details]
 * @property {Details} [messages_unacknowledged_details]
 *
 * @typedef {Named & { rate: number }} Dropping
 *
 * @typedef {object} Totals
 * @property {Dropping[]} [dropping_exchanges]
 * @property {MessageStats} [message_stats]
 * @property {{ queues: number, consumers: Figure, connections: Figure }} [object_totals]
 * @property {string[]} [unanswered_nodes]
 *
 * @typedef {Totals & { queue_totals?: Lengths, cluster_name?: string }} Overview
 * @typedef {Totals & Lengths & { name: string, description?: string }} VirtualHost
 */

/**
 * @typedef {object} QueueFields
 * @property {boolean} native Declared with the CLI or the Rust client.
 * @property {string} health
 * @property {string} [type]
 * @property {string | null} [node]
 * @property {boolean} exclusive
 * @property {boolean} [paused]
 * @property {number | "unlimited"} [delivery_limit]
 * @property {Deduplication} [deduplication]
 * @property {Kept} [kept]
 * @property {number} [dead_letters_dropped] By the current leader.
 * @property {boolean} tainted An unclean leader election may have lost messages.
 * @property {Figure} [messages_dlx] Dead letters and moved messages that have not arrived yet.
 * @property {Figure} [step_messages] Messages of pipeline steps that are on their way.
 * @property {boolean} auto_delete
 * @property {Arguments} arguments
 * @property {string | null} [policy]
 * @property {string | null} [operator_policy]
 * @property {Arguments} [effective_policy_definition]
 * @property {Arguments} [effective_options]
 * @property {Record<string, string>} [option_origins]
 * @property {{ name: string, reason: string }[]} [ignored]
 * @property {Figure} [consumers]
 * @property {Figure} [message_bytes]
 * @property {Figure} [head_message_age] Of the oldest message, in seconds.
 * @property {MessageStats} [message_stats]
 * @property {Consumer[]} [consumer_details]
 *
 * @typedef {Named & Lengths & QueueFields} Queue
 *
 * @typedef {object} Kept
 * @property {number} messages
 * @property {number} bytes
 * @property {number} rejected
 * @property {number} delivery_limit
 * @property {number} delayed
 * @property {number} retries
 *
 * @typedef {object} Deduplication
 * @property {number} keys
 * @property {number} bytes
 * @property {number} duplicates
 * @property {number} forgotten_early
 * @property {number | null} shrunk_window_ms
 * @property {number} dropped_while_held
 *
 * @typedef {object} Consumer
 * @property {string} consumer_tag
 * @property {Named} queue
 * @property {{ connection_name: string, number?: Figure, user?: string,
 *   user_provided_name?: string | null }} channel_details
 * @property {number} prefetch_count
 * @property {boolean} ack_required
 * @property {boolean} active
 * @property {Figure} [messages_unacknowledged]
 */

/**
 * @typedef {object} Exchange
 * @property {string} vhost
 * @property {string} name
 * @property {string} type
 * @property {Figure} [messages_delayed] Of a delayed exchange.
 * @property {MessageStats} [message_stats]
 * @property {Deduplication} [deduplication]
 * @property {boolean} internal
 * @property {boolean} auto_delete
 * @property {Arguments} arguments
 * @property {string | null} [policy]
 *
 * @typedef {{ destination_type: "queue" | "exchange", destination: string }} Destination
 *
 * @typedef {object} BindingFields
 * @property {string} vhost
 * @property {string} source
 * @property {string} routing_key
 * @property {Arguments} arguments
 * @property {string} properties_key
 *
 * @typedef {Destination & BindingFields} Binding
 * @typedef {{ exchange: string, matched: Destination[], alternate: string | null }} Routing
 * @typedef {{ queues: string[], steps: Routing[] }} RoutingTest
 * @typedef {Named & { pattern: string, "apply-to": string, priority: number, definition: Arguments, remarks?: string[], bellwether_native?: object }} Policy
 * @typedef {{ applies_to: number, warnings: string[] }} PolicyPreview
 * @typedef {{ kind: "vhost" | "user", owner: string, key: string, value: number, used: number }} Limit
 */

/**
 * @typedef {object} Connection
 * @property {string} name
 * @property {string} vhost
 * @property {string | null} user
 * @property {string} node
 * @property {string} state
 * @property {string} protocol
 * @property {boolean} ssl
 * @property {number} channels
 * @property {number} connected_at
 * @property {number} timeout
 * @property {string | null} [auth_mechanism]
 * @property {string | null} [user_provided_name]
 * @property {Figure} [recv_oct]
 * @property {Figure} [send_oct]
 * @property {MessageStats} [message_stats]
 * @property {Arguments} client_properties
 *
 * @typedef {object} SessionLink
 * @property {string} name
 * @property {number} handle
 * @property {"incoming" | "outgoing"} direction
 * @property {string} address
 * @property {number} credit
 * @property {number} unsettled
 */

/**
 * @typedef {object} Channel
 * @property {number} number
 * @property {boolean} confirm
 * @property {boolean} transactional
 * @property {number} prefetch_count
 * @property {number} consumer_count
 * @property {Figure} messages_unacknowledged
 * @property {Figure} messages_unconfirmed
 * @property {SessionLink[]} [links] Set for an AMQP 1.0 session.
 * @property {MessageStats} [message_stats]
 */

/**
 * @typedef {object} Issue
 * @property {"critical" | "warning"} severity
 * @property {string} text
 * @property {number} count
 * @property {Named[]} queues
 *
 * @typedef {{ kind: string, evidence: string }} Degradation
 *
 * @typedef {object} ZooKeeperSession
 * @property {string} ensemble
 * @property {boolean} connected
 * @property {number} session_timeout_ms
 * @property {number} disconnects
 *
 * @typedef {object} Broker
 * @property {number} id
 * @property {boolean} live
 * @property {boolean} responds
 * @property {string | null} address
 * @property {string | null} version
 * @property {number} leaderships
 * @property {number} replicas
 * @property {"leaderships" | "replicas" | null} drain
 * @property {Figure} uptime_ms
 * @property {Figure} connections
 * @property {Figure} memory_used
 * @property {Figure} memory_limit
 * @property {Figure} disk_free
 * @property {Figure} fd_used
 * @property {Figure} fd_total
 * @property {ZooKeeperSession | null} zookeeper
 * @property {string | null} rack
 * @property {Degradation[]} degraded
 *
 * @typedef {object} Cluster
 * @property {boolean} coordinator_connected
 * @property {number} serving
 * @property {Broker[]} brokers
 * @property {{ summary: string, warning: string | null } | null} zookeeper
 *
 * @typedef {object} BrokerNode A row of `/api/nodes`. Only a running broker has the figures.
 * @property {string} name
 * @property {number} broker_id
 * @property {boolean} running
 * @property {boolean} registered
 * @property {boolean} being_drained
 * @property {Degradation[]} degraded
 * @property {number} [mem_used]
 * @property {number} [mem_limit]
 * @property {boolean} [mem_alarm]
 * @property {number} [disk_free]
 * @property {number} [disk_free_limit]
 *
 * @typedef {object} Usage
 * @property {number} stored_bytes
 * @property {number} capacity_bytes
 * @property {number} written_bytes_per_second
 * @property {number} sent_bytes_per_second
 *
 * @typedef {object} Move
 * @property {string} virtual_host
 * @property {string} queue
 * @property {number | null} from
 * @property {number} to
 * @property {string} reason
 * @property {number} bytes
 * @property {number} transferred_bytes
 *
 * @typedef {object} Balance
 * @property {{ id: number, usage: Usage }[]} brokers
 * @property {Move[]} running
 * @property {string[]} obstacles
 * @property {boolean} repairs_only
 *
 * @typedef {object} Election
 * @property {string} vhost
 * @property {string} queue
 * @property {number} epoch
 * @property {number} at_ms
 * @property {number | null} from
 * @property {number} to
 * @property {string} cause
 * @property {string | null} reason
 * @property {number} took_ms
 */

/**
 * @typedef {object} Replica
 * @property {number} broker
 * @property {string} role
 * @property {boolean} in_sync
 * @property {Figure} lag
 * @property {Figure} log_end
 * @property {Figure} committed
 * @property {string | null} rack
 * @property {Degradation[]} degraded
 *
 * @typedef {object} Explanation
 * @property {string} verdict
 * @property {string} summary
 * @property {string[]} problems
 * @property {string[]} advice
 * @property {number} min_isr
 * @property {Replica[]} replicas
 *
 * @typedef {object} Message
 * @property {number} offset
 * @property {"ready" | "unacked" | "scheduled" | "retry" | "blocked"} [state] Not in a stream.
 * @property {number} [held_ms]
 * @property {MessageHolder | null} [holder]
 * @property {number} [retry_at_ms]
 * @property {number | null} [group_head]
 * @property {number} time_ms
 * @property {number | null} due_ms
 * @property {string} exchange
 * @property {string} routing_key
 * @property {boolean} redelivered
 * @property {number} requeues
 * @property {number} bytes
 * @property {boolean} truncated
 * @property {Arguments} properties
 * @property {Record<string, string>} headers
 * @property {{ queue: string, reason: string } | null} death
 * @property {string | null} [failure_reason]
 * @property {string} [body_text]
 * @property {string} [body_hex]
 * @property {string | null} [body_decoded]
 *
 * @typedef {object} FailureGroup
 * @property {string | null} failure_reason
 * @property {number} messages
 * @property {Record<string, number>} dead_lettered
 *
 * @typedef {object} MessageHolder
 * @property {string | null} client_name
 * @property {string | null} user
 * @property {string} peer
 * @property {number} broker
 * @property {string} protocol
 * @property {string} connection
 * @property {string} consumer_tag
 *
 * @typedef {object} MoveReport
 * @property {Record<string, number>} moved
 * @property {Record<string, number>} missing
 * @property {number} unknown
 * @property {number} kept_left
 * @property {string | null} error
 * @property {number | null} next
 * @property {number | null} until
 */

/**
 * @typedef {Named & { kind: "queues" | "exchanges" }} Holder What holds scheduled messages.
 * @typedef {{ total: number, items: ScheduledMessage[], next: string | null, queue_id: string }} ScheduledPage
 *
 * @typedef {object} ScheduledMessage
 * @property {number} offset
 * @property {number} due_ms
 * @property {string | null} message_id
 * @property {string} exchange
 * @property {string} routing_key
 * @property {number} bytes
 * @property {string} preview
 *
 * @typedef {object} Cursor
 * @property {string} name
 * @property {number} offset
 * @property {number} lag
 * @property {number} readers
 *
 * @typedef {object} Stream
 * @property {number} first_offset
 * @property {number} next_offset
 * @property {number} messages
 * @property {Cursor[]} cursors
 *
 * @typedef {object} Group
 * @property {string | null} key
 * @property {string} [key_hex] The key, if it is not UTF-8.
 * @property {number} messages
 * @property {number} head_offset
 * @property {number | null} retry_at_ms
 *
 * @typedef {object} Groups
 * @property {string} group_by
 * @property {number} groups
 * @property {number} retrying_groups
 * @property {Group[]} longest
 * @property {Group[]} retrying
 */

/**
 * @typedef {{ uri: string, queue: string | null, exchange: string | null }} LinkEnd
 * @typedef {{ vhost: string, name: string, value: { uri: string | string[] } }} Upstream
 *
 * @typedef {object} Link
 * @property {string} id
 * @property {string} vhost
 * @property {string} name
 * @property {string} kind
 * @property {string} state
 * @property {LinkEnd} source
 * @property {LinkEnd} target
 * @property {string | null} reason
 * @property {number | null} broker
 * @property {number | null} since_ms
 * @property {number | null} rate
 * @property {number | null} backlog
 * @property {number | null} pending
 * @property {number | null} possible_duplicates
 * @property {number | null} unroutable
 * @property {boolean | null} exactly_once
 */

/**
 * @typedef {object} TopicTotals
 * @property {string} vhost
 * @property {number} sessions
 * @property {number} connected
 * @property {number} pending
 * @property {number} retained
 * @property {number} bytes
 * @property {number} bytes_max
 * @property {number} disk_bytes
 * @property {number} disk_bytes_max
 */

/**
 * @typedef {object} MqttSession
 * @property {string} client_id
 * @property {string} user
 * @property {number | null} broker
 * @property {boolean} persistent
 * @property {boolean} will
 * @property {number | null} expires_ms
 * @property {number} subscriptions
 * @property {{ filter: string, qos: number }[]} filters
 * @property {number | null} pending
 * @property {number | null} dropped
 */

/**
 * @typedef {object} RetainedMessage
 * @property {string} topic
 * @property {number} qos
 * @property {number | null} expires_ms
 * @property {number} bytes
 * @property {string} preview
 */

/**
 * @template T
 * @typedef {{ items: T[], next: string | null }} TopicPage
 */

export {};

/**
 * @typedef {{ basis: string, messages: Message[] }} Chosen
 * @typedef {{ basis: string, offsets: number[] }} Address
 * @typedef {{ items: Message[], scanned: number, next: string | null, basis: string }} SearchStep
 * @typedef {{ lines: string, exported: number, next: number | null }} ExportStep
 * @typedef {{ removed: number, skipped: number, removed_offsets: number[] }} Removal A dry run has no offsets.
 * @typedef {Named & { outcome: "done" | "not-done" | "unknown", reason: string | null }} ActionResult
 *
 * @typedef {object} ImportReport
 * @property {number} published
 * @property {number} duplicates
 * @property {number} unknown
 * @property {string | null} error
 * @property {string | null} warning
 */

/**
 * @typedef {object} Partition Only the answer for one stream has the optional fields.
 * @property {string} stream
 * @property {string} routing_key
 * @property {string | null} [error] Why the figures are missing.
 * @property {number} [messages]
 * @property {number} [bytes]
 * @property {number} [readers]
 * @property {Cursor[]} [cursors]
 *
 * @typedef {Named & { missing_partitions: number, partitions: Partition[] }} Partitioned
 * @typedef {{ name: string, lag: number, members: number }} ReaderGroup
 * @typedef {Partitioned & { messages: number, bytes: number, groups: ReaderGroup[] }} PartitionedDetail
 */
