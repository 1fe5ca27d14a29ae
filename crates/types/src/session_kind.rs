//! Which lease a session has (design 4.4).
//!
//! The client and every metadata leader derive it from the mount point with which the session was opened. A leader of an earlier release
//! waits for the long lease in any case, which is safe.

use crate::limits::{HEARTBEAT_INTERVAL, SERVICE_SESSION_TTL, SESSION_HEARTBEAT_INTERVAL, SESSION_TTL};
use std::time::Duration;

/// No mount point begins with this, because those are absolute paths.
const SERVICE_PREFIX: &str = "weft gateway service ";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionKind<'a> {
    /// A mount or a program.
    Ordinary,
    /// A gateway that owns the service of this name, or stands by for it.
    Service(&'a str),
}

impl<'a> SessionKind<'a> {
    /// The mount point of the one session that a gateway has beside those of its services.
    pub const GATEWAY: &'static str = "weft gateway";

    #[must_use]
    pub fn of(mount_point: &'a str) -> Self {
        mount_point.strip_prefix(SERVICE_PREFIX).map_or(Self::Ordinary, Self::Service)
    }

    /// Whether it is a session of `weft gateway`: of a service, of the gateway itself, or of a command.
    #[must_use]
    pub fn is_of_gateway(mount_point: &str) -> bool {
        mount_point.starts_with(Self::GATEWAY)
    }

    #[must_use]
    pub fn mount_point_of_service(name: &str) -> String {
        format!("{SERVICE_PREFIX}{name}")
    }

    #[must_use]
    pub const fn timing(self) -> SessionTiming {
        match self {
            Self::Ordinary => SessionTiming { ttl: SESSION_TTL, heartbeat_interval: SESSION_HEARTBEAT_INTERVAL },
            Self::Service(_) => SessionTiming { ttl: SERVICE_SESSION_TTL, heartbeat_interval: HEARTBEAT_INTERVAL },
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionTiming {
    pub ttl: Duration,
    pub heartbeat_interval: Duration,
}
