//! Claims on three brokers whose reports take time.

use futures::FutureExt;
use tokio::time::sleep;

use super::*;

const ONE_WAY: Duration = Duration::from_millis(1);

type Brokers = [Arc<Table>; 3];

fn ann() -> UserName {
    UserName::new("ann").unwrap()
}

async fn connect(
    brokers: &Brokers,
    at: usize,
    max: u64,
) -> Result<CountedConnection, LimitReached> {
    let elsewhere = move || async move {
        sleep(ONE_WAY).await;
        let mut sums = vec![ClientCount::default()];
        for other in [1, 2].map(|step| &brokers[(at + step) % 3]) {
            claim::add_to(&mut sums, &[other.count(&Tenant::User(ann()))]);
        }
        sleep(ONE_WAY).await;
        sums
    };
    claim::claim(&brokers[at % 3], &[(Tenant::User(ann()), Some(max))], elsewhere).await
}

#[tokio::test(start_paused = true)]
async fn a_burst_on_all_brokers_fills_the_limit_exactly_and_leaves_nothing_behind() {
    let brokers = Brokers::default();
    for max in [0, 1, 10, 128] {
        let burst = join_all((0..130).map(|at| connect(&brokers, at, max))).await;
        assert_eq!(burst.iter().flatten().count() as u64, max);
    }
    assert!(brokers.iter().all(|table| table.users(|_| true).is_empty()));
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_or_released_connection_frees_its_place_at_once() {
    let brokers = Brokers::default();
    assert!(connect(&brokers, 0, 1).now_or_never().is_none());
    let mut first = connect(&brokers, 1, 1).await.unwrap();
    let refusal = connect(&brokers, 2, 1).await.err();
    assert_eq!(refusal, Some(LimitReached { tenant: Tenant::User(ann()), max: 1 }));
    first.release();
    assert!(connect(&brokers, 2, 1).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn channels_count_across_connections_and_brokers_and_end_with_their_connection() {
    const MAX: u64 = 3;
    let brokers = Brokers::default();
    let mut first = connect(&brokers, 0, 2).await.unwrap();
    let mut second = connect(&brokers, 0, 2).await.unwrap();
    brokers[0].set_channels_elsewhere(&ann(), 1);
    assert_eq!([(); 3].map(|()| first.try_add_channel(MAX)), [true, true, false]);
    first.remove_channel();
    assert_eq!([(); 2].map(|()| second.try_add_channel(MAX)), [true, false]);
    drop(first);
    assert_eq!([(); 2].map(|()| second.try_add_channel(MAX)), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_login_that_overtakes_the_close_of_its_predecessor_is_admitted() {
    let brokers = Brokers::default();
    let first = connect(&brokers, 0, 1).await.unwrap();
    let close = async move {
        sleep(10 * ONE_WAY).await;
        drop(first);
    };
    let (second, ()) = tokio::join!(connect(&brokers, 1, 1), close);
    assert!(second.is_ok());
}
