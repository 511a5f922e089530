//! Mutual TLS between nodes.

use std::error::Error;

use anabranch_core::Format;
use anabranch_gossip::{LiveTls, TlsIdentity};
use anabranch_proto::internal::{Frame, raft_client::RaftClient};
use bytes::Bytes;
use rcgen::{
    BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256,
    PKCS_ED25519, SignatureAlgorithm,
};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Status};

use crate::cluster::{Cluster, TestNode};

const NAME: &str = "eu.region.anabranch";

/// An authority that signs certificates of nodes.
struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    /// Returns a certificate of this authority, for a node of `eu` that trusts `trusted`.
    fn issue(&self, trusted: &Self) -> LiveTls {
        trusted.trusted_by(self.issue_as(NAME, &PKCS_ECDSA_P256_SHA256))
    }

    fn trusted_by(&self, [certificate, key]: [String; 2]) -> LiveTls {
        TlsIdentity::from_pem(&self.pem, &certificate, &key).unwrap().into()
    }

    /// Returns a certificate and its key.
    fn issue_as(&self, name: &str, algorithm: &'static SignatureAlgorithm) -> [String; 2] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        [params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem()]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_certificates_of_one_authority_form_a_group_whatever_their_keys() {
    let authority = Authority::new();
    let mut cluster = Cluster::stopped(3).await;
    for node in cluster.nodes.values_mut() {
        node.tls = Some(authority.issue(&authority));
    }
    // The kind of key that `certs init` created in earlier releases.
    cluster.node(2).tls = Some(authority.trusted_by(authority.issue_as(NAME, &PKCS_ED25519)));
    cluster.begin().await;
    cluster.write("over tls").await.unwrap();
    cluster.converge().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_certificate_of_another_authority_receives_nothing() {
    let ours = Authority::new();
    let theirs = Authority::new();
    let mut cluster = Cluster::stopped(1).await;
    cluster.node(1).tls = Some(ours.issue(&ours));
    cluster.begin().await;
    let mut stranger = TestNode::new(2);
    stranger.tls = Some(theirs.issue(&ours));
    stranger.start().await;
    cluster.keeps_out(stranger).await;
}

/// Asks the node for its vote, in the name of a node of its region, for a term that it would accept.
async fn ask_for_a_vote(cluster: &Cluster, tls: ClientTlsConfig) -> Result<(), Status> {
    let address = format!("https://{}", cluster.nodes[&1].address);
    let endpoint = Endpoint::from_shared(address).unwrap().tls_config(tls).unwrap();
    let channel: Channel = endpoint.connect_lazy();
    let body = Bytes::from_static(&[0xff, 0x7f, 9, 0, 0, 0]);
    let frame = Frame {
        region: "eu".to_owned(),
        from: 9,
        to: 1,
        body,
        reads: Format::NEWEST.0.into(),
        ..Frame::default()
    };
    RaftClient::new(channel).vote(frame).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_callers_with_a_certificate_of_the_region_are_accepted() {
    let authority = Authority::new();
    let mut cluster = Cluster::stopped(1).await;
    cluster.node(1).tls = Some(authority.issue(&authority));
    cluster.begin().await;
    let ca = Certificate::from_pem(&authority.pem);
    let bare = ClientTlsConfig::new().ca_certificate(ca).domain_name(NAME);
    let named = |name| {
        let [certificate, key] = authority.issue_as(name, &PKCS_ECDSA_P256_SHA256);
        bare.clone().identity(Identity::from_pem(certificate, key))
    };
    let unheard = ask_for_a_vote(&cluster, bare.clone()).await.unwrap_err();
    assert!(unheard.source().is_some(), "the connection ends without an answer: {unheard:?}");
    for (name, says) in [
        (
            "us.region.anabranch",
            "the certificate belongs to region us, but this node belongs to region eu",
        ),
        ("client.example", "must name one region, but names 0"),
    ] {
        let refused = ask_for_a_vote(&cluster, named(name)).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
        assert!(refused.message().contains(says), "{refused:?}");
    }
    ask_for_a_vote(&cluster, named(NAME)).await.unwrap();
}
