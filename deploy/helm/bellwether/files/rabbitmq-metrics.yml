# Prometheus recording rules that provide RabbitMQ's most used metrics, for existing alerts,
# dashboards and autoscalers. They select the job `bellwether`. As in RabbitMQ, the series of a queue
# have its leader's `instance`, by which alerts join them with `rabbitmq_identity_info`.
groups:
  - name: bellwether-rabbitmq-metrics
    interval: 15s
    rules:
      - record: rabbitmq_identity_info
        expr: |
          max without (version) (label_replace(label_replace(
            bellwether_build_info{job="bellwether"},
            "rabbitmq_cluster", "$1", "job", "(?:.*/)?(.*)"),
            "rabbitmq_node", "$1", "instance", "(.*)"))
      - record: rabbitmq_queue_messages_ready
        expr: |
          max without (virtual_host) (label_replace(
            bellwether_queue_ready_messages{job="bellwether"}
              - bellwether_queue_delayed_messages{job="bellwether"},
            "vhost", "$1", "virtual_host", "(.*)"))
      - record: rabbitmq_queue_messages_unacked
        expr: |
          max without (virtual_host) (label_replace(
            bellwether_queue_unsettled_messages{job="bellwether"},
            "vhost", "$1", "virtual_host", "(.*)"))
      - record: rabbitmq_queue_messages
        expr: |
          rabbitmq_queue_messages_ready{job="bellwether"}
            + rabbitmq_queue_messages_unacked{job="bellwether"}
      - record: rabbitmq_queue_consumers
        expr: |
          max without (virtual_host) (label_replace(
            bellwether_queue_consumers{job="bellwether"},
            "vhost", "$1", "virtual_host", "(.*)"))
      - record: rabbitmq_connections
        expr: bellwether_client_connections{job="bellwether"}
      - record: rabbitmq_channels
        expr: bellwether_amqp_channels{job="bellwether"}
      - record: rabbitmq_disk_space_available_bytes
        expr: bellwether_disk_free_bytes{job="bellwether"}
      - record: rabbitmq_process_resident_memory_bytes
        expr: process_resident_memory_bytes{job="bellwether"}
      - record: rabbitmq_alarms_memory_used_watermark
        expr: bellwether_memory_above_limit{job="bellwether"}
      - record: rabbitmq_alarms_free_disk_space_watermark
        expr: bellwether_disk_full{job="bellwether"}
