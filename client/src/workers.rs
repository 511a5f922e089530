//! Lag and problems of consumer groups, webhooks and projections: docs/operate/workers.md.

use std::convert::Infallible;
use std::time::Duration;

use anabranch_proto::v1;
use anabranch_proto::v1::workers_client::WorkersClient;
use tokio::time::{sleep, timeout};

use crate::client::{Client, MESSAGE_BYTES_MAX};
use crate::error::ReadError;
use crate::event::Event;

/// Pause between two reports.
const REPORT_EVERY: Duration = Duration::from_secs(2);

impl Client {
    /// Returns the consumer groups, and the webhooks and projections that have reported to the client's own region.
    pub async fn workers(&self) -> Result<Vec<v1::Worker>, ReadError> {
        let ask = |channel| async {
            let mut service =
                WorkersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            service.list(v1::ListWorkersRequest::default()).await
        };
        Ok(self.ask(self.asking(false), ask).await?.workers)
    }

    /// Returns the voice of one copy of a worker.
    #[doc(hidden)]
    pub fn reporter(&self) -> Reporter {
        Reporter { client: self.clone(), process: self.random() }
    }
}

/// Sender of the reports of one copy of a worker.
#[doc(hidden)]
#[derive(Clone)]
pub struct Reporter {
    client: Client,
    process: u64,
}

impl Reporter {
    /// Sends a report. A failure is of no concern to the worker: its next report replaces this one.
    pub async fn report(&self, report: v1::ReportRequest) {
        let report = &v1::ReportRequest { process: self.process, ..report };
        let ask = |channel| async { WorkersClient::new(channel).report(report.clone()).await };
        let patience = REPORT_EVERY + self.client.options().region_patience;
        drop(timeout(patience, self.client.ask(self.client.asking(true), ask)).await);
    }

    /// Sends a report every few seconds.
    pub async fn keep_reporting(&self, report: impl Fn() -> v1::ReportRequest) -> Infallible {
        loop {
            self.report(report()).await;
            sleep(REPORT_EVERY).await;
        }
    }
}

impl Event {
    /// Returns the problem of a worker that this event blocks.
    #[doc(hidden)]
    pub fn problem(&self, reason: &str) -> v1::WorkerProblem {
        v1::WorkerProblem {
            reason: reason.to_owned(),
            dot: Some((&self.dot).into()),
            stream: self.stream.clone(),
            r#type: self.kind.clone(),
        }
    }
}
