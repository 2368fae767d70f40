//! Zipf's distribution with YCSB's constant, drawn by the method of Gray et al., "Quickly Generating Billion-Record
//! Synthetic Databases", SIGMOD 1994.

const THETA: f64 = 0.99;
/// The terms of the normalising sum that are added one by one. An integral stands for the rest.
const EXACT_TERMS: u64 = 1000;

/// Ranks from 0. The probability of a rank is proportional to `1 / (rank + 1)^THETA`.
pub(crate) struct Zipfian {
    ranks: u64,
    zeta: f64,
    eta: f64,
}

impl Zipfian {
    pub(crate) fn new(ranks: u64) -> Zipfian {
        let eta = (1.0 - (2.0 / ranks as f64).powf(1.0 - THETA)) / (1.0 - zeta(2) / zeta(ranks));
        Zipfian { ranks, zeta: zeta(ranks), eta }
    }

    pub(crate) fn draw(&self) -> u64 {
        let uniform: f64 = rand::random();
        match uniform * self.zeta {
            ..1.0 => 0,
            weight if weight < 1.0 + 0.5_f64.powf(THETA) => 1,
            _ => {
                let share = (self.eta * (uniform - 1.0) + 1.0).powf(1.0 / (1.0 - THETA));
                ((self.ranks as f64 * share) as u64).min(self.ranks - 1)
            }
        }
    }
}

/// The sum of the weights of this many ranks.
fn zeta(ranks: u64) -> f64 {
    let exact = ranks.min(EXACT_TERMS);
    let integral = |to: u64| (to as f64 + 0.5).powf(1.0 - THETA) / (1.0 - THETA);
    (1..=exact).map(|n| (n as f64).powf(-THETA)).sum::<f64>() + integral(ranks) - integral(exact)
}
