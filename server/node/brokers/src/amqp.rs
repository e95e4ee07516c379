//! AMQP 0-9-1, with publisher confirms.

use std::collections::BTreeSet;
use std::sync::Arc;

use amqprs::callbacks::ChannelCallback;
use amqprs::channel::{
    BasicPublishArguments, Channel, ConfirmSelectArguments, ExchangeDeclareArguments,
};
use amqprs::connection::OpenConnectionArguments;
use amqprs::error::Error as AmqpError;
use amqprs::tls::TlsAdaptor;
use amqprs::{
    Ack, BasicProperties, Cancel, CloseChannel, DELIVERY_MODE_PERSISTENT, FieldTable, Nack, Return,
};
use async_trait::async_trait;
use basalt_notify::attempt::Outcome;
use basalt_notify::broker::config::AmqpConfig;
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::connection::{Connection, Creation, Result, tls_config};
use crate::event::Event;

/// A delivery tag, whether it covers all earlier ones, and its outcome; or why the channel is unusable.
type Confirm = std::result::Result<(u64, bool, Outcome), String>;

pub(crate) struct Amqp {
    config: AmqpConfig,
    channel: Channel,
    connection: amqprs::connection::Connection,
    confirms: UnboundedReceiver<Confirm>,
    published: u64,
    unconfirmed: BTreeSet<u64>,
}

pub(crate) async fn open(
    config: &AmqpConfig,
    trust: &TrustRoots,
    creation: Creation,
) -> Result<Amqp> {
    let (address, (user, password)) = (&config.address, &config.login);
    let host = if address.host.contains(':') {
        format!("[{}]", address.host)
    } else {
        address.host.clone()
    };
    let mut arguments = OpenConnectionArguments::new(&host, address.port, user, password.reveal());
    arguments.virtual_host(&config.virtual_host).connection_name("basalt");
    if let Some(tls) = &config.tls {
        let connector = Arc::new(tls_config(tls, trust).await?).into();
        arguments.tls_adaptor(TlsAdaptor::new(connector, address.host.clone()));
    }
    let connection =
        amqprs::connection::Connection::open(&arguments).await.map_err(|error| match error {
            AmqpError::NetworkError(cause) if cause.contains("os error") => cause,
            error => format!(
                "the login of {user} to the virtual host {} has failed ({error})",
                config.virtual_host
            ),
        })?;
    let (channel, (sender, mut confirms)) =
        (connection.open_channel(None).await?, unbounded_channel());
    channel.register_callback(Confirms(sender)).await?;
    channel.confirm_select(ConfirmSelectArguments::default()).await?;
    // The default exchange cannot be declared, and those of the standard can only be looked up.
    if !config.exchange.is_empty() {
        let declaration = ExchangeDeclareArguments {
            passive: config.exchange.starts_with("amq.") || creation == Creation::Skipped,
            exchange: config.exchange.clone(),
            exchange_type: config.exchange_type.clone(),
            durable: config.is_durable,
            auto_delete: config.is_auto_deleted,
            internal: config.is_internal,
            ..ExchangeDeclareArguments::default()
        };
        if let Err(error) = channel.exchange_declare(declaration).await {
            let cause =
                confirms.try_recv().ok().and_then(Confirm::err).unwrap_or(error.to_string());
            let will_be_created = creation == Creation::Skipped && cause.contains("NOT_FOUND");
            if !will_be_created || config.exchange.starts_with("amq.") {
                let exchange = &config.exchange;
                return Err(format!("the exchange {exchange} cannot be declared: {cause}").into());
            }
        }
    }
    let (config, unconfirmed) = (config.clone(), BTreeSet::new());
    Ok(Amqp { config, channel, connection, confirms, published: 0, unconfirmed })
}

#[async_trait(?Send)]
impl Connection for Amqp {
    async fn publish(&mut self, documents: &[Bytes], outcomes: &mut [Outcome]) -> Result<()> {
        self.await_confirms(|_, _| ()).await?;
        let (config, first) = (&self.config, self.published + 1);
        for document in documents {
            let (event, mut headers) = (Event::parse(document), FieldTable::new());
            headers.insert("minio-bucket".try_into()?, event.bucket().into());
            headers.insert("minio-event".try_into()?, event.name().into());
            let mut properties = BasicProperties::default();
            properties.with_content_type("application/json").with_headers(headers);
            if config.is_persistent {
                properties.with_delivery_mode(DELIVERY_MODE_PERSISTENT);
            }
            let arguments = BasicPublishArguments::new(&config.exchange, &config.routing_key);
            let arguments = BasicPublishArguments { mandatory: config.is_mandatory, ..arguments };
            self.channel.basic_publish(properties, document.to_vec(), arguments).await?;
            self.published += 1;
            self.unconfirmed.insert(self.published);
        }
        self.await_confirms(|tag, outcome| outcomes[(tag - first) as usize] = outcome).await
    }

    /// During a resource alarm RabbitMQ reads nothing, so the connection could not even be closed.
    /// Its heartbeats end one that is dead.
    fn outlasts_timeout(&self) -> bool {
        self.connection.is_open()
    }
}

impl Amqp {
    async fn await_confirms(&mut self, mut confirm: impl FnMut(u64, Outcome)) -> Result<()> {
        while !self.unconfirmed.is_empty() {
            let (last, has_earlier, outcome) =
                self.confirms.recv().await.ok_or("the connection was closed")??;
            let tags =
                self.unconfirmed.extract_if(if has_earlier { 0 } else { last }..=last, |_| true);
            tags.for_each(|tag| confirm(tag, outcome.clone()));
        }
        Ok(())
    }
}

struct Confirms(UnboundedSender<Confirm>);

impl Confirms {
    fn report(&self, confirm: Confirm) {
        // The connection may have been given up.
        let _ = self.0.send(confirm);
    }
}

#[async_trait]
impl ChannelCallback for Confirms {
    async fn close(
        &mut self,
        _: &Channel,
        close: CloseChannel,
    ) -> std::result::Result<(), AmqpError> {
        self.report(Err(close.to_string()));
        Ok(())
    }

    async fn cancel(&mut self, _: &Channel, _: Cancel) -> std::result::Result<(), AmqpError> {
        Ok(())
    }

    async fn flow(&mut self, _: &Channel, is_active: bool) -> std::result::Result<bool, AmqpError> {
        Ok(is_active)
    }

    async fn publish_ack(&mut self, _: &Channel, ack: Ack) {
        self.report(Ok((ack.delivery_tag(), ack.mutiple(), Outcome::Accepted)));
    }

    async fn publish_nack(&mut self, _: &Channel, nack: Nack) {
        let outcome = Outcome::Failed("the broker has refused the message".to_owned());
        self.report(Ok((nack.delivery_tag(), nack.multiple(), outcome)));
    }

    async fn publish_return(&mut self, _: &Channel, _: Return, _: BasicProperties, _: Vec<u8>) {
        self.report(Err("no queue is bound for the routing key".to_owned()));
    }
}
