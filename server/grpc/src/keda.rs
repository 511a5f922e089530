//! KEDA's external scaler: the number of workers follows the lag of their consumer group.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use anabranch_gateway::Pass;
use anabranch_proto::convert::{invalid, refusal_status, required};
use anabranch_proto::keda::external_scaler_server::ExternalScaler;
use anabranch_proto::keda::{
    GetMetricSpecResponse, GetMetricsRequest, GetMetricsResponse, IsActiveResponse, MetricSpec,
    MetricValue, ScaledObjectRef,
};
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use tonic::{Request, Response, Status};

use super::Api;

/// Events of lag for each worker, unless the trigger says otherwise.
const THRESHOLD_DEFAULT: &str = "100";
/// Time between two answers of a stream.
const LOOK_EVERY: Duration = Duration::from_secs(2);

#[tonic::async_trait]
impl ExternalScaler for Api {
    type StreamIsActiveStream = BoxStream<'static, Result<IsActiveResponse, Status>>;

    async fn is_active(
        &self,
        request: Request<ScaledObjectRef>,
    ) -> Result<Response<IsActiveResponse>, Status> {
        self.lag_here(&self.gateway.pass_in(request.extensions()), request.get_ref())
            .await
            .map(activity)
            .map(Response::new)
    }

    async fn stream_is_active(
        &self,
        request: Request<ScaledObjectRef>,
    ) -> Result<Response<Self::StreamIsActiveStream>, Status> {
        let pass = self.gateway.pass_in(request.extensions());
        let quotas = pass.subscription().map_err(refusal_status)?;
        let asked = (self.clone(), Arc::clone(&pass), request.into_inner());
        let answers = unfold((asked, Duration::ZERO), async |(asked, pause)| {
            tokio::time::sleep(pause).await;
            let (api, pass, object) = &asked;
            Some((api.lag_here(pass, object).await.map(activity), (asked, LOOK_EVERY)))
        });
        Ok(Response::new(self.gateway.while_allowed(
            pass,
            quotas,
            answers.take_until(self.gateway.clone().ended()),
        )))
    }

    async fn get_metric_spec(
        &self,
        request: Request<ScaledObjectRef>,
    ) -> Result<Response<GetMetricSpecResponse>, Status> {
        let threshold = request
            .get_ref()
            .scaler_metadata
            .get("lagThreshold")
            .map_or(THRESHOLD_DEFAULT, String::as_str);
        let threshold = threshold
            .parse()
            .map(NonZeroU32::get)
            .map_err(|_| invalid("lagThreshold", "must be a whole number above 0"))?;
        let spec = MetricSpec {
            metric_name: "anabranch-lag".to_owned(),
            target_size: threshold.into(),
            target_size_float: threshold.into(),
        };
        Ok(Response::new(GetMetricSpecResponse { metric_specs: vec![spec] }))
    }

    async fn get_metrics(
        &self,
        request: Request<GetMetricsRequest>,
    ) -> Result<Response<GetMetricsResponse>, Status> {
        let pass = self.gateway.pass_in(request.extensions());
        let GetMetricsRequest { scaled_object_ref, metric_name } = request.into_inner();
        let lag = self.lag_here(&pass, &required("scaledObjectRef", scaled_object_ref)?).await?;
        let value =
            MetricValue { metric_name, metric_value: lag as i64, metric_value_float: lag as f64 };
        Ok(Response::new(GetMetricsResponse { metric_values: vec![value] }))
    }
}

fn activity(lag: u64) -> IsActiveResponse {
    IsActiveResponse { result: lag > 0 }
}

impl Api {
    async fn lag_here(&self, pass: &Pass, object: &ScaledObjectRef) -> Result<u64, Status> {
        let name = required("group", object.scaler_metadata.get("group"))?;
        self.gateway.groups().lag_here(pass, name).await
    }
}
