//! Administration: access, homes, residency, retention, the cluster and its backups.

pub(crate) mod access;
pub(crate) mod after_restore;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod declare;
pub(crate) mod graves;
pub(crate) mod hand_over;
pub(crate) mod homes;
pub(crate) mod residency;
pub(crate) mod retention;
pub(crate) mod rules;
pub(crate) mod status;
pub(crate) mod subjects;

use crate::Gateway;

/// Settings of the installation, and the state of its nodes.
#[derive(Clone)]
pub struct Admin {
    pub(crate) gateway: Gateway,
}
