//! Control requests. A request that the peer's release cannot decode is refused without being sent.

use crate::connection::Connection;
use crate::error::CallError;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::frame::Service;
use weft_types::ErrorKind;

const UPGRADE_FIRST: &str =
    "this needs the new release on every node and mount: `weft cluster status` names those that lack it";

impl Connection {
    /// # Errors
    /// See [`CallError`].
    pub async fn call_control(&self, request: &ControlRequest, timeout: Duration) -> Result<ControlReply, CallError> {
        if self.features() < request.needs() {
            return Ok(ControlReply::Refused(match request {
                ControlRequest::Admin(_) => ErrorKind::Invalid(UPGRADE_FIRST.to_owned()),
                _ => ErrorKind::NotSupported,
            }));
        }
        Ok(self.call(Service::Control, request, (), timeout).await?.0)
    }
}
