//! The "Copy as" snippets, which repeat a page's read with curl, `k2v-cli` or Python. The snippets
//! use the environment variables that `troupe dev` prints, and contain no secret.

use crate::console::limits::SNIPPETS_BYTES_MAX;
use crate::console::stored_text::is_invisible;
use crate::console::visit::Visit;
use crate::console::widgets::{copyable, html_bytes};
use maud::{Html, html};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use troupe_gateway::http::k2v::Listing;
use troupe_shell_word::quoted;

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

const CURL: &str = "curl --aws-sigv4 \"aws:amz:$AWS_REGION:k2v\" \\\n  --user \"$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY\" \\\n  \
                    --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD'";

/// Expands to the first URL in `K2V_ENDPOINT`, which may list several nodes of a cluster.
const FIRST_ENDPOINT: &str = "${K2V_ENDPOINT%%,*}";

pub(super) fn of_item(visit: &Visit<'_>) -> Html {
    let [bucket, pk, sk] = ["bucket", "pk", "sk"].map(|name| visit.query.text(name));
    // Use `ReadBatch` for keys with reserved characters, because versions of curl differ in how
    // they sign such characters in a path or query.
    let is_simple =
        |key: &str| !key.starts_with('.') && utf8_percent_encode(key, RESERVED).to_string() == key;
    let curl = match is_simple(pk) && is_simple(sk) {
        true => format!("{CURL} \\\n  \"{FIRST_ENDPOINT}/{bucket}/{pk}?sort_key={sk}\""),
        false => read_batch(
            bucket,
            &serde_json::json!({ "partitionKey": pk, "start": sk, "singleItem": true }),
        ),
    };

    let cli = format!(
        "k2v-cli --bucket {bucket} get -- {} {}",
        quoted(pk),
        quoted(sk)
    );
    card(
        &curl,
        &cli,
        &format!(
            "{}print(kv[{}].get({}))",
            python_start(bucket),
            python(pk),
            python(sk)
        ),
    )
}

pub(super) fn of_range(visit: &Visit<'_>, listing: &Listing) -> Html {
    let [bucket, pk] = ["bucket", "pk"].map(|name| visit.query.text(name));
    let mut query = serde_json::json!({ "partitionKey": pk });
    let mut options = String::new();
    let mut arguments = Vec::new();

    for (name, key) in [
        ("prefix", &listing.prefix),
        ("start", &listing.start),
        ("end", &listing.end),
    ] {
        let Some(key) = key else { continue };
        query[name] = key.as_str().into();
        options += &format!(" --{name}={}", quoted(key));
        arguments.push(format!("{name}={}", python(key)));
    }
    if listing.reverse {
        query["reverse"] = true.into();
        options += " --reverse";
        arguments.push("reverse=True".to_owned());
    }

    let snippet = format!(
        "{}for item in kv[{}].items({}):\n    print(item)",
        python_start(bucket),
        python(pk),
        arguments.join(", ")
    );
    card(
        &read_batch(bucket, &query),
        &format!("k2v-cli --bucket {bucket} ls{options} -- {}", quoted(pk)),
        &snippet,
    )
}

fn card(curl: &str, cli: &str, python: &str) -> Html {
    let card = html! {
        section.card.snippets {
            @for (name, text) in [("curl", curl), ("k2v-cli", cli), ("Python", python)] {
                details name="snippet" { summary { "Copy as " (name) } (copyable(text)) }
            }
        }
    };
    if html_bytes(&card) <= SNIPPETS_BYTES_MAX {
        card
    } else {
        html! {}
    }
}

fn read_batch(bucket: &str, query: &serde_json::Value) -> String {
    format!(
        "{CURL} \\\n  --request SEARCH \"{FIRST_ENDPOINT}/{bucket}\" --data-binary {}",
        quoted(&format!("[{query}]"))
    )
}

fn python_start(bucket: &str) -> String {
    format!(
        "from troupe_k2v import Bucket\n\nkv = Bucket.from_env({})\n",
        python(bucket)
    )
}

fn python(text: &str) -> String {
    let escaped = text.chars().map(|c| match c {
        '"' | '\\' => format!("\\{c}"),
        _ if is_invisible(c) && c.is_ascii() => format!("\\x{:02x}", u32::from(c)),
        _ if is_invisible(c) => format!("\\U{:08x}", u32::from(c)),
        _ => c.to_string(),
    });
    format!("\"{}\"", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_cannot_leave_its_quotes() {
        assert_eq!(python("\")\n\\\u{202e}ع"), r#""\")\x0a\\\U0000202eع""#);
    }
}
