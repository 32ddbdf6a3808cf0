//! Which replicas keep a restarted broker from reporting that it has caught up.

use super::*;

#[tokio::test]
async fn a_replica_is_behind_only_while_its_queue_has_a_live_leader() {
    let world = three_brokers().await;
    let declared = world.declarations.declare_queue(&host(), &queue("logs"), options(3)).await;
    let Ok(Response::Declared { queue, .. }) = declared else { panic!("{declared:?}") };
    let path = paths::queue_state(queue.id);
    // Broker 9 is not live.
    for (leader, behind) in [
        (Some(incarnation_of(2)), 1),
        (None, 0),
        (Some(incarnation_of(2)), 1),
        (Some(incarnation_of(9)), 0),
    ] {
        let document = world.session.read(&path).await.unwrap().unwrap();
        let mut state = QueueState::parse(&document.bytes).unwrap();
        state.isr.retain(|member| member.broker != BrokerId(1));
        state.isr[0].broker = leader.map_or(BrokerId(2), |leader| leader.broker);
        state.isr.truncate(1);
        (state.leader, state.epoch) = (leader, Epoch(state.epoch.0 + 1));
        let (path, bytes, version) = (path.clone(), state.to_bytes(), document.version);
        world.session.write(vec![Write::Set { path, bytes, version }]).await.unwrap();
        let counted = |catalog: &Catalog| {
            catalog.placements().replicas_out_of_sync(|_| false).len() == behind
        };
        world.until(&format!("{behind} behind with leader {leader:?}"), counted).await;
    }
}

#[tokio::test]
async fn a_logged_command_names_its_queue() {
    let world = TestBroker::new().await;
    let id = world.declare("two words").await;
    assert_eq!(world.catalog.queue_command("explain", id), "bellwether queue explain 'two words'");
}
