//! A node's side of an import. Requests and answers are JSON, between programs of one version.

use crate::error::GarageError;
use crate::plan::{GarageState, Plan, REVOKED_MS};
use crate::report::{SyncReport, describe};
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use troupe_audit::Initiator;
use troupe_base::job::Progress;
use troupe_control::{AdminTokenId, Command, Control, ControlError, Imported};

/// The call of the admin API that leads to [`GarageService::serve`].
pub const SYNC_CALL: &str = "SyncWithGarage";

/// Carries requests to a node's [`GarageService`].
pub trait TroupeAccess {
    fn exchange(&self, request: Vec<u8>) -> LocalBoxFuture<'_, Result<Vec<u8>, GarageError>>;
}

/// How well a follower keeps up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FollowerStatus {
    /// The age of the oldest change in Garage that Troupe may lack. It counts from the follower's
    /// start at most.
    pub age: Duration,
    /// What the last round could not read or import.
    pub problem: Option<String>,
}

/// Plans and applies imports, and keeps the status of the follower that uses this node.
#[derive(Clone)]
pub struct GarageService {
    control: Control,
    /// With the time of its arrival, so that the age grows after a follower has died.
    follower: Progress<Option<(Instant, FollowerStatus)>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered with a [`Baseline`].
    Baseline,
    /// Answered with a [`SyncReport`].
    Plan(GarageState),
    /// Answered with a [`SyncReport`], or with `None` if another import came between.
    Apply(GarageState),
    /// `None` if the follower was told to stop.
    Status(Option<FollowerStatus>),
}

/// What a reader must know before it asks Garage.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    pub(crate) revision: u64,
    /// The imported keys that are not revoked. Garage is asked for each, whether it lists it or
    /// not.
    pub(crate) keys: BTreeSet<String>,
    /// The imported buckets on which imported keys have grants.
    pub(crate) buckets: BTreeSet<String>,
    /// Whether there is an imported key, revoked or not.
    pub(crate) has_keys: bool,
    /// Whether there is an imported bucket.
    pub(crate) has_buckets: bool,
}

impl GarageService {
    /// A service without a follower.
    pub fn new(control: Control) -> GarageService {
        GarageService {
            control,
            follower: Progress::default(),
        }
    }

    /// `None` if no follower uses this node.
    pub fn follower(&self) -> Option<FollowerStatus> {
        let (arrived, status) = self.follower.get()?;
        let problem = status
            .problem
            .map(|problem| problem.replace(char::is_control, " "));
        Some(FollowerStatus {
            age: status.age.saturating_add(arrived.elapsed()),
            problem,
        })
    }

    /// Answers a request. The caller's `token` is checked again with each decree, and each change
    /// is audited.
    pub async fn serve(
        &self,
        request: &[u8],
        token: Option<AdminTokenId>,
        initiator: &Initiator,
    ) -> Result<Vec<u8>, GarageError> {
        Ok(match decode(request)? {
            Request::Baseline => encode(&self.baseline()),
            Request::Plan(garage) => encode(&self.plan(&garage)?.1),
            Request::Apply(garage) => encode(&self.apply(&garage, token, initiator).await?),
            Request::Status(status) => {
                *self.follower.lock() = status.map(|status| (Instant::now(), status));
                encode(&())
            }
        })
    }

    fn baseline(&self) -> Baseline {
        let troupe = self.control.snapshot();
        let mut keys = troupe.keys();
        keys.retain(|key| troupe.imported.contains(&Imported::Key(key.id)));
        let granted = keys.iter().flat_map(|key| key.buckets());
        let granted = granted.filter(|id| troupe.imported.contains(&Imported::Bucket(*id)));
        Baseline {
            revision: troupe.import_revision,
            keys: keys
                .iter()
                .filter(|key| !key.is_expired(REVOKED_MS))
                .map(|key| key.id.to_string())
                .collect(),
            buckets: granted.map(|id| id.to_string()).collect(),
            has_keys: !keys.is_empty(),
            has_buckets: troupe
                .buckets()
                .iter()
                .any(|bucket| troupe.imported.contains(&Imported::Bucket(bucket.id))),
        }
    }

    fn plan(&self, garage: &GarageState) -> Result<(Plan, SyncReport), GarageError> {
        let troupe = self.control.snapshot();
        if !troupe.layout.is_assigned() {
            return Err(ControlError::NoLayout.into());
        }
        let plan = Plan::of(garage, &troupe);
        let report = SyncReport::of(&plan, garage, &troupe);
        Ok((plan, report))
    }

    async fn apply(
        &self,
        garage: &GarageState,
        token: Option<AdminTokenId>,
        initiator: &Initiator,
    ) -> Result<Option<SyncReport>, GarageError> {
        let (plan, report) = self.plan(garage)?;
        for (revision, changes) in (garage.revision..u64::MAX).zip(plan.decrees()) {
            let mut command = Command::Import {
                revision,
                changes: changes.to_vec(),
            };
            if let Some(token) = token {
                command = Command::ByToken {
                    token,
                    endpoint: SYNC_CALL,
                    command: Box::new(command),
                };
            }

            let begin = |change| {
                let line = initiator.begin(SYNC_CALL);
                line.note("change", describe(change, garage));
                line
            };
            let lines: Vec<_> = changes.iter().map(begin).collect();
            let result = self.control.change(command).await;
            for line in lines {
                match result {
                    Ok(()) => line.finish("ok"),
                    Err(
                        ControlError::Undecided { .. }
                        | ControlError::Unconfirmed { .. }
                        | ControlError::Unknown(_)
                        | ControlError::Stopped,
                    ) => line.finish("failed"),
                    // Nothing has changed, and a follower would repeat all lines in each round.
                    Err(_) => line.discard(),
                }
            }

            match result {
                Err(ControlError::ImportOutdated) => return Ok(None),
                result => result?,
            }
        }
        Ok(Some(report))
    }
}

impl TroupeAccess for GarageService {
    fn exchange(&self, request: Vec<u8>) -> LocalBoxFuture<'_, Result<Vec<u8>, GarageError>> {
        Box::pin(async move {
            self.serve(&request, None, &Initiator::this_node("garage"))
                .await
        })
    }
}

impl Request {
    pub(crate) async fn send<T: DeserializeOwned>(
        self,
        troupe: &dyn TroupeAccess,
    ) -> Result<T, GarageError> {
        decode(&troupe.exchange(encode(&self)).await?)
    }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("the keys of all maps are text")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, GarageError> {
    serde_json::from_slice(bytes).map_err(|_| GarageError::Protocol)
}
