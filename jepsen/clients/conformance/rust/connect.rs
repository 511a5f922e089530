//! Builds the client of a `connect` or `dev` step.

use std::fs;

use anabranch_client::testing::DevStore;
use anabranch_client::{Builder, Client, Login};
use anyhow::Result;
use tokio::net::TcpStream;

use crate::step::{Step, items, texts};

pub fn connect(step: &Step) -> Result<Client> {
    let mut builder = timed(step).region(step.text(0), texts(step.arg(1)));
    for other in items(&step["fallback_regions"]) {
        builder =
            builder.fallback_region(other["region"].as_str().unwrap(), texts(&other["endpoints"]));
    }
    let pem = |name: &str| step["tls"][name].as_str().map(fs::read).transpose();
    if let Some(ca) = pem("ca")? {
        builder = builder.ca_pem(ca);
    }
    if let Some((certificate, key)) = pem("cert")?.zip(pem("key")?) {
        builder = builder.identity_pem(certificate, key);
    }
    if let Some(user) = step["user"].as_str() {
        builder = builder.login(Login::password(user, step.option("password")));
    }
    if let Some(file) = step["token_file"].as_str().map(str::to_owned) {
        builder = builder.login(Login::token(move || fs::read_to_string(&file).unwrap()));
    }
    if step["routes"].is_object() {
        // The client learns the leader's own address, and would go around the proxy.
        let routes = step["routes"].clone();
        builder = builder.connector(move |to| {
            let to = to.authority().unwrap().as_str();
            TcpStream::connect(routes[to].as_str().unwrap_or(to).to_owned())
        });
    }
    Ok(builder.build()?)
}

pub async fn dev(step: &Step) -> Result<(DevStore, Client)> {
    let store = match step["binary"].as_str() {
        Some(binary) => DevStore::start_with(binary.as_ref(), 1).await?,
        None => DevStore::start(step.count("regions") as usize).await?,
    };
    let nodes = store.endpoints();
    let builder = timed(step).region("eu", &nodes["eu"]).fallback_region("us", &nodes["us"]);
    Ok((store, builder.build()?))
}

fn timed(step: &Step) -> Builder {
    Client::builder()
        .timeout(step.seconds("timeout", 60.0))
        .attempt_timeout(step.seconds("attempt_timeout", 30.0))
        .region_patience(step.seconds("region_patience", 3.0))
}
