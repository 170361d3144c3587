//! Draws flows as an SVG image: clients on the left, and servers with their ports on the right. No label overlaps another or a
//! line, however many there are.

use std::collections::BTreeMap;

use api::v1::flows::{End, Flow, Kind, Verdict};

use crate::text;

/// The most flows in a picture, and the most characters of a name.
const FLOWS_MAX: usize = 400;
const NAME_CHARS_MAX: usize = 48;
/// The height of a row, the width of a character, and the widths of the margin and of the space for the lines, in pixels.
const ROW: usize = 24;
const CHAR: usize = 8;
const MARGIN: usize = 16;
const GAP: usize = 440;
const STYLE: &str = "text{font:13px monospace;fill:#1f2328;dominant-baseline:central}.end{text-anchor:end}.note{fill:#59636e}\
rect{fill:#ddf4ff;stroke:#54aeff}rect.outside{fill:#f6f8fa;stroke:#afb8c1}\
path{fill:none;stroke:#6e7781;stroke-width:1.3;opacity:.7}path.would-block{stroke:#d4860a;stroke-dasharray:9 4;stroke-width:2;opacity:1}\
path.blocked{stroke:#cf222e;stroke-dasharray:2 4;stroke-width:2.4;stroke-linecap:round;opacity:1}\
text.blocked{fill:#cf222e;font-weight:bold}text.would-block{fill:#9a6700;font-weight:bold}\
g:hover path{stroke-width:4;opacity:1}g:hover rect{fill:#fff8c5}";

type Node<'a> = (&'a str, Kind);

fn node(end: &End) -> Node<'_> {
    (&end.name, end.kind)
}

fn escaped(text: &str) -> String {
    let one = |c: char| match c {
        '&' | '<' | '>' | '"' | '\'' => format!("&#{};", u32::from(c)),
        // XML allows none of these.
        '\u{fffe}' | '\u{ffff}' => "?".to_owned(),
        c if c.is_control() => "?".to_owned(),
        c => c.to_string(),
    };
    text.chars().map(one).collect()
}

/// Returns the label of a flow's row at its server.
fn label(flow: &Flow) -> String {
    match flow.verdict {
        Verdict::Allowed => text::port(flow),
        Verdict::WouldBlock | Verdict::Blocked => {
            format!("{} {}", text::port(flow), text::verdict(flow.verdict))
        }
    }
}

/// Orders the nodes of both sides so that few lines cross: each goes to the mean position of its neighbours.
fn order<'a>(flows: &[&'a Flow]) -> [Vec<Node<'a>>; 2] {
    let edges = Vec::from_iter(flows.iter().map(|it| [node(&it.from), node(&it.to)]));
    let mut sides = [0, 1].map(|side| {
        let mut nodes = Vec::from_iter(edges.iter().map(|it| it[side]));
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    });
    for side in [1, 0].repeat(6) {
        let positions = BTreeMap::from_iter(sides[1 - side].iter().copied().zip(0_usize..));
        sides[side].sort_by_cached_key(|node| {
            let neighbours = edges.iter().filter(|it| it[side] == *node);
            let found = Vec::from_iter(neighbours.map(|it| positions[&it[1 - side]]));
            found.iter().sum::<usize>() * 1000 / found.len()
        });
    }
    sides
}

/// Returns the labels of a server's rows.
fn ports_of(server: Node<'_>, flows: &[&Flow]) -> Vec<(String, Verdict)> {
    let own = flows.iter().filter(|it| node(&it.to) == server);
    let mut ports = Vec::from_iter(own.map(|it| (label(it), it.verdict)));
    ports.sort_by_key(|it| (it.0.len(), it.0.clone()));
    ports.dedup();
    ports
}

/// Draws a node whose first row has its middle at `y`.
fn draw_node((name, kind): Node<'_>, [x, y]: [usize; 2], [width, rows]: [usize; 2]) -> String {
    let class = if [Kind::Container, Kind::Pod].contains(&kind) {
        "inside"
    } else {
        "outside"
    };
    let mut shown = String::from_iter(name.chars().take(NAME_CHARS_MAX));
    if shown.len() < name.len() {
        shown.pop();
        shown.push('…');
    }
    let (top, height, right) = (y + 2 - ROW / 2, rows * ROW - 4, x + width - CHAR);
    format!(
        "<rect class=\"{class}\" x=\"{x}\" y=\"{top}\" width=\"{width}\" height=\"{height}\" rx=\"5\"><title>{}</title></rect>\
         <text class=\"end\" x=\"{right}\" y=\"{y}\">{}</text>\n",
        escaped(name),
        escaped(&shown),
    )
}

fn draw_line(flow: &Flow, [left, right]: [usize; 2], [from, to]: [usize; 2]) -> String {
    let (middle, verdict) = (left.midpoint(right), text::verdict(flow.verdict));
    let (names, port) = ([&flow.from.name, &flow.to.name], text::port(flow));
    let title = format!(
        "{} → {} {port}: {verdict}, {} connections, {}",
        names[0],
        names[1],
        flow.connections,
        text::size(flow.bytes)
    );
    format!(
        "<path class=\"{verdict}\" d=\"M{left} {from}C{middle} {from} {middle} {to} {right} {to}\"><title>{}</title></path>\n",
        escaped(&title)
    )
}

/// Draws the legend and the notes, one row each after the first.
fn draw_head(notes: &[String]) -> String {
    let mut svg = String::new();
    for (at, verdict) in [Verdict::Allowed, Verdict::WouldBlock, Verdict::Blocked]
        .into_iter()
        .enumerate()
    {
        let (x, word) = (MARGIN + at * 170, text::verdict(verdict));
        svg += &format!(
            "<path class=\"{word}\" d=\"M{x} {ROW}h44\"/><text x=\"{}\" y=\"{ROW}\">{word}</text>\n",
            x + 52
        );
    }
    for (row, note) in (2..).zip(notes) {
        svg += &format!(
            "<text class=\"note\" x=\"{MARGIN}\" y=\"{}\">{}</text>\n",
            row * ROW,
            escaped(note)
        );
    }
    svg
}

/// Returns the image, with these notes above it. Of too many flows it has the blocked and the busiest ones.
pub fn svg(all: &[Flow], notes: &[String]) -> String {
    let (mut flows, mut notes) = (Vec::from_iter(all), notes.to_vec());
    flows.sort_by_key(|it| std::cmp::Reverse((it.verdict != Verdict::Allowed, it.connections)));
    flows.truncate(FLOWS_MAX);
    if flows.len() < all.len() {
        notes.push(format!(
            "Only {FLOWS_MAX} of {} flows are drawn; select others by a name.",
            all.len()
        ));
    }
    flows.sort_by_key(|it| (it.port, it.verdict));
    notes.push("Clients are on the left, and servers with their ports on the right. Point at a client or a line.".to_owned());
    let [clients, servers] = order(&flows);
    let chars = |nodes: &[Node<'_>]| {
        nodes
            .iter()
            .map(|it| it.0.chars().count().min(NAME_CHARS_MAX))
            .max()
            .unwrap_or(0)
    };
    let labels = flows.iter().map(|it| label(it).len()).max().unwrap_or(0);
    let widths = [chars(&clients) + 2, chars(&servers) + labels + 4].map(|it| it * CHAR);
    let (left, top) = (MARGIN + widths[0], (notes.len() + 3) * ROW);
    let right = left + GAP;

    // Each port of a server has a row. The shorter side is spread over the height of the longer.
    let ports = Vec::from_iter(servers.iter().map(|it| ports_of(*it, &flows)));
    let rows = ports.iter().map(Vec::len).sum::<usize>();
    let height = rows.max(clients.len()) * (ROW + 4);
    let (mut body, mut targets) = (String::new(), BTreeMap::new());
    let space = (height - rows * ROW) / servers.len().max(1);
    let mut y = top + space / 2;
    for (server, ports) in servers.iter().zip(ports) {
        body += &draw_node(*server, [right, y], [widths[1], ports.len()]);
        for (label, verdict) in ports {
            let class = text::verdict(verdict);
            body += &format!(
                "<text class=\"{class}\" x=\"{}\" y=\"{y}\">{}</text>\n",
                right + CHAR,
                escaped(&label)
            );
            targets.insert((*server, label), y);
            y += ROW;
        }
        y += space;
    }
    for (at, client) in clients.iter().enumerate() {
        let y = top + (2 * at + 1) * height / (2 * clients.len()) - ROW / 2;
        let lines = flows.iter().filter(|it| node(&it.from) == *client);
        let lines =
            lines.map(|it| draw_line(it, [left, right], [y, targets[&(node(&it.to), label(it))]]));
        body += &format!(
            "<g>{}{}</g>\n",
            draw_node(*client, [MARGIN, y], [widths[0], 1]),
            String::from_iter(lines)
        );
    }
    let longest = notes
        .iter()
        .map(|it| it.chars().count() * CHAR + MARGIN)
        .max();
    let (width, height) = (
        longest.unwrap_or(0).max(right + widths[1]) + MARGIN,
        top + height,
    );
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\" style=\"background:#fff\">\n\
         <title>Weft flows</title>\n<style>{STYLE}</style>\n{}{body}</svg>\n",
        draw_head(&notes)
    )
}
