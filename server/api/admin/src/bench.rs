//! The admin routes of `basalt bench`. Probes block, so they run on threads of their own.

use std::sync::Arc;
use std::time::Duration;

use basalt_bench::hosted::{self, CONNECTIONS_MAX, OBJECT_BYTES_MAX, SIZES_MAX};
use basalt_bench::probe::{self, DURATION_MAX, Probe, Scope, network};
use basalt_bench::{Cluster, Failure, Plan, units};
use basalt_encoding::duration::nanos;
use basalt_engine::handle::RuntimeHandle;
use basalt_engine::seam::{Spawn, SpawnBlocking};
use basalt_s3::auth::Administrator;
use basalt_s3::error::{Code, S3Error};
use basalt_s3::protocol::response::{self, S3Response, S3ResponseBody};
use basalt_s3::protocol::target::Query;
use basalt_s3_client::{Access, Credentials, Trust};
use basalt_sets::shared_memory::{Charge, SharedMemory};
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use futures_channel::mpsc;
use futures_util::{StreamExt, stream};
use http::HeaderMap;
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use serde_json::json;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    Cpu,
    Drives,
    Network,
    /// Generated data for the network probe of a peer or client.
    Data,
    /// The whole benchmark, with this node as the load generator.
    Run,
}

impl Call {
    pub(crate) fn of(method: &str, operation: &str) -> Option<Self> {
        match (method, operation) {
            ("GET", "bench/cpu") => Some(Self::Cpu),
            ("POST", "bench/drives") => Some(Self::Drives),
            ("POST", "bench/network") => Some(Self::Network),
            ("POST", "bench/run") => Some(Self::Run),
            ("GET", "bench/data") => Some(Self::Data),
            _ => None,
        }
    }
}

#[derive(Clone, Default)]
pub struct Probes {
    pub node: Arc<probe::Node>,
    /// Set if the nodes serve HTTPS.
    pub authorities: Option<TrustRoots>,
    /// The address that a single node's certificate is valid for, if the operator has named one.
    pub certified_address: Option<String>,
}

impl Probes {
    /// Serves a call that has been authorised.
    pub(crate) async fn serve(
        &self,
        runtime: &RuntimeHandle,
        (call, query, headers): (Call, &Query, &HeaderMap),
        caller: &Administrator,
        (pool, run_bytes_max): (&SharedMemory, u64),
    ) -> Result<S3Response, S3Error> {
        let probe = match call {
            Call::Cpu => Probe::Cpu,
            Call::Drives => Probe::Drives(duration(query)?),
            Call::Network => Probe::Network(duration(query)?),
            Call::Run => {
                let plan = plan(query)?;
                let memory = pool.charge(memory_of(&plan, run_bytes_max)?);
                return Ok(self.clone().run(runtime, plan, access(caller, headers), memory));
            }
            Call::Data => {
                let pieces = stream::iter(network::data().map(Bytes::from_static));
                return Ok(S3Response::new(S3ResponseBody::endless(pieces.boxed_local())));
            }
        };
        let scope = if query.get("local") == Some("true") { Scope::Local } else { Scope::Cluster };
        let (probes, access) = (self.clone(), access(caller, headers));
        let has_peers = self.node.addresses().len() > 1;
        let contacts_peers = has_peers && (scope == Scope::Cluster || call == Call::Network);
        let memory = pool.charge(self.node.memory_bytes(probe));
        let work = move || {
            let _memory = memory;
            let access = probes.prepare_thread(access, contacts_peers)?;
            Ok::<_, String>(probes.node.run(probe, scope, &access))
        };
        let json = runtime.spawn_compute(work).await.map_err(S3Error::no_thread)?;
        json.map(response::json).map_err(|error| S3Error::new(Code::InternalError, error))
    }

    /// Streams the run's JSON lines. The run notices when the response is dropped.
    fn run(
        self,
        runtime: &RuntimeHandle,
        plan: Plan,
        access: Access,
        memory: Charge,
    ) -> S3Response {
        let (sender, lines) = mpsc::unbounded::<String>();
        let failures = sender.clone();
        let work = move || {
            let _memory = memory;
            let access = self.prepare_thread(access, true)?;
            let addresses =
                self.certified_address.map_or_else(|| self.node.addresses(), |only| vec![only]);
            let send = |line| sender.unbounded_send(line).is_ok();
            hosted::run(&self.node, Cluster { addresses, access }, &plan, &send);
            Ok::<_, String>(())
        };
        let threads = runtime.clone();
        runtime.spawn(async move {
            let outcome = threads.spawn_compute(work).await;
            if let Err(cause) = outcome.unwrap_or_else(|error| Err(error.to_string())) {
                let what = "cannot start the benchmark".to_owned();
                let failure = Failure { what, cause, remedy: "run `basalt bench` instead" };
                // The client may have disconnected.
                let _ = failures.unbounded_send(format!("{}\n", json!({ "failure": failure })));
            }
        });
        response::json("").map(|_| S3ResponseBody::endless(lines.map(Bytes::from).boxed_local()))
    }

    /// Lets this thread use all CPUs of the process, as the cores together do. Loads the
    /// authorities only if it `connects`, because that would count as CPU time of a workload.
    fn prepare_thread(&self, mut access: Access, connects: bool) -> Result<Access, String> {
        sched_getaffinity(Some(getpid()))
            .and_then(|cpus| sched_setaffinity(None, &cpus))
            .map_err(|error| format!("cannot set the CPUs of the probe: {error}"))?;
        if let Some(authorities) = self.authorities.as_ref().filter(|_| connects) {
            access.trust =
                Some(Trust(authorities.load(b"http/1.1").map_err(|error| error.to_string())?));
        }
        Ok(access)
    }
}

fn plan(query: &Query) -> Result<Plan, S3Error> {
    let invalid = |text: String| S3Error::new(Code::InvalidArgument, text);
    let size = |text: &str| {
        let size = units::parse_size(text.trim()).ok().filter(|size| *size <= OBJECT_BYTES_MAX);
        size.ok_or_else(|| {
            let most = units::size(OBJECT_BYTES_MAX);
            invalid(format!("{text:?} is not an object size such as 4KiB, of at most {most}."))
        })
    };
    let sizes = query.get("sizes").unwrap_or_default().split_terminator(',').map(size);
    let sizes: Vec<u64> = sizes.collect::<Result<_, _>>()?;
    if sizes.len() > SIZES_MAX {
        return Err(invalid(format!("A run may have at most {SIZES_MAX} object sizes.")));
    }
    let connections = query.get("connections").and_then(|text| text.parse().ok());
    let connections = connections.filter(|count| (1..=CONNECTIONS_MAX).contains(count));
    Ok(Plan {
        probes_drives: query.get("drives") == Some("true"),
        probes_network: query.get("network") == Some("true"),
        sizes,
        connections: connections.ok_or_else(|| {
            invalid(format!("The parameter connections must be between 1 and {CONNECTIONS_MAX}."))
        })?,
        duration: duration(query)?,
        ..Plan::default()
    })
}

fn memory_of(plan: &Plan, bytes_max: u64) -> Result<u64, S3Error> {
    let bytes = hosted::memory_bytes(plan);
    if bytes <= bytes_max {
        return Ok(bytes);
    }
    let text = format!(
        "This benchmark needs {} MiB of the node's memory, and its budget allows {} MiB. Use fewer connections or smaller \
         objects, raise BASALT_MEMORY, or run `basalt bench` on another machine.",
        bytes.div_ceil(1 << 20),
        bytes_max >> 20
    );
    Err(S3Error::new(Code::InvalidArgument, text))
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
