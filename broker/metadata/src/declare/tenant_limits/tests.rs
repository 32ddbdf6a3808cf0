//! Limits and operator policies, from their put to their effect on queues.

use bellwether_protocol::names::ParameterName;
use futures::future::join_all;
use serde_json::json;

use super::*;
use crate::declare::parameters::ParameterChange;
use crate::test_support::*;

async fn put(
    broker: &TestBroker,
    component: Component,
    name: &str,
    value: Value,
) -> Result<PutOutcome, ErrorCode> {
    let parameter = Parameter::new(component, ParameterName::new(name).unwrap(), value.to_string());
    let put = broker.declarations.put_limit_parameter(&host(), &parameter, false).await;
    put.map_err(|error| error.code)
}

async fn set_limits(broker: &TestBroker, value: Value) -> Result<PutOutcome, ErrorCode> {
    put(broker, Component::VirtualHostLimits, limit::PARAMETER, value).await
}

async fn declare(broker: &TestBroker, host: VirtualHost, name: &str) -> Result<(), ErrorCode> {
    let declared = broker.declarations.declare_queue(&host, &queue(name), options(1)).await;
    declared.map(drop).map_err(|error| error.code)
}

#[tokio::test]
async fn a_put_keeps_the_other_limit_and_the_last_removal_leaves_no_parameter() {
    let broker = TestBroker::new().await;
    assert_eq!(set_limits(&broker, json!({"max-queues": 2})).await, Ok(PutOutcome::Created));
    assert_eq!(set_limits(&broker, json!({"max-connections": 0})).await, Ok(PutOutcome::Updated));
    assert_eq!(set_limits(&broker, json!({"max-queues": "2"})).await, Ok(PutOutcome::Unchanged));
    assert_eq!(broker.catalog.virtual_host_limit(&host(), limit::CONNECTIONS), Some(0));
    set_limits(&broker, json!({"max-queues": -1, "max-connections": -1})).await.unwrap();
    assert!(broker.catalog.parameters(&host()).parameters.is_empty());
}

#[tokio::test]
async fn max_queues_holds_in_a_burst_and_spares_redeclares_and_other_virtual_hosts() {
    let broker = TestBroker::new().await;
    broker.declare("first").await;
    set_limits(&broker, json!({"max-queues": 3})).await.unwrap();
    let burst =
        join_all(["a", "b", "c", "d", "e"].map(|name| declare(&broker, host(), name))).await;
    let refusals: Vec<_> = burst.into_iter().filter_map(Result::err).collect();
    assert_eq!(refusals, [ErrorCode::LimitReached; 3]);
    assert_eq!(declare(&broker, host(), "first").await, Ok(()));
    assert_eq!(declare(&broker, VirtualHost::new("other").unwrap(), "a").await, Ok(()));
}

#[tokio::test]
async fn the_highest_operator_policy_lowers_limits_until_it_is_deleted() {
    let broker = TestBroker::new().await;
    let mut declared = options(1);
    declared.limits.max_length = Some(50);
    declared.limits.message_ttl_ms = Some(1_000);
    broker.declarations.declare_queue(&host(), &queue("my-jobs"), declared).await.unwrap();
    let id = broker.catalog.queue_named(&host(), &queue("my-jobs")).unwrap();
    let in_effect = || {
        let limits = broker.catalog.tree().queue(id).unwrap().0.limits;
        (limits.max_length, limits.message_ttl_ms)
    };
    for (name, priority, length) in [("a", 0, 5), ("b", 1, 10)] {
        let definition = json!({"max-length": length, "message-ttl": 9_000});
        let value = json!({"pattern": "jobs", "priority": priority, "definition": definition});
        put(&broker, Component::OperatorPolicy, name, value).await.unwrap();
        assert_eq!(in_effect(), (Some(length), Some(1_000)));
    }
    for (name, length) in [("b", 5), ("a", 50)] {
        let key = (Component::OperatorPolicy, name);
        let delete = ParameterChange::Delete { revision: None };
        broker.declarations.change_parameter(&host(), key, delete, false).await.unwrap();
        assert_eq!(in_effect(), (Some(length), Some(1_000)));
    }
}
