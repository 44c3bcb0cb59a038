//! Trusting a certificate by its hash, as a browser does for WebTransport.

use ring::digest::{SHA256, digest};
use rustls::{
    DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::provider;

/// SHA-256 of a certificate (DER).
pub type CertificateHash = [u8; 32];

pub(crate) fn certificate_hash(certificate: &CertificateDer<'_>) -> CertificateHash {
    digest(&SHA256, certificate).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Accepts server certificates by hash, like a browser's `serverCertificateHashes`. Names and
/// issuers are ignored.
#[derive(Debug)]
pub(crate) struct CertificateHashVerifier {
    hashes: Vec<CertificateHash>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CertificateHashVerifier {
    pub(crate) fn new(hashes: &[CertificateHash]) -> Self {
        let algorithms = provider().signature_verification_algorithms;
        Self { hashes: hashes.to_vec(), algorithms }
    }
}

impl ServerCertVerifier for CertificateHashVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.hashes.contains(&certificate_hash(certificate)) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(rustls::CertificateError::UnknownIssuer.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
