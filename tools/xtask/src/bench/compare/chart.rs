//! Draws bar charts as one SVG image. Sizes differ by orders of magnitude, so each has its own
//! linear scale from zero, and every bar is labelled with its value.

use basalt_bench::units::{number, size};

const MARGIN: usize = 20;
const PANEL_WIDTH: usize = 470;
/// The space for a size and a server's name, to the left of the bars.
const LABEL_WIDTH: usize = 150;
const BAR_WIDTH_MAX: f64 = 240.0;
const LINE: usize = 17;
const GAP: usize = 11;
const FIRST_COLOUR: &str = "#0969da";
const OTHER_COLOUR: &str = "#afb8c1";

pub(super) struct Panel {
    pub(super) title: String,
    /// For each object size, the value of each server that has one.
    pub(super) groups: Vec<(u64, Vec<Option<f64>>)>,
}

pub(super) fn draw(servers: &[String], rows: &[[Panel; 2]]) -> String {
    let (mut body, mut y) = (String::new(), MARGIN + GAP);
    for [left, right] in rows {
        let bottom = left.draw(servers, MARGIN, y, &mut body);
        y = bottom.max(right.draw(servers, MARGIN + PANEL_WIDTH, y, &mut body)) + LINE + GAP;
    }
    body += &text(MARGIN, y, "fill='#57606a'", "Each object size has its own scale.");
    let (width, height) = (2 * PANEL_WIDTH + MARGIN, y + MARGIN);
    // The white background keeps the text readable on a dark page.
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' \
         viewBox='0 0 {width} {height}' font-family='Helvetica, Arial, sans-serif' font-size='12' fill='#1f2328'>\n\
         <rect width='100%' height='100%' rx='6' fill='white'/>\n{body}</svg>\n"
    )
}

impl Panel {
    /// Returns the `y` below the panel.
    fn draw(&self, servers: &[String], x: usize, mut y: usize, svg: &mut String) -> usize {
        *svg += &text(x, y, "font-size='14' font-weight='bold'", &self.title);
        let left = x + LABEL_WIDTH;
        for (bytes, values) in &self.groups {
            y += GAP;
            *svg += &text(x, y + LINE, "font-weight='bold'", &size(*bytes));
            let largest = values.iter().flatten().copied().fold(f64::MIN_POSITIVE, f64::max);
            for (server, value) in values.iter().enumerate() {
                let Some(value) = *value else { continue };
                y += LINE;
                let (top, width) = (y - 11, value / largest * BAR_WIDTH_MAX);
                let colour = if server == 0 { FIRST_COLOUR } else { OTHER_COLOUR };
                *svg += &text(left - 6, y, "text-anchor='end'", &servers[server]);
                *svg += &format!(
                    "<rect x='{left}' y='{top}' width='{width:.1}' height='13' fill='{colour}'/>\n"
                );
                *svg += &text(left + width as usize + 6, y, "", &number(value));
            }
        }
        y + GAP
    }
}

fn text(x: usize, y: usize, attributes: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{x}' y='{y}' {attributes}>{content}</text>\n")
}
