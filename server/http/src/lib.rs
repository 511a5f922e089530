//! The HTTP/JSON API: `openapi.yaml` is its contract, and docs/develop/http-api.md its manual.
//!
//! Each request becomes a call of the gateway. So this crate decides nothing about
//! permissions, quotas, shards or homes. It only translates.

mod aggregates;
mod append;
mod body;
mod call;
mod condition;
mod door;
mod failure;
mod follow;
mod give_up;
mod groups;
mod query;
mod read;
mod residency;
mod serve;
mod show;
mod sites;
mod timers;

use std::sync::Arc;

use anabranch_gateway::Gateway;
use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::Response;
use axum::routing::{get, post, put};
use failure::Failure;
pub use serve::serve;
pub use sites::{is_own_name, is_same_site};

const CONTRACT_PATH: &str = "/v1/openapi.yaml";
const CONTRACT: &str = include_str!("../openapi.yaml");

/// Parts of the node that all requests share.
struct Node {
    gateway: Gateway,
    /// Origins whose pages may use the API.
    origins: Vec<String>,
}

type Answer = Result<Response, Failure>;

/// Returns the calls that the console's pages make. They only read. The console guards them against other sites.
pub fn for_console(gateway: Gateway) -> Router {
    let node = Arc::new(Node { gateway, origins: Vec::new() });
    Router::new()
        .route("/v1/categories/{category}/aggregates", get(aggregates::list))
        .route("/v1/timers", get(timers::list))
        .route("/v1/residency", get(residency::list))
        .route_layer(from_fn_with_state(node, door::users_only))
        .layer(map_response(async |response: Response| (sites::ALWAYS, response)))
}

fn router(node: Arc<Node>) -> Router {
    let routes = Router::new()
        .route("/v1/events", get(read::page))
        .route("/v1/events/follow", get(follow::events))
        .route("/v1/streams", get(read::names))
        .route("/v1/streams/{stream}", get(read::page).post(append::append))
        .route("/v1/streams/{stream}/follow", get(follow::events))
        .route("/v1/categories/{category}", get(read::page))
        .route("/v1/categories/{category}/follow", get(follow::events))
        .route("/v1/categories/{category}/aggregates", get(aggregates::list))
        .route("/v1/categories/{category}/aggregates/changes", get(aggregates::changes))
        .route("/v1/definitions", post(aggregates::define))
        .route("/v1/aggregates/{stream}", get(aggregates::get).post(aggregates::change))
        .route("/v1/aggregates/{stream}/follow", get(aggregates::follow))
        .route(
            "/v1/groups/{group}",
            put(groups::create).get(groups::describe).delete(groups::delete),
        )
        .route("/v1/groups/{group}/fetch", post(groups::fetch))
        .route("/v1/groups/{group}/ack", post(groups::acknowledge))
        .route("/v1/timers", get(timers::list))
        .route("/v1/give-up", post(give_up::give_up))
        .route("/v1/residency", get(residency::list))
        .route("/v1/residency/{category}", put(residency::set).delete(residency::remove))
        .route_layer(from_fn_with_state(Arc::clone(&node), door::users_only))
        .route(CONTRACT_PATH, get(async || ([(CONTENT_TYPE, "application/yaml")], CONTRACT)));
    routes
        .method_not_allowed_fallback(async || {
            let message =
                "this path does not take this method; the header Allow lists those that it takes";
            Failure::new(StatusCode::METHOD_NOT_ALLOWED, "wrong_method", message)
        })
        .fallback(async || {
            let message = format!(
                "there is no such path; see {CONTRACT_PATH}, and write a slash within a name as %2F"
            );
            Failure::new(StatusCode::NOT_FOUND, "not_found", message)
        })
        .layer(from_fn_with_state(node, sites::known_sites_only))
}
