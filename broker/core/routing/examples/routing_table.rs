//! What a look-up costs with 10 to 10,000 bindings: `cargo run --release -p bellwether-routing --example routing_table`. Prints one line a
//! kind and number, in nanoseconds a look-up. All of the bindings but one or two do not match.

use std::hint::black_box;
use std::time::Instant;

use bellwether_protocol::arguments::Arguments;
use bellwether_protocol::client::{Binding, ExchangeKind};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::QueueId;
use bellwether_protocol::names::{ExchangeName, QueueName, RoutingKey, VirtualHost};
use bellwether_routing::{RoutingTable, Target};
use uuid::Uuid;

const LOOK_UPS: u32 = 200_000;

fn text(text: String) -> HeaderValue {
    HeaderValue::Text(text)
}

fn headers(n: usize) -> Headers {
    let all = [("kind", text("order".into())), ("shop", text(format!("s{n}")))];
    Headers(all.map(|(name, value)| (name.to_owned(), value)).into())
}

fn binding(kind: ExchangeKind, n: usize) -> Binding {
    let pattern = match kind {
        ExchangeKind::Topic if n.is_multiple_of(3) => format!("shop.s{n}.#"),
        ExchangeKind::Topic if n % 3 == 1 => format!("shop.*.s{n}.order"),
        ExchangeKind::Topic => format!("#.s{n}"),
        _ => format!("shop.s{n}"),
    };
    let mut binding = Binding::of_queue(
        ExchangeName::new("e").expect("a name"),
        QueueName::new(format!("q{n}")).expect("a name"),
        RoutingKey::new(pattern).expect("a key"),
    );
    if kind == ExchangeKind::Headers {
        binding.arguments = Arguments::try_from(headers(n)).expect("arguments");
    }
    binding
}

fn main() {
    let (host, exchange) = (VirtualHost::default(), ExchangeName::new("e").expect("a name"));
    for kind in [ExchangeKind::Direct, ExchangeKind::Topic, ExchangeKind::Headers] {
        for bindings in [10, 100, 1_000, 10_000] {
            let mut table = RoutingTable::default();
            table.set_exchange(&host, exchange.clone(), kind.into(), None);
            for n in 0..bindings {
                let target = Target::Queue(QueueId(Uuid::from_u128(n as u128)));
                table.bind(&host, binding(kind, n), target);
            }
            let keys: Vec<RoutingKey> = (0..bindings.min(1_000))
                .map(|n| match kind {
                    ExchangeKind::Topic => RoutingKey::new(format!("shop.s{n}.s{}.order", n + 1)),
                    _ => RoutingKey::new(format!("shop.s{n}")),
                })
                .collect::<Result<_, _>>()
                .expect("keys");
            let messages: Vec<Headers> = (0..keys.len()).map(headers).collect();
            let (began, mut found) = (Instant::now(), 0);
            for n in 0..LOOK_UPS as usize {
                let at = n % keys.len();
                let route = table.route_by_headers(&host, &exchange, &keys[at], &messages[at]);
                found += black_box(route).expect("the exchange is there").queues.len();
            }
            let each = began.elapsed() / LOOK_UPS;
            println!(
                "{kind:>8} {bindings:>6} bindings: {each:>8.0?} a look-up, {:.2} queues found each",
                found as f64 / f64::from(LOOK_UPS)
            );
        }
    }
}
