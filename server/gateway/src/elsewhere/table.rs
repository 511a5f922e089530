//! The calls that a region answers for another one.

use anabranch_proto::Message;
use bytes::Bytes;
use tonic::Status;

use super::{FINGERPRINT, LIST_STREAMS, PREPARE, QUERY, STATUS};
use crate::admin::subjects::ERASURE;
use crate::appends::transactions::DECIDE;
use crate::groups::consume::CLAIM;
use crate::refusal::unreadable;
use crate::{Call, Gateway};

macro_rules! passed_on {
    ($($path:expr => $group:ident.$method:ident,)*) => {
        /// Calls that are passed on: they have one answer, and only read. `Claim` does no more than `Fetch` anywhere.
        pub(crate) const METHODS: &[&str] = &[$($path),*];

        impl Gateway {
            /// Answers one of these calls, or a decision about a transaction.
            #[anabranch_base::boxed]
            pub(super) async fn answer_here(&self, path: &str, call: Call, message: Bytes) -> Result<Bytes, Status> {
                $(if path == $path {
                    return self.$group().$method(call, read(message)?).await.map(written);
                })*
                assert_eq!(path, DECIDE, "the path was checked");
                self.appends().decide(call, read(message)?).await.map(written)
            }
        }
    };
}

passed_on! {
    CLAIM => groups.claim,
    "/anabranch.v1.Groups/List" => groups.list,
    "/anabranch.v1.Groups/Describe" => groups.describe,
    LIST_STREAMS => reads.list_streams,
    "/anabranch.v1.Aggregates/Definitions" => aggregates.definitions,
    PREPARE => aggregates.prepare,
    "/anabranch.v1.Aggregates/Get" => aggregates.get,
    QUERY => aggregates.query,
    "/anabranch.v1.Conflicts/List" => conflicts.list,
    "/anabranch.v1.Conflicts/Policies" => conflicts.policies,
    ERASURE => admin.erasure,
    STATUS => admin.status,
    FINGERPRINT => admin.fingerprint,
    "/anabranch.v1.Classes/List" => admin.list_homes,
    "/anabranch.v1.Classes/Get" => admin.home,
    "/anabranch.v1.Residency/List" => admin.list_residency,
}

fn read<T: Message + Default>(message: Bytes) -> Result<T, Status> {
    T::decode(message).map_err(|error| unreadable(&error.to_string()))
}

fn written(answer: impl Message) -> Bytes {
    answer.encode_to_vec().into()
}
