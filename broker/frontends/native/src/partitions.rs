//! Native requests about partitioned streams.

use bellwether_admission::Admission;
use bellwether_frontends_common::topology::PartitionedDeclaration;
use bellwether_protocol::client::{PartitionsRequest, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::Service;
use super::amqp_declarations::to_record;

pub(super) async fn execute(
    service: &Service,
    admission: &Admission,
    request: PartitionsRequest,
) -> Result<Response, ErrorBody> {
    let streams = service.topology.partitions(admission);
    match request {
        PartitionsRequest::Declare { name, partitions, options, declaration } => {
            let declaration = to_record(&declaration)?;
            let wanted =
                PartitionedDeclaration { name, partitions, options: *options, declaration };
            streams.declare(&wanted).await.map(|_| Response::Done)
        }
        PartitionsRequest::Delete(name) => streams.delete(&name).await.map(|()| Response::Done),
        PartitionsRequest::Find(name) => match streams.find(&name).await {
            Err(error) if error.code != ErrorCode::NoSuchExchange => Err(error),
            found => Ok(Response::PartitionedStreams(Vec::from_iter(found.ok()))),
        },
        PartitionsRequest::ListAfter(after) => {
            Ok(Response::PartitionedStreams(streams.list(after.as_ref())))
        }
    }
}
