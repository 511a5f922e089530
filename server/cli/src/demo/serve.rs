//! Keeps the regions running, so that users can try commands.

use std::path::Path;

use tokio::signal::unix::{SignalKind, signal};

use super::FIRST_PORT;
use super::cluster::Cluster;
use super::login::{ADMIN, PASSWORD};
use super::switch::obey;

/// Waits for SIGTERM or Ctrl-C.
pub async fn interrupted() {
    let mut asked = match signal(SignalKind::terminate()) {
        Ok(asked) => asked,
        Err(error) => {
            tracing::warn!(%error, "SIGTERM cannot stop this process");
            return std::future::pending().await;
        }
    };
    tokio::select! {
        _ = asked.recv() => {}
        pressed = tokio::signal::ctrl_c() => {
            if let Err(error) = pressed {
                tracing::warn!(%error, "Ctrl-C cannot stop this process");
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Prints how to use the regions, and keeps them running until Ctrl-C. Prints to standard error if standard
/// output is for JSON.
pub async fn keep_running(cluster: &mut Cluster, json: bool) -> anyhow::Result<()> {
    let serving = async {
        let text = invitation(cluster)?;
        if json {
            eprintln!("{text}")
        } else {
            println!("{text}")
        }
        obey(cluster).await
    };
    tokio::select! {
        // The signals are caught before anyone reads that Ctrl-C works.
        biased;
        () = interrupted() => Ok(()),
        Err(error) = serving => Err(error),
    }
}

/// Returns the addresses, shell variables with the names that the documentation uses, and commands to try.
fn invitation(cluster: &Cluster) -> anyhow::Result<String> {
    let endpoints = cluster.endpoints();
    let scheme = cluster.scheme();
    let mut text = String::from("Anabranch is running:\n");
    text.extend(cluster.console().map(|at| format!("  {:<12} {scheme}://{at}\n", "the console")));
    text.extend(cluster.http().next().map(|(_, at)| format!("  the HTTP API {scheme}://{at}\n")));
    for region in &endpoints {
        text += &format!("  {:<12} {}\n", region.region.as_str(), region.nodes.join(" "));
    }
    text += "\nPaste these lines into another terminal:\n";
    if let Some(folder) = std::env::current_exe().ok().as_deref().and_then(Path::parent) {
        text += &format!("  export PATH={}:\"$PATH\"\n", quoted(folder));
    }
    for region in &endpoints {
        text += &format!("  export {}={}\n", variable(region.region.as_str()), region.nodes[0]);
    }
    for (region, at) in cluster.http() {
        text += &format!("  export HTTP_{}={scheme}://{at}\n", variable(region.as_str()));
    }
    for (region, broker) in cluster.brokers() {
        text += &format!("  export KAFKA_{}={broker}\n", variable(region.as_str()));
    }
    text += &format!("  export ANABRANCH_ENDPOINT=${}\n", variable(endpoints[0].region.as_str()));
    text += &format!("  export ANABRANCH_CONFIG={}\n", quoted(&cluster.config_file(0)));
    if let Some(tls) = &endpoints[0].login {
        let password = quoted(&cluster.folder().join(PASSWORD));
        text += &format!("  export ANABRANCH_CA={}\n", quoted(&tls.ca));
        text +=
            &format!("  export ANABRANCH_USER={ADMIN} ANABRANCH_PASSWORD=\"$(cat {password})\"\n");
    }
    let port = cluster.own_port().local_addr()?.port();
    if port != FIRST_PORT {
        text += &format!("  export ANABRANCH_DEV_PORT={port}\n");
    }
    text += "\nThen try:\n  anabranch append order-1 Placed --data '{\"item\":\"tea\"}'\n";
    if let [_, .., last] = &*endpoints {
        let last = last.region.as_str();
        text += &format!("  anabranch read --stream order-1 --endpoint ${}\n", variable(last));
        text += &format!("  anabranch dev cut {last}\n  anabranch dev heal\n");
    } else {
        text += "  anabranch read --stream order-1\n  anabranch status\n";
    }
    let first = variable(endpoints[0].region.as_str());
    let login = r#" --cacert "$ANABRANCH_CA" --user "$ANABRANCH_USER:$ANABRANCH_PASSWORD""#;
    let login = if cluster.has_login() { login } else { "" };
    text += &format!("  curl{login} $HTTP_{first}/v1/streams/order-1\n");
    Ok(text + "\nCtrl-C stops it.")
}

/// Returns a path as one word of a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

/// Returns a region's name as a shell variable, for example `US_EAST`.
fn variable(region: &str) -> String {
    let name = region.to_ascii_uppercase().replace('-', "_");
    // Names of shell variables cannot begin with a digit.
    if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_paths_fit_into_a_shell() {
        assert_eq!(["us-east", "1st"].map(variable), ["US_EAST", "_1ST"]);
        assert_eq!(quoted(Path::new("/Ann's files")), r"'/Ann'\''s files'");
    }
}
