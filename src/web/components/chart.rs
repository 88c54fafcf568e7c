//! Bar graphs as SVG, with their numbers as a table.
//!
//! Horizontal positions are percentages and vertical ones pixels, so a graph fills any width while
//! its text keeps its size.

use maud::{Markup, html};

use super::parts::number;

/// The height of the plot area, followed by the margins above and below it, in pixels.
const PLOT_HEIGHT: u64 = 110;
const MARGIN_TOP: u64 = 10;
const MARGIN_BOTTOM: u64 = 24;
/// The maximum number of labels on the horizontal axis, chosen to fit a phone screen.
const LABELS_MAX: usize = 5;

/// One data series of a chart, such as the delivered recipients of each hour.
pub(crate) struct Series<'a> {
    pub(crate) label: &'a str,
    /// The color of the series, from 1 to 8: 1 is blue, 2 green, 3 amber and 4 red.
    pub(crate) color: u8,
    /// The value of the series for each bar, from left to right.
    pub(crate) values: Vec<u64>,
}

/// The labels for the time interval that one bar covers.
pub(crate) struct Bar {
    /// The short label on the horizontal axis, such as `14:00`.
    pub(crate) tick: String,
    /// The time that `tick` stands for, if the script may show it as local time.
    pub(crate) at: Option<String>,
    /// The full label in the table of numbers and in the tooltip.
    pub(crate) label: String,
}

/// A stacked bar chart, with one segment per series in each bar.
pub(crate) struct Chart<'a> {
    pub(crate) title: &'a str,
    /// The unit of the values, such as `Recipients per hour`.
    pub(crate) unit: &'a str,
    pub(crate) bars: &'a [Bar],
    pub(crate) series: Vec<Series<'a>>,
    /// Whether the legend shows the sum of each series. A sum is meaningless for values such as the
    /// length of a queue.
    pub(crate) has_totals: bool,
}

impl Series<'_> {
    fn value_at(&self, bar: usize) -> u64 {
        self.values.get(bar).copied().unwrap_or(0)
    }
}

impl Chart<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.series.iter().flat_map(|one| &one.values).all(|value| *value == 0)
    }

    pub(crate) fn render(&self) -> Markup {
        html! {
            figure .chart {
                figcaption { strong { (self.title) } " " span { (self.unit) } }
                (self.render_svg())
                ul .legend {
                    @for one in &self.series {
                        li class={ "color-" (one.color) } {
                            (one.label)
                            @if self.has_totals { " " b { (number(one.values.iter().sum())) } }
                        }
                    }
                }
                details { summary { "Numbers" } (self.table()) }
            }
        }
    }

    fn render_svg(&self) -> Markup {
        let stack = |bar| self.series.iter().map(|one| one.value_at(bar)).sum::<u64>();
        let highest = (0..self.bars.len()).map(stack).max().unwrap_or(0);
        let top = axis_max(highest);
        let y = |value: u64| {
            MARGIN_TOP + PLOT_HEIGHT - (value.saturating_mul(PLOT_HEIGHT)).div_ceil(top)
        };
        let every = self.bars.len().div_ceil(LABELS_MAX).max(1);
        // `x` converts a position in tenths of a bar's width into a percentage of the chart's
        // width.
        let x = |tenths: usize| {
            let hundredths = tenths * 1000 / self.bars.len().max(1);
            format!("{}.{:02}%", hundredths / 100, hundredths % 100)
        };
        html! {
            svg width="100%" height=(MARGIN_TOP + PLOT_HEIGHT + MARGIN_BOTTOM) role="img"
                aria-label={ (self.title) ". " (self.unit) ", at most " (number(highest)) "." } {
                @for value in [0, top / 2, top] {
                    line x1="0" x2="100%" y1=(y(value)) y2=(y(value)) {}
                    text x="-8" y=(y(value) + 4) text-anchor="end" { (abbreviate_number(value)) }
                }
                @for (at, bar) in self.bars.iter().enumerate() {
                    g {
                        title { (self.tooltip(at, bar)) }
                        rect .slot x=(x(at * 10)) width=(x(10)) y=(MARGIN_TOP) height=(PLOT_HEIGHT) {}
                        @for (one, from, to) in self.segments(at) {
                            rect class={ "color-" (one.color) } x=(x(at * 10 + 1)) width=(x(8))
                                y=(y(to)) height=(y(from) - y(to)) {}
                        }
                    }
                    @if at % every == every / 2 {
                        text x=(x(at * 10 + 5)) y=(MARGIN_TOP + PLOT_HEIGHT + 18) text-anchor="middle"
                            data-at=[&bar.at] {
                            (bar.tick)
                        }
                    }
                }
            }
        }
    }

    /// Returns the stacked segments of a bar, each with its series and the values at its lower and
    /// upper ends.
    fn segments(&self, bar: usize) -> impl Iterator<Item = (&Series<'_>, u64, u64)> {
        self.series.iter().filter(move |one| one.value_at(bar) > 0).scan(0, move |sum, one| {
            let from = std::mem::replace(sum, *sum + one.value_at(bar));
            Some((one, from, *sum))
        })
    }

    fn tooltip(&self, at: usize, bar: &Bar) -> String {
        let line = |one: &Series<'_>| format!("\n{}: {}", one.label, number(one.value_at(at)));
        bar.label.clone() + &self.series.iter().map(line).collect::<String>()
    }

    fn table(&self) -> Markup {
        html! {
            div .scrolls tabindex="0" role="group" aria-label={ "Numbers: " (self.title) } {
                table {
                    thead {
                        tr {
                            th scope="col" { "Period" }
                            @for one in &self.series { th .number scope="col" { (one.label) } }
                        }
                    }
                    tbody {
                        @for (at, bar) in self.bars.iter().enumerate().rev() {
                            tr {
                                th scope="row" { (bar.label) }
                                @for one in &self.series { td .number { (number(one.value_at(at))) } }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the top of the vertical axis: a round number that is at least `highest`, and whose half
/// is round too.
fn axis_max(highest: u64) -> u64 {
    let power = 10u64.pow(highest.max(1).ilog10());
    let mut tops = [1, 2, 4, 6, 8, 10].into_iter().map(|factor| power.saturating_mul(factor));
    tops.find(|top| *top >= highest.max(2)).unwrap_or(u64::MAX)
}

/// Abbreviates a round number for an axis label: `500`, `20k`, `3M`.
fn abbreviate_number(value: u64) -> String {
    match value {
        0..1000 => value.to_string(),
        1000..1_000_000 => format!("{}k", value / 1000),
        1_000_000.. => format!("{}M", value / 1_000_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_axis_ends_at_a_round_number() {
        assert_eq!([0, 1, 3, 10, 11, 950, 4001].map(axis_max), [2, 2, 4, 10, 20, 1000, 6000]);
        assert_eq!([500, 3000, 20_000_000].map(abbreviate_number), ["500", "3k", "20M"]);
    }

    #[test]
    fn series_are_stacked_and_their_names_escaped() {
        let bars = [Bar { tick: "<t>".to_owned(), at: None, label: "<l>".to_owned() }];
        let series = vec![
            Series { label: "</svg>", color: 1, values: vec![30] },
            Series { label: "b", color: 2, values: vec![70] },
        ];
        let chart = Chart { title: "Mail", unit: "<u>", bars: &bars, series, has_totals: true };
        let page = chart.render().into_string();
        assert!(page.contains(r#"y="87" height="33""#), "{page}");
        assert!(page.contains(r#"y="10" height="77""#), "{page}");
        assert_eq!(page.matches("</svg>").count(), 1);
        assert!(!["<t>", "<l>", "<u>"].iter().any(|tag| page.contains(tag)), "{page}");
    }
}
