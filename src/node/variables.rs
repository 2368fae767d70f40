//! Worker variables: settings that an operator changes at run time and that persist across
//! restarts.
//!
//! ```text
//! metadata_dir/variables      one line each: NAME VALUE
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use troupe_admin::VariableError;
use troupe_anti_entropy::{AntiEntropy, Rate};
use troupe_base::whole_file;
use troupe_config::Bytes;
use troupe_integrity::repair::Repairs;

const FILE: &str = "variables";

const BYTES_PER_S: &str = "anti-entropy-bytes-per-second";
const REPAIR_PER_S: &str = "repair-bytes-per-second";

const A_RATE_OF_BYTES: &str = "a positive number of bytes, such as 32MiB";
const A_LIMIT_OF_BYTES: &str = "a positive number of bytes, such as 32MiB, or `unlimited`";
const UNLIMITED: &str = "unlimited";

#[derive(Clone)]
pub(super) struct Variables {
    metadata_dir: PathBuf,
    entropy: AntiEntropy,
    repairs: Repairs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Rates {
    entropy: Rate,
    repair_bytes_per_s: u64,
}

impl Variables {
    /// Reads the worker variables saved in `metadata_dir`, and applies them to anti-entropy and
    /// repairs. A line that this version does not understand is logged and ignored.
    pub(super) fn start(metadata_dir: &Path, entropy: AntiEntropy, repairs: Repairs) -> Variables {
        let variables = Variables {
            metadata_dir: metadata_dir.to_owned(),
            entropy,
            repairs,
        };

        let kept = match whole_file::read_text(&metadata_dir.join(FILE)) {
            Ok(kept) => kept,
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound {
                    log::warn!(
                        "the variables of `troupe worker set` cannot be read, and have no effect: {error}"
                    );
                }
                return variables;
            }
        };

        for line in kept.lines() {
            let (name, value) = line.split_once(' ').unwrap_or((line, ""));
            match changed(variables.rates(), name, value) {
                Ok(rates) => variables.apply(rates),
                Err(error) => log::warn!("a saved variable is ignored: {error}"),
            }
        }
        variables
    }

    pub(super) fn all(&self) -> BTreeMap<&'static str, String> {
        formatted(self.rates())
    }

    fn rates(&self) -> Rates {
        Rates {
            entropy: self.entropy.rate(),
            repair_bytes_per_s: self.repairs.bytes_per_s(),
        }
    }

    fn apply(&self, rates: Rates) {
        self.entropy.set_rate(rates.entropy);
        self.repairs.set_bytes_per_s(rates.repair_bytes_per_s);
    }

    /// Sets the worker variable `name`, saves all variables to disk, and applies the change.
    /// Returns the new value in display format.
    pub(super) fn set(&self, name: &str, value: &str) -> Result<String, VariableError> {
        let rates = changed(self.rates(), name, value)?;
        let formatted = formatted(rates);
        let lines: String = formatted
            .iter()
            .map(|(name, value)| format!("{name} {value}\n"))
            .collect();
        whole_file::replace(&self.metadata_dir, FILE, lines.as_bytes())?;
        self.apply(rates);
        log::info!("{name} is {value} from now on");
        Ok(formatted.get(name).cloned().unwrap_or_default())
    }
}

fn formatted(rates: Rates) -> BTreeMap<&'static str, String> {
    let entropy = match rates.entropy {
        Rate::UNLIMITED => UNLIMITED.to_owned(),
        Rate { bytes_per_s } => bytes_per_s.to_string(),
    };
    [
        (BYTES_PER_S, entropy),
        (REPAIR_PER_S, rates.repair_bytes_per_s.to_string()),
    ]
    .into()
}

fn changed(rates: Rates, name: &str, value: &str) -> Result<Rates, VariableError> {
    let rate = |expected| match value.parse() {
        Ok(Bytes(bytes_per_s @ 1..)) => Ok(bytes_per_s),
        _ => Err(VariableError::Value {
            name: name.to_owned(),
            value: value.to_owned(),
            expected,
        }),
    };

    match name {
        BYTES_PER_S if value == UNLIMITED => Ok(Rates {
            entropy: Rate::UNLIMITED,
            ..rates
        }),
        BYTES_PER_S => Ok(Rates {
            entropy: Rate {
                bytes_per_s: rate(A_LIMIT_OF_BYTES)?,
            },
            ..rates
        }),
        REPAIR_PER_S => Ok(Rates {
            repair_bytes_per_s: rate(A_RATE_OF_BYTES)?,
            ..rates
        }),
        _ => Err(VariableError::Unknown {
            name: name.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATES: Rates = Rates {
        entropy: Rate { bytes_per_s: 10 },
        repair_bytes_per_s: 30,
    };

    #[test]
    fn a_rate_is_given_in_bytes_and_the_other_stays() {
        let with = |entropy| Rates { entropy, ..RATES };
        assert_eq!(
            changed(RATES, BYTES_PER_S, "2MiB").unwrap(),
            with(Rate {
                bytes_per_s: 2 << 20
            })
        );
        assert_eq!(
            changed(RATES, BYTES_PER_S, "unlimited").unwrap(),
            with(Rate::UNLIMITED)
        );
        assert_eq!(
            changed(RATES, REPAIR_PER_S, "1k").unwrap(),
            Rates {
                repair_bytes_per_s: 1000,
                ..RATES
            }
        );
    }

    #[test]
    fn every_displayed_value_can_be_set() {
        let other = Rates {
            entropy: Rate::UNLIMITED,
            repair_bytes_per_s: 1,
        };
        for (from, to) in [(other, RATES), (RATES, other)] {
            let set = formatted(to)
                .iter()
                .try_fold(from, |rates, (name, value)| changed(rates, name, value));
            assert_eq!(set.unwrap(), to);
        }
    }

    #[test]
    fn a_zero_rate_and_an_unknown_name_are_refused() {
        for (name, value) in [
            (BYTES_PER_S, "0"),
            (BYTES_PER_S, "fast"),
            (BYTES_PER_S, "-1"),
            (REPAIR_PER_S, "0"),
        ] {
            let error = changed(RATES, name, value).unwrap_err().to_string();
            assert!(
                error.contains(name) && error.contains("a positive"),
                "{error}"
            );
        }
        let error = changed(RATES, "tranquility", "1").unwrap_err().to_string();
        assert!(error.contains("troupe worker get"), "{error}");
    }
}
