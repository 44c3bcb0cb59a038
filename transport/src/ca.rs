//! The cluster's private certificate authority (CA): creates the CA and issues certificates for
//! client listeners and peers.
//!
//! All keys are ECDSA P-256, and keys and certificates are PEM-encoded. The module is stateless:
//! the holder of the CA key decides who gets a certificate. There is no revocation: peers refuse a
//! node that is no longer a member even if its certificate is valid.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType,
};
use x509_parser::parse_x509_certificate;

use crate::tls::{TlsError, parse_certificates};

/// An error creating a key or certificate. Nothing was written; correct the input.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// A name or PEM input is invalid.
    #[error("cannot create a certificate: {0}")]
    InvalidInput(#[from] rcgen::Error),
    /// A PEM certificate cannot be parsed.
    #[error(transparent)]
    Pem(#[from] TlsError),
    /// The CA certificate does not match the given key or cluster name.
    #[error("this certificate belongs to another {0}")]
    Mismatch(&'static str),
    /// The public key is not an uncompressed P-256 point.
    #[error(
        "invalid public key: expected an uncompressed P-256 point (65 bytes starting with 0x04)"
    )]
    InvalidPublicKey,
}

/// A certificate or chain with its private key, both PEM.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The certificate, PEM.
    pub certificate_pem: String,
    /// Its private key (PKCS#8), PEM. Secret.
    pub key_pem: String,
}

impl std::fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IssuedCertificate")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}

/// The validity period of a certificate, in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period (`notBefore`).
    pub from_ms: u64,
    /// The end of the period (`notAfter`).
    pub until_ms: u64,
}

/// A new CA that replaces the current one in a rotation.
#[derive(Debug)]
pub struct SuccessorCa {
    /// The new CA's self-signed certificate and private key.
    pub issued: IssuedCertificate,
    /// The new CA's certificate cross-signed by the previous CA, so that clients that trust only
    /// the previous CA can verify the new one.
    pub cross_signed_pem: String,
}

/// A CA certificate with its signing key.
pub struct CertificateAuthority {
    certificate_pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl std::fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateAuthority").finish_non_exhaustive()
    }
}

/// Returns the DNS name in a node's peer certificate: `node-<id>.<cluster>.synod`.
#[must_use]
pub fn node_name(cluster: &str, node: u64) -> String {
    format!("node-{node}.{cluster}.synod")
}

impl CertificateAuthority {
    /// Creates the CA of a new cluster, and returns it with its PEM certificate and key.
    ///
    /// # Errors
    /// If the cluster name is not valid in a certificate.
    pub fn create(cluster: &str) -> Result<(Self, IssuedCertificate), CaError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let params = ca_params(cluster)?;
        let certificate_pem = params.self_signed(&key)?.pem();
        let issued = IssuedCertificate {
            certificate_pem: certificate_pem.clone(),
            key_pem: key.serialize_pem(),
        };
        let issuer = Issuer::new(params, key);
        Ok((Self { certificate_pem, issuer }, issued))
    }

    /// Loads the CA of `cluster` from its certificate and key.
    ///
    /// # Errors
    /// If either PEM cannot be parsed, or the certificate does not match the key or the cluster
    /// name.
    pub fn from_pem(cluster: &str, certificate_pem: &str, key_pem: &str) -> Result<Self, CaError> {
        let key = KeyPair::from_pem(key_pem)?;
        let what = "the cluster's CA certificate";
        let chain = parse_certificates(certificate_pem.as_bytes(), what)?;
        let (_, certificate) = parse_x509_certificate(&chain[0])
            .map_err(|error| TlsError::Pem { what, detail: error.to_string() })?;
        if certificate.public_key().raw != key.subject_public_key_info() {
            return Err(CaError::Mismatch("key"));
        }
        let name = certificate.subject().iter_common_name().find_map(|name| name.as_str().ok());
        if name != Some(ca_common_name(cluster).as_str()) {
            return Err(CaError::Mismatch("cluster"));
        }
        let issuer = Issuer::new(ca_params(cluster)?, key);
        Ok(Self { certificate_pem: certificate_pem.to_owned(), issuer })
    }

    /// Returns the PEM CA certificate, which clients and nodes pin.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Issues a key and certificate for a client listener, valid for 127.0.0.1, ::1, localhost and
    /// the given host names or IP addresses.
    ///
    /// # Errors
    /// If a name is not valid in a certificate.
    pub fn issue_server_certificate(&self, names: &[String]) -> Result<IssuedCertificate, CaError> {
        self.issue(server_subject(names)?)
    }

    /// Issues a key and certificate for a node's peer transport, valid for both server and client
    /// authentication.
    ///
    /// # Errors
    /// If the cluster name is not valid in a certificate.
    pub fn issue_peer_certificate(
        &self,
        cluster: &str,
        node: u64,
    ) -> Result<IssuedCertificate, CaError> {
        self.issue(peer_subject(cluster, node)?)
    }

    /// Generates a new CA for the same cluster and cross-signs it with this one.
    ///
    /// # Errors
    /// If the cluster name is not valid in a certificate.
    pub fn create_successor(
        &self,
        cluster: &str,
        validity: Validity,
    ) -> Result<SuccessorCa, CaError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = ca_params(cluster)?;
        set_validity(&mut params, validity);
        let certificate_pem = params.self_signed(&key)?.pem();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.use_authority_key_identifier_extension = true;
        let cross_signed_pem = params.signed_by(&key, &self.issuer)?.pem();
        Ok(SuccessorCa {
            issued: IssuedCertificate { certificate_pem, key_pem: key.serialize_pem() },
            cross_signed_pem,
        })
    }

    /// Signs two certificates for a node that holds its own private key: one for its client
    /// listener, valid for `names`, and one for its peer transport.
    ///
    /// # Errors
    /// If a name is not valid in a certificate.
    pub fn certify_node(
        &self,
        cluster: &str,
        node: u64,
        key: &PublicKey,
        names: &[String],
        validity: Validity,
    ) -> Result<NodeCertificates, CaError> {
        let client_pem = self.sign(server_subject(names)?, key, Some(validity))?;
        let peer_pem = self.sign(peer_subject(cluster, node)?, key, Some(validity))?;
        Ok(NodeCertificates { client_pem, peer_pem })
    }

    fn issue(&self, subject: Subject) -> Result<IssuedCertificate, CaError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate_pem = self.sign(subject, &key, None)?;
        Ok(IssuedCertificate { certificate_pem, key_pem: key.serialize_pem() })
    }

    fn sign(
        &self,
        subject: Subject,
        key: &impl PublicKeyData,
        validity: Option<Validity>,
    ) -> Result<String, CaError> {
        let Subject { name, names, usages } = subject;
        let mut params = CertificateParams::new(Vec::<String>::new())?;
        if let Some(validity) = validity {
            set_validity(&mut params, validity);
        }
        params.distinguished_name = distinguished_name(&name);
        params.subject_alt_names = names;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// The common name, subject alternative names and extended key usages of a certificate.
struct Subject {
    name: String,
    names: Vec<SanType>,
    usages: Vec<ExtendedKeyUsagePurpose>,
}

fn server_subject(names: &[String]) -> Result<Subject, CaError> {
    let mut alt_names = vec![
        SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST)),
        SanType::IpAddress(IpAddr::V6(Ipv6Addr::LOCALHOST)),
        SanType::DnsName("localhost".try_into()?),
    ];
    for name in names {
        let name = match name.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(name.as_str().try_into()?),
        };
        if !alt_names.contains(&name) {
            alt_names.push(name);
        }
    }
    Ok(Subject {
        name: "synod client plane".to_owned(),
        names: alt_names,
        usages: vec![ExtendedKeyUsagePurpose::ServerAuth],
    })
}

fn peer_subject(cluster: &str, node: u64) -> Result<Subject, CaError> {
    let name = node_name(cluster, node);
    let names = vec![SanType::DnsName(name.as_str().try_into()?)];
    let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(Subject { name, names, usages })
}

/// The certificates of one node, PEM.
#[derive(Debug, Clone)]
pub struct NodeCertificates {
    /// The certificate of the client listener.
    pub client_pem: String,
    /// The certificate of the peer transport.
    pub peer_pem: String,
}

/// Length of an uncompressed P-256 point.
const POINT_BYTES: usize = 65;

/// A node's public key, as sent to the CA for signing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey([u8; POINT_BYTES]);

impl PublicKey {
    /// Parses an uncompressed P-256 point (SEC 1, 2.3.3).
    ///
    /// # Errors
    /// If the input is not 65 bytes starting with 0x04. This does not check that the point is on
    /// the curve.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CaError> {
        match <[u8; POINT_BYTES]>::try_from(bytes) {
            Ok(point) if point[0] == 4 => Ok(Self(point)),
            _ => Err(CaError::InvalidPublicKey),
        }
    }

    /// Returns the uncompressed point.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// A node's TLS key pair. It is generated on the node, and the private key is never sent.
#[derive(Debug)]
pub struct NodeKey(KeyPair);

impl NodeKey {
    /// Generates a new key pair.
    ///
    /// # Errors
    /// If the system random number generator fails.
    pub fn generate() -> Result<Self, CaError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Parses a key written by [`NodeKey::to_pem`].
    ///
    /// # Errors
    /// If the input is not a PEM-encoded P-256 private key.
    pub fn from_pem(pem: &str) -> Result<Self, CaError> {
        let key = KeyPair::from_pem(pem)?;
        if !key.is_compatible(&PKCS_ECDSA_P256_SHA256) {
            return Err(CaError::InvalidPublicKey);
        }
        Ok(Self(key))
    }

    /// Returns the private key as PKCS#8 PEM. Secret.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Returns the public key.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        PublicKey::from_bytes(self.0.der_bytes())
            .expect("a P-256 public key is an uncompressed point")
    }
}

fn ca_common_name(cluster: &str) -> String {
    format!("synod cluster {cluster}")
}

fn ca_params(cluster: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::<String>::new())?;
    params.distinguished_name = distinguished_name(&ca_common_name(cluster));
    // A path length of 1 allows leaf certificates and one cross-signed successor CA.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn set_validity(params: &mut CertificateParams, validity: Validity) {
    let at = |ms| rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_millis(ms);
    params.not_before = at(validity.from_ms);
    params.not_after = at(validity.until_ms);
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_round_trips_through_pem() {
        let (created, files) = CertificateAuthority::create("north").unwrap();
        let opened =
            CertificateAuthority::from_pem("north", &files.certificate_pem, &files.key_pem)
                .unwrap();
        assert_eq!(opened.certificate_pem(), created.certificate_pem());
        let node = opened.issue_peer_certificate("north", 3).unwrap();
        assert!(node.certificate_pem.contains("BEGIN CERTIFICATE"));
        assert!(!format!("{node:?}").contains("PRIVATE"));
    }

    #[test]
    fn from_pem_rejects_mismatched_key_or_cluster() {
        let (_, north) = CertificateAuthority::create("north").unwrap();
        let (_, south) = CertificateAuthority::create("south").unwrap();
        let mixed = CertificateAuthority::from_pem("north", &north.certificate_pem, &south.key_pem);
        assert!(matches!(mixed, Err(CaError::Mismatch("key"))), "{mixed:?}");
        let renamed =
            CertificateAuthority::from_pem("south", &north.certificate_pem, &north.key_pem);
        assert!(matches!(renamed, Err(CaError::Mismatch("cluster"))), "{renamed:?}");
    }

    #[test]
    fn invalid_subject_names_are_rejected() {
        let (ca, _) = CertificateAuthority::create("north").unwrap();
        assert!(ca.issue_server_certificate(&["chat.example.org".into(), "::1".into()]).is_ok());
        assert!(ca.issue_server_certificate(&["grüße".into()]).is_err());
    }

    #[test]
    fn node_is_certified_from_its_public_key() {
        let (ca, _) = CertificateAuthority::create("north").unwrap();
        let key = NodeKey::generate().unwrap();
        let reloaded = NodeKey::from_pem(&key.to_pem()).unwrap();
        assert_eq!(reloaded.public_key(), key.public_key());
        let names = ["chat.example.org".to_owned()];
        let validity = Validity { from_ms: 0, until_ms: 1_900_000_000_000 };
        let certified = ca.certify_node("north", 7, &key.public_key(), &names, validity).unwrap();
        for pem in [&certified.client_pem, &certified.peer_pem] {
            let der = parse_certificates(pem.as_bytes(), "a node").unwrap();
            let (_, parsed) = parse_x509_certificate(&der[0]).expect("just signed");
            assert!(
                parsed.public_key().raw.ends_with(key.public_key().as_bytes()),
                "the certificate contains the node's key"
            );
        }
        assert!(matches!(PublicKey::from_bytes(&[4; 64]), Err(CaError::InvalidPublicKey)));
        assert!(matches!(PublicKey::from_bytes(&[2; 65]), Err(CaError::InvalidPublicKey)));
    }

    #[test]
    fn certificates_and_successor_ca_have_the_requested_validity() {
        let (ca, _) = CertificateAuthority::create("north").unwrap();
        let validity = Validity { from_ms: 1_600_000_000_000, until_ms: 1_900_000_000_000 };
        let key = NodeKey::generate().unwrap();
        let certified = ca.certify_node("north", 7, &key.public_key(), &[], validity).unwrap();
        let next = ca.create_successor("north", validity).unwrap();
        let self_signed_pem = &next.issued.certificate_pem;
        for pem in
            [&certified.client_pem, &certified.peer_pem, self_signed_pem, &next.cross_signed_pem]
        {
            assert_eq!(crate::expires_at_ms(pem.as_bytes()), Some(validity.until_ms));
        }
        CertificateAuthority::from_pem("north", self_signed_pem, &next.issued.key_pem)
            .expect("the successor CA loads");
        assert_ne!(self_signed_pem, &next.cross_signed_pem);
    }

    #[test]
    fn node_name_contains_id_and_cluster() {
        assert_eq!(node_name("north", 7), "node-7.north.synod");
    }
}
