//! `troupe json-api`: makes any call of the admin API, with JSON input and output.

use super::client::Client;
use super::error::CliError;
use super::report::Report;
use clap::Args;
use reqwest::Method;
use serde_json::Value;
use std::io::{self, Read};
use troupe_admin::json_calls;

#[derive(Debug, Args)]
pub(super) struct JsonApiArgs {
    /// The name of the call, such as GetClusterHealth: docs/reference/admin-api.md lists them
    endpoint: String,
    /// The call's parameters and body in one object, such as '{"name": "app"}'; `-` reads the
    /// object from standard input
    #[arg(value_name = "JSON")]
    payload: Option<String>,
}

pub(super) async fn run(client: &Client, args: JsonApiArgs) -> Result<Report, CliError> {
    let JsonApiArgs {
        endpoint: name,
        payload,
    } = args;
    let Some(endpoint) = json_calls().find(|endpoint| endpoint.name == name) else {
        return Err(CliError::NoSuchCall {
            hint: hint(&name),
            name,
        });
    };

    let payload = match payload.as_deref() {
        Some("-") => {
            let mut text = String::new();
            io::stdin()
                .read_to_string(&mut text)
                .map_err(CliError::Input)?;
            Some(text)
        }
        payload => payload.map(str::to_owned),
    };
    // Treat an empty argument as invalid JSON, not as omitted input. Otherwise
    // `CreateAdminToken "$UNSET"` would create a token that may make every call.
    let given = payload.map(|text| serde_json::from_str(&text));
    let given = given
        .transpose()
        .map_err(CliError::Payload)?
        .unwrap_or(Value::Null);

    let parameters: Vec<&str> = endpoint
        .parameters
        .iter()
        .map(|parameter| parameter.name)
        .collect();
    let (query, body) = split(&parameters, given);
    let takes_body = endpoint.method != "GET";
    if !takes_body && !body.is_null() {
        return Err(CliError::NoBody {
            name,
            given: body.to_string(),
        });
    }

    let query: Vec<(&str, &str)> = query
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .collect();
    let method = if takes_body {
        Method::POST
    } else {
        Method::GET
    };
    let body = if body.is_null() {
        Vec::new()
    } else {
        body.to_string().into()
    };
    Ok(Report::json(
        &client.call::<Value>(method, &name, &query, body).await?,
    ))
}

/// Splits the JSON input into the query parameters named in `parameters` and a request body. The
/// body is an object of the remaining members, or the value of `body` if that is the only remaining
/// member.
fn split(parameters: &[&str], given: Value) -> (Vec<(String, String)>, Value) {
    let Value::Object(mut members) = given else {
        return (Vec::new(), given);
    };

    let mut query = Vec::new();
    for name in parameters {
        match members.remove(*name) {
            None | Some(Value::Null) => {}
            Some(Value::String(value)) => query.push(((*name).to_owned(), value)),
            Some(value) => query.push(((*name).to_owned(), value.to_string())),
        }
    }

    let body = if members.len() == 1 {
        members.remove("body")
    } else {
        None
    };
    (
        query,
        body.unwrap_or(if members.is_empty() {
            Value::Null
        } else {
            Value::Object(members)
        }),
    )
}

fn hint(name: &str) -> String {
    let closeness =
        |known: &&str| strsim::damerau_levenshtein(&known.to_lowercase(), &name.to_lowercase());
    let nearest = json_calls()
        .map(|endpoint| endpoint.name)
        .min_by_key(closeness)
        .filter(|known| closeness(known) <= name.len() / 3);
    nearest.map_or_else(String::new, |known| format!(", did you mean {known}?"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(parameters: &[&str], given: Value, query: &[(&str, &str)], body: Value) {
        let (found, rest) = split(parameters, given);
        let found: Vec<(&str, &str)> = found
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        assert_eq!((&found[..], rest), (query, body));
    }

    #[test]
    fn one_object_holds_parameters_and_body() {
        check(&[], json!(null), &[], json!(null));
        check(&[], json!({ "name": "x" }), &[], json!({ "name": "x" }));
        check(&[], json!(["a@b:1"]), &[], json!(["a@b:1"]));
        check(
            &["id", "showSecretKey"],
            json!({ "id": "x", "showSecretKey": true }),
            &[("id", "x"), ("showSecretKey", "true")],
            json!(null),
        );
        check(
            &["id"],
            json!({ "id": "x", "name": "y" }),
            &[("id", "x")],
            json!({ "name": "y" }),
        );
        check(
            &["node"],
            json!({ "node": "*", "body": { "id": 3 } }),
            &[("node", "*")],
            json!({ "id": 3 }),
        );
    }

    #[test]
    fn a_misspelt_call_is_recognised() {
        assert_eq!(hint("GetClusterHelth"), ", did you mean GetClusterHealth?");
        assert_eq!(hint("createkey"), ", did you mean CreateKey?");
        assert_eq!(hint("Completely"), "");
    }
}
