//! Handles import requests on a Troupe node. Requests and responses are JSON, and both sides must
//! run the same version of Troupe.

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

/// The name of the admin API call that [`GarageService::serve`] handles.
pub const SYNC_CALL: &str = "SyncWithGarage";

/// A transport that delivers import requests to a node's [`GarageService`].
pub trait TroupeAccess {
    fn exchange(&self, request: Vec<u8>) -> LocalBoxFuture<'_, Result<Vec<u8>, GarageError>>;
}

/// The status of a follower, which continuously imports keys and buckets from Garage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FollowerStatus {
    /// The follower's lag: the age of the oldest change in Garage that may not have been imported
    /// yet. It never exceeds the time since the follower started.
    pub age: Duration,
    /// A description of what the follower's last round could not read or import, or `None` if the
    /// round had no problem.
    pub problem: Option<String>,
}

/// Plans and applies imports from Garage on a Troupe node, and stores the status of the follower
/// (the continuous import) that uses this node.
#[derive(Clone)]
pub struct GarageService {
    control: Control,
    /// The follower's last reported status, and when it arrived. The arrival time lets the reported
    /// lag keep growing if the follower has died.
    follower: Progress<Option<(Instant, FollowerStatus)>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Reads what earlier imports have created. The response is a [`Baseline`].
    Baseline,
    /// Computes the changes for the given Garage state without applying them. The response is a
    /// [`SyncReport`].
    Plan(GarageState),
    /// Computes and applies the changes for the given Garage state. The response is a
    /// [`SyncReport`], or `None` if another import was applied after the state was read.
    Apply(GarageState),
    /// Reports the status of the follower (the continuous import) to the node. `None` means that
    /// the follower was told to stop.
    Status(Option<FollowerStatus>),
}

/// The result of earlier imports, which an import fetches from Troupe before it reads Garage.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    pub(crate) revision: u64,
    /// The ids of the imported keys that are not revoked. The import checks each of them in Garage,
    /// even if Garage no longer lists the key.
    pub(crate) keys: BTreeSet<String>,
    /// The ids of the imported buckets on which imported keys have grants.
    pub(crate) buckets: BTreeSet<String>,
    /// Whether Troupe has any imported key, including revoked keys.
    pub(crate) has_keys: bool,
    /// Whether Troupe has any imported bucket.
    pub(crate) has_buckets: bool,
}

impl GarageService {
    /// Creates a service that has not received a status from any follower yet.
    pub fn new(control: Control) -> GarageService {
        GarageService {
            control,
            follower: Progress::default(),
        }
    }

    /// Returns the status of the follower (the continuous import) that uses this node, or `None` if
    /// there is no follower. The returned lag includes the time since the follower's last report.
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

    /// Handles an encoded import request, and returns the encoded response. The caller's admin
    /// `token` is checked again for each control-plane command, and each change is written to the
    /// audit log.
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
        keys.retain(|key| troupe.access.imported.contains(&Imported::Key(key.id)));
        let granted = keys.iter().flat_map(|key| key.buckets());
        let granted = granted.filter(|id| troupe.access.imported.contains(&Imported::Bucket(*id)));
        Baseline {
            revision: troupe.import_revision,
            keys: keys
                .iter()
                .filter(|key| !key.is_expired(REVOKED_MS))
                .map(|key| key.id.to_string())
                .collect(),
            buckets: granted.map(|id| id.to_string()).collect(),
            has_keys: !keys.is_empty(),
            has_buckets: troupe.buckets().iter().any(|bucket| {
                troupe
                    .access
                    .imported
                    .contains(&Imported::Bucket(bucket.id))
            }),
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
                        | ControlError::Overwritten
                        | ControlError::Unconfirmed { .. }
                        | ControlError::Unknown(_)
                        | ControlError::Stopped,
                    ) => line.finish("failed"),
                    // Do not audit this failure: nothing has changed, and a follower would log the
                    // same lines again in every round.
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
