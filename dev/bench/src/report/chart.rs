//! The bar chart of the performance report, as SVG.
//!
//! The background is transparent, and the colours are mid-tones that are readable on light and on dark pages.

use crate::table::Summary;

const WIDTH: f64 = 760.0;
/// Where the bars begin. Their names are to the left.
const LEFT: f64 = 310.0;
/// The length of the longest bar, which leaves room for its value.
const LENGTH_MAX: f64 = 390.0;
const TOP: f64 = 62.0;
const ROW_HEIGHT: f64 = 32.0;
const BAR_HEIGHT: f64 = 20.0;

const TEXT_COLOUR: &str = "#757d87";
const WEFT_COLOUR: &str = "#2f81f7";
const OTHER_COLOUR: &str = "#9198a1";

/// One row of the chart.
pub(super) struct Bar {
    /// Must not contain characters that XML reserves.
    pub(super) name: &'static str,
    pub(super) gbits: Summary,
    pub(super) is_weft: bool,
}

/// A horizontal bar for each median, on a linear scale from zero.
pub(super) fn render(bars: &[Bar]) -> String {
    let highest = bars.iter().map(|bar| bar.gbits.median).fold(0.0, f64::max);
    let bottom = TOP + ROW_HEIGHT * bars.len() as f64;
    let height = bottom + 8.0;
    let rows: String = (0_u32..)
        .zip(bars)
        .map(|(at, bar)| row(bar, TOP + ROW_HEIGHT * f64::from(at), LENGTH_MAX / highest))
        .collect();
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img"
     font-family="Helvetica, Arial, sans-serif" font-size="14" fill="{TEXT_COLOUR}">
  <title>TCP throughput between two hosts</title>
  <text x="12" y="24" font-size="17" font-weight="bold">TCP throughput between two hosts, Gbit/s</text>
  <text x="12" y="45" font-size="13">One stream, median. The hosts are network namespaces on one machine. Longer is better.</text>
{rows}  <path d="M{LEFT} {TOP}V{bottom}" stroke="{TEXT_COLOUR}"/>
</svg>
"#
    )
}

fn row(bar: &Bar, top: f64, pixels_per_gbit: f64) -> String {
    let (name, gbits) = (bar.name, bar.gbits.median);
    let colour = if bar.is_weft {
        WEFT_COLOUR
    } else {
        OTHER_COLOUR
    };
    let length = gbits * pixels_per_gbit;
    let (y, baseline) = (
        top + (ROW_HEIGHT - BAR_HEIGHT) / 2.0,
        top + ROW_HEIGHT / 2.0 + 5.0,
    );
    let (name_x, value_x) = (LEFT - 10.0, LEFT + length + 8.0);
    format!(
        r#"  <text x="{name_x}" y="{baseline}" text-anchor="end">{name}</text>
  <rect x="{LEFT}" y="{y}" width="{length:.1}" height="{BAR_HEIGHT}" fill="{colour}"/>
  <text x="{value_x:.1}" y="{baseline}" font-weight="bold">{gbits:.2}</text>
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_to_their_medians() {
        let bar = |name, gbits: f64| Bar {
            name,
            gbits: Summary::of(vec![gbits, 0.0, 99.0]).unwrap(),
            is_weft: false,
        };
        let svg = render(&[bar("slow", 2.0), bar("fast", 8.0)]);
        for part in [r#"width="97.5""#, r#"width="390.0""#, ">slow<", ">2.00<"] {
            assert!(svg.contains(part), "{part} in {svg}");
        }
    }
}
