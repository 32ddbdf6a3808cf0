//! Listings that are empty for a user who may not read them.

use bellwether_client::{Client, ErrorCode, QueryError};
use bellwether_protocol::partitions::PartitionedStream;

use super::failure::Failure;

/// The partitioned streams. There are none for a user who may not list them.
pub async fn partitioned_streams(client: &Client) -> Result<Vec<PartitionedStream>, Failure> {
    match client.partitioned_streams().await {
        Err(QueryError::Refused { code: ErrorCode::AccessRefused, .. }) => Ok(Vec::new()),
        all => Ok(all?),
    }
}
