//! Placeholders, which readers get for withheld events.

use serde_json::Value;

use super::Holders;

/// Type of a placeholder, and the key of the metadata that names its holders.
pub const WITHHELD: &str = "$withheld";

/// Returns the payload of the placeholder for an event of the type `kind`.
pub fn placeholder_json(kind: &str, holders: &Holders) -> String {
    let regions: Value = holders.names().collect();
    format!(r#"{{"type":{},"regions":{regions}}}"#, Value::from(kind))
}
