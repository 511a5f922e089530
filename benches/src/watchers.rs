//! Stands in for the programs that watch a node: a collector of traces, and Prometheus.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::ensure;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

struct Collector;

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        _: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Takes spans and drops them, until the program ends. Returns its address.
pub fn collect() -> anyhow::Result<SocketAddr> {
    let incoming = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = incoming.local_addr()?;
    tokio::spawn(
        Server::builder().serve_with_incoming(TraceServiceServer::new(Collector), incoming),
    );
    Ok(address)
}

/// Reads the metrics of a node once.
pub async fn scrape(console: SocketAddr) -> anyhow::Result<()> {
    let mut connection = TcpStream::connect(console).await?;
    connection.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await?;
    let mut answer = String::new();
    connection.read_to_string(&mut answer).await?;
    ensure!(
        answer.contains("anabranch_healthy"),
        "{console} did not answer with metrics: {answer}"
    );
    Ok(())
}
