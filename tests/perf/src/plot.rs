//! Draws latency against offered load as an SVG image. The image has no background, and its colours
//! are legible on both light and dark pages.

use super::report::number;

/// The edges of the plot area, in pixels.
const LEFT: f64 = 70.0;
const RIGHT: f64 = 660.0;
const TOP: f64 = 35.0;
const BOTTOM: f64 = 315.0;
pub(super) const GREY: &str = "#768390";
/// The name, colour and dash pattern of each line.
const SERIES: [(&str, &str, &str); 2] = [("p50", "#2f81f7", "none"), ("p99", "#d9631a", "6 4")];

/// One open-loop run.
pub(super) struct Point {
    /// Messages per second.
    pub(super) offered: f64,
    pub(super) acked: f64,
    /// One value for each of `SERIES`.
    pub(super) latency_ms: [f64; 2],
}

/// Plots `points`, which ascend by offered load, with a logarithmic latency axis.
pub(super) fn to_svg(points: &[Point]) -> String {
    let exponents = || points.iter().flat_map(|point| point.latency_ms).map(f64::log10);
    let lowest = exponents().fold(0.0, f64::min).floor().max(-3.0);
    let highest = exponents().fold(1.0, f64::max).ceil();
    let offered_max = points.iter().map(|point| point.offered).fold(1.0, f64::max);
    let x_of = |offered: f64| LEFT + (RIGHT - LEFT) * offered / offered_max;
    let y_of = |ms: f64| BOTTOM - (BOTTOM - TOP) * (ms.log10() - lowest) / (highest - lowest);
    let mut parts = vec![
        label(10.0, 18.0, "start", GREY, "Acknowledgement latency, ms"),
        label(LEFT - 8.0, BOTTOM + 20.0, "end", GREY, "offered/s"),
        label(LEFT - 8.0, BOTTOM + 38.0, "end", GREY, "acked/s"),
    ];
    for exponent in lowest as i32..=highest as i32 {
        let ms = 10f64.powi(exponent);
        let y = y_of(ms);
        parts.push(format!(r#"<path d="M{LEFT} {y:.1}H{RIGHT}" stroke="{GREY}" opacity="0.4"/>"#));
        parts.push(label(LEFT - 8.0, y + 4.0, "end", GREY, &number(Some(ms))));
    }
    for point in points {
        for (offset, rate) in [(20.0, point.offered), (38.0, point.acked)] {
            let text = number(Some(rate.round()));
            parts.push(label(x_of(point.offered), BOTTOM + offset, "middle", GREY, &text));
        }
    }
    for (series, (name, colour, dashes)) in SERIES.into_iter().enumerate() {
        let mut line = String::new();
        for point in points {
            let x = x_of(point.offered);
            let y = y_of(point.latency_ms[series]);
            line += &format!("{x:.1},{y:.1} ");
            parts.push(format!(r#"<circle cx="{x:.1}" cy="{y:.1}" r="3" fill="{colour}"/>"#));
        }
        let style = format!(r#"stroke="{colour}" stroke-width="2" stroke-dasharray="{dashes}""#);
        parts.push(format!(r#"<polyline points="{}" fill="none" {style}/>"#, line.trim_end()));
        let legend = RIGHT - 160.0 + 90.0 * series as f64;
        parts.push(format!(r#"<path d="M{legend} 14h30" {style}/>"#));
        parts.push(label(legend + 36.0, 18.0, "start", colour, name));
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"700\" height=\"365\" \
         viewBox=\"0 0 700 365\" font-family=\"sans-serif\" font-size=\"12\">\n{}\n</svg>\n",
        parts.join("\n")
    )
}

pub(super) fn label(x: f64, y: f64, anchor: &str, colour: &str, text: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}" fill="{colour}">{text}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_axis_is_linear_and_latency_axis_is_logarithmic() {
        let svg = to_svg(&[
            Point { offered: 500.0, acked: 500.0, latency_ms: [1.0, 10.0] },
            Point { offered: 1000.0, acked: 800.0, latency_ms: [10.0, 100.0] },
        ]);
        assert!(svg.contains(r#"points="365.0,315.0 660.0,175.0""#), "{svg}");
        assert!(svg.contains(r#"points="365.0,175.0 660.0,35.0""#), "{svg}");
    }
}
