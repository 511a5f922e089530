//! Compiles the examples of the last release with today's client (docs/contribute/compatibility-checks.md).
#![allow(dead_code, clippy::all)]

include!("../../server/recorded/releases/0.5.0/examples.rs");
