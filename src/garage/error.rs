/// An error from a one-off import or from one iteration of a continuous import. Both are safe to
/// retry. The messages never contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum GarageError {
    #[error("{0}")]
    Setting(&'static str),
    #[error("Garage cannot be reached at {url}: {reason}")]
    Unreachable { url: String, reason: String },
    #[error("Garage answered {call} with status {status} {code:?}: {}", advice(call, *.status))]
    Refused {
        call: &'static str,
        status: u16,
        code: String,
    },
    #[error(
        "Garage's answer to {0} is incomplete or of another API: check the port, and that Garage is 2.0 or newer"
    )]
    Malformed(&'static str),
    #[error("Garage's answer to {0} is too long")]
    TooLong(&'static str),
    #[error(
        "Garage's answer to {0} is cut. Before 2.5, Garage lists only the first 10,000 keys or buckets: upgrade it, or \
         delete some until there are fewer. A proxy must pass on `offset` and `limit`"
    )]
    Cut(&'static str),
    #[error("{0}")]
    Troupe(String),
    #[error(transparent)]
    Control(#[from] troupe_control::ControlError),
    #[error("the command and the node do not understand each other: use the same version of both")]
    Protocol,
    #[error(
        "this Garage has none of the keys and buckets that were imported earlier, and the import would revoke them: check \
         the address. A cluster imports one Garage; `k2v-cli copy` brings the buckets of another"
    )]
    OtherGarage,
    #[error("keys or buckets kept changing while they were read: try again")]
    Superseded,
}

fn advice(call: &str, status: u16) -> &'static str {
    match (call, status) {
        (_, 500..) => "see its log",
        ("GetBucketCors", _) => "check --garage-s3 and --garage-region",
        (_, 401 | 403) => {
            "check that this is its admin port, and that the token is valid and has this call in its scope"
        }
        _ => "check that this is its admin port, and that Garage is 2.0 or newer",
    }
}
