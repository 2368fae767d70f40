//! The traffic of the last hour as three small plots.

use super::format::{count, latency};
use crate::model::{MultiResponse, TrafficMinute, TrafficResp};
use maud::{Markup, html};
use troupe_base::clock::wall_now;
use troupe_gateway::metrics::limits::TRAFFIC_MINUTES;

/// The width of a minute and the height of a plot, in the units of its `viewBox`.
const STEP: usize = 5;
const HEIGHT: f64 = 60.0;

/// The plots of all nodes together.
pub(super) fn traffic(nodes: &MultiResponse<TrafficResp>) -> Markup {
    let now = wall_now().0 / 60_000;
    let mut minutes = vec![TrafficMinute::default(); TRAFFIC_MINUTES as usize];
    let mut hour = TrafficMinute::default();
    for minute in nodes.success.values().flat_map(|node| &node.minutes) {
        // A node whose clock is ahead counts towards the current minute.
        let age = now.saturating_sub(minute.start / 60).min(TRAFFIC_MINUTES - 1);
        minutes[(TRAFFIC_MINUTES - 1 - age) as usize].add(minute);
        hour.add(minute);
    }
    let bounds = nodes.success.values().next().map_or(&[][..], |node| &node.latency_bounds_us);
    let series = |of: &dyn Fn(&TrafficMinute) -> f64| minutes.iter().map(of).collect::<Vec<_>>();
    let per_minute = |value: f64| format!("{} a minute", count(value as u64));
    let quantile = |fraction| hour.latency_us(fraction, bounds).map_or("–".to_owned(), latency);
    let share = format!("{:.1} % of all", 100.0 * hour.refused as f64 / hour.requests.max(1) as f64);
    let slowest = series(&|minute| minute.latency_us(0.99, bounds).unwrap_or(0.0));
    html! {
        div.plots {
            (plot(("Requests", "neutral"), (&count(hour.requests), "in the last hour"), &series(&|m| m.requests as f64), &per_minute))
            (plot(("Latency, 99th percentile", "violet"), (&quantile(0.99), &format!("median {}", quantile(0.5))), &slowest, &latency))
            (plot(("Refused", "bad"), (&count(hour.refused), &share), &series(&|m| m.refused as f64), &per_minute))
        }
    }
}

fn plot(
    (title, class): (&str, &str),
    (figure, remark): (&str, &str),
    values: &[f64],
    unit: &dyn Fn(f64) -> String,
) -> Markup {
    let peak = values.iter().copied().fold(0.0, f64::max);
    let summary = if peak > 0.0 { format!("peak {}", unit(peak)) } else { "none".to_owned() };
    html! {
        section.card.plot {
            h2 { (title) }
            p.figure { strong { (figure) } " " small { (remark) } }
            svg class=(class) role="img" aria-label={ (title) " by minute: " (summary) }
                viewBox={ "0 0 " (values.len() * STEP) " " (HEIGHT) } preserveAspectRatio="none" {
                @for (at, value) in values.iter().enumerate().filter(|(_, value)| **value > 0.0) {
                    @let height = (HEIGHT * value / peak).ceil().max(2.0);
                    rect x=(at * STEP) y=(HEIGHT - height) width=(STEP - 1) height=(height) {
                        title { (values.len() - 1 - at) " min ago: " (unit(*value)) }
                    }
                }
            }
            p.axis aria-hidden="true" { span { "−60 min" } span { @if peak > 0.0 { (summary) } } span { "now" } }
        }
    }
}
