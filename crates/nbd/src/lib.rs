//! An NBD server for the images below one path of a volume, and for their snapshots.
//!
//! It speaks the fixed newstyle handshake with TLS, structured replies, `base:allocation` and `qemu:dirty-bitmap:SNAPSHOT`. Must not know:
//! addresses, and which gateway owns the service.

mod dirty;
mod exports;
mod handshake;
pub mod mutants;
#[cfg(test)]
mod tests;
mod transmission;
mod wire;

use exports::Exports;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio_rustls::TlsAcceptor;
use weft_export::{Budget, CLIENT_PATIENCE, Disks, Input, Permission, Socket, violation};

pub struct Server {
    exports: Exports,
    tls: Option<TlsAcceptor>,
}

impl Server {
    /// `path` is a file or a directory, without a slash at either end. With `tls`, nothing is served in clear text.
    #[must_use]
    pub fn new(disks: Rc<Disks>, path: &str, permission: Permission, tls: Option<TlsAcceptor>) -> Self {
        Self { exports: Exports { disks, path: path.to_owned(), permission }, tls }
    }

    /// Serves one connection to its end.
    ///
    /// # Errors
    /// When the connection fails, or the client breaks the protocol.
    pub async fn serve(&self, socket: Socket, budget: Budget) -> io::Result<()> {
        let outcome = self.converse(socket, &budget).await;
        // A VM may start on the image as soon as the backup tool has ended.
        self.exports.disks.close_idle(Duration::ZERO).await;
        outcome
    }

    async fn converse(&self, socket: Socket, budget: &Budget) -> io::Result<()> {
        let (mut input, mut writer) =
            (Input::new(socket.clone()), Box::new(socket.clone()) as Box<dyn AsyncWrite + Unpin>);
        let greeting = async {
            let padding = handshake::greet(&mut input, &mut writer).await?;
            if let Some(tls) = &self.tls {
                handshake::until_start_of_tls(&mut input, &mut writer).await?;
                if input.has_read_ahead() {
                    return Err(violation("the client sent clear text after STARTTLS"));
                }
                let (reader, encrypted) = tokio::io::split(tls.accept(socket).await?);
                (input, writer) = (Input::new(reader), Box::new(encrypted));
            }
            Ok(padding)
        };
        let padding = tokio::time::timeout(CLIENT_PATIENCE, greeting).await??;
        match handshake::negotiate(&self.exports, &mut input, &mut writer, padding).await? {
            Some(agreed) => transmission::run(self.exports.disks.client(), agreed, input, &mut writer, budget).await,
            None => Ok(()),
        }
    }
}
