//! A minimal SVG chart writer: axes, bands, lines and bars.

use super::escape;
use std::fmt::Write as _;

/// An SVG chart with time on the x axis.
pub(super) struct Chart {
    svg: String,
    height: f64,
    time_max: u64,
    value_max: f64,
}

const WIDTH: f64 = 1000.0;
const LEFT: f64 = 70.0;
const BOTTOM: f64 = 22.0;
const TOP: f64 = 20.0;

impl Chart {
    /// Creates an empty chart with its axes. Times are in nanoseconds.
    pub(super) fn new(
        title: &str,
        height: f64,
        time_max: u64,
        value_max: f64,
        unit: &str,
    ) -> Chart {
        let time_max = time_max.max(1);
        let value_max = if value_max > 0.0 { value_max } else { 1.0 };
        let mut chart = Chart { svg: String::new(), height, time_max, value_max };
        let _ = write!(
            chart.svg,
            "<svg viewBox=\"0 0 {WIDTH} {height}\" font-size=\"11\" fill=\"currentColor\" role=\"img\" aria-label=\"{0}\">\
             <text x=\"{LEFT}\" y=\"12\">{0}</text>",
            escape(title)
        );
        if !unit.is_empty() {
            for tick in [0.0, 0.5, 1.0] {
                let y = chart.y(value_max * tick);
                let _ = write!(
                    chart.svg,
                    "<line x1=\"{LEFT}\" x2=\"{WIDTH}\" y1=\"{y:.1}\" y2=\"{y:.1}\" stroke=\"currentColor\" stroke-opacity=\".15\"/>\
                     <text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{:.0} {unit}</text>",
                    LEFT - 4.0,
                    y + 4.0,
                    value_max * tick
                );
            }
        }
        chart.draw_time_axis();
        chart
    }

    fn draw_time_axis(&mut self) {
        for tick in 0..=5u64 {
            let time = self.time_max / 5 * tick;
            let x = self.x(time);
            let y = self.height - 6.0;
            let seconds = time as f64 / 1e9;
            let _ = write!(
                self.svg,
                "<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{seconds:.1} s</text>"
            );
        }
    }

    fn x(&self, time: u64) -> f64 {
        LEFT + (WIDTH - LEFT - 10.0) * time.min(self.time_max) as f64 / self.time_max as f64
    }

    fn y(&self, value: f64) -> f64 {
        let plot_height = self.height - TOP - BOTTOM;
        self.height - BOTTOM - plot_height * (value / self.value_max).clamp(0.0, 1.0)
    }

    /// Draws a full-height band with `name` as its tooltip.
    pub(super) fn band(&mut self, from: u64, to: u64, name: &str) {
        let left = self.x(from);
        let right = self.x(to);
        let _ = write!(
            self.svg,
            "<rect x=\"{left:.1}\" y=\"{TOP}\" width=\"{:.1}\" height=\"{:.1}\" fill=\"#d1242f\" fill-opacity=\".13\"><title>{}</title></rect>",
            (right - left).max(1.0),
            self.height - TOP - BOTTOM,
            escape(name)
        );
    }

    /// Draws a line through `(time, value)` points.
    pub(super) fn line(&mut self, points: &[(u64, f64)], colour: &str) {
        let mut path = String::new();
        for (time, value) in points {
            let _ = write!(path, "{:.1},{:.1} ", self.x(*time), self.y(*value));
        }
        let _ = write!(
            self.svg,
            "<polyline points=\"{path}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.4\"/>"
        );
    }

    /// Draws a bar in a row, counted from the top, with `text` as its tooltip.
    pub(super) fn bar(&mut self, row: usize, from: u64, to: u64, colour: &str, text: &str) {
        let left = self.x(from);
        let right = self.x(to);
        let y = TOP + row as f64 * ROW_HEIGHT;
        let _ = write!(
            self.svg,
            "<rect x=\"{left:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{:.1}\" fill=\"{colour}\"><title>{}</title></rect>",
            (right - left).max(1.0),
            ROW_HEIGHT - 3.0,
            escape(text)
        );
    }

    /// Draws a label to the left of a row.
    pub(super) fn label(&mut self, row: usize, text: &str) {
        let y = TOP + row as f64 * ROW_HEIGHT + 11.0;
        let _ = write!(
            self.svg,
            "<text x=\"{:.1}\" y=\"{y:.1}\" text-anchor=\"end\">{}</text>",
            LEFT - 4.0,
            escape(text)
        );
    }

    /// Draws a legend of `(name, colour)` pairs to the right of the title.
    pub(super) fn legend(&mut self, names: &[(&str, &str)]) {
        for (index, (name, colour)) in names.iter().enumerate() {
            let x = 420.0 + index as f64 * 110.0;
            let _ = write!(
                self.svg,
                "<rect x=\"{x}\" y=\"4\" width=\"9\" height=\"9\" fill=\"{colour}\"/><text x=\"{}\" y=\"12\">{}</text>",
                x + 13.0,
                escape(name)
            );
        }
    }

    /// Returns the finished `<svg>` element.
    pub(super) fn finish(mut self) -> String {
        self.svg.push_str("</svg>");
        self.svg
    }
}

pub(super) const ROW_HEIGHT: f64 = 17.0;

/// Returns the height of a chart with this many rows.
pub(super) fn height_for_rows(rows: usize) -> f64 {
    TOP + BOTTOM + rows as f64 * ROW_HEIGHT
}
