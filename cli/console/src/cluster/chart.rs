//! Charts of the last minutes, rendered here as SVG: the browser only scales them.

use std::collections::VecDeque;
use std::fmt::Write;
use std::time::Duration;

use d_engine_cli_common::units::duration_words;
use maud::{Html, html};

use crate::observer::{ClusterSnapshot, SAMPLES_MAX, Sample};
use crate::page::count;

/// A sample is one unit wide.
const WIDTH: usize = SAMPLES_MAX;
const HEIGHT: f64 = 80.0;

struct Line {
    /// The label of the line in a chart with several lines.
    name: &'static str,
    value: fn(&Sample) -> Option<f64>,
}

struct Chart {
    title: &'static str,
    lines: &'static [Line],
    format: fn(f64) -> String,
    /// The text to show if there is no data.
    unknown: &'static str,
}

const CHARTS: [Chart; 3] = [
    Chart {
        title: "Writes/s",
        lines: &[Line { name: "", value: |sample| sample.rates.writes }],
        format: format_rate,
        unknown: "no data",
    },
    Chart {
        title: "Reads/s",
        lines: &[Line { name: "", value: |sample| sample.rates.reads }],
        format: format_rate,
        unknown: "no data",
    },
    Chart {
        title: "Mean latency",
        lines: &[
            Line { name: "write", value: |sample| sample.rates.write_time.map(|time| time.as_secs_f64()) },
            Line { name: "read", value: |sample| sample.rates.read_time.map(|time| time.as_secs_f64()) },
        ],
        format: format_latency,
        unknown: "no requests",
    },
];

pub(super) fn charts(snapshot: &ClusterSnapshot) -> Html {
    let samples = &snapshot.samples;
    let begun = samples.front().map_or(Duration::ZERO, |first| first.at.elapsed());
    html! {
        section #charts aria-label="Charts" {
            div.charts { @for chart in &CHARTS { (chart.draw(samples)) } }
            p.hint {
                "The last " (duration_words(begun.max(Duration::from_secs(1)))) ". "
                @if samples.iter().any(|sample| sample.has_new_leader) {
                    "A vertical dashed line marks a leader change."
                }
            }
        }
    }
}

impl Chart {
    fn draw(&self, samples: &VecDeque<Sample>) -> Html {
        let values = |line: &Line| samples.iter().map(line.value).collect::<Vec<_>>();
        let lines: Vec<_> = self.lines.iter().map(|line| (line, values(line))).collect();
        let highest = lines.iter().flat_map(|(_, values)| values).flatten().copied().fold(0.0, f64::max);
        let top = ceiling(highest);
        let now: Vec<_> = lines
            .iter()
            // A second without any request has no latency, so this takes the latest of the last ten samples that has a
            // value.
            .filter_map(|(line, values)| {
                Some((line.name, (self.format)(values.iter().rev().take(10).flatten().next().copied()?)))
            })
            .collect();
        let labels: Vec<_> = now.iter().map(|(name, value)| format!("{value} {name}").trim_end().to_owned()).collect();
        let labels = if labels.is_empty() { self.unknown.to_owned() } else { labels.join(", ") };
        html! {
            figure.chart {
                figcaption {
                    span.title { (self.title) }
                    @if now.is_empty() { span.hint { (self.unknown) } }
                    @for (name, value) in &now {
                        span.value.second[self.lines.iter().skip(1).any(|line| line.name == *name)] { (value) @if !name.is_empty() { " " small { (name) } } }
                    }
                }
                span.top { @if highest > 0.0 { ((self.format)(top)) } }
                svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) preserveAspectRatio="none" role="img"
                    aria-label=(format!("{}: {labels} now, {} at most", self.title, (self.format)(highest))) {
                    @for (x, _) in x_positions(samples).filter(|(_, sample)| sample.has_new_leader) {
                        line.change x1=(x) x2=(x) y1="0" y2=(HEIGHT) {}
                    }
                    @for (number, (_, values)) in lines.iter().enumerate() {
                        path class=(format!("line-{number}")) d=(path(values, top)) {}
                    }
                }
            }
        }
    }
}

/// The samples with their x positions; the newest is at the right edge.
fn x_positions(samples: &VecDeque<Sample>) -> impl Iterator<Item = (usize, &Sample)> {
    let first = WIDTH.saturating_sub(samples.len());
    samples.iter().enumerate().map(move |(number, sample)| (first + number + 1, sample))
}

/// A line through the values, with gaps where there are none.
fn path(values: &[Option<f64>], top: f64) -> String {
    let first = WIDTH.saturating_sub(values.len());
    let mut path = String::new();
    let mut is_drawing = false;
    for (number, value) in values.iter().enumerate() {
        if let Some(value) = value {
            let step = if is_drawing { 'L' } else { 'M' };
            let height = (HEIGHT - 2.0) * (1.0 - value / top) + 1.0;
            // Writing to a string cannot fail. An isolated point gets a length, or it would be invisible.
            let _ = write!(path, "{step}{} {height:.1}", first + number + 1);
            if !is_drawing {
                path.push_str("h0.1");
            }
        }
        is_drawing = value.is_some();
    }
    path
}

/// A round number that is not below the value.
fn ceiling(value: f64) -> f64 {
    if value <= 0.0 {
        return 1.0;
    }
    let unit = 10f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0, 10.0].map(|step| step * unit).into_iter().find(|round| *round >= value).unwrap_or(value)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a rate is no negative number")]
fn format_rate(value: f64) -> String {
    if value > 0.0 && value < 1.0 { "under 1".to_owned() } else { count(value.round() as u64) }
}

fn format_latency(seconds: f64) -> String {
    match seconds * 1000.0 {
        time if time < 0.1 => format!("{:.0} µs", time * 1000.0),
        time if time < 10.0 => format!("{time:.1} ms"),
        time if time < 1000.0 => format!("{time:.0} ms"),
        time => format!("{:.1} s", time / 1000.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_ends_at_the_right_edge_and_has_gaps() {
        let values = [Some(0.0), Some(10.0), None, Some(5.0)];
        assert_eq!(path(&values, 10.0), "M297 79.0h0.1L298 1.0M300 40.0h0.1");
    }

    #[test]
    fn scales_end_with_a_round_number() {
        let tops = [0.0, 0.0003, 1.0, 1.2, 4.9, 50.1, 900.0].map(ceiling);
        let expected = [1.0, 0.0005, 1.0, 2.0, 5.0, 100.0, 1000.0];
        assert!(tops.iter().zip(expected).all(|(top, expected)| (top / expected - 1.0).abs() < 1e-9), "{tops:?}");
    }

    #[test]
    fn times_have_two_digits_that_matter() {
        let labels = [0.000_04, 0.0004, 0.0123, 0.9, 2.5].map(format_latency);
        assert_eq!(labels, ["40 µs", "0.4 ms", "12 ms", "900 ms", "2.5 s"]);
    }
}
