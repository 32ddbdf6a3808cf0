# Prometheus alert rules for Bellwether. Each alert has a section in docs/runbooks.md.
# Severity: critical needs a response now, warning the same day, and info when convenient.
# Each runbook_url is a path in the repository. docs/operate/monitoring.md says how to turn these
# paths into links that a pager can open.
groups:
  - name: bellwether
    rules:
      - alert: BellwetherBrokerDown
        expr: 'up{job="bellwether"} == 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A broker is down or unreachable"
          description: "Scrapes of {{ $labels.instance }} have failed for one minute. If the broker is down, its queues fail over to their other in-sync replicas."
          runbook_url: docs/runbooks.md#bellwetherbrokerdown
      - alert: BellwetherNoBrokerScraped
        expr: 'absent(up{job="bellwether"} == 1)'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus scrapes no broker"
          description: "No broker has been scraped for five minutes, so the alerts about queues, disks and memory cannot fire."
          runbook_url: docs/runbooks.md#bellwethernobrokerscraped
      - alert: BellwetherQueueWithoutLeader
        expr: 'max(bellwether_queues_without_leader{job="bellwether"}) > 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Queues have no leader"
          description: "{{ $value }} queues are unavailable to producers and consumers."
          runbook_url: docs/runbooks.md#bellwetherqueuewithoutleader
      - alert: BellwetherQueueBelowMinIsr
        expr: 'max(bellwether_queues_below_min_isr{job="bellwether"}) > 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Queues have too few in-sync replicas to accept publishes"
          description: "{{ $value }} queues have fewer than min-isr live in-sync replicas and cannot confirm messages."
          runbook_url: docs/runbooks.md#bellwetherqueuebelowminisr
      - alert: BellwetherQueueTainted
        expr: 'max(bellwether_queues_tainted{job="bellwether"}) > 0'
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "Queues had an unclean leader election"
          description: "{{ $value }} queues may have lost confirmed messages because an operator forced an out-of-sync replica to lead."
          runbook_url: docs/runbooks.md#bellwetherqueuetainted
      - alert: BellwetherMessagesSetAside
        expr: 'bellwether_set_aside_files{job="bellwether"} > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A broker holds messages that their queues lack"
          description: "{{ $labels.instance }} has {{ $value }} set-aside files. No consumer gets their messages until you republish them."
          runbook_url: docs/runbooks.md#bellwethermessagessetaside
      - alert: BellwetherSetAsideMessagesOffline
        expr: 'max(bellwether_set_aside_offline_queues{job="bellwether"}) > 0'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A broker that is down holds messages that their queues lack"
          description: "{{ $value }} queues have set-aside files on a broker that is down. Its disk may have their only copy."
          runbook_url: docs/runbooks.md#bellwethersetasidemessagesoffline
      - alert: BellwetherQueueUnderReplicated
        expr: 'max(bellwether_queues_under_replicated{job="bellwether"}) > 0'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Queues are under-replicated"
          description: "{{ $value }} queues have had replicas out of sync for 10 minutes. Another failure may make them unavailable."
          runbook_url: docs/runbooks.md#bellwetherqueueunderreplicated
      - alert: BellwetherQueueStopped
        expr: 'bellwether_queues_stopped{job="bellwether"} > 0'
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "A broker stopped replicas to avoid violating a guarantee"
          description: "{{ $labels.instance }} has stopped {{ $value }} replicas. Its log gives the reason for each."
          runbook_url: docs/runbooks.md#bellwetherqueuestopped
      - alert: BellwetherJournalFailed
        expr: 'bellwether_journal_failed{job="bellwether"} > 0'
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "A broker's journal has failed"
          description: "A disk write or sync failed on {{ $labels.instance }}. The broker has resigned its leaderships and stopped its replicas."
          runbook_url: docs/runbooks.md#bellwetherjournalfailed
      - alert: BellwetherDiskStalls
        expr: 'bellwether_disk_stalled{job="bellwether"} > 0'
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "A broker's disk has stalled"
          description: "Writes or syncs on {{ $labels.instance }} are hanging, or were recently. The broker has resigned the leaderships that other replicas can take."
          runbook_url: docs/runbooks.md#bellwetherdiskstalls
      - alert: BellwetherDamagedCopyKept
        expr: 'bellwether_damaged_copies_kept{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The last in-sync replica of a queue is corrupt"
          description: "{{ $labels.instance }} has {{ $value }} corrupt replicas with no other in-sync replica available. It serves the readable messages and cannot deliver the corrupt ones."
          runbook_url: docs/runbooks.md#bellwetherdamagedcopykept
      # What a start finds is counted before the first scrape, so it may show no increase.
      - alert: BellwetherDamageFound
        expr: 'increase(bellwether_damage_found_total{job="bellwether"}[1h]) + increase(bellwether_damaged_copies_total{job="bellwether"}[1h]) > 0 or (bellwether_damage_found_total{job="bellwether"} > 0 and time() - process_start_time_seconds{job="bellwether"} < 3600)'
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "A broker found corrupt data"
          description: "{{ $labels.instance }} found corrupt or missing data on its disk in the last hour. The broker rebuilds the affected replicas if others are intact. Check the disk."
          runbook_url: docs/runbooks.md#bellwetherdamagefound
      - alert: BellwetherDiskLostData
        expr: 'increase(bellwether_followers_lost_data_total{job="bellwether"}[1h]) > 0'
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "A follower's disk has lost synced data"
          description: "A follower of {{ $labels.instance }} returned with less than it had acknowledged. The log of {{ $labels.instance }} names that broker. Check its disk."
          runbook_url: docs/runbooks.md#bellwetherdisklostdata
      - alert: BellwetherDiskFull
        expr: 'bellwether_disk_free_bytes{job="bellwether"} and bellwether_disk_full{job="bellwether"} > 0'
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "A broker's disk is full"
          description: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free and refuses publishes. Queues of class vital accept them down to half of disk-free-min. Acks and deletes continue."
          runbook_url: docs/runbooks.md#bellwetherdiskfull
      - alert: BellwetherDiskLow
        expr: 'bellwether_disk_low{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A broker is low on disk space"
          description: "Free space on {{ $labels.instance }} is below disk-free-warn. The broker throttles producers and refuses publishes to queues of class bulk."
          runbook_url: docs/runbooks.md#bellwetherdisklow
      - alert: BellwetherDiskFillsUp
        expr: 'predict_linear(bellwether_disk_free_bytes{job="bellwether"}[1h], 4 * 3600) < 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "A broker's disk will be full within four hours"
          description: "At the last hour's rate, {{ $labels.instance }} will run out of disk space within four hours."
          runbook_url: docs/runbooks.md#bellwetherdiskfillsup
      - alert: BellwetherJournalStarved
        expr: 'bellwether_journal_starved{job="bellwether"} > 0'
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "A broker has no file descriptor for its journal"
          description: "{{ $labels.instance }} refuses publishes until it can open a new journal segment."
          runbook_url: docs/runbooks.md#bellwetherjournalstarved
      - alert: BellwetherBrokerSlow
        expr: 'bellwether_peer_delay_seconds{job="bellwether"} and bellwether_slow{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A broker is much slower than its peers"
          description: "{{ $labels.instance }} is slow or on probation, and now takes {{ $value | humanizeDuration }} longer than its peers. Its replicas stay out of the ISRs where min-isr allows."
          runbook_url: docs/runbooks.md#bellwetherbrokerslow
      - alert: BellwetherClockSkewed
        expr: 'bellwether_clock_skew_seconds{job="bellwether"} and bellwether_clock_skewed{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A broker's clock is wrong"
          description: "The clock of {{ $labels.instance }} differs from the cluster's time by {{ $value | humanizeDuration }}. Check its time synchronization."
          runbook_url: docs/runbooks.md#bellwetherclockskewed
      - alert: BellwetherClockDisputed
        expr: 'bellwether_clock_disputed{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The brokers' clocks disagree"
          description: "{{ $labels.instance }} finds no majority of brokers whose clocks agree. Expiry, retention and delays may run late."
          runbook_url: docs/runbooks.md#bellwetherclockdisputed
      - alert: BellwetherQueueDependsOnRack
        expr: 'max(bellwether_queues_rack_dependent{job="bellwether"}) > 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Losing one rack would stop queues"
          description: "{{ $value }} queues would have fewer than min-isr replicas after the loss of one rack. bellwether cluster status names the rack."
          runbook_url: docs/runbooks.md#bellwetherqueuedependsonrack
      - alert: BellwetherSlowSyncs
        expr: 'histogram_quantile(0.99, sum by (instance, le) (rate(bellwether_journal_sync_seconds_bucket{job="bellwether"}[5m]))) > 0.1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Disk syncs are slow"
          description: "The p99 sync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}. Confirms wait for these syncs while the broker is in the ISR."
          runbook_url: docs/runbooks.md#bellwetherslowsyncs
      - alert: BellwetherSlowConfirms
        expr: 'histogram_quantile(0.99, sum by (instance, le) (rate(bellwether_confirm_seconds_bucket{job="bellwether"}[5m]))) > 1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Publisher confirms are slow"
          description: "The p99 confirm latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: docs/runbooks.md#bellwetherslowconfirms
      - alert: BellwetherFollowerLags
        expr: 'max by (follower) (bellwether_follower_lag_seconds{job="bellwether"}) > 30'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A follower is lagging"
          description: "Replicas on broker {{ $labels.follower }} are up to {{ $value | humanizeDuration }} behind their leaders."
          runbook_url: docs/runbooks.md#bellwetherfollowerlags
      - alert: BellwetherInSyncSetsFlap
        expr: 'sum(increase(bellwether_isr_shrinks_total{job="bellwether"}[1h])) > 3 * max(bellwether_queues{job="bellwether"})'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Replicas keep dropping out of sync"
          description: "In the last hour, in-sync replica sets shrank more than three times per queue on average."
          runbook_url: docs/runbooks.md#bellwetherinsyncsetsflap
      - alert: BellwetherLeadershipsFlap
        expr: 'sum(increase(bellwether_elections_won_total{job="bellwether", trigger=~"leader_lost|restarted"}[1h])) > 3 * max(bellwether_queues{job="bellwether"})'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Queues keep losing their leaders"
          description: "In the last hour, queues lost their leader more than three times each on average."
          runbook_url: docs/runbooks.md#bellwetherleadershipsflap
      - alert: BellwetherCoordinatorOutOfReach
        expr: 'bellwether_coordinator_connected{job="bellwether"} == 0'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A broker cannot reach ZooKeeper"
          description: "{{ $labels.instance }} has been disconnected from ZooKeeper for two minutes. Its queues keep working while their replicas stay up. Declarations and elections wait."
          runbook_url: docs/runbooks.md#bellwethercoordinatoroutofreach
      - alert: BellwetherBrokerLeftBehind
        expr: 'bellwether_left_behind{job="bellwether"} == 1'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A broker has lost ZooKeeper and refuses clients"
          description: "{{ $labels.instance }} cannot reach ZooKeeper, and the other brokers have gone on without it. It serves no client until it is connected again."
          runbook_url: docs/runbooks.md#bellwetherbrokerleftbehind
      - alert: BellwetherSessionsLost
        expr: 'increase(bellwether_coordinator_sessions_total{job="bellwether"}[1h]) > 2'
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "A broker keeps losing its ZooKeeper session"
          description: "{{ $labels.instance }} started {{ $value }} sessions in the last hour. It loses all its leaderships whenever a session expires."
          runbook_url: docs/runbooks.md#bellwethersessionslost
      - alert: BellwetherCoordinatorSlow
        expr: 'histogram_quantile(0.99, sum by (instance, le) (rate(bellwether_coordinator_request_seconds_bucket{job="bellwether", request="write"}[5m]))) > 1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "ZooKeeper is slow"
          description: "The p99 latency of ZooKeeper writes from {{ $labels.instance }} is {{ $value | humanizeDuration }}. This delays elections and declarations."
          runbook_url: docs/runbooks.md#bellwethercoordinatorslow
      - alert: BellwetherOutcomesUnknown
        expr: 'sum(rate(bellwether_unknown_messages_total{job="bellwether"}[5m])) > 0'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Publishes have unknown outcomes"
          description: "{{ $value | humanize }} messages per second may or may not have been stored. Idempotent producers can retry them safely."
          runbook_url: docs/runbooks.md#bellwetheroutcomesunknown
      - alert: BellwetherPublishesRefused
        expr: 'sum(rate(bellwether_refused_messages_total{job="bellwether"}[5m])) > 0'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Brokers are refusing publishes"
          description: "Brokers refuse {{ $value | humanize }} messages per second. These are not stored, and their producers receive an error."
          runbook_url: docs/runbooks.md#bellwetherpublishesrefused
      - alert: BellwetherDeliveriesHeldBack
        expr: 'bellwether_queues_without_lease{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A leader has paused deliveries"
          description: "{{ $labels.instance }} leads {{ $value }} queues whose followers have not renewed its delivery lease, so their consumers receive nothing. Publishing continues."
          runbook_url: docs/runbooks.md#bellwetherdeliveriesheldback
      - alert: BellwetherNoController
        expr: 'sum(bellwether_controller{job="bellwether"}) != 1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster does not have exactly one controller"
          description: "{{ $value }} brokers report being the controller. Failover still works, but replica replacement and rebalancing need a controller."
          runbook_url: docs/runbooks.md#bellwethernocontroller
      - alert: BellwetherMemoryFull
        expr: 'bellwether_memory_above_limit{job="bellwether"} > 0'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A broker has reached its memory limit"
          description: "{{ $labels.instance }} has blocked its producers for five minutes."
          runbook_url: docs/runbooks.md#bellwethermemoryfull
      - alert: BellwetherUncountedMemoryGrows
        expr: 'min_over_time(bellwether_memory_uncounted_bytes{job="bellwether"}[6h]) - min_over_time(bellwether_memory_uncounted_bytes{job="bellwether"}[6h] offset 1d) > 32 * 1024 * 1024 and min_over_time(bellwether_memory_uncounted_bytes{job="bellwether"}[6h] offset 1d) - min_over_time(bellwether_memory_uncounted_bytes{job="bellwether"}[6h] offset 2d) > 32 * 1024 * 1024'
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A broker's memory keeps growing outside its limit"
          description: "The uncounted memory of {{ $labels.instance }} has grown by over 32 MiB on each of the last two days."
          runbook_url: docs/runbooks.md#bellwetheruncountedmemorygrows
      - alert: BellwetherStreamCursorsRunOut
        expr: 'bellwether_stream_cursors_fullest{job="bellwether"} > 25000 or bellwether_stream_cursors{job="bellwether"} > bellwether_stream_cursors_max{job="bellwether"} / 2'
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Half of the room for cursors is used"
          description: "{{ $labels.instance }} or one of its streams has {{ $value }} cursors and stored offsets."
          runbook_url: docs/runbooks.md#bellwetherstreamcursorsrunout
      - alert: BellwetherIndexMemoryFull
        expr: 'bellwether_index_overruns{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Queues have used up a broker's memory for indexes"
          description: "{{ $value }} replicas on {{ $labels.instance }} exceed their share of the index memory. Those that lead refuse publishes."
          runbook_url: docs/runbooks.md#bellwetherindexmemoryfull
      - alert: BellwetherClientsEvicted
        expr: 'increase(bellwether_client_connections_evicted_total{job="bellwether"}[10m]) > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A broker closes stalled clients to free memory"
          description: "{{ $labels.instance }} has closed connections that did not read their deliveries."
          runbook_url: docs/runbooks.md#bellwetherclientsevicted
      - alert: BellwetherFileDescriptorsRunOut
        expr: 'process_open_fds{job="bellwether"} / process_max_fds{job="bellwether"} > 0.9'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A broker is running out of file descriptors"
          description: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of its file descriptors. At the limit it cannot accept clients."
          runbook_url: docs/runbooks.md#bellwetherfiledescriptorsrunout
      - alert: BellwetherClientsTurnedAway
        expr: 'increase(bellwether_client_connections_refused_total{job="bellwether"}[5m]) > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A broker is refusing connections"
          description: "{{ $labels.instance }} reached a connection or handshake limit and refused {{ $value | humanize }} connections in the last five minutes."
          runbook_url: docs/runbooks.md#bellwetherclientsturnedaway
      - alert: BellwetherHandshakesFail
        expr: 'rate(bellwether_handshakes_failed_total{job="bellwether"}[5m]) > 1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Client handshakes are failing"
          description: "{{ $value | humanize }} handshakes per second are failing on {{ $labels.instance }}."
          runbook_url: docs/runbooks.md#bellwetherhandshakesfail
      - alert: BellwetherLoginsFail
        expr: 'increase(bellwether_logins_failed_total{job="bellwether"}[10m]) > 100'
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "Many logins are failing"
          description: "{{ $value | humanize }} logins failed on {{ $labels.instance }} in the last 10 minutes. A client has an outdated password, or someone is guessing passwords."
          runbook_url: docs/runbooks.md#bellwetherloginsfail
      - alert: BellwetherIdentityProviderDown
        expr: 'increase(bellwether_identity_provider_failures_total{job="bellwether"}[2m]) > 0'
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "An identity provider is down or slow"
          description: "{{ $labels.instance }} gets no answer from the OAuth issuer or the LDAP directory, and refuses logins that need one. Stored users are not affected."
          runbook_url: docs/runbooks.md#bellwetheridentityproviderdown
      - alert: BellwetherDefinitionsNotImported
        expr: 'bellwether_definitions_not_imported{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A broker has not imported its definitions file"
          description: "{{ $labels.instance }} could not import all of its definitions file at its start. Messages for a missing queue are unroutable."
          runbook_url: docs/runbooks.md#bellwetherdefinitionsnotimported
      - alert: BellwetherCertificateEnds
        expr: '(bellwether_tls_due_certificate_expires_timestamp_seconds{job="bellwether"} > 0) - time()'
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "A broker's certificate expires soon"
          description: "A certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. New connections that use it will then fail."
          runbook_url: docs/runbooks.md#bellwethercertificateends
      - alert: BellwetherCertificateRefused
        expr: 'bellwether_tls_reload_failed{job="bellwether"} > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A broker could not load new certificate files"
          description: "{{ $labels.instance }} is still using the previous files. Its log names the invalid file and the reason."
          runbook_url: docs/runbooks.md#bellwethercertificaterefused
      - alert: BellwetherTlsOptional
        expr: 'bellwether_client_tls_optional{job="bellwether"} > 0 or bellwether_peer_tls_optional{job="bellwether"} > 0'
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "A broker still accepts plaintext connections"
          description: "{{ $labels.instance }} has had tls or peer-tls set to accept for two hours, so clients or brokers can connect without TLS."
          runbook_url: docs/runbooks.md#bellwethertlsoptional
      - alert: BellwetherQueueWithoutConsumers
        expr: 'bellwether_queue_ready_messages{job="bellwether"} - bellwether_queue_delayed_messages{job="bellwether"} > 0 and bellwether_queue_consumers{job="bellwether"} == 0 unless bellwether_stream_messages{job="bellwether"}'
        for: 30m
        labels:
          severity: info
        annotations:
          summary: "A queue has messages but no consumers"
          description: "Queue {{ $labels.queue }} in virtual host {{ $labels.virtual_host }} holds {{ $value }} messages and has had no consumer for 30 minutes."
          runbook_url: docs/runbooks.md#bellwetherqueuewithoutconsumers
      - alert: BellwetherQueueAgeing
        expr: 'bellwether_queue_oldest_message_age_seconds{job="bellwether"} > 3600 and (bellwether_queue_delayed_messages{job="bellwether"} == 0 or bellwether_queue_longest_hold_seconds{job="bellwether"} > 3600 or min_over_time((bellwether_queue_ready_messages{job="bellwether"} - bellwether_queue_delayed_messages{job="bellwether"})[1h:5m]) > 0) unless (bellwether_queue_oldest_message_is_dead_letter{job="bellwether"} == 1 and bellwether_queue_consumers{job="bellwether"} == 0)'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A queue's oldest message is over an hour old"
          description: "The oldest message of queue {{ $labels.queue }} in virtual host {{ $labels.virtual_host }} arrived {{ $value | humanizeDuration }} ago."
          runbook_url: docs/runbooks.md#bellwetherqueueageing
      - alert: BellwetherDeadLetterQueueFills
        expr: 'max by (virtual_host, queue) (bellwether_queue_ready_messages{job="bellwether"} and bellwether_queue_oldest_message_is_dead_letter{job="bellwether"} == 1 and bellwether_queue_oldest_message_age_seconds{job="bellwether"} > 900) unless max by (virtual_host, queue) (bellwether_queue_ready_messages{job="bellwether"}) <= max by (virtual_host, queue) (bellwether_queue_ready_messages{job="bellwether"} offset 1h)'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Dead letters are piling up"
          description: "Dead-letter queue {{ $labels.queue }} in virtual host {{ $labels.virtual_host }} has grown to {{ $value }} messages in the last hour."
          runbook_url: docs/runbooks.md#bellwetherdeadletterqueuefills
      - alert: BellwetherTransfersStuck
        expr: 'bellwether_queue_dead_letters{job="bellwether"} > 0 unless bellwether_queue_dead_letters{job="bellwether"} < bellwether_queue_dead_letters{job="bellwether"} offset 10m'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Messages do not reach their target queue"
          description: "Queue {{ $labels.queue }} in virtual host {{ $labels.virtual_host }} cannot pass on {{ $value }} dead letters, moved messages or results of steps."
          runbook_url: docs/runbooks.md#bellwethertransfersstuck
      - alert: BellwetherVersionsDiffer
        expr: 'count(count by (version) (bellwether_build_info{job="bellwether"})) > 1'
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "Brokers are running different versions"
          description: "The cluster has been running {{ $value }} versions for an hour."
          runbook_url: docs/runbooks.md#bellwetherversionsdiffer
      - alert: BellwetherQueuesNotShown
        expr: 'bellwether_metrics_queues_left_out{job="bellwether"} > 0'
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "Some queues have no per-queue metrics"
          description: "{{ $labels.instance }} omits {{ $value }} queues from its metrics because of metrics-queues-max."
          runbook_url: docs/runbooks.md#bellwetherqueuesnotshown
      - alert: BellwetherLimitNear
        expr: 'max by (kind) (bellwether_objects{job="bellwether"} / bellwether_objects_max{job="bellwether"}) > 0.8'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The cluster is near a queue, exchange or binding limit"
          description: "The cluster is at {{ $value | humanizePercentage }} of its limit for {{ $labels.kind }}. Declarations fail at the limit."
          runbook_url: docs/runbooks.md#bellwetherlimitnear
      - alert: BellwetherLinkStalled
        expr: 'max by (virtual_host, kind, link, target) (bellwether_link_running{job="bellwether"}) == 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A shovel or federation link is blocked or down"
          description: "Link {{ $labels.link }} to {{ $labels.target }} in virtual host {{ $labels.virtual_host }} has not been running for 5 minutes."
          runbook_url: docs/runbooks.md#bellwetherlinkstalled
      - alert: BellwetherTopicMessagesDropped
        expr: 'sum by (reason) (increase(bellwether_topic_dropped_messages_total{job="bellwether",reason!="expired"}[10m])) > 0 or label_replace(sum(max by (virtual_host) (increase(bellwether_topic_state_dropped_messages_total{job="bellwether"}[10m]))), "reason", "session_full", "", "") > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "MQTT or STOMP subscribers are losing messages"
          description: "{{ $value | humanize }} messages were dropped in 10 minutes, with the reason {{ $labels.reason }}."
          runbook_url: docs/runbooks.md#bellwethertopicmessagesdropped
      - alert: BellwetherTopicStateNearLimit
        expr: 'max by (virtual_host) (bellwether_topic_state_bytes{job="bellwether"} / bellwether_topic_state_limit_bytes{job="bellwether"}) > 0.5 or max by (virtual_host) (bellwether_topic_disk_bytes{job="bellwether"} / (bellwether_topic_disk_limit_bytes{job="bellwether"} > 0)) > 0.5'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "MQTT sessions and retained messages are near their size limit"
          description: "Virtual host {{ $labels.virtual_host }} is at {{ $value | humanizePercentage }} of mqtt-state-bytes-max or mqtt-disk-bytes-max. Near that limit, messages are refused or dropped."
          runbook_url: docs/runbooks.md#bellwethertopicstatenearlimit
      - alert: BellwetherTenantFull
        expr: 'max by (kind, name, limit) (bellwether_limit_used{job="bellwether", limit!~"max-(connections|channels|queues)"} / (bellwether_limit_max{job="bellwether"} > 0)) >= 1'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A tenant's limit refuses or blocks publishes"
          description: "The {{ $labels.kind }} {{ $labels.name }} has reached its {{ $labels.limit }}. The cluster status names the queues and MQTT backlogs that hold the bytes, and the blocked connections."
          runbook_url: docs/runbooks.md#bellwethertenantfull
      - alert: BellwetherTenantNearLimit
        expr: 'max by (kind, name, limit) (bellwether_limit_used{job="bellwether"} / (bellwether_limit_max{job="bellwether"} > 0)) >= 0.8'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A virtual host or a user is near a limit"
          description: "The {{ $labels.kind }} {{ $labels.name }} is at {{ $value | humanizePercentage }} of its {{ $labels.limit }}. At the limit, its clients are refused."
          runbook_url: docs/runbooks.md#bellwethertenantnearlimit
      - alert: BellwetherScrapesIncomplete
        expr: 'increase(bellwether_metrics_scrapes_without_queues_total{job="bellwether"}[10m]) > 0'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A broker is too busy to report queue metrics"
          description: "{{ $value | humanize }} scrapes of {{ $labels.instance }} in the last 10 minutes timed out waiting for queue metrics."
          runbook_url: docs/runbooks.md#bellwetherscrapesincomplete
