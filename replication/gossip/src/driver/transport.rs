//! Settings of QUIC: the socket, keys, congestion control, windows.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{
    AckFrequencyConfig, ClientConfig, EndpointConfig, IdleTimeout, ServerConfig, TimeSource,
    TransportConfig, VarInt,
};
use quinn_proto::{ConnectionId, ConnectionIdGenerator, InvalidCid};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use socket2::SockRef;

use super::StartError;
use super::congestion::{FlooredBbr, UNACKNOWLEDGED_PACKETS};
use crate::config::{GossipConfig, Tuning};
use crate::session::server::BLOCKS_UNDER_WAY;
use crate::tls::TlsIdentity;
use crate::traits::WallClock;

/// Room for the packets that arrive while the node is busy. The system drops what does not fit, and its default
/// is less than one block.
const SOCKET_BYTES: usize = 4 * 1024 * 1024;
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Receive window of a puller's connection. The session's own stream and every block may each fill a
/// window while the importer takes nothing. One more window is left for answers, so they do not wait.
const PULLER_WINDOW_BYTES: u32 = (2 + BLOCKS_UNDER_WAY as u32) * STREAM_WINDOW_BYTES;
/// Buffer for waiting datagrams, in each direction. They are questions for the time, of a few bytes
/// each. If the buffer is full, the oldest are dropped.
const DATAGRAM_BYTES: usize = 4 * 1024;
const KEEP_ALIVE: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT_MS: u32 = 10_000;

/// Key for address validation tokens and stateless resets. It is kept, so they stay valid after a
/// restart.
struct Blake3Key([u8; 32]);

impl HmacKey for Blake3Key {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        blake3::Hasher::new_keyed(&self.0).update(data).finalize_xof().fill(signature_out);
    }
    fn signature_len(&self) -> usize {
        32
    }
    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let expected = blake3::keyed_hash(&self.0, data);
        // This comparison of hashes takes the same time wherever they differ.
        match <[u8; 32]>::try_from(signature) {
            Ok(given) if expected == blake3::Hash::from(given) => Ok(()),
            _ => Err(CryptoError),
        }
    }
}

/// Generator of connection ids that only this node can make: a nonce, and its hash under the node's key.
/// quinn's own ids are random. These follow from the node's seed, so that a run can be repeated byte for
/// byte.
struct ConnectionIds {
    key: [u8; 32],
    nonces: SmallRng,
}

const NONCE_BYTES: usize = 3;
const ID_BYTES: usize = 8;

impl ConnectionIds {
    fn of_nonce(&self, nonce: [u8; NONCE_BYTES]) -> [u8; ID_BYTES] {
        let mut id = [0; ID_BYTES];
        let hash = blake3::keyed_hash(&self.key, &nonce);
        id[..NONCE_BYTES].copy_from_slice(&nonce);
        id[NONCE_BYTES..].copy_from_slice(&hash.as_bytes()[..ID_BYTES - NONCE_BYTES]);
        id
    }
}

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut nonce = [0; NONCE_BYTES];
        self.nonces.fill_bytes(&mut nonce);
        ConnectionId::new(&self.of_nonce(nonce))
    }
    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let nonce = id.get(..NONCE_BYTES).and_then(|nonce| nonce.try_into().ok());
        if nonce.is_some_and(|nonce| self.of_nonce(nonce) == id[..]) {
            Ok(())
        } else {
            Err(InvalidCid)
        }
    }
    fn cid_len(&self) -> usize {
        ID_BYTES
    }
    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

struct Clock(WallClock);

impl TimeSource for Clock {
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis((self.0)())
    }
}

/// Opens this node's socket.
pub(super) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    let options = SockRef::from(&socket);
    if options.recv_buffer_size()? < SOCKET_BYTES {
        // Above their limit, some systems give less and others refuse. A smaller buffer only costs speed.
        let _ = options.set_recv_buffer_size(SOCKET_BYTES);
    }
    Ok(socket)
}

/// Returns the settings of this node's endpoint.
///
/// The keys of stateless resets and of connection ids are kept across restarts. A restarted node
/// therefore recognises packets of sessions from before the restart, and says so. The peer then
/// reconnects at once instead of after its idle timeout.
pub(super) fn endpoint_config(config: &GossipConfig) -> EndpointConfig {
    let mut endpoint = EndpointConfig::new(Arc::new(Blake3Key(config.reset_key)));
    let key = blake3::derive_key("anabranch gossip connection ids", &config.reset_key);
    let seed = config.seed;
    endpoint
        .cid_generator(move || Box::new(ConnectionIds { key, nonces: SmallRng::from_seed(seed) }));
    endpoint.rng_seed(Some(config.seed));
    endpoint
}

/// Returns the settings for accepted sessions. The puller may open two-way streams: one for the session
/// itself, and one for each question. It may open no other streams.
pub(super) fn server_config(
    tls: &TlsIdentity,
    clock: WallClock,
    tuning: &Tuning,
) -> Result<ServerConfig, StartError> {
    let crypto = QuicServerConfig::try_from(tls.server_config()?)?;
    let mut server = ServerConfig::with_crypto(Arc::new(crypto));
    let questions = u32::try_from(tuning.questions_max).unwrap_or(u32::MAX);
    let streams = VarInt::from_u32(questions.saturating_add(1));
    let mut transport = transport(CONNECTION_WINDOW_BYTES);
    transport.max_concurrent_bidi_streams(streams);
    transport.max_concurrent_uni_streams(VarInt::from_u32(0));
    server.transport_config(Arc::new(transport));
    server.time_source(Arc::new(Clock(clock)));
    server.max_incoming(tuning.sessions_max);
    server.incoming_buffer_size_total(4 * 1024 * 1024);
    Ok(server)
}

/// Returns the settings for sessions that this node opens. The server may send blocks, each on a stream
/// of its own.
pub(super) fn client_config(tls: &TlsIdentity) -> Result<ClientConfig, StartError> {
    let crypto = QuicClientConfig::try_from(tls.client_config()?)?;
    let mut client = ClientConfig::new(Arc::new(crypto));
    let mut transport = transport(PULLER_WINDOW_BYTES);
    transport.max_concurrent_bidi_streams(VarInt::from_u32(0));
    transport.max_concurrent_uni_streams(VarInt::from_u32(BLOCKS_UNDER_WAY as u32));
    client.transport_config(Arc::new(transport));
    Ok(client)
}

/// Returns the settings for both sides.
fn transport(window_bytes: u32) -> TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_PACKETS));
    let mut transport = TransportConfig::default();
    transport
        .ack_frequency_config(Some(acks))
        .congestion_controller_factory(Arc::new(FlooredBbr))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(window_bytes))
        .send_window(u64::from(CONNECTION_WINDOW_BYTES))
        .datagram_receive_buffer_size(Some(DATAGRAM_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BYTES);
    transport
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_holds_more_packets_than_a_plain_one() {
        let address = "127.0.0.1:0".parse().unwrap();
        let bytes = |socket: UdpSocket| SockRef::from(&socket).recv_buffer_size().unwrap();
        let plain = bytes(UdpSocket::bind(address).unwrap());
        let ours = bytes(bind(address).unwrap());
        assert!(ours > plain || ours >= SOCKET_BYTES, "{ours} bytes, and {plain} in a plain one");
    }

    #[test]
    fn connection_ids_follow_from_the_seed_and_are_known_after_a_restart() {
        let life =
            |key, seed| ConnectionIds { key: [key; 32], nonces: SmallRng::seed_from_u64(seed) };
        let ids = |mut life: ConnectionIds| [life.generate_cid(), life.generate_cid()];
        let [first, second] = ids(life(1, 7));
        assert_ne!(first, second);
        assert_eq!(ids(life(1, 7)), [first, second]);
        assert_ne!(ids(life(1, 8))[0], first);
        assert!(life(1, 8).validate(&first).is_ok(), "the node knows it after a restart");
        assert!(life(2, 7).validate(&first).is_err(), "no other node knows it");
        assert!(life(1, 7).validate(&ConnectionId::new(&first[..7])).is_err());
    }

    #[test]
    fn reset_keys_verify_what_they_signed_and_nothing_else() {
        let key = Blake3Key([1; 32]);
        let mut signature = vec![0; key.signature_len()];
        key.sign(b"data", &mut signature);
        assert!(key.verify(b"data", &signature).is_ok());
        assert!(key.verify(b"date", &signature).is_err());
        assert!(Blake3Key([2; 32]).verify(b"data", &signature).is_err());
        assert!(key.verify(b"data", &signature[1..]).is_err());
    }

    #[tokio::test]
    async fn after_small_messages_the_window_holds_the_packets_of_one_acknowledgement() {
        let region = "eu".parse().unwrap();
        let tls = crate::DevCa::generate().unwrap().identity(&region, &[]).unwrap();
        let server = server_config(&tls, Arc::new(|| 0), &Tuning::DEFAULT).unwrap();
        let endpoint = quinn::Endpoint::server(server, "127.0.0.1:0".parse().unwrap()).unwrap();
        let (address, name) = (endpoint.local_addr().unwrap(), crate::region_server_name(&region));
        let connecting = endpoint.connect_with(client_config(&tls).unwrap(), address, &name);
        let accepting = async { endpoint.accept().await.unwrap().await };
        let (near, far) = tokio::try_join!(connecting.unwrap().into_future(), accepting).unwrap();
        let (mut sent, _) = near.open_bi().await.unwrap();
        sent.write_all(&[0]).await.unwrap();
        let (_, mut received) = far.accept_bi().await.unwrap();
        let mut buffer = [0; 20_000];
        for _ in 0..150 {
            sent.write_all(&buffer[..100]).await.unwrap();
            received.read_exact(&mut buffer[..100]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        sent.write_all(&buffer.repeat(100)).await.unwrap();
        for _ in 0..100 {
            received.read_exact(&mut buffer).await.unwrap();
            let path = near.stats().path;
            let packets = path.cwnd / u64::from(path.current_mtu);
            assert!(packets > UNACKNOWLEDGED_PACKETS.into(), "the window has {packets} packets");
        }
    }
}
