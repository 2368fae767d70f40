use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The details of an admin token, without its secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetAdminTokenInfoResponse {
    /// The part before the dot; null for a token of the configuration.
    #[serde(default)]
    pub id: Option<String>,
    /// The creation time, in RFC 3339.
    #[serde(default)]
    pub created: Option<String>,
    /// The id of the token that created it, or `operator`. Null for a token of the configuration.
    #[serde(default)]
    pub created_by: Option<String>,
    /// Only in `GetAdminTokenInfo`: the ids of the tokens that it created, directly or through others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub descendants: Vec<String>,
    /// The name of the token.
    pub name: String,
    /// The expiration time, in RFC 3339. Null if the token never expires.
    #[serde(default)]
    pub expiration: Option<String>,
    /// Whether the token has expired.
    pub expired: bool,
    /// Names of endpoints, or `*`.
    pub scope: Vec<String>,
}

/// A new token. No other response contains its secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateAdminTokenResponse {
    /// The token, id included.
    pub secret_token: String,
    /// The details of the token.
    #[serde(flatten)]
    pub info: GetAdminTokenInfoResponse,
}

/// Changes an admin token. Omitted fields stay unchanged. Also the body of `CreateAdminToken`.
/// Unknown fields are refused: a misspelt `scope` would allow every call.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateAdminTokenRequestBody {
    /// The name of the token.
    #[serde(default)]
    pub name: Option<String>,
    /// The expiration time, in RFC 3339.
    #[serde(default)]
    pub expiration: Option<String>,
    /// Removes the expiration.
    #[serde(default)]
    pub never_expires: bool,
    /// Names of endpoints, or `*`.
    #[serde(default)]
    pub scope: Option<Vec<String>>,
}
