//! Keeps resident data out of the calls and answers that pass between regions.

use anabranch_core::RegionName;
use anabranch_core::refusal::Withheld;
use anabranch_core::residency::Rules;
use anabranch_proto::convert::invalid;
use anabranch_proto::internal::Call;
use anabranch_proto::{Message, v1};
use anabranch_views::aggregates::{Residence, Shown};
use tonic::Status;

use super::{PREPARE, QUERY};
use crate::Gateway;
use crate::refusal::withheld;
use crate::route::VIA;

/// The other regions that an answer goes through. The caller is in the first one.
#[derive(Clone, Default)]
pub struct Via(Vec<RegionName>);

impl Via {
    pub(super) fn read(call: &Call) -> Result<Self, Status> {
        let names = call.via.split(',').filter(|name| !name.is_empty());
        let regions: Result<_, _> = names.map(RegionName::new).collect();
        regions.map(Self).map_err(|error| invalid(VIA, &error.to_string()))
    }

    /// Returns true if a past or present rule over a category excludes one of these regions.
    pub(crate) fn is_excluded(&self, rules: &Rules, category: &str) -> bool {
        self.0.iter().any(|region| rules.ever_excluded(category, region))
    }

    /// Refuses an aggregate that lacks a payload, or that may not take this way.
    pub(crate) fn check(&self, shown: &Shown) -> Result<(), Status> {
        self.check_residence(&shown.stream, &shown.residence)
    }

    /// Does the same for anything that is computed from the aggregate of a stream.
    pub(crate) fn check_residence(
        &self,
        stream: &str,
        residence: &Residence,
    ) -> Result<(), Status> {
        residence.check(stream, &self.0).map_err(withheld)
    }
}

/// Returns true if a call has values of a category with a rule. It must then go directly `to` its region.
///
/// # Errors
/// The rule excludes that region.
pub(super) fn is_resident(
    gateway: &Gateway,
    call: &Call,
    to: &RegionName,
) -> Result<bool, Withheld> {
    let message = call.message.clone();
    let name = match call.method.as_str() {
        _ if to == gateway.identity().region() => None,
        PREPARE => v1::PrepareRequest::decode(message).ok().map(|asked| asked.stream),
        QUERY => v1::QueryRequest::decode(message)
            .ok()
            .filter(|asked| !asked.conditions.is_empty())
            .map(|asked| asked.category),
        _ => None,
    };
    let Some(name) = name else { return Ok(false) };
    gateway.region(|region| {
        region.residency().check(&name, to)?;
        Ok(region.residency().holders(&name).is_some())
    })
}
