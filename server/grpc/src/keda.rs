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
use anabranch_shard::Shard;
use anabranch_views::read::groups::Lag;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use tonic::{Request, Response, Status};

use super::Api;
use super::groups::{LAG_STEPS, named};
use super::refusal::of_read;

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
        self.lag_here(&self.pass(request.extensions()), request.get_ref())
            .await
            .map(activity)
            .map(Response::new)
    }

    async fn stream_is_active(
        &self,
        request: Request<ScaledObjectRef>,
    ) -> Result<Response<Self::StreamIsActiveStream>, Status> {
        let pass = self.pass(request.extensions());
        let quotas = pass.subscription().map_err(refusal_status)?;
        let asked = (self.clone(), Arc::clone(&pass), request.into_inner());
        let answers = unfold((asked, Duration::ZERO), async |(asked, pause)| {
            tokio::time::sleep(pause).await;
            let (api, pass, object) = &asked;
            Some((api.lag_here(pass, object).await.map(activity), (asked, LOOK_EVERY)))
        });
        Ok(Response::new(self.while_allowed(pass, quotas, answers.take_until(self.clone().over()))))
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
            .map_err(|_| invalid("lagThreshold", "must be a whole number above 0", 0, 0))?;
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
        let pass = self.pass(request.extensions());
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
    /// Returns the number of events that wait for members in this region.
    async fn lag_here(&self, pass: &Pass, object: &ScaledObjectRef) -> Result<u64, Status> {
        let name = required("group", object.scaler_metadata.get("group"))?;
        let mut lag = 0;
        for shard in self.gateway.shards().iter() {
            lag += self.lag_in(shard, pass, name).await?;
        }
        Ok(lag)
    }

    async fn lag_in(&self, shard: &Shard, pass: &Pass, name: &str) -> Result<u64, Status> {
        self.enter_to_look(shard, pass, name, Bytes::new()).await?;
        let state = Arc::clone(shard.state());
        let (group, members) = state.region(|region| {
            named(region, name).map(|group| (group.clone(), region.membership().clone()))
        })?;
        if group.settings().is_paused {
            return Ok(0);
        }
        let here = self.gateway.dispatcher_of(&group);
        let lag = pass.account.long_work(move |_| {
            Lag::of_writers(&*state, &group, LAG_STEPS, |writer| {
                *group.decider(writer, &members) == here
            })
        });
        let lag = lag.await.map_err(|error| of_read(error.into()))?;
        // No member in this region can handle a withheld event.
        Ok(lag.events - lag.withheld)
    }
}
