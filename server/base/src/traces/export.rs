//! The way of spans to the collector.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry_otlp::WithTonicConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use tonic::transport::{Endpoint, Uri};

use crate::env::{Net, dial};

pub use opentelemetry_otlp::ExporterBuildError as ExportError;

/// Time that the collector has to accept a connection, and to take a batch of spans.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);

/// Address of a collector that takes OTLP over gRPC.
#[derive(Debug, Clone)]
pub struct Collector {
    uri: Uri,
    address: String,
}

impl Collector {
    /// Reads `http://host:port`. Returns `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let address = format!("{}:{}", uri.host()?, uri.port()?);
        (uri.scheme_str() == Some("http") && uri.path() == "/").then_some(Self { uri, address })
    }

    pub(super) fn provider(
        &self,
        net: &Arc<dyn Net>,
        region: &str,
        node: u64,
    ) -> Result<SdkTracerProvider, ExportError> {
        let endpoint = Endpoint::from(self.uri.clone());
        let endpoint = endpoint.connect_timeout(ANSWERS_WITHIN).timeout(ANSWERS_WITHIN);
        let channel = dial(&endpoint, net, &self.address);
        let inner = opentelemetry_otlp::SpanExporter::builder().with_tonic().with_channel(channel);
        let collector = self.address.clone();
        let exporter = Logged { inner: inner.build()?, collector, fails: AtomicBool::new(false) };
        let resource = Resource::builder().with_service_name("anabranch").with_attributes([
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", format!("{region}-{node}")),
            KeyValue::new("anabranch.region", region.to_owned()),
        ]);
        // Later values win, so the standard variables override ours.
        let name = std::env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty());
        let resource = resource
            .with_detector(Box::new(EnvResourceDetector::new()))
            .with_attributes(name.map(|name| KeyValue::new("service.name", name)));
        let provider = SdkTracerProvider::builder().with_resource(resource.build());
        Ok(provider.with_batch_exporter(exporter).build())
    }
}

/// Exporter that logs once when the collector stops taking spans, and once when it takes them again.
#[derive(Debug)]
struct Logged {
    inner: opentelemetry_otlp::SpanExporter,
    collector: String,
    fails: AtomicBool,
}

impl SpanExporter for Logged {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.inner.export(batch).await;
        if self.fails.swap(result.is_err(), Ordering::Relaxed) != result.is_err() {
            let collector = &self.collector;
            match &result {
                Ok(()) => tracing::info!(collector, "the collector takes spans again"),
                Err(error) => tracing::warn!(
                    collector,
                    %error,
                    "the collector takes no spans, so they are dropped; events are not affected"
                ),
            }
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}
