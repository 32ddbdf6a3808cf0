//! Tests of what `top` draws, on ratatui's test backend.

use std::time::Duration;

use bellwether_client::BrokerId;
use bellwether_client::admin::ClusterId;
use bellwether_client::stats::{
    BrokerFacts, BrokerStats, ConnectionStats, ExchangeStats, HistoryPoint, Overview, Page,
    QueueActivity, QueueSort, QueueState, Rate,
};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::state::{Listing, Rows, State, Update};
use super::view;
use crate::commands::stats::{connections, queues};

const QUEUES: u32 = 10_000;

fn overview() -> Box<Overview> {
    let mut overview = Overview::new(ClusterId(uuid::Uuid::nil()), BrokerId(1));
    (overview.totals.queues, overview.totals.ready) = (QUEUES.into(), 1_234);
    overview.totals.rates.publish = Rate::of(5_000, Duration::from_secs(1));
    for (at_ms, ready) in [(5_000, 0), (10_000, 40), (20_000, 80)] {
        let mut point = HistoryPoint::default();
        (point.at_ms, point.ready) = (at_ms, ready);
        overview.history.push(point);
    }
    for id in 1..=3 {
        let mut broker = BrokerStats::new(BrokerId(id));
        (broker.live, broker.facts) = (true, Some(BrokerFacts::default()));
        overview.brokers.push(broker);
    }
    Box::new(overview)
}

/// The answer to the window of queues that `state` wants.
fn queue_rows(state: &State) -> Update {
    let window = state.window().unwrap();
    let Listing::Queues(order) = window.listing else { panic!("{window:?}") };
    let mut page = Page::default();
    page.filtered = QUEUES.into();
    for number in window.offset..QUEUES.min(window.offset + window.limit) {
        let mut queue = queues::tests::queue(&format!("orders-{number}"));
        let mut activity = QueueActivity::default();
        activity.ready = (QUEUES - number).into();
        (queue.state, queue.activity) = (QueueState::Running, Some(activity));
        page.items.push(queue);
    }
    let rows = Rows::new(&page, &queues::COLUMNS, order, window.offset);
    Update::Rows(window, Ok(rows))
}

fn busy() -> State {
    let mut state = State::new(None);
    state.apply(Update::Overview(Ok(overview())));
    state.apply(Update::Health(Ok(Vec::new())));
    state.apply(queue_rows(&state));
    state
}

fn screen(state: &mut State, width: u16, height: u16) -> String {
    let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
    terminal.draw(|frame| view::draw(frame, state)).unwrap();
    let lines = terminal.backend().buffer().content().chunks(usize::from(width.max(1)));
    lines.map(|line| line.iter().map(|cell| cell.symbol()).collect::<String>() + "\n").collect()
}

/// Asserts that an 80 by 24 screen shows all `parts`, with any spacing, and returns it.
#[track_caller]
fn assert_shows(state: &mut State, parts: &[&str]) -> String {
    let screen = screen(state, 80, 24);
    let words = screen.split_whitespace().collect::<Vec<_>>().join(" ");
    parts.iter().for_each(|part| assert!(words.contains(part), "no {part:?} in\n{screen}"));
    screen
}

fn type_keys(state: &mut State, text: &str) {
    text.chars().for_each(|character| state.press(KeyCode::Char(character).into()));
}

#[test]
fn a_standard_terminal_shows_rates_history_brokers_queues_and_help() {
    assert_shows(
        &mut busy(),
        &[
            "10,000 queues",
            "Published 5,000/s",
            "Backlog 1,234 ▁▄ █",
            "Brokers 1 up 2 up 3 up",
            "The cluster is healthy.",
            "QUEUE READY▼ UNACKED CONS BYTES OLDEST IN/S OUT/S ACK/S",
            "orders-0 10,000",
            "Issues 1 of 10,000",
            "q quit",
            "/ filter",
        ],
    );
}

#[test]
fn an_exchange_that_drops_messages_is_named() {
    let mut state = busy();
    let mut overview = overview();
    overview.totals.unroutable_dropped.rate = Rate::of(35, Duration::from_secs(1));
    overview.dropping.push(ExchangeStats::new(Default::default(), "events".parse().unwrap()));
    state.apply(Update::Overview(Ok(overview)));
    assert_shows(&mut state, &["Unroutable: 35/s dropped, most by exchange events"]);
}

#[test]
fn scrolling_through_ten_thousand_queues_fetches_only_a_window() {
    let mut state = busy();
    assert_shows(&mut state, &["orders-0 "]);
    let first_window = state.window();
    state.press(KeyCode::PageDown.into());
    assert_shows(&mut state, &["orders-13 ", "14 of"]);
    assert_eq!(state.window(), first_window);
    state.press(KeyCode::End.into());
    assert_shows(&mut state, &["9,988 of 10,000", "…"]);
    assert!(state.window().unwrap().limit < 400);
    state.apply(queue_rows(&state));
    assert!(!assert_shows(&mut state, &["orders-9987 ", "orders-9999 "]).contains('…'));
}

#[test]
fn keys_choose_the_order_and_the_filter_and_late_answers_are_ignored() {
    let mut state = busy();
    let late = queue_rows(&state);
    type_keys(&mut state, "sr/qs");
    let window = state.window().unwrap();
    let Listing::Queues(order) = window.listing else { panic!("{window:?}") };
    assert_eq!((order.key, order.descending, &*window.filter), (QueueSort::Unacked, false, "qs"));
    assert!(!state.quit);
    state.apply(queue_rows(&state));
    state.apply(late);
    assert_shows(&mut state, &["UNACKED▲", "Filter: qs_"]);
    state.press(KeyCode::Esc.into());
    assert_eq!(state.window().unwrap().filter, "");
    type_keys(&mut state, "/");
    state.press(KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL));
    assert!(state.quit);
}

#[test]
fn a_dead_broker_makes_totals_lower_bounds_and_a_dead_cluster_makes_them_unknown() {
    let mut state = busy();
    let mut partial = overview();
    (partial.unanswered, partial.totals.queues_unknown) = (vec![BrokerId(2)], 7);
    partial.brokers[1] = BrokerStats::new(BrokerId(2));
    state.apply(Update::Overview(Ok(partial)));
    type_keys(&mut state, "4");
    let parts = ["≥1,234", "Brokers 2 DOWN 1 up", "No answer from broker 2", "2 DOWN - 0 0 ? ? ?"];
    assert!(!assert_shows(&mut state, &parts).contains("healthy"));
    state.apply(Update::Overview(Err("refused".to_owned())));
    assert_shows(&mut state, &["Published ?", "Backlog ?", "does not answer: refused"]);
}

#[test]
fn text_from_clients_cannot_control_the_terminal() {
    let mut state = busy();
    state.apply(Update::Health(Ok(vec!["bad\x1b[2J".to_owned()])));
    type_keys(&mut state, "2");
    let window = state.window().unwrap();
    let mut connection = ConnectionStats::new(BrokerId(1), "name".to_owned());
    connection.client_name = Some("a\x1b]0;\u{202e}\n".to_owned());
    let mut page = Page::default();
    (page.items, page.filtered) = (vec![connection], 1);
    let rows = Rows::new(&page, &connections::COLUMNS, connections::ORDERS[0], 0);
    state.apply(Update::Rows(window, Ok(rows)));
    assert_shows(&mut state, &[r"a\u{1b}]0;\u{202e}\n", r"! bad\u{1b}[2J"]);
    type_keys(&mut state, "5");
    assert_shows(&mut state, &[r"- bad\u{1b}[2J", "Issues (1)"]);
}

#[test]
fn every_tab_is_drawn_at_any_size() {
    for tab in ["1", "2", "3", "4", "5"] {
        let mut state = busy();
        type_keys(&mut state, tab);
        state.press(KeyCode::End.into());
        for width in [0, 1, 2, 10, 27, 300] {
            for height in [0, 1, 2, 7, 8, 15, 16, 100] {
                let screen = screen(&mut state, width, height);
                assert!(width < 10 || height == 0 || screen.contains("q quit"), "{screen}");
            }
        }
    }
    assert!(screen(&mut busy(), 30, 3).contains("orders-0"));
}
