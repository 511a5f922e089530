//! A change that is written, but not in force yet.

/// A deletion, a revocation or a rule is stored, but too few regions have confirmed it. It reaches them by itself.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the change is stored and still on its way, but it is not in force yet everywhere: {reached} of the {wanted} regions that it needs \
     have confirmed it; missing: {}. They get it by themselves once they are connected, and act without it until then", .missing.join(", ")
)]
pub struct Unconfirmed {
    /// Number of regions that must hold it.
    pub wanted: u32,
    /// Number of regions known to hold it.
    pub reached: u32,
    /// Regions that have not confirmed it.
    pub missing: Vec<String>,
}
