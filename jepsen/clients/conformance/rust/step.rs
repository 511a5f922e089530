//! A step of the protocol, with access to its arguments and options.

use std::time::Duration;

use anabranch_client::Regions;
use serde_json::Value as Json;

/// Step as it was read. Indexing gives an option, or null.
#[derive(Clone)]
pub struct Step(pub Json);

impl std::ops::Index<&str> for Step {
    type Output = Json;

    fn index(&self, option: &str) -> &Json {
        &self.0["options"][option]
    }
}

impl Step {
    pub fn name(&self) -> &str {
        self.0["do"].as_str().unwrap()
    }
    pub fn arg(&self, nth: usize) -> &Json {
        &self.0["args"][nth]
    }
    pub fn text(&self, nth: usize) -> &str {
        self.arg(nth).as_str().unwrap_or_default()
    }
    pub fn texts_from(&self, first: usize) -> impl Iterator<Item = &str> {
        (first..).map_while(|nth| self.arg(nth).as_str())
    }
    pub fn number(&self, nth: usize) -> u64 {
        self.arg(nth).as_u64().unwrap()
    }
    pub fn option(&self, name: &str) -> &str {
        self[name].as_str().unwrap_or_default()
    }
    pub fn count(&self, option: &str) -> u32 {
        self[option].as_u64().unwrap_or(0).try_into().unwrap()
    }
    pub fn regions(&self) -> Regions {
        Regions(self.count("regions").max(1))
    }
    pub fn seconds(&self, option: &str, default: f64) -> Duration {
        Duration::from_secs_f64(self[option].as_f64().unwrap_or(default))
    }
}

/// Returns the items of a list. An absent list is empty.
pub fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

pub fn texts(list: &Json) -> Vec<&str> {
    items(list).filter_map(Json::as_str).collect()
}
