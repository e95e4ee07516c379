//! Makes one connection to a node: dials it and runs the handshake. This node first offers the
//! topology of its whole command line, and if the peer rejects that, each of its alternative
//! topologies ([views](crate::view)).

use std::io;
use std::sync::Arc;

use basalt_engine::node_clock::Times;
use basalt_engine::seam::{Runtime, WallMs};

use super::{Dial, Peers};
use crate::link::{read_exact, write_all};
use crate::node::NodeIndex;
use crate::peer_clocks::Source;
use crate::service::draw_nonce;
use crate::view::View;
use crate::wire::handshake::{
    ChannelKind, Connecting, HELLO_BYTES, Identity, Negotiated, Refusal, WELCOME_BYTES, time_in,
};
use crate::wire::message::VERSION_BEACON_TIME;

pub(super) struct Connection<S> {
    pub stream: S,
    pub agreed: Negotiated,
    /// The alternative topology that the peer accepted; `None` if it accepted the whole command
    /// line.
    pub view: Option<Arc<View>>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("{0}")]
    Dial(io::Error),
    #[error("the handshake failed: {0}")]
    Handshake(#[from] io::Error),
    #[error("{0}")]
    Refused(#[from] Refusal),
}

impl ConnectError {
    fn may_fit_a_view(&self) -> bool {
        matches!(self, Self::Refused(Refusal::Topology { is_older_release: false, .. }))
    }
}

impl<R: Runtime, D: Dial> Peers<R, D> {
    pub(super) async fn dial_and_handshake(
        &self,
        node: NodeIndex,
        channel: ChannelKind,
    ) -> Result<Connection<D::Stream>, ConnectError> {
        let mismatch = match self.attempt(node, (&self.shared.identity, node), channel).await {
            Err(error) if error.may_fit_a_view() => error,
            outcome => return outcome,
        };
        let views = &self.shared.identity.views;
        let guesses = views.guesses().into_iter().map(|view| (view, true));
        for (view, is_guess) in views.valid().into_iter().map(|view| (view, false)).chain(guesses) {
            let Some((identity, to)) = self.shared.identity.under(&view).zip(view.number_of(node))
            else {
                continue;
            };
            match self.attempt(node, (&identity, to), channel).await {
                Err(error) if error.may_fit_a_view() => {}
                // The peer may have left out a pool that is still in use.
                Ok(made) if is_guess && made.agreed.is_starting => {}
                outcome => return outcome.map(|made| Connection { view: Some(view), ..made }),
            }
        }
        Err(mismatch)
    }

    /// `to` is the number that `node` has in the topology of `identity`.
    async fn attempt(
        &self,
        node: NodeIndex,
        offer: (&Identity, NodeIndex),
        channel: ChannelKind,
    ) -> Result<Connection<D::Stream>, ConnectError> {
        match self.attempt_at(|now| now.wall, node, offer, channel).await {
            // The step of this node's clock may have been a correction, as after a pause of the machine.
            Err(ConnectError::Refused(Refusal::Clock { .. }))
                if self.shared.runtime.times().alternative.is_some() =>
            {
                let other = |now: &Times| now.alternative.unwrap_or(now.wall);
                self.attempt_at(other, node, offer, channel).await
            }
            outcome => outcome,
        }
    }

    async fn attempt_at(
        &self,
        own_time: fn(&Times) -> WallMs,
        node: NodeIndex,
        (identity, to): (&Identity, NodeIndex),
        channel: ChannelKind,
    ) -> Result<Connection<D::Stream>, ConnectError> {
        let runtime = &self.shared.runtime;
        let stream = self.shared.dial.dial(node).await.map_err(ConnectError::Dial)?;
        let identity = self.shared.reach.narrow(identity.clone());
        let connecting = Connecting::new(
            identity,
            to,
            channel,
            own_time(&runtime.times()).0,
            draw_nonce(runtime),
        );
        write_all(&stream, connecting.hello()).await?;
        let mut challenge = [0; HELLO_BYTES];
        read_exact(&stream, &mut challenge).await?;
        let (clocks, now) = (self.shared.reach.clocks(), runtime.times());
        let (time, checked) =
            (time_in(&challenge), connecting.challenged(&challenge, own_time(&now).0));
        if let (Some(time), Err(Refusal::Clock { .. })) = (time, &checked) {
            clocks.note(node, Source::Refusal, time, &now);
        }
        let (proving, proof) = checked?;
        write_all(&stream, &proof).await?;
        let mut welcome = [0; WELCOME_BYTES];
        read_exact(&stream, &mut welcome).await?;
        let agreed = Negotiated { peer: node, ..proving.welcomed(&welcome)? };
        match time {
            Some(time) if agreed.version < VERSION_BEACON_TIME => {
                clocks.note_only(node, time, &now)
            }
            Some(time) => clocks.note(node, Source::Handshake, time, &now),
            None => {}
        }
        Ok(Connection { stream, agreed, view: None })
    }
}
