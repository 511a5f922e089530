//! Output for Kubernetes: a folder for each region, with the values of the chart and the secrets that they name.

use std::path::Path;

use anabranch_core::RegionName;
use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};

use super::plan::{Region, key_files};
use super::secrets::Secrets;
use super::{Files, quoted, write_files};

/// Refuses what the chart cannot express, and adds the names of its services to the certificates.
pub fn prepare(regions: &mut [Region], namespace: &str) -> Result<()> {
    // Both kinds of names are DNS labels.
    ensure!(RegionName::new(namespace).is_ok(), "{namespace:?} is not the name of a namespace");
    for Region { name, nodes, names, settings, .. } in regions {
        ensure!(!settings.contains_key("data-dir"), "the chart sets data-dir");
        ensure!(!settings.to_string().contains("{host}"), "pods share a file: remove {{host}}");
        let is_dense = nodes.windows(2).all(|pair| pair[0].id + 1 == pair[1].id);
        ensure!(is_dense, "region {name}: pods have consecutive ids, so hosts cannot have a gap");
        names.extend([name.to_string(), format!("{name}.{namespace}")]);
        for domain in [format!("{namespace}.svc"), format!("{namespace}.svc.cluster.local")] {
            names.extend([format!("{name}.{domain}"), format!("*.{name}-nodes.{domain}")]);
        }
    }
    Ok(())
}

/// Returns the name of the first region's folder.
pub fn write(out: &Path, regions: &[Region], secrets: &Secrets, namespace: &str) -> Result<String> {
    for region in regions {
        let name = region.name.as_str();
        let mut keys = secrets.files(region)?;
        let values = values(region, &keys.remove("withdrawn.pem").unwrap_or_default());
        let items = [
            secret(&format!("{name}-keys"), keys),
            secret(&format!("{name}-environment"), region.environment.clone()),
        ];
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        let fill = |text: &str| {
            text.replace("@REGION@", name)
                .replace("@NODE@", &region.nodes[0].id.to_string())
                .replace("@NAMESPACE@", namespace)
                .replace("@CONTEXT@", &quoted(region.context.as_deref().unwrap_or(name)))
        };
        let files = Files::from([
            ("values.json", format!("{values:#}\n")),
            ("secrets.json", format!("{list:#}\n")),
            ("install", fill(include_str!("helm/region.sh"))),
            ("run", fill(include_str!("helm/run.sh"))),
        ]);
        write_files(&out.join(name), &files)?;
    }
    let names: Vec<_> = regions.iter().map(|region| region.name.as_str()).collect();
    let install = include_str!("helm/install.sh").replace("@REGIONS@", &names.join(" "));
    write_files(out, &[("install", install)].into())?;
    Ok(names[0].to_owned())
}

fn values(region: &Region, withdrawn: &str) -> Value {
    let Region { name, nodes, .. } = region;
    let config = region.config();
    let mut settings = region.settings.clone();
    settings.extend(key_files(&region.settings, "/certs/"));
    // The chart has values of its own for these keys.
    settings.retain(|key, _| !["cluster", "join", "learner"].contains(&key));
    if let Some(access) = settings.get_mut("access").and_then(toml::Value::as_table_mut) {
        access.remove("enabled");
    }
    json!({
        "cluster": config.cluster,
        "region": name.as_str(),
        "regions": config.regions,
        "nodes": nodes.len(),
        "firstNode": nodes[0].id,
        "join": config.join,
        "guest": config.guest,
        "access": config.access.enabled,
        // Helm replaces texts and lists whole, so `config` and `envFrom` are left to the operator.
        "plan": {
            "config": settings.to_string(),
            "envFrom": [{"secretRef": {"name": format!("{name}-environment")}}],
        },
        "tls": {"secret": format!("{name}-keys"), "withdrawn": withdrawn},
        "gossip": {"hosts": nodes.iter().map(|node| &node.host).collect::<Vec<_>>()},
    })
}

fn secret<K: Into<String>>(name: &str, texts: impl IntoIterator<Item = (K, String)>) -> Value {
    let encode = |(key, text): (K, String)| (key.into(), BASE64_STANDARD.encode(text).into());
    let data: Map<String, Value> = texts.into_iter().map(encode).collect();
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data})
}
