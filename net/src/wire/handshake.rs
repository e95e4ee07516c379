//! Mutual authentication of two nodes, as pure functions over bytes. docs/internals/wire.md has the
//! layouts.
//!
//! The client sends a hello, and the server replies with a challenge or a refusal. The client
//! proves that it knows the secret, and then the server does. The secret is never sent. A proof is
//! an HMAC over the transcript, so it is valid only for this connection, these nodes, this
//! deployment and these arguments. The server proves last, so it reveals nothing derived from the
//! secret to an unauthenticated client.
//!
//! A refusal before authentication discloses only what an operator needs to find the
//! misconfiguration.

use std::fmt;
use std::sync::Arc;

use basalt_engine::checksum::crc64;
use basalt_engine::seam::WallMs;
use basalt_engine::units::DeploymentId;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use super::Malformed;
use super::message::{VERSION, VERSION_OLDEST, VERSION_POOL_CHANGES};
use crate::node::NodeIndex;
use crate::view::{View, Views};

/// The first bytes of a peer connection. They cannot start an HTTP request or a TLS record.
pub const MAGIC: [u8; 8] = *b"\x00BASALT\n";
/// The size of a hello, and of a challenge.
pub const HELLO_BYTES: usize = 128;
pub const PROOF_BYTES: usize = 32;
pub const WELCOME_BYTES: usize = 48;
/// Nodes whose clocks differ by this much or more refuse to connect.
pub const CLOCK_DIFFERENCE_MAX_MS: u64 = 5 * 60 * 1000;

const CRC_AT: usize = HELLO_BYTES - 8;
/// The size of the welcome's fields that precede its proof, which covers them.
const WELCOME_SAID_BYTES: usize = WELCOME_BYTES - PROOF_BYTES;

/// The shared secret of a deployment's nodes.
#[derive(Clone, Copy)]
pub struct Secret([u8; 32]);

impl Secret {
    /// `key` is already hard to guess: derived from the root user's secret by a slow function.
    pub fn new(key: [u8; 32]) -> Self {
        Self(key)
    }

    fn proof(
        &self,
        whose: &[u8],
        hello: &[u8; HELLO_BYTES],
        challenge: &[u8; HELLO_BYTES],
    ) -> Mac256 {
        let mut mac = Mac256::new_from_slice(&self.0).expect("any length will do");
        for part in [whose, hello, challenge] {
            mac.update(part);
        }
        mac
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

type Mac256 = Hmac<Sha256>;

const CONNECTING: &[u8] = b"basalt peer, connecting";
const ACCEPTING: &[u8] = b"basalt peer, accepting";

/// The purpose of a connection. The discriminants are part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u16)]
pub enum ChannelKind {
    /// Protocol steps, calls and other short messages.
    Steps = 0,
    /// The shards of large transfers, and the pages of background scans.
    Bulk = 1,
    /// The shards of small objects and short ranges, and listing pages. Older releases read only the
    /// lower byte, and serve it as another bulk channel.
    Small = 0x0101,
}

impl ChannelKind {
    pub const ALL: [Self; 3] = [Self::Steps, Self::Bulk, Self::Small];

    /// Its position in [`Self::ALL`].
    pub fn index(self) -> usize {
        match self {
            Self::Steps => 0,
            Self::Bulk => 1,
            Self::Small => 2,
        }
    }

    /// The kind that an unauthenticated `hello` names, if it is well-formed.
    pub fn of_hello(hello: &[u8; HELLO_BYTES]) -> Option<Self> {
        channel_of(Hello::decode(hello).ok()?.channel).ok()
    }
}

/// The range of message versions that a node supports. A release uses [`Self::SUPPORTED`]. Only
/// tests use other ranges, to simulate clusters of mixed releases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    pub oldest: u8,
    pub newest: u8,
}

impl Versions {
    pub const SUPPORTED: Self = Self { oldest: VERSION_OLDEST, newest: VERSION };

    /// The newest supported version that also lies between `oldest` and `newest`.
    fn in_common(self, oldest: u16, newest: u16) -> Option<u8> {
        let version = u8::try_from(newest).unwrap_or(u8::MAX).min(self.newest);
        (version >= self.oldest && u16::from(version) >= oldest).then_some(version)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.oldest, self.newest)
    }
}

/// The identity and configuration that a node presents in the handshake.
#[derive(Clone, Debug)]
pub struct Identity {
    pub this: NodeIndex,
    pub versions: Versions,
    /// A hash of the command line's layout: nodes, drive positions, set sizes and storage classes.
    pub topology: [u8; 32],
    /// `None` while the node is starting.
    pub deployment: Option<DeploymentId>,
    pub secret: Secret,
    pub views: Views,
}

impl Identity {
    /// The identity that this node presents under `view`; `None` if the view lacks this node.
    pub(crate) fn under(&self, view: &View) -> Option<Self> {
        let oldest = self.versions.oldest.max(VERSION_POOL_CHANGES);
        let versions = Versions { oldest, ..self.versions };
        let this = view.number_of(self.this)?;
        Some(Self { this, versions, topology: view.topology, ..self.clone() })
    }

    /// The view that `hello` asks for, and this node's identity under it. Nodes with equal command
    /// lines use no view: each would wait for the other to change its command line.
    pub(crate) fn view_for(&self, hello: &[u8; HELLO_BYTES]) -> Option<(Arc<View>, Self)> {
        let said =
            Hello::decode(hello).ok().filter(|said| said.version >= VERSION_POOL_CHANGES.into())?;
        let mut views = self.views.valid();
        views.retain(|_| said.fingerprint != self.views.fingerprint());
        views.extend(self.views.introductions().into_iter().filter(|_| said.deployment == 0));
        let view = views.into_iter().find(|view| view.topology == said.topology)?;
        view.own_node(NodeIndex(said.from))?;
        self.under(&view).map(|identity| (view, identity))
    }
}

/// Whether the sender of `hello` tries its views if its topology is rejected.
pub(crate) fn offers_views(hello: &[u8; HELLO_BYTES]) -> bool {
    Hello::decode(hello).is_ok_and(|said| said.fingerprint != 0)
}

/// The sender's time in a hello or a challenge.
pub(crate) fn time_in(hello: &[u8; HELLO_BYTES]) -> Option<WallMs> {
    Hello::decode(hello).ok().map(|said| WallMs(said.wall_ms))
}

/// Why a handshake was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the peer supports versions {their_oldest} to {theirs} of the peer protocol, this \
         node {ours}: upgrade the nodes to releases with a common version"
    )]
    Version { theirs: u16, their_oldest: u16, ours: Versions },
    #[error(
        "its arguments differ (topology {theirs}, here {ours}): start every node with the same drives, \
         in the same order, and the same storage classes and set size. {}",
        match .is_older_release {
            true => "One of the two nodes runs an older release: finish the upgrade before you change the pools",
            false => "A pool that is in use must be on every command line. \
                      If its decommission is complete, remove it on the node that still lists it, and restart that node. \
                      Only `basalt admin reshape` changes the drives of a pool",
        }
    )]
    Topology { theirs: String, ours: String, is_older_release: bool },
    #[error(
        "the peer belongs to deployment {theirs}, this node to {ours}: check whether its \
         drives or its address belong to another cluster"
    )]
    Deployment { theirs: DeploymentId, ours: DeploymentId },
    #[error(
        "its clock is {seconds} s {}: set the clocks of all nodes by NTP", if *.ahead {"ahead"} else {"behind"}
    )]
    Clock { seconds: u64, ahead: bool },
    #[error(
        "its root user or password differs: start every node with the same MINIO_ROOT_USER \
         and MINIO_ROOT_PASSWORD"
    )]
    Credentials,
    #[error(
        "the peer identifies as node {theirs}, expected node {expected}: check that its \
         address in the arguments points to the right server"
    )]
    OtherNode { theirs: u16, expected: u16 },
    #[error("the peer is not a compatible cluster node: {0}")]
    Malformed(#[from] Malformed),
}

impl Refusal {
    /// The reason code on the wire.
    fn code(&self) -> u16 {
        match self {
            Self::Malformed(_) => 1,
            Self::Version { .. } => 2,
            Self::Topology { .. } => 3,
            Self::Deployment { .. } => 4,
            Self::Clock { .. } => 5,
            Self::Credentials => 6,
            Self::OtherNode { .. } => 7,
        }
    }
}

/// The first message of each side: the client's hello or the server's challenge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Hello {
    /// With `version`, the supported range in a hello. In a challenge both are the negotiated
    /// version.
    version_oldest: u16,
    version: u16,
    from: u16,
    to: u16,
    /// A [`ChannelKind`] discriminant.
    channel: u16,
    /// In a challenge, the code of the [`Refusal`], or 0.
    refusal: u16,
    wall_ms: u64,
    topology: [u8; 32],
    /// Zero while the sender is starting.
    deployment: u128,
    nonce: [u8; 32],
    /// See [`Views::fingerprint`].
    fingerprint: u64,
}

impl Hello {
    fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        bytes[0..8].copy_from_slice(&MAGIC);
        bytes[8..10].copy_from_slice(&self.version_oldest.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.version.to_le_bytes());
        bytes[12..14].copy_from_slice(&self.from.to_le_bytes());
        bytes[14..16].copy_from_slice(&self.to.to_le_bytes());
        bytes[16..18].copy_from_slice(&self.channel.to_le_bytes());
        bytes[18..20].copy_from_slice(&self.refusal.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.wall_ms.to_le_bytes());
        bytes[32..64].copy_from_slice(&self.topology);
        bytes[64..80].copy_from_slice(&self.deployment.to_le_bytes());
        bytes[80..112].copy_from_slice(&self.nonce);
        bytes[112..120].copy_from_slice(&self.fingerprint.to_le_bytes());
        let crc = crc64(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<Self, Malformed> {
        let u16_at = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight"));
        if bytes[..8] != MAGIC {
            return Err(Malformed("the connection does not start with the peer protocol's magic"));
        }
        if crc64(&bytes[..CRC_AT]) != u64_at(CRC_AT) {
            return Err(Malformed("handshake checksum mismatch"));
        }
        Ok(Self {
            version_oldest: u16_at(8),
            version: u16_at(10),
            from: u16_at(12),
            to: u16_at(14),
            channel: u16_at(16),
            refusal: u16_at(18),
            wall_ms: u64_at(24),
            topology: bytes[32..64].try_into().expect("32"),
            deployment: u128::from_le_bytes(bytes[64..80].try_into().expect("16")),
            nonce: bytes[80..112].try_into().expect("32"),
            fingerprint: u64_at(112),
        })
    }

    fn of(identity: &Identity, to: NodeIndex, channel: u16, wall_ms: u64, nonce: [u8; 32]) -> Self {
        Self {
            version_oldest: u16::from(identity.versions.oldest),
            version: u16::from(identity.versions.newest),
            from: identity.this.0,
            to: to.0,
            channel,
            refusal: 0,
            wall_ms,
            topology: identity.topology,
            deployment: identity.deployment.map_or(0, |deployment| deployment.0),
            nonce,
            fingerprint: identity.views.fingerprint(),
        }
    }

    /// The newest version that both understand.
    fn version_for(&self, identity: &Identity) -> Result<u8, Refusal> {
        let (theirs, their_oldest, ours) = (self.version, self.version_oldest, identity.versions);
        let common = ours.in_common(their_oldest, theirs);
        common.ok_or(Refusal::Version { theirs, their_oldest, ours })
    }

    /// Fails with the first mismatch between the peer and this node, in the order in which an
    /// operator would check.
    fn differs(&self, identity: &Identity, wall_ms: u64) -> Result<(), Refusal> {
        if self.topology != identity.topology {
            let (theirs, ours) = (short(&self.topology), short(&identity.topology));
            let is_older_release = self.version < VERSION_POOL_CHANGES.into();
            return Err(Refusal::Topology { theirs, ours, is_older_release });
        }
        if self.to != identity.this.0 {
            return Err(Refusal::OtherNode { theirs: identity.this.0, expected: self.to });
        }
        let theirs = DeploymentId(self.deployment);
        if let Some(ours) =
            identity.deployment.filter(|ours| self.deployment != 0 && *ours != theirs)
        {
            return Err(Refusal::Deployment { theirs, ours });
        }
        let apart_ms = self.wall_ms.abs_diff(wall_ms);
        if apart_ms >= CLOCK_DIFFERENCE_MAX_MS {
            return Err(Refusal::Clock { seconds: apart_ms / 1000, ahead: self.wall_ms > wall_ms });
        }
        Ok(())
    }
}

fn short(topology: &[u8; 32]) -> String {
    topology[..4].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The connecting side, after its hello.
pub struct Connecting {
    identity: Identity,
    to: NodeIndex,
    hello: [u8; HELLO_BYTES],
}

/// The connecting side, after its proof.
#[derive(Debug)]
pub struct Proving {
    identity: Identity,
    hello: [u8; HELLO_BYTES],
    challenge: [u8; HELLO_BYTES],
    version: u8,
}

/// The parameters negotiated by a successful handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Negotiated {
    /// The other node.
    pub peer: NodeIndex,
    pub channel: ChannelKind,
    /// The message version.
    pub version: u8,
    /// The most bytes of unanswered requests that the connecting side may have.
    pub credit_bytes: u32,
    /// The peer sent no deployment id. It answers start-up calls, but no drive requests.
    pub is_starting: bool,
}

impl Connecting {
    pub fn new(
        identity: Identity,
        to: NodeIndex,
        channel: ChannelKind,
        wall_ms: u64,
        nonce: [u8; 32],
    ) -> Self {
        let hello = Hello::of(&identity, to, channel as u16, wall_ms, nonce).encode();
        Self { identity, to, hello }
    }

    pub fn hello(&self) -> &[u8; HELLO_BYTES] {
        &self.hello
    }

    /// Checks the challenge, and returns the proof to send if the nodes are compatible.
    pub fn challenged(
        self,
        challenge: &[u8; HELLO_BYTES],
        wall_ms: u64,
    ) -> Result<(Proving, [u8; PROOF_BYTES]), Refusal> {
        let said = Hello::decode(challenge)?;
        let version = said.version_for(&self.identity)?;
        // Node numbers of different topologies cannot be compared.
        if said.from != self.to.0 && said.topology == self.identity.topology {
            return Err(Refusal::OtherNode { theirs: said.from, expected: self.to.0 });
        }
        said.differs(&self.identity, wall_ms)?;
        if said.refusal != 0 {
            // The peer found a mismatch that none of this side's checks detects.
            return Err(Malformed("the peer rejected this node with an unknown reason code").into());
        }
        let mac = self.identity.secret.proof(CONNECTING, &self.hello, challenge);
        let proving =
            Proving { identity: self.identity, hello: self.hello, challenge: *challenge, version };
        Ok((proving, mac.finalize().into_bytes().into()))
    }
}

impl Proving {
    pub fn welcomed(self, welcome: &[u8; WELCOME_BYTES]) -> Result<Negotiated, Refusal> {
        let (said, proof) = welcome.split_at(WELCOME_SAID_BYTES);
        let mut mac = self.identity.secret.proof(ACCEPTING, &self.hello, &self.challenge);
        mac.update(said);
        mac.verify_slice(proof).map_err(|_| Refusal::Credentials)?;
        let hello = Hello::decode(&self.hello).expect("our own");
        let credit_bytes = u32::from_le_bytes(welcome[4..8].try_into().expect("four"));
        let channel = channel_of(hello.channel)?;
        let is_starting = Hello::decode(&self.challenge)?.deployment == 0;
        Ok(Negotiated {
            peer: NodeIndex(hello.to),
            channel,
            version: self.version,
            credit_bytes,
            is_starting,
        })
    }
}

/// The accepting side, after its challenge.
#[derive(Debug)]
pub struct Accepting {
    identity: Identity,
    hello: [u8; HELLO_BYTES],
    challenge: [u8; HELLO_BYTES],
    agreed: Negotiated,
}

impl Accepting {
    /// Returns the challenge to send, and the next state or the reason for refusing the peer.
    pub fn hello(
        identity: Identity,
        hello: &[u8; HELLO_BYTES],
        wall_ms: u64,
        nonce: [u8; 32],
        credit_bytes: u32,
    ) -> ([u8; HELLO_BYTES], Result<Self, Refusal>) {
        let said = Hello::decode(hello);
        let peer = said.as_ref().map_or(0, |said| said.from);
        let mut answer = Hello::of(&identity, NodeIndex(peer), 0, wall_ms, nonce);
        let agreed = said.map_err(Refusal::from).and_then(|said| {
            // Send the negotiated version, even when refusing for another reason. If there is none,
            // the challenge keeps the supported range.
            let version = said.version_for(&identity)?;
            (answer.version_oldest, answer.version) = (version.into(), version.into());
            said.differs(&identity, wall_ms)?;
            let (peer, channel) = (NodeIndex(said.from), channel_of(said.channel)?);
            Ok(Negotiated {
                peer,
                channel,
                version,
                credit_bytes,
                is_starting: said.deployment == 0,
            })
        });
        answer.refusal = agreed.as_ref().err().map_or(0, Refusal::code);
        let challenge = answer.encode();
        (challenge, agreed.map(|agreed| Self { identity, hello: *hello, challenge, agreed }))
    }

    /// Returns the welcome to send and, if the proof is valid, the negotiated parameters.
    pub fn proved(
        self,
        proof: &[u8; PROOF_BYTES],
    ) -> ([u8; WELCOME_BYTES], Result<Negotiated, Refusal>) {
        let mut welcome = [0; WELCOME_BYTES];
        let secret = &self.identity.secret;
        let expected = secret.proof(CONNECTING, &self.hello, &self.challenge);
        if expected.verify_slice(proof).is_err() {
            welcome[0..2].copy_from_slice(&Refusal::Credentials.code().to_le_bytes());
            return (welcome, Err(Refusal::Credentials));
        }
        welcome[4..8].copy_from_slice(&self.agreed.credit_bytes.to_le_bytes());
        let (said, proof) = welcome.split_at_mut(WELCOME_SAID_BYTES);
        let mut mac = secret.proof(ACCEPTING, &self.hello, &self.challenge);
        mac.update(said);
        proof.copy_from_slice(&mac.finalize().into_bytes());
        (welcome, Ok(self.agreed))
    }
}

fn channel_of(number: u16) -> Result<ChannelKind, Malformed> {
    ChannelKind::ALL
        .into_iter()
        .find(|channel| *channel as u16 == number)
        .ok_or(Malformed("unknown channel kind"))
}

/// Hashes the topology text, which must be the same on every node.
pub fn topology_hash(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn identity(this: u16) -> Identity {
        Identity {
            this: NodeIndex(this),
            versions: Versions::SUPPORTED,
            topology: [7; 32],
            deployment: Some(DeploymentId(5)),
            secret: Secret::new([9; 32]),
            views: Views::default(),
        }
    }

    fn run_handshake(
        connecting: Identity,
        accepting: Identity,
        their_ms: u64,
    ) -> (Outcome, Outcome) {
        let to = NodeIndex(1);
        let one = Connecting::new(connecting, to, ChannelKind::Small, NOW, [1; 32]);
        let (challenge, two) = Accepting::hello(accepting, one.hello(), their_ms, [2; 32], 1000);
        let (one, proof) = match one.challenged(&challenge, NOW) {
            Ok(proving) => proving,
            Err(refusal) => return (Err(refusal), two.map(|two| two.agreed)),
        };
        let (welcome, two) = match two {
            Ok(two) => two.proved(&proof),
            Err(refusal) => panic!("refused in silence: {refusal}"),
        };
        (one.welcomed(&welcome), two)
    }

    type Outcome = Result<Negotiated, Refusal>;

    #[test]
    fn compatible_nodes_complete_the_handshake() {
        let (one, two) = run_handshake(identity(0), identity(1), NOW + 299_000);
        let agreed = Negotiated {
            peer: NodeIndex(1),
            channel: ChannelKind::Small,
            version: VERSION,
            credit_bytes: 1000,
            is_starting: false,
        };
        assert_eq!(one, Ok(agreed));
        assert_eq!(two, Ok(Negotiated { peer: NodeIndex(0), ..agreed }));
    }

    #[test]
    fn a_node_without_a_deployment_id_completes_the_handshake() {
        let blank = Identity { deployment: None, ..identity(0) };
        assert!(run_handshake(blank.clone(), identity(1), NOW).0.is_ok());
        assert!(
            run_handshake(identity(0), Identity { this: NodeIndex(1), ..blank }, NOW).1.is_ok()
        );
    }

    #[test]
    fn each_difference_is_named_on_both_sides() {
        let other = Identity { topology: [8; 32], ..identity(1) };
        let (one, two) = run_handshake(identity(0), other, NOW);
        assert!(matches!(
            (one, two),
            (Err(Refusal::Topology { .. }), Err(Refusal::Topology { .. }))
        ));

        let other = Identity { deployment: Some(DeploymentId(6)), ..identity(1) };
        let (one, two) = run_handshake(identity(0), other, NOW);
        let ours = Refusal::Deployment { theirs: DeploymentId(6), ours: DeploymentId(5) };
        assert_eq!(one, Err(ours));
        assert!(matches!(two, Err(Refusal::Deployment { .. })));

        let (one, two) = run_handshake(identity(0), identity(1), NOW + 400_000);
        assert_eq!(one, Err(Refusal::Clock { seconds: 400, ahead: true }));
        assert_eq!(two, Err(Refusal::Clock { seconds: 400, ahead: false }));

        let (one, two) = run_handshake(identity(0), identity(2), NOW);
        let elsewhere = Refusal::OtherNode { theirs: 2, expected: 1 };
        assert_eq!((one, two), (Err(elsewhere.clone()), Err(elsewhere)));
    }

    #[test]
    fn a_view_serves_a_shorter_command_line_of_this_release_only() {
        let views = Views::of(&[8; 32]);
        let nodes = [4, 2].map(NodeIndex).to_vec();
        let view = View { topology: [7; 32], nodes, sets: Vec::new(), set_count: 1 };
        views.add(view.clone());
        let longer = |this| Identity { topology: [8; 32], views: views.clone(), ..identity(this) };
        let answer = |from| {
            let one = Connecting::new(from, NodeIndex(1), ChannelKind::Steps, NOW, [1; 32]);
            longer(2).view_for(one.hello()).map(|(_, identity)| identity)
        };
        let (one, two) = run_handshake(identity(0), answer(identity(0)).expect("it fits"), NOW);
        assert!(one.is_ok() && two.is_ok());
        assert!(answer(longer(4).under(&view).expect("it has the node")).is_none());

        let older = Identity { versions: Versions { oldest: 2, newest: 10 }, ..identity(0) };
        assert!(answer(older.clone()).is_none());
        let refusal = run_handshake(longer(2), older, NOW).0.expect_err("the topologies differ");
        assert!(refusal.to_string().contains("finish the upgrade"), "{refusal}");
    }

    #[test]
    fn a_peer_with_another_secret_is_refused_and_gets_no_proof() {
        let other = Identity { secret: Secret::new([3; 32]), ..identity(1) };
        let (one, two) = run_handshake(identity(0), other.clone(), NOW);
        assert_eq!((one, two), (Err(Refusal::Credentials), Err(Refusal::Credentials)));

        let one = Connecting::new(identity(0), NodeIndex(1), ChannelKind::Steps, NOW, [1; 32]);
        let (challenge, two) = Accepting::hello(other, one.hello(), NOW, [2; 32], 0);
        let (_, proof) = one.challenged(&challenge, NOW).expect("so far they fit");
        let (welcome, _) = two.expect("so far they fit").proved(&proof);
        assert_eq!(welcome[16..], [0; 32]);
    }

    #[test]
    fn a_proof_holds_for_its_own_connection_only() {
        let hello =
            |nonce| Connecting::new(identity(0), NodeIndex(1), ChannelKind::Steps, NOW, nonce);
        let accept =
            |one: &Connecting, nonce| Accepting::hello(identity(1), one.hello(), NOW, nonce, 0);
        let recorded = hello([1; 32]);
        let (challenge, _) = accept(&recorded, [2; 32]);
        let (_, proof) = recorded.challenged(&challenge, NOW).expect("fits");
        let (_, again) = accept(&hello([1; 32]), [3; 32]);
        assert_eq!(again.expect("fits").proved(&proof).1, Err(Refusal::Credentials));
        let (_, other_way) = accept(&hello([1; 32]), [2; 32]);
        assert!(
            other_way.expect("fits").proved(&proof).1.is_ok(),
            "the same words, the same proof"
        );
    }

    #[test]
    fn nodes_negotiate_the_highest_common_version() {
        let speaking = |this, oldest, newest| {
            let versions = Versions { oldest, newest };
            Identity { versions, ..identity(this) }
        };
        for (one, other, spoken) in [((1, 1), (1, 3), 1), ((2, 4), (1, 3), 3), ((2, 2), (2, 9), 2)]
        {
            let (one, other) = (speaking(0, one.0, one.1), speaking(1, other.0, other.1));
            let (here, there) = run_handshake(one, other, NOW);
            assert_eq!((here.unwrap().version, there.unwrap().version), (spoken, spoken));
        }
        for (one, other) in [((1, 1), (2, 3)), ((4, 5), (2, 3))] {
            let ours = Versions { oldest: one.0, newest: one.1 };
            let (one, other) = (speaking(0, one.0, one.1), speaking(1, other.0, other.1));
            let (here, there) = run_handshake(one, other, NOW);
            assert_eq!(here, Err(Refusal::Version { theirs: 3, their_oldest: 2, ours }));
            assert!(matches!(there, Err(Refusal::Version { .. })), "{there:?}");
        }
    }

    #[test]
    fn a_refusal_by_a_newer_node_says_what_else_differs() {
        let newer = Versions { oldest: VERSION, newest: VERSION + 1 };
        let other = Identity { versions: newer, topology: [8; 32], ..identity(1) };
        let (one, two) = run_handshake(identity(0), other, NOW);
        assert!(matches!(one, Err(Refusal::Topology { .. })), "{one:?}");
        assert!(matches!(two, Err(Refusal::Topology { .. })), "{two:?}");
    }

    #[test]
    fn a_changed_bit_is_noticed() {
        let one = Connecting::new(identity(0), NodeIndex(1), ChannelKind::Steps, NOW, [1; 32]);
        for bit in 0..HELLO_BYTES * 8 {
            let mut hello = *one.hello();
            hello[bit / 8] ^= 1 << (bit % 8);
            let (_, accepting) = Accepting::hello(identity(1), &hello, NOW, [2; 32], 0);
            assert!(accepting.is_err(), "bit {bit}");
        }
        for bit in 0..WELCOME_BYTES * 8 {
            let one = Connecting::new(identity(0), NodeIndex(1), ChannelKind::Steps, NOW, [1; 32]);
            let (challenge, two) = Accepting::hello(identity(1), one.hello(), NOW, [2; 32], 9);
            let (one, proof) = one.challenged(&challenge, NOW).expect("they fit");
            let (mut welcome, _) = two.expect("they fit").proved(&proof);
            welcome[bit / 8] ^= 1 << (bit % 8);
            assert!(one.welcomed(&welcome).is_err(), "bit {bit} of a welcome");
        }
    }
}
