//! Mutual TLS 1.3 between engines, with the ed25519 keys of their nodes as raw public keys (RFC 7250).
//!
//! The handshake proves that the other side holds the key that it presents, and the caller compares that key with the one
//! from its orders. One thread reads and another writes. They share the session, but never wait for the socket under its
//! lock.

use std::io::{self, Read, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, ClientConnection, Connection, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    ServerConnection, SignatureScheme,
};

use crate::wire::WireVersion;

/// The fixed start of the SubjectPublicKeyInfo of an ed25519 key (RFC 8410 §4); 32 bytes of key follow.
const ED25519_SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// The time for a whole handshake.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// The bytes that are encrypted, sent or received at once.
const BATCH_BYTES: usize = 128 << 10;

/// Both sides of TLS for one key.
#[derive(Clone)]
pub(crate) struct TlsIdentity {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

/// A connection after its handshake.
pub(crate) struct TlsLink {
    /// The public key of the other side.
    pub peer_key: [u8; 32],
    pub reader: TlsReader,
    pub writer: TlsWriter,
}

impl TlsIdentity {
    pub fn parse(key_pkcs8: &[u8]) -> Result<Self, Error> {
        let signer = ring::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(key_pkcs8))?;
        let public_key = signer.public_key().map(|key| CertificateDer::from(key.to_vec()));
        let key = Arc::new(CertifiedKey::new(Vec::from_iter(public_key), signer));
        let mut provider = revoada_net::tls::ring_provider();
        // AES-128 is the fastest where the processor has instructions for it, and ChaCha20 elsewhere.
        let fastest = if has_aes_instructions() {
            ring::cipher_suite::TLS13_AES_128_GCM_SHA256
        } else {
            ring::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256
        };
        provider
            .cipher_suites
            .sort_by_key(|suite| suite.suite() != fastest.suite());
        let verifier = Arc::new(AnyKey(provider.signature_verification_algorithms));
        let provider = Arc::new(provider);
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key.clone())));
        client.resumption = rustls::client::Resumption::disabled();
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.alpn_protocols = WireVersion::ALL.map(|version| version.name().to_vec()).into();
        server.send_tls13_tickets = 0;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }

    pub fn connect(&self, socket: TcpStream, version: WireVersion) -> io::Result<TlsLink> {
        let name = ServerName::from(socket.peer_addr()?.ip());
        handshake(
            ClientConnection::new_with_alpn(self.client.clone(), name, vec![version.name().to_vec()])
                .map_err(io::Error::other)?
                .into(),
            socket,
        )
    }

    pub fn accept(&self, socket: TcpStream) -> io::Result<TlsLink> {
        handshake(
            ServerConnection::new(self.server.clone())
                .map_err(io::Error::other)?
                .into(),
            socket,
        )
    }
}

fn has_aes_instructions() -> bool {
    std::cfg_select! {
        any(target_arch = "x86", target_arch = "x86_64") => std::arch::is_x86_feature_detected!("aes"),
        target_arch = "aarch64" => std::arch::is_aarch64_feature_detected!("aes"),
        _ => false,
    }
}

fn handshake(mut session: Connection, mut socket: TcpStream) -> io::Result<TlsLink> {
    let deadline = Instant::now() + HANDSHAKE_TIME_MAX;
    loop {
        while session.wants_write() {
            session.write_tls(&mut socket)?;
        }
        if !session.is_handshaking() {
            break;
        }
        let left = deadline.checked_duration_since(Instant::now());
        socket.set_read_timeout(Some(left.ok_or(io::ErrorKind::TimedOut)?))?;
        if session.read_tls(&mut socket)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        session.process_new_packets().map_err(io::Error::other)?;
    }
    socket.set_read_timeout(None)?;
    let presented = session.peer_certificates().and_then(<[_]>::first);
    let key = presented.and_then(|key| key.strip_prefix(&ED25519_SPKI_PREFIX)?.try_into().ok());
    let peer_key = key.filter(|_| session.alpn_protocol().is_some());
    let peer_key = peer_key.ok_or_else(|| io::Error::other("the other side is not an engine"))?;
    session.set_buffer_limit(None);
    let session = Arc::new(Mutex::new(session));
    let reader = TlsReader {
        session: session.clone(),
        socket: socket.try_clone()?,
        received: vec![0; BATCH_BYTES],
        unread: 0..0,
    };
    let writer = TlsWriter {
        session,
        socket,
        encrypted: Vec::new(),
    };
    Ok(TlsLink {
        peer_key,
        reader,
        writer,
    })
}

pub(crate) struct TlsReader {
    session: Arc<Mutex<Connection>>,
    socket: TcpStream,
    received: Vec<u8>,
    unread: std::ops::Range<usize>,
}

impl Read for TlsReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let mut session = self.session.lock();
            match session.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            if self.unread.is_empty() {
                drop(session);
                self.unread = 0..self.socket.read(&mut self.received)?;
                if self.unread.is_empty() {
                    return Ok(0);
                }
            } else {
                self.unread.start += session.read_tls(&mut &self.received[self.unread.clone()])?;
                session.process_new_packets().map_err(io::Error::other)?;
            }
        }
    }
}

pub(crate) struct TlsWriter {
    session: Arc<Mutex<Connection>>,
    socket: TcpStream,
    encrypted: Vec<u8>,
}

impl TlsWriter {
    /// Encrypts bytes. They are sent when a batch is full, or by [`Self::flush`].
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        for batch in bytes.chunks(BATCH_BYTES) {
            let mut session = self.session.lock();
            session.writer().write_all(batch)?;
            while session.wants_write() {
                session.write_tls(&mut self.encrypted)?;
            }
            drop(session);
            if self.encrypted.len() >= BATCH_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.encrypted)?;
        self.encrypted.clear();
        Ok(())
    }
}

/// Accepts any key with a valid signature of the handshake.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

type Verdict = Result<HandshakeSignatureValid, Error>;

impl AnyKey {
    fn verify(&self, message: &[u8], key: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        verify_tls13_signature_with_raw_key(message, &SubjectPublicKeyInfoDer::from(key.as_ref()), signed, &self.0)
    }
}

fn refuse_tls12() -> Verdict {
    Err(Error::General("engines speak only TLS 1.3".to_owned()))
}

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Verdict {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verdict {
        self.verify(message, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Verdict {
        refuse_tls12()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Verdict {
        self.verify(message, key, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
