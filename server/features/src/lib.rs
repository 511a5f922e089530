//! A crate without code, which lets all cargo commands share one build of the dependencies.
//!
//! Cargo chooses the features of a dependency from the packages that a command names. If they differ, it compiles that
//! dependency again, and then every crate that uses it. This crate depends on enough libraries to turn on every feature
//! that the workspace uses. It is a default member, and a dev-dependency of each crate. Packages are built with
//! `-p anabranch-cli`, and so without the features of the tests. `scripts/one-build.sh` fails if a library is missing here.
