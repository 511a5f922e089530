//! The service `anabranch.v1.Events`.

use anabranch_proto::v1;
use anabranch_proto::v1::events_server::Events;
use futures_util::{StreamExt, TryStreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::Api;
use super::append::traceparent;
use super::append_many::Answers;
use super::read::{Frames, events_in};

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
        let pass = self.pass(request.extensions());
        Ok(Response::new(self.handle_append_many(pass, request.into_inner())))
    }

    async fn read(
        &self,
        request: Request<v1::ReadRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let pass = self.pass(request.extensions());
        let trace = traceparent(request.metadata());
        let frames = self.handle_read(pass, trace, request.into_inner(), None).await?;
        let gateway = self.gateway.clone();
        let counted = frames.inspect_ok(move |frame| gateway.count_read(events_in(frame)));
        Ok(Response::new(counted.boxed()))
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
}
