//! Administration: access, homes, residency, retention, the cluster and its backups.

pub(crate) mod after_restore;
pub(crate) mod graves;
pub(crate) mod hand_over;
