//! The admin routes of `basalt bench`. Probes block, so they run on threads of their own.

use std::sync::Arc;
use std::time::Duration;

use basalt_bench::probe::{self, DURATION_MAX, Probe, Scope, network};
use basalt_bench::s3::{Access, Credentials, Trust};
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::SpawnBlocking;
use basalt_s3::auth::Administrator;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::response::{self, S3Response, S3ResponseBody};
use basalt_s3::protocol::target::Query;
use basalt_transport::certificates::TrustRoots;
use basalt_wire::duration::nanos;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::HeaderMap;
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    Cpu,
    Drives,
    Network,
    /// Generated data for the network probe of a peer or client.
    Data,
}

impl Call {
    pub(crate) fn of(method: &str, operation: &str) -> Option<Self> {
        match (method, operation) {
            ("GET", "bench/cpu") => Some(Self::Cpu),
            ("POST", "bench/drives") => Some(Self::Drives),
            ("POST", "bench/network") => Some(Self::Network),
            ("GET", "bench/data") => Some(Self::Data),
            _ => None,
        }
    }
}

#[derive(Clone, Default)]
pub struct Probes {
    pub node: Arc<probe::Node>,
    /// Set if the node has peers and they serve HTTPS.
    pub peer_authorities: Option<TrustRoots>,
}

impl Probes {
    /// Serves a call that has been authorised.
    pub(crate) async fn serve(
        &self,
        runtime: &RuntimeHandle,
        (call, query, headers): (Call, &Query, &HeaderMap),
        caller: &Administrator,
    ) -> Result<S3Response, S3Error> {
        let probe = match call {
            Call::Cpu => Probe::Cpu,
            Call::Drives => Probe::Drives(duration(query)?),
            Call::Network => Probe::Network(duration(query)?),
            Call::Data => {
                let pieces = stream::iter(network::data().map(Bytes::from_static));
                return Ok(S3Response::new(S3ResponseBody::endless(pieces.boxed_local())));
            }
        };
        let scope = if query.get("local") == Some("true") { Scope::Local } else { Scope::Cluster };
        let (Self { node, peer_authorities }, mut access) = (self.clone(), access(caller, headers));
        let work = move || {
            // The threads of the probe may use all CPUs of the process, as the cores together do.
            sched_getaffinity(Some(getpid()))
                .and_then(|cpus| sched_setaffinity(None, &cpus))
                .map_err(|error| format!("cannot set the CPUs of the probe: {error}"))?;
            // Loading the authorities would count as CPU time of the workload.
            let contacts_peers = scope == Scope::Cluster || call == Call::Network;
            if let Some(authorities) = peer_authorities.filter(|_| contacts_peers) {
                access.trust =
                    Some(Trust(authorities.load(b"http/1.1").map_err(|error| error.to_string())?));
            }
            Ok::<_, String>(node.run(probe, scope, &access))
        };

        let json = runtime.spawn_compute(work).await.map_err(S3Error::no_thread)?;
        json.map(response::json).map_err(|error| S3Error::new(Code::InternalError, error))
    }
}

fn access(caller: &Administrator, headers: &HeaderMap) -> Access {
    let credentials = Credentials {
        access: caller.signer().access_key,
        secret: caller.secret.reveal().to_owned(),
    };
    let token = headers.get("x-amz-security-token").and_then(|token| token.to_str().ok());
    Access { session_token: token.map(str::to_owned), ..Access::new(credentials) }
}

fn duration(query: &Query) -> Result<Duration, S3Error> {
    let duration = query.get("duration").and_then(nanos).map(Duration::from_nanos);
    let allowed = Duration::from_millis(1)..=DURATION_MAX;
    duration.filter(|duration| allowed.contains(duration)).ok_or_else(|| {
        let text = format!("The parameter duration must be between 1ms and {DURATION_MAX:?}.");
        S3Error::new(Code::InvalidArgument, text)
    })
}
