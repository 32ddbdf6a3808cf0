//! Partitioned streams, group members and stored offsets.

use bellwether_protocol::client::{
    AmqpDeclaration, AttachReader, BacklogRequest, BrokerFrame, PartitionsRequest, Request,
    Response,
};
use bellwether_protocol::partitions::{GroupMember, Partition, PartitionedStream, ReaderRole};
use bellwether_protocol::stream::ReadTerms;

use super::*;

pub fn requests() -> [(&'static str, Request); 6] {
    let step = |step| Request::Partitions(Box::new(step));
    let declare = PartitionsRequest::Declare {
        name: name("s"),
        partitions: partitions(),
        options: Box::default(),
        declaration: AmqpDeclaration { durable: true, arguments: "{}".to_owned() },
    };
    let offsets = vec![(name("c"), Offset(4))];
    let store =
        BacklogRequest::StoreOffsets { queue: name("q"), id: queue(), offsets, sent_ms: None };
    let member = Some(GroupMember { rank: (5, 6), chooses_offset: true });
    let attach = AttachReader {
        consumer: ConsumerHandle(1),
        stream: name("q"),
        prefetch: 10,
        prefetch_bytes: 0,
        claim: None,
        terms: ReadTerms { cursor: Some(name("c")), member, ..ReadTerms::default() },
        any_replica: false,
    };
    [
        ("PartitionsDeclare", step(declare)),
        ("PartitionsDelete", step(PartitionsRequest::Delete(name("s")))),
        ("PartitionsFind", step(PartitionsRequest::Find(name("s")))),
        ("PartitionsList", step(PartitionsRequest::ListAfter(None))),
        ("StoreOffsets", Request::Backlog(store)),
        ("AttachGroupMember", Request::AttachReader(Box::new(attach))),
    ]
}

pub fn listing() -> Response {
    Response::PartitionedStreams(vec![PartitionedStream::new(name("s"), partitions(), 1)])
}

pub fn role() -> BrokerFrame {
    BrokerFrame::ReaderRole { consumer: ConsumerHandle(1), role: ReaderRole::SteppingDown }
}

fn partitions() -> Vec<Partition> {
    vec![Partition::new(name("q"), name("0"))]
}
