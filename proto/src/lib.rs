//! The network API: code generated from `anabranch/v1/*.proto`, and conversions from and to core's
//! types.
#![deny(missing_docs)]

pub mod carried;
pub mod conflicts;
pub mod convert;
pub mod lane;

/// Public API, `anabranch.v1`.
#[allow(missing_docs, clippy::doc_markdown, clippy::large_enum_variant)]
pub mod v1 {
    tonic::include_proto!("anabranch.v1");
    /// Compiled descriptors, for server reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/anabranch.v1.bin"));
}

/// Service that KEDA asks for the lag of a consumer group.
#[allow(missing_docs)]
pub mod keda {
    tonic::include_proto!("externalscaler");
}

/// Protocol of KurrentDB's clients.
pub use event_store::client as kurrentdb;
/// Its service for appends to several streams.
pub use second::protocol::v2::streams as kurrentdb_v2;

// These modules are as deep as their packages, because the generated code of one refers to the other.
#[allow(missing_docs, clippy::doc_markdown, clippy::large_enum_variant)]
mod event_store {
    pub mod client {
        tonic::include_proto!("event_store.client");
        /// Compiled descriptors of all of KurrentDB's services, for the fuzzer.
        pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/kurrentdb.bin"));
        pub use gossip::*;
        pub use persistent_subscriptions::*;
        pub use projections::*;
        pub use server_features::*;
        pub use streams::*;

        mod gossip {
            tonic::include_proto!("event_store.client.gossip");
        }
        mod persistent_subscriptions {
            tonic::include_proto!("event_store.client.persistent_subscriptions");
        }
        mod projections {
            tonic::include_proto!("event_store.client.projections");
        }
        mod server_features {
            tonic::include_proto!("event_store.client.server_features");
        }
        mod streams {
            tonic::include_proto!("event_store.client.streams");
        }
    }
}
#[allow(missing_docs)]
mod second {
    pub mod protocol {
        pub mod v2 {
            pub mod streams {
                tonic::include_proto!("kurrentdb.protocol.v2.streams");
            }
        }
    }
}

/// Messages between the nodes of one region, and between regions.
pub mod internal {
    pub use v1::*;

    // This module is as deep as its package, because the generated code refers to `anabranch.v1`
    // from there.
    #[allow(missing_docs, clippy::doc_markdown, clippy::large_enum_variant)]
    mod v1 {
        tonic::include_proto!("anabranch.internal.v1");
    }
}

/// Encoding and decoding of the messages.
pub use prost::Message;
/// Messages that protobuf itself defines.
pub use prost_types as well_known;
