use super::limits::BODY_TIMEOUT;
use super::model::ErrorBody;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use troupe_backup::BackupError;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::format::FormatVersion;
use troupe_base::ids::BucketId;
use troupe_base::request_context::current_correlation_id;
use troupe_control::{ControlError, NameError};
use troupe_quorum::ReadError;
use troupe_shard::WriteError;

#[derive(Debug, thiserror::Error)]
pub(super) enum AdminError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("the body is not valid JSON for this call: {0}")]
    Body(String),
    #[error("the body did not arrive within {} s", BODY_TIMEOUT.as_secs())]
    BodyTimeout,
    #[error(
        "this caller has used up its share of the connections, so nothing was done: make fewer \
         calls at a time"
    )]
    ShareUsedUp,
    #[error("the query string is not valid for this call: {0}")]
    Query(String),
    #[error(
        "this call does not take the {kind} `{name}`, so nothing was done: /openapi.json lists what it takes"
    )]
    Unused { kind: &'static str, name: String },
    #[error("`{0}` is missing")]
    Missing(&'static str),
    #[error("give exactly one of {0}")]
    OneOf(&'static str),
    #[error("`{field}` must be {expected}")]
    Field {
        field: &'static str,
        expected: &'static str,
    },
    #[error(
        "no bucket is called `{0}`, and no id starts with that; `troupe bucket list` lists them"
    )]
    NoBucketFound(String),
    #[error("{count} {things} match `{search}`: give the id")]
    Ambiguous {
        things: &'static str,
        search: String,
        count: usize,
    },
    #[error(
        "no access key is called `{0}`, and no id starts with that; `troupe key list` lists them"
    )]
    NoKeyFound(String),
    #[error(
        "no admin token is called `{0}`, and no id starts with that; `troupe admin-token list` lists them"
    )]
    NoTokenFound(String),
    #[error("there is no node {0} in this cluster; `troupe status` lists them")]
    NoSuchNode(String),
    #[error("bucket {0} is not empty: delete its items first")]
    BucketNotEmpty(BucketId),
    #[error(
        "nothing was changed, because {}. Every node with a role must be up and support format version {version}: start or \
         upgrade these, or remove them from the layout", .obstacles.join(", ")
    )]
    UpgradeNotReady {
        version: FormatVersion,
        obstacles: Vec<String>,
    },
    #[error(
        "the port of the admin API needs a token: set `admin_token` in section [admin], or create one with the \
         command `troupe admin-token create`"
    )]
    NoTokenConfigured,
    #[error("the call needs the header `Authorization: Bearer TOKEN`")]
    NoToken,
    #[error("the token is unknown, has expired, or its scope does not cover this call")]
    TokenRefused,
    #[error(
        "this node has not heard from a majority recently, so it cannot tell whether the token \
         was deleted: use another node, or this node's socket or `admin_token`"
    )]
    CutOff,
    #[error(
        "a browser may not use this host name without TLS: use HTTPS or the node's IP address, or add the name to \
         `allowed_hosts` in section [admin]"
    )]
    ForeignHost,
    #[error(
        "this token can only create, change and delete tokens with a `scope` within [{scope}]{expires}: for others, \
         use a token with more permissions"
    )]
    BeyondCaller { scope: String, expires: String },
    #[error("{endpoint} is not offered: {reason}")]
    NotOffered {
        endpoint: &'static str,
        reason: &'static str,
    },
    #[error(
        "this node has no console, because it has no admin port: set `api_bind_addr` in section [admin]"
    )]
    NoConsole,
    #[error(
        "this is the admin API, which has no such call: a K2V client needs the port of the K2V API, usually 3904"
    )]
    UnknownEndpoint,
    #[error("{endpoint} requires the method {method}")]
    Method {
        endpoint: &'static str,
        method: String,
    },
    /// An operation on this node's files failed.
    #[error("{0}")]
    Disk(String),
    #[error(transparent)]
    Replicas(#[from] ReadError),
    #[error(transparent)]
    Time(#[from] TimeUnknown),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl AdminError {
    /// Returns the HTTP status and the API error code for this error.
    fn kind(&self) -> (StatusCode, &'static str) {
        match self {
            AdminError::Control(error) => control_kind(error),
            AdminError::Backup(BackupError::Unavailable(_))
            | AdminError::ShareUsedUp
            | AdminError::CutOff
            | AdminError::Disk(_)
            | AdminError::Replicas(_)
            | AdminError::Time(_)
            | AdminError::Write(_) => (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
            AdminError::Name(NameError::Alias) => (StatusCode::BAD_REQUEST, "InvalidBucketName"),
            AdminError::Name(
                NameError::KeyId
                | NameError::SecretKey
                | NameError::AdminTokenId
                | NameError::FreeText
                | NameError::Subject,
            )
            | AdminError::Backup(_)
            | AdminError::NoConsole
            | AdminError::Body(_)
            | AdminError::Query(_)
            | AdminError::Unused { .. }
            | AdminError::Missing(_)
            | AdminError::OneOf(_)
            | AdminError::Field { .. }
            | AdminError::Ambiguous { .. } => (StatusCode::BAD_REQUEST, "InvalidRequest"),
            AdminError::BodyTimeout => (StatusCode::REQUEST_TIMEOUT, "RequestTimeout"),
            AdminError::NoBucketFound(_) => (StatusCode::NOT_FOUND, "NoSuchBucket"),
            AdminError::NoKeyFound(_) => (StatusCode::NOT_FOUND, "NoSuchAccessKey"),
            AdminError::NoTokenFound(_) => (StatusCode::NOT_FOUND, "NoSuchAdminToken"),
            AdminError::NoSuchNode(_) => (StatusCode::NOT_FOUND, "NoSuchNode"),
            AdminError::BucketNotEmpty(_) => (StatusCode::CONFLICT, "BucketNotEmpty"),
            AdminError::UpgradeNotReady { .. } => (StatusCode::CONFLICT, "UpgradeNotReady"),
            AdminError::NoTokenConfigured
            | AdminError::NoToken
            | AdminError::TokenRefused
            | AdminError::BeyondCaller { .. } => (StatusCode::FORBIDDEN, "AccessDenied"),
            AdminError::ForeignHost => (StatusCode::MISDIRECTED_REQUEST, "InvalidRequest"),
            AdminError::NotOffered { .. } => (StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
            AdminError::UnknownEndpoint => (StatusCode::NOT_FOUND, "InvalidRequest"),
            AdminError::Method { .. } => (StatusCode::METHOD_NOT_ALLOWED, "InvalidRequest"),
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        self.kind().0
    }

    pub(super) fn response(&self, region: &str, path: &str) -> HttpResponse {
        let (status, code) = self.kind();
        if status == StatusCode::FORBIDDEN {
            log::warn!("admin: a call of {path} was denied: {self}");
        } else {
            log::info!(code, status = status.as_u16(); "admin: a call failed");
        }
        HttpResponse::build(status).json(ErrorBody {
            code: code.to_owned(),
            message: self.to_string(),
            region: region.to_owned(),
            request_id: current_correlation_id().map(|id| id.to_string()),
            path: path.to_owned(),
        })
    }
}

fn control_kind(error: &ControlError) -> (StatusCode, &'static str) {
    match error {
        ControlError::NoSuchBucket(_) => (StatusCode::NOT_FOUND, "NoSuchBucket"),
        ControlError::NoSuchKey(_) => (StatusCode::NOT_FOUND, "NoSuchAccessKey"),
        ControlError::NoSuchAdminToken(_) => (StatusCode::NOT_FOUND, "NoSuchAdminToken"),
        ControlError::AliasTaken(_) | ControlError::BucketIdTaken(_) => {
            (StatusCode::CONFLICT, "BucketAlreadyExists")
        }
        ControlError::KeyIdTaken(_) | ControlError::OtherSecret(_) => {
            (StatusCode::CONFLICT, "KeyAlreadyExists")
        }
        ControlError::AdminTokenIdTaken(_) => (StatusCode::CONFLICT, "AdminTokenAlreadyExists"),
        ControlError::NoSuchAlias(_)
        | ControlError::LastAlias(_)
        | ControlError::Cors(_)
        | ControlError::OwnerWithPrefix
        | ControlError::Scope
        | ControlError::TooManyCreators
        | ControlError::Role { .. }
        | ControlError::ReplicationFactor
        | ControlError::LeaderZones
        | ControlError::WrongLayoutVersion { .. }
        | ControlError::WrongFormatVersion { .. }
        | ControlError::NothingStaged
        | ControlError::NoSuchLayoutVersion { .. }
        | ControlError::NotInProgress(_)
        | ControlError::Assignment(_) => (StatusCode::BAD_REQUEST, "InvalidRequest"),
        ControlError::TokenRevoked | ControlError::StrongerToken => {
            (StatusCode::FORBIDDEN, "AccessDenied")
        }
        ControlError::NotClosed(_) => (StatusCode::CONFLICT, "BucketNotClosed"),
        ControlError::ImportOutdated => (StatusCode::CONFLICT, "ImportOutdated"),
        ControlError::NoMajority { .. }
        | ControlError::NoLayout
        | ControlError::NoRole
        | ControlError::Unacquainted
        | ControlError::Undecided { .. }
        | ControlError::Overwritten
        | ControlError::Unconfirmed { .. }
        | ControlError::Busy
        | ControlError::Stopped
        | ControlError::Unknown(_) => (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
        ControlError::NotStored(_) => (StatusCode::INSUFFICIENT_STORAGE, "InsufficientStorage"),
    }
}

pub(super) type AdminResult<T = HttpResponse> = Result<T, AdminError>;
