//! Control requests and their replies, in the protocol that the peer speaks.

use crate::connection::{Connection, Replier};
use crate::error::CallError;
use std::time::Duration;
use weft_proto::control::{ControlReply, ControlRequest};
use weft_proto::events::request_without_kind;
use weft_proto::frame::Service;
use weft_proto::{Protocol, protocol4};
use weft_types::{ErrorKind, FeatureLevel};

impl Connection {
    /// # Errors
    /// See [`CallError`].
    pub async fn call_control(&self, request: &ControlRequest, timeout: Duration) -> Result<ControlReply, CallError> {
        if self.features() < request.needs() {
            let is_of_operator = matches!(request, ControlRequest::Admin(_));
            return Ok(ControlReply::Refused(if is_of_operator {
                protocol4::upgrade_first()
            } else {
                ErrorKind::NotSupported
            }));
        }
        let untyped = if self.features() < FeatureLevel::TYPED_EVENTS { request_without_kind(request) } else { None };
        let request = untyped.as_ref().unwrap_or(request);
        if self.protocol() == Protocol::V5 {
            return Ok(self.call(Service::Control, request, (), timeout).await?.0);
        }
        match protocol4::control_request(request.clone()) {
            Ok(request) => {
                Ok(self.call::<_, protocol4::ControlReply>(Service::Control, &request, (), timeout).await?.0.into())
            }
            Err(reply) => Ok(reply),
        }
    }
}

impl Replier {
    /// What the caller speaks.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.connection().map_or(Protocol::V5, Connection::protocol)
    }

    pub fn reply_control(self, reply: ControlReply) {
        match self.protocol() {
            Protocol::V4 => self.reply(&protocol4::ControlReply::from(reply), ()),
            Protocol::V5 => self.reply(&reply, ()),
        }
    }
}
