//! Generates the gRPC services over the api crate's message types.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=../api/proto");
    let files = [
        "etcdserverpb/kv.proto",
        "etcdserverpb/watch.proto",
        "etcdserverpb/lease.proto",
        "etcdserverpb/cluster.proto",
        "etcdserverpb/maintenance.proto",
        "etcdserverpb/auth.proto",
        "v3electionpb/election.proto",
        "v3lockpb/lock.proto",
    ];
    let descriptors = protox::compile(files, ["../api/proto"])?;
    tonic_prost_build::configure()
        .build_transport(false)
        .build_client(false)
        .build_server(true)
        .codec_path("crate::grpc::codec::SmallBuffers")
        // Answers of a watch hold events that are encoded already.
        .extern_path(".etcdserverpb.WatchResponse", "::proa_etcd_member::watch::answer::Answer")
        .extern_path(".etcdserverpb", "::proa_etcd_api::etcdserverpb")
        .extern_path(".mvccpb", "::proa_etcd_api::mvccpb")
        .extern_path(".v3electionpb", "::proa_etcd_api::v3electionpb")
        .extern_path(".v3lockpb", "::proa_etcd_api::v3lockpb")
        .extern_path(".authpb", "::proa_etcd_api::authpb")
        .compile_fds(descriptors)?;
    // No part of the store's API: its messages are nobody else's.
    println!("cargo:rerun-if-changed=proto");
    tonic_prost_build::configure()
        .build_transport(false)
        .build_client(false)
        .build_server(true)
        .compile_fds(protox::compile(["health.proto"], ["proto"])?)?;
    Ok(())
}
