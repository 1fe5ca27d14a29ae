//! Reports the program of a long-lived session to the metadata leader, so that health can name the processes that an upgrade has missed.

use crate::Client;
use futures_util::future::select;
use std::pin::pin;
use weft_proto::control::ControlRequest;
use weft_proto::programs::{Process, REPORT_EVERY};

/// Never ends before the session is fenced.
pub async fn report_program(client: Client) {
    let reports = async {
        loop {
            let (process, program) = (Process::Session(client.session()), weft_transport::program::running());
            let _ = client.ask_leader(ControlRequest::Running { process, program }, REPORT_EVERY).await;
            tokio::time::sleep(REPORT_EVERY).await;
        }
    };
    select(pin!(reports), pin!(client.until_fenced())).await;
}
