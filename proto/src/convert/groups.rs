//! Refusals and settings of consumer groups.

use anabranch_core::groups::{GroupRefused, Settings, UNLIMITED, Why};

use super::{ConvertError, Problem};
use crate::v1;
use crate::v1::refusal::group::Why as WireWhy;

impl v1::SavepointRequest {
    /// Key of the call's metadata that names the group whose place is saved.
    pub const GROUP: &str = "anabranch-group";

    /// Returns the call that saves the cursor as the place of a group.
    pub fn of_group(self, group: &str) -> tonic::Request<Self> {
        let mut request = tonic::Request::new(self);
        // A name that does not fit is sent as an empty one, which the node refuses.
        let name = group.parse().unwrap_or(tonic::metadata::AsciiMetadataValue::from_static(""));
        request.metadata_mut().insert(Self::GROUP, name);
        request
    }
}

impl From<GroupRefused> for v1::refusal::Group {
    fn from(GroupRefused { group, why, event }: GroupRefused) -> Self {
        let why = match why {
            Why::Unknown => WireWhy::Unknown,
            Why::Exists => WireWhy::Exists,
            Why::Outdated => WireWhy::Outdated,
            Why::Settled => WireWhy::Settled,
            Why::NotOwner => WireWhy::NotOwner,
            Why::NotParked => WireWhy::NotParked,
            Why::Full => WireWhy::Full,
        };
        Self { group, why: why.into(), event: event.as_ref().map(Into::into) }
    }
}

impl TryFrom<v1::refusal::Group> for GroupRefused {
    type Error = ConvertError;

    fn try_from(wire: v1::refusal::Group) -> Result<Self, ConvertError> {
        let why = match wire.why() {
            WireWhy::Unspecified => return Err(Problem::UnknownValue { value: wire.why }.of("why")),
            WireWhy::Unknown => Why::Unknown,
            WireWhy::Exists => Why::Exists,
            WireWhy::Outdated => Why::Outdated,
            WireWhy::Settled => Why::Settled,
            WireWhy::NotOwner => Why::NotOwner,
            WireWhy::NotParked => Why::NotParked,
            WireWhy::Full => Why::Full,
        };
        Ok(Self { group: wire.group, why, event: wire.event.map(TryInto::try_into).transpose()? })
    }
}

impl From<Settings> for v1::GroupSettings {
    fn from(
        Settings { category, types, stream_prefixes, is_regional, timeout, attempts, .. }: Settings,
    ) -> Self {
        Self {
            category,
            filter: Some(v1::Filter { types, stream_prefixes, ..Default::default() }),
            regional: is_regional,
            timeout_ms: timeout.as_millis().try_into().unwrap_or(u32::MAX),
            attempts: if attempts == UNLIMITED { 0 } else { attempts },
        }
    }
}
