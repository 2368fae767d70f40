//! A gateway with its replica, its cache of revocations and its own clock.

use super::model::Credentials;
use crate::call::Access;
use crate::http::delegation::Policy;
use crate::http::error::ApiError;
use crate::http::gateway::tests::gateway_of;
use crate::http::grant::Grant;
use crate::http::k2v::Service;
use crate::http::k2v::tests::{Scene, start_shards};
use crate::http::requester::Requester;
use crate::http::sigv4::{Authenticated, PayloadCheck};
use actix_web::body::to_bytes;
use actix_web::test::TestRequest;
use aws_sigv4::http_request::{
    PayloadChecksumKind, SignableBody, SignableRequest, SigningSettings, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::Value;
use sha2::Sha256;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::task::{JoinHandle, spawn_local};
use troupe_base::clock::{WallMs, simulate_clocks, wall_now};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::format::SUPPORTED;
use troupe_base::ids::NodeId;
use troupe_base::process::{self, ProcessState};
use troupe_causality::Timeline;
use troupe_control::KeyId;
use troupe_control::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};
use troupe_data_plane::Replicas;
use troupe_shard::{MergeServer, Shards};
use troupe_test_fakes::network::MemoryNetwork;
use troupe_transport::{Peers, Services, Subsystem};

/// What all nodes of a seed share. That includes the control plane.
pub(super) struct Environment {
    pub(super) service: Service,
    pub(super) network: MemoryNetwork,
    pub(super) layout: Layout,
    /// The process of the test and of all actors. Its clock is right.
    pub(super) process: Rc<ProcessState>,
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) clock: Rc<Clock>,
    shards: Shards,
    scene: Scene,
    boot: u64,
    refresh: Option<JoinHandle<()>>,
}

/// The time as one gateway sees it.
pub(super) struct Clock {
    offset_ms: Cell<i64>,
    cluster_clock: ClusterClock,
    process: Rc<ProcessState>,
    outside: Rc<ProcessState>,
}

impl Clock {
    pub(super) fn start(offset_ms: i64, outside: &Rc<ProcessState>) -> Rc<Clock> {
        let process = Rc::default();
        let cluster_clock = within(&process, offset_ms, outside, || {
            let clock = ClusterClock::start();
            process::install_clock(clock.clone());
            clock
        });
        Rc::new(Clock {
            offset_ms: offset_ms.into(),
            cluster_clock,
            process,
            outside: Rc::clone(outside),
        })
    }

    pub(super) fn now_ms(&self) -> u64 {
        wall_now().0.saturating_add_signed(self.offset_ms.get())
    }

    pub(super) fn moved_back(&self, step_ms: u64) {
        self.enter(|| self.cluster_clock.tick());
        self.offset_ms.update(|it| it - step_ms.cast_signed());
        self.enter(|| self.cluster_clock.tick());
    }

    pub(super) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        within(&self.process, self.offset_ms.get(), &self.outside, work)
    }

    async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| self.enter(|| work.as_mut().poll(context))).await
    }

    pub(super) fn spawn<T: 'static>(
        self: &Rc<Clock>,
        work: impl Future<Output = T> + 'static,
    ) -> JoinHandle<T> {
        let clock = Rc::clone(self);
        spawn_local(async move { clock.run(work).await })
    }
}

fn within<T>(
    process: &Rc<ProcessState>,
    offset_ms: i64,
    outside: &Rc<ProcessState>,
    work: impl FnOnce() -> T,
) -> T {
    let right = wall_now();
    simulate_clocks(WallMs(right.0.saturating_add_signed(offset_ms)));
    process::simulate(Rc::clone(process));
    let done = work();
    process::simulate(Rc::clone(outside));
    simulate_clocks(right);
    done
}

impl Node {
    pub(super) fn start(id: NodeId, clock: Rc<Clock>, environment: &Environment) -> Node {
        let peers: Peers = environment.network.node(id);
        let (shards, _) = start_shards(id, &peers);
        // An engine begins a timeline, and its control plane makes the first commit.
        let store = shards.store();
        store.timelines().begin(Timeline::new(id.0[0].into()));
        store.commit(&mut std::iter::empty()).unwrap();

        let service = environment.service.clone();
        let mut node = Node {
            id,
            clock,
            shards,
            scene: Scene { service },
            boot: 0,
            refresh: None,
        };
        node.restart(environment);
        node
    }

    /// It keeps its store, and loses its cache.
    pub(super) fn restart(&mut self, environment: &Environment) {
        let peers = environment.network.node(self.id);
        let layout = environment.layout.clone();
        let layout = Arc::new(move || layout.clone());
        let (replicas, reads) = Replicas::new(
            self.id,
            self.shards.clone(),
            peers,
            layout,
            Arc::new(|| SUPPORTED.newest),
        );
        let merges = MergeServer::new(self.shards.clone(), Arc::new(|_| true));
        let services = Services::default()
            .with(Subsystem::Merge, Arc::new(merges))
            .with(Subsystem::Replication, Arc::new(reads));
        self.boot += 1;
        environment.network.start(self.id, self.boot, services);

        let refresh = self.clock.spawn(replicas.clone().keep_revocations_fresh());
        self.refresh.replace(refresh).inspect(JoinHandle::abort);
        self.scene.service.replicas = replicas;
    }

    /// Admits a request that stays in flight, as a poll does.
    pub(super) async fn admit(
        &self,
        credentials: &Credentials,
        access: Access,
    ) -> Result<Grant, ApiError> {
        let service = &self.scene.service;
        let signed = Authenticated {
            key: credentials.key,
            session_token: Some(session_token(credentials)),
            url_expires_s: None,
            payload: PayloadCheck::Unsigned,
        };
        let admit = async {
            let control = service.control.snapshot().clone();
            let mut requester = Requester::new(&signed, &control)?;
            requester
                .fetch_revocations(&service.replicas, control.format.active)
                .await;
            Grant::new(&control, &requester, &credentials.bucket, access)
        };
        self.clock.run(admit).await
    }

    /// Sends a request that `key` or its temporary `credentials` have signed. Returns the code of
    /// the error, if there is one.
    pub(super) async fn call(
        &self,
        key: KeyId,
        credentials: Option<&Credentials>,
        (method, uri, body): (&str, &str, &str),
    ) -> Option<String> {
        let token = credentials.map(session_token);
        let secret = token.as_deref().map_or(secret(), derived_secret);
        let identity =
            aws_credential_types::Credentials::new(key.as_str(), secret, token, None, "test");
        let identity = identity.into();
        let mut settings = SigningSettings::default();
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        let params = SigningParams::builder()
            .identity(&identity)
            .region("garage")
            .name("k2v")
            .time(UNIX_EPOCH + Duration::from_millis(self.clock.now_ms()))
            .settings(settings);
        let url = format!("http://node{uri}");
        let payload = SignableBody::Bytes(body.as_bytes());
        let signable = SignableRequest::new(method, url, std::iter::empty(), payload).unwrap();
        let signed = sign(signable, &params.build().unwrap().into()).unwrap();

        let mut request = TestRequest::default()
            .method(method.parse().unwrap())
            .uri(uri)
            .insert_header(("host", "node"));
        for header in signed.output().headers() {
            request = request.insert_header(header);
        }
        let mut request = request.set_payload(body.to_owned()).to_srv_request();

        let serve = async {
            let answer = gateway_of(&self.scene).serve(&mut request).await;
            if answer.status().is_success() {
                return None;
            }
            let body = to_bytes(answer.into_body()).await.unwrap();
            let error: Value = serde_json::from_slice(&body).unwrap();
            println!("{method} {uri}: {error}");
            Some(error["code"].as_str().unwrap().to_owned())
        };
        self.clock.run(Box::pin(serve)).await
    }
}

/// The first three nodes hold everything, and a further one is only a gateway.
pub(super) fn layout_of(nodes: &[NodeId]) -> Layout {
    let replicas = nodes.len().min(3);
    let role = |at| NodeRole {
        zone: "default".to_owned(),
        capacity_bytes: (at < replicas).then_some(1 << 30),
        tags: Vec::new(),
    };
    let roles = (0..nodes.len()).map(|at| (nodes[at], StagedRole::Assign(role(at))));
    let parameters = LayoutParameters::replicated(replicas as u8);
    let version = LayoutVersion::empty().next(&BTreeMap::from_iter(roles), parameters);
    Layout::new(Arc::new(version.unwrap()))
}

/// That of both keys of a [`Scene`].
fn secret() -> String {
    "5e".repeat(32)
}

fn derived_secret(session_token: &str) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret().as_bytes()).unwrap();
    mac.update(format!("troupe-delegation-v1\n{session_token}").as_bytes());
    hex::encode(mac.finalize().into_bytes())
}

fn session_token(credentials: &Credentials) -> String {
    let policy = Policy {
        expires: u32::MAX.into(),
        bucket: credentials.bucket.clone(),
        prefix: credentials.prefix.map(str::to_owned),
        all_partitions: credentials.prefix.is_none(),
        subject: credentials.subject.map(|it| it.parse().unwrap()),
        read: credentials.rights.contains(&Access::Read),
        write: credentials.rights.contains(&Access::Write),
        issued: credentials.issued_ms,
        ..Policy::default()
    };
    policy.session_token()
}
