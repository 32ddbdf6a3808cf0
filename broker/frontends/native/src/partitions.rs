//! Native requests about partitioned streams.

use bellwether_admission::{Admission, PartitionedDeclaration};
use bellwether_protocol::client::{PartitionsRequest, Response};
use bellwether_protocol::error::{ErrorBody, ErrorCode};

use super::Service;
use super::amqp_declarations::to_record;

pub(super) async fn execute(
    service: &Service,
    admission: &Admission,
    request: PartitionsRequest,
) -> Result<Response, ErrorBody> {
    let no_relay = || ErrorBody::not_done(ErrorCode::Internal, "this broker has no relay");
    let relay = service.relay.as_ref().ok_or_else(no_relay);
    match request {
        PartitionsRequest::Declare { name, partitions, options, declaration } => {
            let declaration = to_record(&declaration)?;
            let wanted =
                PartitionedDeclaration { name, partitions, options: *options, declaration };
            admission.declare_partitioned(relay?, &wanted).await.map(|_| Response::Done)
        }
        PartitionsRequest::Delete(name) => {
            admission.delete_partitioned(relay?, &name).await.map(|()| Response::Done)
        }
        PartitionsRequest::Find(name) => match admission.find_partitioned(&name).await {
            Err(error) if error.code != ErrorCode::NoSuchExchange => Err(error),
            found => Ok(Response::PartitionedStreams(Vec::from_iter(found.ok()))),
        },
        PartitionsRequest::ListAfter(after) => {
            Ok(Response::PartitionedStreams(admission.list_partitioned(after.as_ref())))
        }
    }
}
