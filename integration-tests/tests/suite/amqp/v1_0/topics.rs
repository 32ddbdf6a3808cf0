//! The addresses at which every receiver gets every message.

use anyhow::Result;
use bellwether_amqp10::{Attach, DeliveryState, Map, Target, TargetKind, Value, condition};
use bellwether_integration_tests::amqp10::{Connection, message, receiver, sender};

use super::{bodies, fill, refusal};

pub async fn every_subscriber_gets_every_message(client: &mut Connection) -> Result<()> {
    let capabilities = vec!["temporary-topic".into()];
    let target =
        Some(TargetKind::Node(Target { dynamic: true, capabilities, ..Target::default() }));
    let answer = client.attach(Attach { target, ..sender("") }).await?;
    let Some(TargetKind::Node(Target { address: Some(temporary), .. })) = &answer.target else {
        panic!("the temporary topic has no address: {answer:?}");
    };
    for address in ["topic://orders", "/exchange/amq.fanout", temporary.as_str()] {
        let subscribers = [client.receiver(address, 0).await?, client.receiver(address, 0).await?];
        fill(client, address, &["a", "b"]).await?;
        for subscriber in subscribers {
            assert_eq!(bodies(&client.drain(subscriber, 5).await?), ["a", "b"], "{address}");
        }
    }
    Ok(())
}

pub async fn a_jms_topic_is_no_queue(client: &mut Connection) -> Result<()> {
    let mut attach = receiver("prices");
    attach.source.as_mut().unwrap().capabilities = vec!["topic".into()];
    let subscriber = client.attach(attach.clone()).await?.handle;
    let mut price = message("17");
    price.metadata.properties.to = Some("prices".to_owned());
    price.metadata.annotations = Map::of_symbols([("x-opt-jms-dest", Value::Byte(1))]);
    let anonymous = client.sender("").await?;
    assert_eq!(client.publish(anonymous, &price.encode()).await?, DeliveryState::Accepted);
    assert_eq!(bodies(&client.drain(subscriber, 5).await?), ["17"]);
    assert_eq!(client.manage("GET", "/queues/prices", Value::Null).await?.0, 404);
    attach.source.as_mut().unwrap().expiry_policy = Some("never".into());
    assert_eq!(refusal(client.attach(attach).await), condition::NOT_IMPLEMENTED);
    Ok(())
}
