//! Tests what happens when a node meets a node that has another version of the gRPC service.

use proto::peer::Batch;
use tonic::service::Routes;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig};
use tonic_prost::ProstCodec;
use transport::peer::PeerConnectionError;

use crate::nodes::{CLUSTER, Options, eventually, new_ca, start};

#[tokio::test]
async fn node_with_another_service_version_is_refused_in_both_directions() {
    let ca = new_ca();
    let node = start(&ca, 1, Options::default()).await;
    let issued = ca.issue_peer_certificate(CLUSTER, 2).expect("the name is usable");
    let identity = Identity::from_pem(&issued.certificate_pem, &issued.key_pem);

    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    node.transport.add_peer(2, incoming.local_addr().expect("it is bound").to_string());
    let tls = ServerTlsConfig::new().identity(identity.clone());
    let mut server = Server::builder().tls_config(tls).expect("a valid identity");
    tokio::spawn(server.add_routes(Routes::default()).serve_with_incoming(incoming));
    eventually("every lane reports the version", async || {
        let status = node.transport.status(2).expect("a known peer");
        status.failures.iter().all(|it| *it == Some(PeerConnectionError::IncompatibleVersion))
    })
    .await;

    let tls = ClientTlsConfig::new()
        .identity(identity)
        .ca_certificate(Certificate::from_pem(ca.certificate_pem()))
        .domain_name(format!("node-1.{CLUSTER}.synod"));
    let endpoint = Endpoint::from_shared(format!("https://{}", node.transport.local_addr()));
    let endpoint = endpoint.and_then(|it| it.tls_config(tls)).expect("a valid endpoint");
    let mut client = tonic::client::Grpc::new(endpoint.connect().await.expect("TLS succeeds"));
    client.ready().await.expect("the connection is up");
    let request = tonic::Request::new(futures::stream::iter([Batch::default()]));
    let path = "/synod.peer.v1.Peer/Raft".parse().expect("a valid path");
    let refused = client.streaming(request, path, ProstCodec::<Batch, Batch>::default()).await;
    assert_eq!(refused.expect_err("the lane does not open").code(), tonic::Code::Unimplemented);
    assert!(!node.transport.is_alive(2));
}
