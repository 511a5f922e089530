//! Spans and log lines of real nodes, as a collector gets them.

use std::fs::File;
use std::net::TcpListener;
use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use serde_json::Value;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::ports::free_address;
use crate::region::{eventually, two_regions_down};
use crate::{anabranch, done, run};

/// Spans, and their resources as text.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Span>>>, Arc<Mutex<String>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.1
            .lock()
            .extend(request.get_ref().resource_spans.iter().map(|of| format!("{:?}", of.resource)));
        let scopes = request.into_inner().resource_spans.into_iter().flat_map(|of| of.scope_spans);
        self.0.lock().extend(scopes.flat_map(|scope| scope.spans));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Returns the children of a span, in the order in which they ended.
    fn below(&self, parent: &[u8]) -> Vec<Span> {
        self.0.lock().iter().filter(|span| span.parent_span_id == parent).cloned().collect()
    }

    /// Returns the only child of the caller with this number.
    fn of_caller(&self, number: u64) -> Span {
        let [span] = self.below(&number.to_be_bytes()).try_into().unwrap();
        assert_eq!(span.trace_id, u128::from(number).to_be_bytes());
        span
    }
}

/// Returns the flag of a caller whose trace and span both have this number.
fn caller(number: u64, flags: &str) -> String {
    format!("--traceparent=00-{number:032x}-{number:016x}-{flags}")
}

#[test]
fn an_append_shows_its_steps_and_a_reader_in_another_region_links_to_it() {
    let collector = Collector::default();
    let address = free_address();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.spawn(
        Server::builder().add_service(TraceServiceServer::new(collector.clone())).serve(address),
    );
    let (_dir, mut regions) = two_regions_down();
    for (region, name) in regions.iter_mut().zip(["by-name", ""]) {
        let mut command = anabranch::<&str>([]);
        command.env("ANABRANCH_TRACES_TO", format!("http://{address}"));
        command.env("OTEL_BSP_SCHEDULE_DELAY", "50");
        command.env("OTEL_SERVICE_NAME", name);
        command.env("OTEL_RESOURCE_ATTRIBUTES", "service.name=by-attribute");
        region.start_by(command);
    }
    let [eu, us] = regions.each_ref().map(|region| format!("--endpoint={}", region.endpoint));
    done(["conflicts", "policy", "a", "keep-all", &eu]);
    done(["append", "a-1", "NotSampled", &eu, &caller(1, "00")]);
    done(["append", "a-1", "Sampled", "--regions=2", &eu, &caller(2, "01")]);
    done(["read", "--stream=a-1", &us, &caller(3, "01")]);
    done(["read", "--all", &us, &caller(4, "01")]);
    done(["homes", "declare", "homed", "us", "--wait", &eu]);
    done(["append", "homed-1", "Carried", &eu, &caller(5, "01")]);
    run(["append", "a-1", "Refused", "--expect=none", &eu, &caller(6, "01")]);
    run(["append", "a-1", "Refused", "--expect=none", &us, &caller(7, "01")]);
    let has = |number: u64| !collector.below(&number.to_be_bytes()).is_empty();
    eventually("the last spans of both regions arrive", || has(6) && has(7));

    let resources = collector.1.lock().clone();
    assert!(resources.contains("by-name") && resources.contains("by-attribute"), "{resources}");
    assert!(!has(1));
    let append = collector.of_caller(2);
    let steps = collector.below(&append.span_id);
    let names: Vec<_> = steps.iter().map(|step| &step.name).collect();
    assert_eq!(names, ["admission", "sequencing", "sync", "quorum", "apply", "regions"]);
    assert!(steps.iter().all(|step| step.start_time_unix_nano < step.end_time_unix_nano));
    assert!(steps.is_sorted_by_key(|step| step.end_time_unix_nano), "{steps:?}");
    for reader in [3, 4] {
        let links = collector.of_caller(reader).links;
        assert_eq!(links.iter().map(|link| &link.trace_id).collect::<Vec<_>>(), [&append.trace_id]);
    }
    let [at_home] = collector.below(&collector.of_caller(5).span_id).try_into().unwrap();
    assert_eq!(collector.below(&at_home.span_id).len(), 5);
    assert!(collector.of_caller(6).status.unwrap().message.contains("a-1"));
}

#[test]
fn a_silent_collector_holds_nothing_up_and_json_lines_name_the_trace() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (dir, [mut region, _]) = two_regions_down();
    let log = dir.path().join("log");
    let mut command = anabranch::<&str>([]);
    command.env("ANABRANCH_TRACES_TO", format!("http://{}", silent.local_addr().unwrap()));
    command.envs([("ANABRANCH_LOG_FORMAT", "json"), ("ANABRANCH_LOG_LEVEL", "debug")]);
    command.envs([("OTEL_BSP_SCHEDULE_DELAY", "50"), ("OTEL_BSP_MAX_QUEUE_SIZE", "2")]);
    command.stderr(File::create(&log).unwrap());
    region.start_by(command);
    done(["conflicts", "policy", "a", "keep-all", "-e", &region.endpoint]);
    for number in 1..=3 {
        let output = run([
            "append",
            "a-1",
            "A",
            "--expect=none",
            "-e",
            &region.endpoint,
            &caller(number, "01"),
        ]);
        assert_eq!(output.status.success(), number == 1);
    }
    let read = || std::fs::read_to_string(&log).unwrap();
    eventually("the node warns", || read().contains("the collector takes no spans"));
    assert_eq!(region.stop(), Some(0));
    let lines: Vec<Value> =
        read().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let refused = lines.iter().find(|line| line["trace_id"] == format!("{:032x}", 3)).unwrap();
    assert_eq!(refused["message"], "an append was refused");
}
