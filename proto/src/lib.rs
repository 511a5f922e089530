//! The network API: code generated from `anabranch/v1/*.proto`, and conversions from and to core's
//! types.
#![deny(missing_docs)]

pub mod carried;
pub mod conflicts;
pub mod convert;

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
