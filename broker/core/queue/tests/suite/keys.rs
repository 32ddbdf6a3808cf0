//! Deduplication by keys and by publishing ids (guarantee G26).

use bellwether_log::{Batch, Enqueue, KeyRecord, KeyWindow, MessageKey, ProducerSequence, Record};
use bellwether_protocol::deduplication::{
    DeduplicateBy, Deduplication, KEY_HEADER, MARKS_HEADER, Marker, Role, Sender, TTL_HEADER,
};
use bellwether_protocol::headers::{HeaderValue, Headers};
use bellwether_protocol::ids::{Offset, QueueId, Seq};
use bellwether_protocol::message::MessageBlock;
use bellwether_protocol::names::ProducerName;
use bellwether_protocol::publishing_ids::{PublisherName, PublishingIds};
use bellwether_queue::{LinkProducer, LogUse, Queue, Salvage, Screened, Submission};
use bytes::Bytes;

use crate::fixture::{Fixture, enqueue, producer, range};

const CHECKPOINT_VERSION_18: &[u8] = include_bytes!("../../fixtures/checkpoint-version-18");
const BATCHES_KIND_27_AND_28: &[u8] = include_bytes!("../../fixtures/batches-kind-27-and-28");

pub const WHILE_QUEUED: KeyWindow =
    KeyWindow { follows_messages: true, ttl_ms: 0, departed_max: u64::MAX, keys_max: u64::MAX };
pub const FOR_100_MS: KeyWindow = KeyWindow { ttl_ms: 100, ..WHILE_QUEUED };

/// The circumstances of a publish.
#[derive(Default)]
pub struct Via {
    pub settings: Deduplication,
    pub producer: Option<ProducerName>,
    pub sender: Option<Sender>,
    pub ids: Option<PublishingIds>,
    /// A further header of every message.
    pub header: Option<(&'static str, u64)>,
    /// The offset of the message with the same key that the publisher holds, and its retries.
    pub holds: Option<(u64, u8)>,
}

impl Fixture {
    /// The first message gets offset 2.
    pub fn with_window(window: KeyWindow) -> Fixture {
        let mut queue = Fixture::queue();
        queue.sets_window(window);
        queue
    }

    pub fn sets_window(&mut self, window: KeyWindow) {
        self.append(Record::Keys(KeyRecord::Window { window, time_ms: self.time_ms }));
    }

    /// Publishes one message per letter, which is its key. `-` has none. Returns the stored ones.
    pub fn offers(&mut self, letters: &str) -> String {
        self.offers_via(&Via::default(), letters)
    }

    pub fn offers_via(&mut self, via: &Via, letters: &str) -> String {
        let Record::Enqueue(plain) = enqueue(None, 0, self.time_ms) else { unreachable!() };
        let submission = Submission {
            queue: bellwether_protocol::ids::QueueId(Default::default()),
            settings: Some(&via.settings),
            ids: via.ids.as_ref(),
            producer: via.producer.as_ref(),
            sender: via.sender.as_ref(),
            exchange: &plain.exchange,
            routing_key: &plain.routing_key,
            time_ms: self.time_ms,
        };
        let offered = letters.chars().map(|it| message(it, via.header));
        let offered = MessageBlock::from_messages(offered.map(|it| rebuilt(it, via.holds)));
        let Screened { stored: messages, screening, kept, .. } =
            self.queue.screen(&submission, &offered);
        if let Some(messages) = kept {
            let mut record = Enqueue { messages, ..plain.clone() };
            record.mark_refused();
            self.append(Record::Enqueue(record));
        }
        let stored: Vec<u8> = messages.iter().flat_map(|message| message.body).collect();
        let link = via.producer.clone().filter(|name| LinkProducer::of(name).is_some());
        let producer = link.map(|name| ProducerSequence { name, first: Seq(1) });
        let record = Enqueue { producer, messages, screening, ..plain };
        if stored.is_empty() {
            self.append(Record::Keys(KeyRecord::Dropped(Box::new(record))));
        } else {
            self.append(Record::Enqueue(record));
        }
        String::from_utf8(stored).unwrap()
    }

    pub fn restarts(&mut self) {
        let checkpoint = self.queue.checkpoint();
        self.fails_over(&checkpoint);
    }
}

fn message(letter: char, header: Option<(&str, u64)>) -> (Option<Bytes>, Bytes) {
    let entries = [KEY_HEADER, "x-message-id"]
        .map(|name| (name.to_owned(), HeaderValue::Text(letter.into())));
    let mut headers = Headers(entries.into());
    headers.0.extend(header.map(|(name, value)| (name.to_owned(), HeaderValue::UInt(value))));
    let headers = (letter != '-').then(|| headers.encode().unwrap());
    (headers, letter.to_string().into())
}

/// The message with the mark that a connection adds while it holds a message with the same key.
fn rebuilt(message: (Option<Bytes>, Bytes), holds: Option<(u64, u8)>) -> (Option<Bytes>, Bytes) {
    let Some((offset, retries)) = holds else { return message };
    let marker = Marker::new(QueueId(Default::default()), &Deduplication::default());
    let mut delivered = MessageBlock::from_messages([message.clone()]);
    marker.with_recall(false).mark(Offset(offset), &mut delivered);
    let mut headers = Headers::decode(&delivered.iter().next().unwrap().headers.unwrap()).unwrap();
    let Some(HeaderValue::Text(mark)) = headers.0.get_mut(MARKS_HEADER) else { unreachable!() };
    mark.push_str(&format!("!{offset:x}.{retries:x}"));
    (Some(headers.encode().unwrap()), message.1)
}

pub fn with_ids(name: u128, entries: &[(u64, u32)]) -> Via {
    let ids =
        PublishingIds { name: PublisherName(name), entries: entries.to_vec(), passes: Vec::new() };
    Via { ids: Some(ids), ..Via::default() }
}

/// A queue whose consumer holds `a` at offset 2.
fn holding(window: KeyWindow) -> Fixture {
    let mut queue = Fixture::with_window(window).consumer("worker", 1);
    queue.offers("a");
    assert_eq!(queue.delivered_offsets(), [2]);
    queue.holding_commits_back()
}

#[test]
fn key_counts_in_its_own_publish_before_its_commit_and_after_a_restart() {
    let mut queue = Fixture::with_window(WHILE_QUEUED).holding_commits_back();
    assert_eq!(queue.offers("a-ab-"), "a-b-");
    assert_eq!(queue.offers("bca"), "c");
    assert_eq!(queue.commits().offers("cd"), "d");
    queue.restarts();
    assert_eq!(queue.offers("abcde"), "e");
    assert_eq!(queue.commits().queue.key_report().duplicates, 8);
}

#[test]
fn key_is_lost_with_its_uncommitted_message() {
    let mut queue = Fixture::with_window(FOR_100_MS).holding_commits_back();
    queue.offers("a");
    queue.queue.stop_leading();
    queue.queue.start_leading(queue.epoch.next(), Default::default());
    assert_eq!(queue.offers("a"), "a");
}

#[test]
fn removal_frees_a_key_before_its_commit_and_a_requeue_does_not() {
    let mut queue = holding(WHILE_QUEUED);
    queue.acks("worker", &[(2, 3)]).unwrap();
    assert_eq!(queue.offers("aa"), "a");
    assert_eq!(queue.commits().offers("a"), "", "the key has moved to the new message");
    assert_eq!(queue.purges().offers("a"), "a");

    let mut queue = holding(WHILE_QUEUED);
    queue.returns("worker", &[(2, 3)]);
    assert_eq!(queue.offers("a"), "");
}

#[test]
fn publish_that_overtakes_its_connections_ack_is_judged_after_it() {
    let sender = Sender { settled: vec![range(2, 3)], ..Sender::default() };
    let via = Via { sender: Some(sender), ..Via::default() };
    assert_eq!(holding(WHILE_QUEUED).offers_via(&via, "a"), "a");
    assert_eq!(holding(FOR_100_MS).offers_via(&via, "a"), "");
}

fn by_id(sender: Sender) -> Via {
    Via {
        settings: Deduplication { by: DeduplicateBy::MessageId, ..Deduplication::default() },
        sender: Some(sender),
        ..Via::default()
    }
}

#[test]
fn copy_by_message_id_is_stored_if_its_client_may_have_received_the_id() {
    let delay_queue = ProducerName::of_dead_letters(QueueId(uuid::Uuid::from_u128(9)));
    for producer in [None, Some(delay_queue)] {
        let via = |sender| Via { producer: producer.clone(), ..by_id(sender) };
        let cannot_say = Sender { role: Role::NativeClient, ..Sender::default() };
        let other_user = Sender { user: Some("bob".parse().unwrap()), ..Sender::default() };
        for sender in [Sender::default().retrying(), cannot_say.clone(), other_user] {
            for is_acked in [false, true] {
                let mut queue = Fixture::with_window(FOR_100_MS);
                assert_eq!(queue.offers_via(&via(Sender::default()), "aa"), "a");
                assert_eq!(queue.offers_via(&via(cannot_say.clone()), "a"), "");
                assert_eq!(queue.joins("worker", 1).delivered_offsets(), [2]);
                if is_acked {
                    queue.acks("worker", &[(2, 3)]).unwrap();
                }
                assert_eq!(queue.offers_via(&via(Sender::default()), "a"), "");
                assert_eq!(queue.queue.key_report().dropped_while_held, u64::from(!is_acked));
                assert_eq!(queue.offers_via(&via(sender.clone()), "a"), "a", "{sender:?}");
            }
        }
    }
}

#[test]
fn key_of_release_0_1_5_counts_although_it_covers_a_header_that_is_left_out() {
    let sent =
        |number| Via { header: Some(("x-dotnet-pub-seq-no", number)), ..by_id(Sender::default()) };
    let Record::Enqueue(plain) = enqueue(None, 0, 0) else { unreachable!() };
    let via = sent(1);
    let block = MessageBlock::from_messages([message('a', via.header)]);
    let offered = block.iter().next().unwrap();
    let keys =
        via.settings.keys(via.sender.as_ref(), &plain.exchange, &plain.routing_key, &offered);
    let former = MessageKey(u128::from_be_bytes(keys.unwrap().1.unwrap()));
    let mut queue = Fixture::with_window(FOR_100_MS);
    queue.append(Record::Keys(KeyRecord::RestoredKeys(vec![(former, queue.time_ms)])));
    assert_eq!(queue.offers_via(&sent(1), "ab"), "b");
    assert_eq!(queue.offers_via(&sent(2), "b"), "");
}

#[test]
fn own_ttl_ends_the_window_of_its_key_early() {
    let endless = KeyWindow { follows_messages: false, ttl_ms: KeyWindow::ENDLESS, ..WHILE_QUEUED };
    let for_50_ms = Via { header: Some((TTL_HEADER, 50)), ..Via::default() };
    let mut exchange = Fixture::with_window(endless).holding_commits_back();
    assert_eq!(exchange.offers_via(&for_50_ms, "aab"), "ab");
    assert_eq!(exchange.offers("ac"), "c");
    exchange.commits().restarts();
    exchange.time_ms += 49;
    assert_eq!(exchange.offers_via(&for_50_ms, "abc"), "");
    exchange.time_ms += 1;
    assert_eq!(exchange.offers("ac"), "a");
    assert_eq!(exchange.offers_via(&for_50_ms, "ab"), "b");
}

#[test]
fn removed_message_gives_up_its_key() {
    for ttl_ms in [100, KeyWindow::ENDLESS] {
        let mut queue = Fixture::with_window(KeyWindow { ttl_ms, ..WHILE_QUEUED });
        queue.time_ms += 1_000;
        queue.offers("ab");
        let removed = queue.queue.removable(&[range(2, 3)]).unwrap();
        let given_up = queue.queue.give_up_keys(&removed);
        let removal = queue.queue.remove_chosen(removed).unwrap();
        for record in std::iter::once(removal).chain(given_up.into_iter().map(Record::Keys)) {
            queue.append(record);
        }
        queue.restarts();
        assert_eq!(queue.offers("ab"), "a");
        assert_eq!(queue.offers("a"), "");
    }
}

/// G19: the id of a dropped message counts as stored, or the link's next message would lack its
/// predecessor.
#[test]
fn link_is_screened_only_if_it_comes_from_elsewhere() {
    let link = LinkProducer { origin: 1, session: 1, stored_s: 1 };
    let from_elsewhere = Sender { is_link_from_elsewhere: true, ..Sender::default() };
    let redrive = Sender { role: Role::Restore, ..Sender::default() };
    for (sender, stored) in [(from_elsewhere, "b"), (redrive, "ba"), (Sender::default(), "ba")] {
        let mut queue = holding(FOR_100_MS);
        let via = Via { producer: Some(link.name()), sender: Some(sender), ..Via::default() };
        assert_eq!(queue.offers_via(&via, "ba"), stored);
        let missing = queue.queue.admit_from_link(link, range(1, 4), Some(Seq(2)), false);
        assert_eq!(missing.unwrap(), [range(3, 4)]);
    }
}

#[test]
fn messages_from_other_queues_arrive_unless_they_were_only_delayed() {
    let source = QueueId(uuid::Uuid::from_u128(9));
    for name in [ProducerName::of_dead_letters(source), ProducerName::of_moved(source)] {
        let mut queue = holding(FOR_100_MS);
        let mut via = Via { producer: Some(name), ..Via::default() };
        assert_eq!(queue.offers_via(&via, "aab"), "aab");
        assert_eq!(queue.offers("b"), "");
        via.sender = Some(Sender { role: Role::Delayed, ..Sender::default() });
        assert_eq!(queue.offers_via(&via, "ac"), "c");
    }
}

#[test]
fn publishing_ids_may_start_at_zero_have_gaps_and_cover_several_messages() {
    let mut stream = Fixture::queue().holding_commits_back();
    let first = with_ids(1, &[(0, 1), (1_500, 2), (1_200, 1), (1_500, 1)]);
    assert_eq!(stream.offers_via(&first, "abcde"), "abc");
    assert_eq!(stream.offers_via(&with_ids(1, &[(1_500, 1), (u64::MAX, 1)]), "fg"), "g");
    assert_eq!(stream.offers_via(&with_ids(2, &[(0, 1)]), "h"), "h");
    stream.commits().restarts();
    assert_eq!(stream.offers_via(&first, "ijklm"), "");
    let last = [1, 2, 3].map(|name| stream.queue.last_publishing_id(PublisherName(name)));
    assert_eq!(last, [Some(u64::MAX), Some(0), None]);
}

#[test]
fn stored_records_and_checkpoint_keep_their_meaning() {
    let mut queue = Queue::new();
    let mut bytes = Bytes::from_static(BATCHES_KIND_27_AND_28);
    while !bytes.is_empty() {
        let batch = Batch::decode(&mut bytes).unwrap();
        let record = batch.record().unwrap();
        let again = Batch::encode_with_window(
            batch.queue(),
            batch.epoch(),
            batch.base(),
            &record,
            batch.window(),
        );
        assert_eq!(again.bytes(), batch.bytes());
        queue.apply(batch.base(), &record, &mut Vec::new()).unwrap();
    }
    let purge = Record::Purge { below: Offset(5), held: Vec::new() };
    queue.apply(Offset(5), &purge, &mut Vec::new()).unwrap();
    for queue in [queue, Queue::restore(CHECKPOINT_VERSION_18).unwrap()] {
        assert_eq!(queue.checkpoint(), CHECKPOINT_VERSION_18);
        assert_eq!(queue.last_sequence(&producer("p")), Some(Seq(4)));
        assert_eq!(queue.last_publishing_id(PublisherName(5)), Some(9));
        assert_eq!((queue.key_report().keys, queue.key_report().duplicates), (2, 3));
    }
}

#[test]
fn salvage_that_loses_a_message_accepts_its_resend() {
    let mut stream = Fixture::with_window(FOR_100_MS);
    stream.offers_via(&with_ids(1, &[(7, 1)]), "a");
    let damaged = Queue::restore(&stream.queue.checkpoint()).unwrap();
    let salvaged = Salvage::new(damaged, LogUse::Stream).finish(false).queue;
    assert_eq!(salvaged.last_publishing_id(PublisherName(1)), None);
    assert_eq!(salvaged.key_report().keys, 0);
}

#[test]
fn damaged_checkpoint_is_refused_or_stays_usable() {
    let window = KeyWindow { keys_max: 1, ..WHILE_QUEUED };
    for bit in 0..CHECKPOINT_VERSION_18.len() * 8 {
        let mut bytes = CHECKPOINT_VERSION_18.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let Ok(mut queue) = Queue::restore(&bytes) else { continue };
        let record = Record::Keys(KeyRecord::Window { window, time_ms: 0 });
        queue.apply(queue.applied(), &record, &mut Vec::new()).unwrap();
        assert!(queue.key_report().keys <= 1, "bit {bit}");
    }
}
