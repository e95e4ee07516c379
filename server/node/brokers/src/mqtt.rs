//! MQTT 3.1.1, with a quality of service at which the broker acknowledges each message.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_encoding::secret::random_text;
use basalt_notify::attempt::Outcome;
use basalt_notify::broker::config::MqttConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use rumqttc::{
    AsyncClient, ConnectionError, Event, MqttOptions, Packet, QoS, TlsConfiguration, Transport,
};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::connection::{Connection, Driver, Result, describe, tls_config};

const PACKET_BYTES_MAX: usize = 1 << 20;
/// Mosquitto's default limit.
const IN_FLIGHT: u16 = 20;

pub(crate) struct Mqtt {
    client: AsyncClient,
    topic: String,
    qos: QoS,
    /// The acknowledgements, and at last the error that has ended the connection.
    results: UnboundedReceiver<std::result::Result<(), ConnectionError>>,
    _driver: Driver,
}

pub(crate) async fn open(config: &MqttConfig, trust: &TrustRoots) -> Result<Mqtt> {
    // A broker disconnects a client when another one has its id.
    let mut options = MqttOptions::new(
        format!("basalt{}", random_text(16)),
        &config.address.host,
        config.address.port,
    );
    options.set_keep_alive(Duration::from_secs(30)).set_inflight(IN_FLIGHT);
    options.set_max_packet_size(PACKET_BYTES_MAX, PACKET_BYTES_MAX);
    if let Some((user, password)) = &config.login {
        options.set_credentials(user, password.reveal());
    }
    if let Some(tls) = &config.tls {
        let tls = TlsConfiguration::Rustls(Arc::new(tls_config(tls, trust).await?));
        options.set_transport(Transport::tls_with_config(tls));
    }
    let (client, mut events) = AsyncClient::new(options, IN_FLIGHT.into());
    events.network_options.set_tcp_nodelay(true);
    while !matches!(events.poll().await?, Event::Incoming(Packet::ConnAck(_))) {}
    let (sender, results) = unbounded_channel();
    let driver = Driver::spawn(async move {
        let error = loop {
            match events.poll().await {
                Ok(Event::Incoming(Packet::PubAck(_) | Packet::PubComp(_))) => {
                    drop(sender.send(Ok(())))
                }
                Ok(_) => {}
                Err(error) => break error,
            }
        };
        drop(sender.send(Err(error)));
    });
    let qos = if config.is_exactly_once { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
    Ok(Mqtt { client, topic: config.topic.clone(), qos, results, _driver: driver })
}

#[async_trait(?Send)]
impl Connection for Mqtt {
    async fn publish(&mut self, documents: &[Bytes], outcomes: &mut [Outcome]) -> Result<()> {
        for document in documents {
            // A failure means that the connection has ended, for the reason that follows.
            if self
                .client
                .publish_bytes(&self.topic, self.qos, false, document.clone())
                .await
                .is_err()
            {
                break;
            }
        }
        for outcome in outcomes {
            if let Err(error) = self.results.recv().await.ok_or("the connection was closed")? {
                // MQTT 3.1.1 has no other way to refuse a message than to disconnect.
                *outcome = Outcome::Failed(describe(&error));
                return Err(error.into());
            }
            *outcome = Outcome::Accepted;
        }
        Ok(())
    }
}
