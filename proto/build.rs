//! Generates the Rust side of the wire contract, with a protobuf compiler written in Rust.
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "anabranch/v1/types.proto",
        "anabranch/v1/events.proto",
        "anabranch/v1/cluster.proto",
        "anabranch/v1/access.proto",
        "anabranch/v1/aggregates.proto",
        "anabranch/v1/conflicts.proto",
        "anabranch/v1/classes.proto",
        "anabranch/v1/groups.proto",
        "anabranch/v1/residency.proto",
        "anabranch/v1/retention.proto",
        "anabranch/v1/timers.proto",
        "anabranch/v1/transactions.proto",
        "anabranch/v1/workers.proto",
        "anabranch/internal/v1/raft.proto",
        "anabranch/internal/v1/carried.proto",
        "anabranch/internal/v1/backup.proto",
        "keda/externalscaler.proto",
        "kurrentdb/messages.proto",
        "kurrentdb/features.proto",
        "kurrentdb/gossip.proto",
        "kurrentdb/projections.proto",
        "kurrentdb/records.proto",
        "kurrentdb/streams.proto",
        "kurrentdb/subscriptions.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["."])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    let public: Vec<_> =
        descriptors.file.iter().filter(|f| f.package() == "anabranch.v1").cloned().collect();
    let public = prost_types::FileDescriptorSet { file: public };
    std::fs::write(out.join("anabranch.v1.bin"), prost::Message::encode_to_vec(&public))?;
    let is_foreign = |name: &str| name.starts_with("kurrentdb/") || name.starts_with("google/");
    let file = descriptors.file.iter().filter(|f| is_foreign(f.name())).cloned().collect();
    let foreign = prost_types::FileDescriptorSet { file };
    std::fs::write(out.join("kurrentdb.bin"), prost::Message::encode_to_vec(&foreign))?;
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .boxed(".anabranch.v1.Delivery.event")
        .boxed(".anabranch.v1.Expectation.expected.condition")
        .compile_fds(descriptors)?;
    Ok(())
}
