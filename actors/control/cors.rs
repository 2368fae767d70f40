use serde::{Deserialize, Serialize};
use troupe_base::limits::{CONTROL_TEXT_BYTES_MAX, CORS_LIST_MAX, CORS_RULES_MAX};

/// A CORS rule of a bucket, with the fields of S3's rules.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct CorsRule {
    /// An optional label.
    pub id: Option<String>,
    /// Origins such as `https://app.example`, each with at most one `*`.
    pub allowed_origins: Vec<String>,
    /// HTTP methods, in capitals.
    pub allowed_methods: Vec<String>,
    /// Request headers, each with at most one `*`; compared without regard to case.
    pub allowed_headers: Vec<String>,
    /// Response headers that scripts may see.
    pub expose_headers: Vec<String>,
    /// How long a browser may cache the preflight response.
    pub max_age_seconds: Option<u32>,
}

/// Why CORS rules are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CorsError {
    #[error("a bucket has at most {CORS_RULES_MAX} CORS rules")]
    TooMany,
    /// A rule has no origin or no method, so it can never match.
    #[error("CORS rule {rule}: it names no origin or no method")]
    Empty {
        /// The number of the rule, counted from 1.
        rule: usize,
    },
    /// A list or the rule's id is too long, or an entry is empty, too long or not valid in an HTTP
    /// header.
    #[error(
        "CORS rule {rule}: each list has at most {CORS_LIST_MAX} entries of 1 to {CONTROL_TEXT_BYTES_MAX} visible ASCII \
         characters"
    )]
    Text {
        /// The number of the rule, counted from 1.
        rule: usize,
    },
    /// An origin or header pattern contains more than one `*`.
    #[error("CORS rule {rule}: `{pattern}` has more than one `*`")]
    Wildcards {
        /// The number of the rule, counted from 1.
        rule: usize,
        /// The rejected text.
        pattern: String,
    },
    /// No browser sends an origin that matches the pattern.
    #[error(
        "CORS rule {rule}: the origin `{origin}` can never match, because {reason}. Write it like `https://app.example` \
         or `http://localhost:5173`"
    )]
    Origin {
        /// The number of the rule, counted from 1.
        rule: usize,
        /// The rejected text.
        origin: String,
        reason: &'static str,
    },
    /// A method is unknown or in lower case.
    #[error(
        "CORS rule {rule}: `{method}` is not one of GET, HEAD, PUT, POST, DELETE, SEARCH, OPTIONS, *"
    )]
    Method {
        /// The number of the rule, counted from 1.
        rule: usize,
        /// The rejected text.
        method: String,
    },
}

const METHODS: [&str; 8] = [
    "GET", "HEAD", "PUT", "POST", "DELETE", "SEARCH", "OPTIONS", "*",
];

/// Validates a bucket's CORS rules.
///
/// # Errors
/// [`CorsError`] names the rule and the violated bound.
pub fn check_cors_rules(rules: &[CorsRule]) -> Result<(), CorsError> {
    if rules.len() > CORS_RULES_MAX {
        return Err(CorsError::TooMany);
    }
    (1..)
        .zip(rules)
        .try_for_each(|(number, rule)| rule.check(number))
}

/// Checks that a browser can send an origin that matches each origin pattern of `rules`.
///
/// Only rules that an operator enters are checked in this way. A restore or an import must accept
/// rules that are already stored.
///
/// # Errors
/// [`CorsError::Origin`]
pub fn check_cors_origins(rules: &[CorsRule]) -> Result<(), CorsError> {
    for (number, rule) in (1..).zip(rules) {
        for origin in &rule.allowed_origins {
            if let Some(reason) = why_origin_never_matches(origin) {
                return Err(CorsError::Origin {
                    rule: number,
                    origin: origin.clone(),
                    reason,
                });
            }
        }
    }
    Ok(())
}

/// Returns the reason why no `Origin` header (RFC 6454) matches `pattern`, or `None` if one can.
fn why_origin_never_matches(pattern: &str) -> Option<&'static str> {
    let (scheme, host) = match pattern.split_once("://") {
        Some(parts) => parts,
        None if pattern == "null" => return None,
        // The wildcard stands for at least the end of the scheme.
        None => match pattern.split_once('*') {
            Some((scheme, host)) if !scheme.contains(['.', ':']) => (scheme, host),
            _ => return Some("it has no scheme"),
        },
    };

    // The ids of browser extensions may have capitals.
    let is_web = ["", "http", "https"].contains(&scheme);
    let has_capitals = |text: &str| text.contains(|c: char| c.is_ascii_uppercase());
    let has_default_port = matches!(
        (scheme, host.rsplit_once(':')),
        ("http", Some((_, "80"))) | ("https", Some((_, "443")))
    );
    if host.contains(['/', '?', '#', '@', ',']) {
        Some("an origin ends after its host and port, without a slash")
    } else if has_capitals(scheme) || (is_web && has_capitals(host)) {
        Some("browsers send it in lower case")
    } else {
        has_default_port.then_some("browsers omit the default port")
    }
}

impl CorsRule {
    fn check(&self, rule: usize) -> Result<(), CorsError> {
        if self.allowed_origins.is_empty() || self.allowed_methods.is_empty() {
            return Err(CorsError::Empty { rule });
        }

        let is_text = |text: &String| {
            (1..=CONTROL_TEXT_BYTES_MAX).contains(&text.len())
                && text.bytes().all(|b| b.is_ascii_graphic())
        };
        let lists = [
            &self.allowed_origins,
            &self.allowed_methods,
            &self.allowed_headers,
            &self.expose_headers,
        ];
        let is_fine = lists
            .iter()
            .all(|list| list.len() <= CORS_LIST_MAX && list.iter().all(is_text));
        let id_is_fine = self
            .id
            .as_ref()
            .is_none_or(|id| id.len() <= CONTROL_TEXT_BYTES_MAX);
        if !is_fine || !id_is_fine {
            return Err(CorsError::Text { rule });
        }

        let mut patterns = self.allowed_origins.iter().chain(&self.allowed_headers);
        if let Some(pattern) = patterns.find(|pattern| pattern.matches('*').count() > 1) {
            return Err(CorsError::Wildcards {
                rule,
                pattern: pattern.clone(),
            });
        }

        if let Some(method) = self
            .allowed_methods
            .iter()
            .find(|method| !METHODS.contains(&method.as_str()))
        {
            return Err(CorsError::Method {
                rule,
                method: method.clone(),
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule() -> CorsRule {
        CorsRule {
            allowed_origins: vec!["https://*.example".to_owned()],
            allowed_methods: vec!["GET".to_owned()],
            ..CorsRule::default()
        }
    }

    fn check(rule: CorsRule, expect: Result<(), &str>) {
        assert_eq!(
            check_cors_rules(&[rule]).map_err(|e| e.to_string()),
            expect.map_err(str::to_owned)
        );
    }

    #[test]
    fn a_rule_needs_an_origin_and_a_method() {
        check(rule(), Ok(()));
        check(
            CorsRule::default(),
            Err("CORS rule 1: it names no origin or no method"),
        );
    }

    #[test]
    fn an_origin_is_refused_only_if_no_browser_can_send_it() {
        for origin in [
            "*",
            "null",
            "*.example",
            "http*",
            "https://*",
            "http://localhost:*",
            "http://[::1]:5173",
            "http://app.example:443",
            "capacitor://localhost",
            "safari-web-extension://3E9A",
            "file://",
        ] {
            assert_eq!(why_origin_never_matches(origin), None, "{origin}");
        }
        for origin in [
            "https://app.example/",
            "https://app.example/*",
            "*.example/",
            "app.example",
            "localhost:*",
            "https://App.example",
            "HTTPS://app.example",
            "https://app.example:443",
            "https://a.example,https://b.example",
        ] {
            assert!(why_origin_never_matches(origin).is_some(), "{origin}");
        }
    }

    #[test]
    fn what_could_not_stand_in_a_header_is_refused() {
        let text =
            "CORS rule 1: each list has at most 100 entries of 1 to 256 visible ASCII characters";
        check(
            CorsRule {
                expose_headers: vec!["a\r\nb".to_owned()],
                ..rule()
            },
            Err(text),
        );
        check(
            CorsRule {
                allowed_headers: vec!["a".to_owned(); 101],
                ..rule()
            },
            Err(text),
        );
        check(
            CorsRule {
                allowed_origins: vec!["*.*".to_owned()],
                ..rule()
            },
            Err("CORS rule 1: `*.*` has more than one `*`"),
        );
        check(
            CorsRule {
                allowed_methods: vec!["get".to_owned()],
                ..rule()
            },
            Err(
                "CORS rule 1: `get` is not one of GET, HEAD, PUT, POST, DELETE, SEARCH, OPTIONS, *",
            ),
        );
        assert_eq!(
            check_cors_rules(&vec![rule(); 101]),
            Err(CorsError::TooMany)
        );
    }
}
