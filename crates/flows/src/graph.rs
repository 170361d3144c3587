//! Draws flows as an SVG image: clients on the left, and servers with their ports on the right. No label overlaps another or a
//! line, however many there are.

use std::collections::BTreeMap;

use api::v1::flows::{End, Flow, Kind, Verdict};

use crate::text;

/// The most flows in a picture.
const FLOWS_MAX: usize = 400;
/// The most characters that are shown of a name.
const NAME_CHARS_MAX: usize = 48;
/// The height of a row, the width of a character, and the widths of the margin and of the space for the lines, in pixels.
const ROW: usize = 24;
const CHAR: usize = 8;
const MARGIN: usize = 16;
const GAP: usize = 440;
/// How often each side is sorted by the positions on the other.
const ORDERING_ROUNDS: usize = 6;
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
    let escape = |c: char| match c {
        '&' | '<' | '>' | '"' | '\'' => format!("&#{};", u32::from(c)),
        // XML allows none of these.
        '\u{fffe}' | '\u{ffff}' => "?".to_owned(),
        c if c.is_control() => "?".to_owned(),
        c => c.to_string(),
    };
    text.chars().map(escape).collect()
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
    let edges = Vec::from_iter(flows.iter().map(|flow| [node(&flow.from), node(&flow.to)]));
    let mut sides = [0, 1].map(|side| {
        let mut nodes = Vec::from_iter(edges.iter().map(|edge| edge[side]));
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    });

    for side in [1, 0].repeat(ORDERING_ROUNDS) {
        let positions = BTreeMap::from_iter(sides[1 - side].iter().copied().zip(0_usize..));
        sides[side].sort_by_cached_key(|node| {
            let neighbours = edges.iter().filter(|edge| edge[side] == *node);
            let neighbour_positions =
                Vec::from_iter(neighbours.map(|edge| positions[&edge[1 - side]]));
            // The mean is in thousandths, so that it can be an integer.
            neighbour_positions.iter().sum::<usize>() * 1000 / neighbour_positions.len()
        });
    }
    sides
}

/// Returns the labels of a server's rows.
fn ports_of(server: Node<'_>, flows: &[&Flow]) -> Vec<(String, Verdict)> {
    let own = flows.iter().filter(|flow| node(&flow.to) == server);
    let mut ports = Vec::from_iter(own.map(|flow| (label(flow), flow.verdict)));
    ports.sort_by_key(|(label, _)| (label.len(), label.clone()));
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

    let top = y + 2 - ROW / 2;
    let height = rows * ROW - 4;
    let right = x + width - CHAR;
    format!(
        "<rect class=\"{class}\" x=\"{x}\" y=\"{top}\" width=\"{width}\" height=\"{height}\" rx=\"5\"><title>{}</title></rect>\
         <text class=\"end\" x=\"{right}\" y=\"{y}\">{}</text>\n",
        escaped(name),
        escaped(&shown),
    )
}

fn draw_line(flow: &Flow, [left, right]: [usize; 2], [from, to]: [usize; 2]) -> String {
    let middle = left.midpoint(right);
    let verdict = text::verdict(flow.verdict);
    let port = text::port(flow);
    let title = format!(
        "{} → {} {port}: {verdict}, {} connections, {}",
        flow.from.name,
        flow.to.name,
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
    let verdicts = [Verdict::Allowed, Verdict::WouldBlock, Verdict::Blocked];
    for (column, verdict) in verdicts.into_iter().enumerate() {
        let x = MARGIN + column * 170;
        let word = text::verdict(verdict);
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

/// Returns the flows to draw, in the order of drawing. If there are too many, it keeps the blocked and the busiest ones.
fn select_flows(all: &[Flow]) -> Vec<&Flow> {
    let mut flows = Vec::from_iter(all);
    flows.sort_by_key(|flow| {
        std::cmp::Reverse((flow.verdict != Verdict::Allowed, flow.connections))
    });
    flows.truncate(FLOWS_MAX);
    flows.sort_by_key(|flow| (flow.port, flow.verdict));
    flows
}

/// Returns the number of characters that are shown of the longest name.
fn longest_name(nodes: &[Node<'_>]) -> usize {
    let lengths = nodes
        .iter()
        .map(|(name, _)| name.chars().count().min(NAME_CHARS_MAX));
    lengths.max().unwrap_or(0)
}

/// Returns the image, with these notes above it.
pub fn svg(all: &[Flow], notes: &[String]) -> String {
    let flows = select_flows(all);
    let [clients, servers] = order(&flows);

    let mut notes = notes.to_vec();
    if flows.len() < all.len() {
        notes.push(format!(
            "Only {FLOWS_MAX} of {} flows are drawn; select others by a name.",
            all.len()
        ));
    }
    notes.push("Clients are on the left, and servers with their ports on the right. Point at a client or a line.".to_owned());

    let longest_label = flows.iter().map(|flow| label(flow).len()).max();
    let client_width = (longest_name(&clients) + 2) * CHAR;
    let server_width = (longest_name(&servers) + longest_label.unwrap_or(0) + 4) * CHAR;
    let top = (notes.len() + 3) * ROW;
    let left = MARGIN + client_width;
    let right = left + GAP;

    // Each port of a server has a row. The shorter side is spread over the height of the longer.
    let ports = Vec::from_iter(servers.iter().map(|server| ports_of(*server, &flows)));
    let rows = ports.iter().map(Vec::len).sum::<usize>();
    let height = rows.max(clients.len()) * (ROW + 4);
    let space = (height - rows * ROW) / servers.len().max(1);

    let mut body = String::new();
    let mut port_positions = BTreeMap::new();
    let mut y = top + space / 2;
    for (server, ports) in servers.iter().zip(ports) {
        body += &draw_node(*server, [right, y], [server_width, ports.len()]);
        for (label, verdict) in ports {
            let class = text::verdict(verdict);
            body += &format!(
                "<text class=\"{class}\" x=\"{}\" y=\"{y}\">{}</text>\n",
                right + CHAR,
                escaped(&label)
            );
            port_positions.insert((*server, label), y);
            y += ROW;
        }
        y += space;
    }

    for (index, client) in clients.iter().enumerate() {
        let y = top + (2 * index + 1) * height / (2 * clients.len()) - ROW / 2;
        let outgoing = flows.iter().filter(|flow| node(&flow.from) == *client);
        let lines = outgoing.map(|flow| {
            let port_y = port_positions[&(node(&flow.to), label(flow))];
            draw_line(flow, [left, right], [y, port_y])
        });
        body += &format!(
            "<g>{}{}</g>\n",
            draw_node(*client, [MARGIN, y], [client_width, 1]),
            String::from_iter(lines)
        );
    }

    let note_widths = notes
        .iter()
        .map(|note| note.chars().count() * CHAR + MARGIN);
    let width = note_widths.max().unwrap_or(0).max(right + server_width) + MARGIN;
    let height = top + height;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\" style=\"background:#fff\">\n\
         <title>Weft flows</title>\n<style>{STYLE}</style>\n{}{body}</svg>\n",
        draw_head(&notes)
    )
}
