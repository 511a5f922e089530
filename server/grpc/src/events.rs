//! The service `anabranch.v1.Events`.

use anabranch_proto::convert::{read_order, required};
use anabranch_proto::v1;
use anabranch_proto::v1::events_server::Events;
use futures_util::StreamExt;
use tonic::{Request, Response, Status, Streaming};

use super::Api;
use super::append::traceparent;
use super::append_many::Answers;
use super::encoded::respond;
use super::read::{Frames, events_in};
use super::runs;

#[tonic::async_trait]
impl Events for Api {
    type ReadStream = Frames;

    async fn append(
        &self,
        request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        self.handle_append(request).await
    }

    type AppendManyStream = Answers;

    async fn append_many(
        &self,
        request: Request<Streaming<v1::AppendManyRequest>>,
    ) -> Result<Response<Self::AppendManyStream>, Status> {
        Ok(Response::new(self.handle_many(request)))
    }

    async fn read(
        &self,
        request: Request<v1::ReadRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let pass = self.pass(request.extensions());
        let trace = traceparent(request.metadata());
        let request = request.into_inner();
        let order = (!request.runs).then(|| read_order("order", request.order));
        let frames = self.handle_read(pass, trace, request, None).await?;
        let order = order.transpose()?;
        let gateway = self.gateway.clone();
        Ok(respond(frames.map(move |frame| {
            let frame = frame?;
            gateway.count_read(events_in(&frame));
            runs::encode(&frame, order)
        })))
    }

    async fn list_streams(
        &self,
        request: Request<v1::ListStreamsRequest>,
    ) -> Result<Response<v1::ListStreamsResponse>, Status> {
        let pass = self.pass(request.extensions());
        self.handle_list_streams(pass, request.into_inner()).await.map(Response::new)
    }

    async fn give_up(
        &self,
        request: Request<v1::GiveUpRequest>,
    ) -> Result<Response<v1::GiveUpResponse>, Status> {
        self.handle_give_up(request.into_inner()).await.map(Response::new)
    }

    async fn includes(
        &self,
        request: Request<v1::IncludesRequest>,
    ) -> Result<Response<v1::IncludesResponse>, Status> {
        let pass = self.pass(request.extensions());
        let read = required("read", request.into_inner().read)?;
        let includes_session = self.handle_includes(pass, read).await?;
        Ok(Response::new(v1::IncludesResponse { includes_session }))
    }
}
