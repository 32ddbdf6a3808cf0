//! AMQP 1.0 on real brokers. The scenarios without faults share one cluster.

mod faults;
mod leaving;
mod management;
mod receiving;
mod sending;
mod topics;

use std::fmt::Debug;

use anyhow::{Context, Result};
use bellwether_amqp10::message::value_of;
use bellwether_amqp10::{DeliveryState, Error, Value};
use bellwether_integration_tests::amqp10::{Connection, Delivery, message};
use serde_json::json;

/// Runs each scenario on a new connection, to each broker in turn.
macro_rules! scenarios {
    ($cluster:ident: $($scenario:path,)+) => {
        let mut brokers = (1..=3).cycle();
        $(
            let endpoint = $cluster.broker(brokers.next().unwrap()).amqp_endpoint();
            let mut client = Connection::open(&endpoint).await?;
            Box::pin($scenario(&mut client)).await.context(stringify!($scenario))?;
        )+
    };
}

#[tokio::test(flavor = "multi_thread")]
async fn links_and_management_behave_as_documented() -> Result<()> {
    let mut cluster = super::start().await?;
    scenarios! { cluster:
        sending::each_message_of_the_anonymous_terminus_gets_its_own_outcome,
        sending::a_refused_link_leaves_the_session_usable,
        sending::an_aborted_message_is_discarded_and_a_large_one_arrives,
        sending::a_forged_user_id_detaches_the_link,
        sending::a_failure_is_reported_to_a_client_that_leaves_at_once,
        leaving::outcomes_precede_the_answer_to_a_detach,
        leaving::outcomes_precede_the_answer_to_an_end,
        leaving::a_detach_is_answered_before_an_attach_of_the_same_name,
        leaving::responses_precede_the_answer_to_an_end,
        leaving::requests_before_a_detach_are_executed,
        receiving::settling_without_an_outcome_counts_as_a_failure,
        receiving::outcomes_requeue_count_annotate_and_dead_letter,
        receiving::settling_returns_no_credit_and_a_detach_requeues,
        receiving::a_closed_window_stops_deliveries,
        receiving::a_dynamic_source_ends_with_its_link,
        receiving::a_stream_is_read_from_an_offset_through_a_filter,
        receiving::an_oversized_message_counts_only_against_itself,
        receiving::a_flood_of_drains_is_slowed_and_misses_nothing,
        topics::every_subscriber_gets_every_message,
        topics::a_jms_topic_is_no_queue,
        receiving::group_id_groups_messages,
        sending::a_send_to_a_deleted_target_fails,
        management::each_request_gets_rabbitmqs_status,
        management::a_binding_with_arguments_is_found_and_removed,
        management::an_unbind_keeps_the_binding_with_other_arguments,
    }
    receiving::withdrawn_credit_frees_the_parked_messages(&cluster.broker(1).amqp_endpoint())
        .await?;
    leaving::requests_before_a_close_are_executed(&cluster.broker(1).amqp_endpoint()).await?;
    faults::a_bad_frame_closes_only_its_connection(&mut cluster).await?;
    management::permissions_apply_to_requests_and_links(&mut cluster).await?;
    assert_eq!(cluster.crashes()?, []);
    Ok(())
}

async fn declare(
    client: &mut Connection,
    address: &str,
    arguments: serde_json::Value,
) -> Result<()> {
    let (status, body) =
        client.manage("PUT", address, map(&json!({"arguments": arguments}))).await?;
    assert_eq!(status, 201, "{body:?}");
    Ok(())
}

/// Sends messages that must be accepted.
async fn fill(client: &mut Connection, address: &str, bodies: &[&str]) -> Result<()> {
    let sender = client.sender(address).await?;
    for body in bodies {
        assert_eq!(client.publish(sender, &message(body).encode()).await?, DeliveryState::Accepted);
    }
    client.detach(sender).await
}

fn map(object: &serde_json::Value) -> Value {
    value_of(&bellwether_amqp::Field::Table(bellwether_amqp::table_of(object.as_object().unwrap())))
}

fn bodies(deliveries: &[Delivery]) -> Vec<&str> {
    deliveries.iter().map(|delivery| str::from_utf8(delivery.body()).unwrap()).collect()
}

/// The condition with which the broker ended a link or the connection.
#[track_caller]
fn refusal<T: Debug>(result: Result<T>) -> String {
    result.expect_err("the broker must refuse this").downcast::<Error>().unwrap().condition.0
}
