//! The figures of `scale` as an SVG picture: a row for each thing that grows; throughput, memory and seconds side by side.

use super::scale::{Point, Series};
use plotters::coord::Shift;
use plotters::prelude::*;
use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

const PANEL: (u32, u32) = (360, 230);
const FONT: (&str, u32) = ("sans-serif", 15);
/// Those who confuse red and green can tell them apart.
const COLOURS: [RGBColor; 4] =
    [RGBColor(0, 114, 178), RGBColor(230, 159, 0), RGBColor(86, 180, 233), RGBColor(213, 94, 0)];

/// What its name begins with, and its height at a point.
type Line = (&'static str, fn(&Point) -> Option<f64>);

pub fn draw(all: &[Series], machine: &str, path: &Path) -> Result<(), Box<dyn Error>> {
    let picture = SVGBackend::new(path, (3 * PANEL.0, all.len() as u32 * PANEL.1)).into_drawing_area();
    picture.fill(&WHITE)?;
    let panels = picture.titled(machine, FONT)?.split_evenly((all.len(), 3));
    for (series, row) in all.iter().zip(panels.chunks(3)) {
        panel(&row[0], series, series.counts, &[("", |p| Some(p.a_second))])?;
        panel(
            &row[1],
            series,
            "MiB resident",
            &[("node, ", |p| Some(p.node_mib as f64)), ("mount, ", |p| Some(p.mount_mib as f64))],
        )?;
        panel(&row[2], series, "seconds", &[("start, ", |p| p.start_seconds), ("listing, ", |p| p.listing_seconds)])?;
    }
    Ok(picture.present()?)
}

fn panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    series: &Series,
    unit: &str,
    lines: &[Line],
) -> Result<(), Box<dyn Error>> {
    let points = || series.points.iter();
    let Some(top) = lines.iter().flat_map(|(_, height)| points().filter_map(height)).reduce(f64::max) else {
        return Ok(());
    };
    // Each step is the same multiple of the one before, so even distances make a logarithmic axis.
    let steps = Vec::from_iter(points().map(|point| point.at).collect::<BTreeSet<_>>());
    let mut chart = ChartBuilder::on(area)
        .margin(8)
        .margin_right(28)
        .x_label_area_size(36)
        .y_label_area_size(56)
        // The upper part is for the legend.
        .build_cartesian_2d(0..steps.len() - 1, 0.0..top * (1.1 + 0.35 * lines.len() as f64))?;
    chart
        .configure_mesh()
        .max_light_lines(1)
        .y_labels(5)
        .x_label_formatter(&|step| steps.get(*step).map_or_else(String::new, u64::to_string))
        .y_label_formatter(&|height| format!("{}", *height as f32))
        .axis_desc_style(FONT)
        .x_desc(series.grows)
        .y_desc(unit)
        .draw()?;
    let clusters: BTreeSet<u8> = points().map(|point| point.nodes).collect();
    let drawn = lines.iter().flat_map(|line| clusters.iter().map(move |nodes| (line, *nodes)));
    for (((name, height), nodes), colour) in drawn.zip(COLOURS.into_iter().cycle()) {
        let place = |point: &Point| Some((steps.binary_search(&point.at).ok()?, height(point)?));
        let places: Vec<_> = points().filter(|point| point.nodes == nodes).filter_map(place).collect();
        if !places.is_empty() {
            chart
                .draw_series(LineSeries::new(places, colour.filled().stroke_width(2)).point_size(3))?
                .label(format!("{name}{nodes} nodes"))
                .legend(move |(x, y)| Circle::new((x + 16, y), 3, colour.filled()));
        }
    }
    Ok(chart.configure_series_labels().position(SeriesLabelPosition::UpperLeft).margin(2).draw()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_measured_is_drawn_and_what_was_not_has_no_line() {
        let point = |(nodes, at): (u8, u64)| Point {
            nodes,
            at,
            a_second: (at * 9000) as f64 / f64::from(nodes),
            node_mib: 40 + at,
            mount_mib: 20,
            start_seconds: (at == 16).then_some(1.3),
            listing_seconds: None,
        };
        let series = |points: &[(u8, u64)]| Series {
            grows: "images",
            counts: "writes",
            points: points.iter().copied().map(point).collect(),
        };
        let all = [series(&[(3, 1), (3, 4), (3, 16), (6, 1), (6, 4), (6, 16)]), series(&[(3, 1), (3, 2)])];
        let file = tempfile::NamedTempFile::new().unwrap();
        draw(&all, "two cores", file.path()).unwrap();
        let picture = std::fs::read_to_string(file.path()).unwrap();
        for words in ["two cores", "mount, 6 nodes", "start, 3 nodes"] {
            assert!(picture.contains(words), "{words}");
        }
        assert!(!picture.contains("listing"));
    }
}
