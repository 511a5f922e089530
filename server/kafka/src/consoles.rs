//! Calls that consoles make at their start, about things that a node does not have in Kafka's form.

use anabranch_core::kafka::Code;
use anabranch_gateway::topics::{Fault, Session};

use super::wire::{In, Out, Read};

/// Answers `DescribeAcls` as a broker without an authorizer does. An empty list would say that nobody may do anything.
pub(super) async fn describe_acls(_: &mut Session, _: In, out: &mut Out) -> Read<bool> {
    let why = "Anabranch has roles in place of ACLs; see docs/secure/access-control.md";
    out.throttle(0).fault(0, Some(&Fault::new(Code::SecurityDisabled, why))).length(0);
    Ok(true)
}

/// Answers `DescribeLogDirs` with one folder and no sizes. All partitions share one log, so none has a size of its own.
pub(super) async fn describe_log_dirs(_: &mut Session, _: In, out: &mut Out) -> Read<bool> {
    out.throttle(0).since(3, |out| out.code(None));
    out.structs(["anabranch"], |out, name| {
        out.code(None).text(name).length(0).since(4, |out| out.i64(-1).i64(-1))
    });
    Ok(true)
}
