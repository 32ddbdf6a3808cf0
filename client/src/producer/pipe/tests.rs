//! Tests of `ProducerCore` without a connection.

use bellwether_protocol::ids::Seq;
use bellwether_protocol::names::{ExchangeName, RoutingKey};

use super::super::receipt::Receipt;
use super::super::window::{Address, SendCall, WindowLimits};
use super::*;
use crate::message::Message;
use crate::producer::sender::Sender;

const DEADLINE: Duration = Duration::from_secs(1);

fn offer(pipe: &Arc<ProducerCore>, address: &Address) -> Offer {
    let now = Instant::now();
    let call = SendCall { sender: Sender::default(), began: now, now };
    pipe.offer(address, &Message::new("42 apples"), false, (call, false)).unwrap()
}

/// If expiry counted as progress, each expired message would reset the backoff, and the producer
/// would resend its whole window to a queue below `min_isr` many times a second.
#[test]
fn the_stall_reason_lasts_while_messages_wait_and_expiry_is_not_progress() {
    let limits = WindowLimits { messages: 10, bytes: 1024 };
    let pipe = Arc::new(ProducerCore::new(Window::new(limits, Seq(1)), DEADLINE, false, false));
    let address = Address {
        exchange: ExchangeName::new("").unwrap(),
        routing_key: RoutingKey::new("orders").unwrap(),
    };
    assert_eq!(pipe.stall_reason(), None, "no message is waiting");
    offer(&pipe, &address);
    assert_eq!(pipe.stall_reason().as_deref(), Some(NO_BROKER_REACHED));
    pipe.set_stall_reason("2 of 3 replicas are offline");
    assert_eq!(pipe.stall_reason().as_deref(), Some("2 of 3 replicas are offline"));

    pipe.expire(Instant::now() + DEADLINE);
    assert_eq!((pipe.lowest(), pipe.progress_count()), (Seq(2), 0));
    assert_eq!(pipe.stall_reason(), None);
}

/// An RPC request whose caller has stopped waiting must not be sent once its queue has a leader:
/// the responder would do useless work.
#[test]
fn a_cancel_on_drop_receipt_withdraws_its_message_without_a_failure() {
    let limits = WindowLimits { messages: 1, bytes: 1024 };
    let pipe = Arc::new(ProducerCore::new(Window::new(limits, Seq(1)), DEADLINE, true, false));
    let address = Address {
        exchange: ExchangeName::new("").unwrap(),
        routing_key: RoutingKey::new("prices").unwrap(),
    };
    assert_eq!(offer(&pipe, &address), Offer::Accepted(Seq(1)));
    assert_eq!(offer(&pipe, &address), Offer::Full);
    drop(Receipt::new(Arc::clone(&pipe), Seq(1), true, None).cancel_on_drop());
    assert_eq!(pipe.stall_reason(), None, "no message is left to send");
    assert_eq!(offer(&pipe, &address), Offer::Accepted(Seq(2)));
    assert_eq!(pipe.with_window(|window| window.failures.total()), 0);
}
