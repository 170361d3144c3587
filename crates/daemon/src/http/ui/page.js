// @ts-check
// The status page. It polls /ui/status (api::v1::overview). Names reach the document only as text nodes.

import { fitted, layout, shortNames } from "./labels.js";

/**
 * @typedef {{id: string, what: string, remedy: string, severity?: string}} Trouble
 * @typedef {{name: string, nickname: string}} Named
 * @typedef {{probes_sent: number, probes_lost: number, state: string, queue_delay_us: number}} Loss
 * @typedef {{kind: string, reason: ?string, encrypted: boolean, mtu_bytes: ?number, rtt_us: ?number, loss?: ?Loss,
 *   traffic: Record<string, number>}} Tunnel
 * @typedef {{name: ?string, address: ?string, state: string, tunnel: ?Tunnel, relay: ?Named, relay_reason?: string,
 *   on_demand: boolean}} Connection
 * @typedef {{hostname: string, address: string, ipv6_address?: string, container: string, peer_name: string}} Entry
 * @typedef {{id: string, name: string, address: ?string, ipv6_address?: string}} Namespace
 * @typedef {{first: string, address_count: number, peer: Named, reachable: boolean}} Share
 * @typedef {{ports: {port: string, service: string, containers: string[]}[], networks: string[],
 *   clients: {name: string, networks: string[], addresses: string[], handshake_secs: ?number}[]}} Access
 * @typedef {Named & {version: string, encryption: boolean, sparse: boolean, attachments: number, troubles: Trouble[],
 *   acknowledged?: Trouble[], peers: Named[], lost_peers?: (Named & {lost_secs: number, address?: ?string})[], connections: Connection[],
 *   ipam: ?{ring: Share[]}, dns: ?{entries: Entry[]}, access?: Access}} Status
 * @typedef {{version: ?string, attachments: ?number, troubles: Trouble[], namespaces: Namespace[]}} Host
 * @typedef {{status: Status, links: [number, number, boolean, ?string][], hosts: Record<string, Host>, namespaces: Namespace[],
 *   period_secs: number}} Overview
 * @typedef {{peer: Peer, kind: string, isOnDemand?: boolean, loss?: ?Loss}} Link
 * @typedef {Named & Host & {label: string, state: keyof STATES, isOwn: boolean, lostSecs?: number, lostAt?: ?string, connection?: Connection,
 *   entries: Entry[], shares: Share[], links: Link[]}} Peer
 */

const PERIOD_MS = 1000;
/** With more peers than this, the map shows only the selected peer's links and the faulty ones. */
const CROWD = 24;
/** The most health conditions, and the most containers of one peer. */
const ROWS_MAX = 50;
const LOST_NAMED_MAX = 10;
const KINDS = ["fastdp", "wireguard", "sleeve", "tcp"];
/** The states of a peer, which are also classes of the style sheet, with their words. */
const STATES = {
  healthy: "ok", warning: "warning", critical: "critical", lost: "lost", acknowledged: "acknowledged", silent: "no report", away: "away",
};
/** What is known of a peer that has not replied. @type {Host} */
const SILENT = { version: null, attachments: null, troubles: [], namespaces: [] };

/** @type {?Overview} */
let overview = null;
/** Why the last request failed. */
let failure = "";
let selected = "";
/** The nicknames of all peers seen since the page was loaded, for a status without `lost_peers`. @type {Map<string, string>} */
const seen = new Map();
/** Bytes per second from and to each neighbour. @type {Map<string, {at: number, bytes: number[], rates: number[]}>} */
const traffic = new Map();

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const search = /** @type {HTMLInputElement} */ (byId("search"));
/** Measures labels. */
const ruler = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));

/** @param {string} tag @param {Record<string, string | number>} attributes @param {(Node | string)[]} children */
function make(tag, attributes, ...children) {
  const isSvg = ["g", "path", "circle", "text", "title"].includes(tag);
  const node = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, String(value));
  node.append(...children);
  return node;
}

/** Changes only what differs, so that the focus, a click and selected text survive an update.
 * @param {Node} parent @param {Node[]} children */
function update(parent, children) {
  const old = [...parent.childNodes];
  children.forEach((child, index) => {
    const present = old[index];
    if (!present) parent.appendChild(child);
    else if (present.isEqualNode(child)) return;
    else if (present instanceof Element && child instanceof Element && present.tagName === child.tagName) {
      for (const name of present.getAttributeNames()) if (!child.hasAttribute(name)) present.removeAttribute(name);
      for (const { name, value } of child.attributes) present.setAttribute(name, value);
      update(present, [...child.childNodes]);
    } else present.replaceWith(child);
  });
  old.slice(children.length).forEach((child) => child.remove());
}

/** @param {number} count @param {string} noun */
const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : noun.endsWith("s") ? "es" : "s"}`;

/** @param {number} bytes */
function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(bytes, 1)) / 3));
  return `${(bytes / 1000 ** power).toFixed(power ? 1 : 0)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @param {number} seconds */
function duration(seconds) {
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

/** @param {?number | undefined} micros */
const milliseconds = (micros) => (micros ? `${(micros / 1000).toFixed(2)} ms` : "");

/** A loss is never rounded to none. @param {?Loss | undefined} loss */
function lossText(loss) {
  if (!loss?.probes_sent) return "";
  const percent = (100 * loss.probes_lost) / loss.probes_sent;
  return `${percent > 0 && percent < 1 ? "<1" : Math.round(percent)}%${loss.state === "clean" ? "" : ` (${loss.state})`}`;
}

/** Returns the peers of the topology, the lost ones, and the other owners of addresses, each with what it has said.
 * @param {Overview} overview */
function knownPeers({ status, hosts, namespaces }) {
  const present = new Set(status.peers.map((peer) => peer.name));
  const lost = new Map(status.lost_peers?.map((peer) => [peer.name, peer]));
  if (status.lost_peers) seen.clear();
  const owners = status.ipam?.ring.map((share) => share.peer) ?? [];
  for (const { name, nickname } of [...owners, ...(status.lost_peers ?? []), ...status.peers]) seen.set(name, nickname || (seen.get(name) ?? ""));
  const named = [...seen].map(([name, nickname]) => ({ name, nickname }));
  const labels = shortNames(named);
  return named.map(/** @returns {Peer} */ ({ name, nickname }, index) => {
    const isOwn = name === status.name;
    const { version, attachments, troubles } = status;
    const isGone = lost.has(name) || !present.has(name);
    const host = isOwn ? { version, attachments, troubles, namespaces } : ((isGone ? null : hosts[name]) ?? SILENT);
    /** @type {Peer["state"]} */
    let state = host === SILENT ? "silent" : isOwn && status.acknowledged?.length ? "acknowledged" : "healthy";
    if (host.troubles.length) state = host.troubles.some((it) => it.severity === "critical") ? "critical" : "warning";
    if (isGone) state = lost.has(name) || !status.lost_peers ? "lost" : "away";
    return { ...host, name, nickname, label: labels[index], state, isOwn, lostSecs: lost.get(name)?.lost_secs, lostAt: lost.get(name)?.address,
      entries: [], shares: [], links: [] };
  });
}

/** Joins the parts of the overview by peer. @param {Overview} overview @returns {Peer[]} */
function peersOf(overview) {
  const { status, links } = overview;
  const peers = new Map(knownPeers(overview).map((peer) => [peer.name, peer]));
  for (const share of status.ipam?.ring ?? []) peers.get(share.peer.name)?.shares.push(share);
  for (const entry of status.dns?.entries ?? []) peers.get(entry.peer_name)?.entries.push(entry);
  for (const connection of status.connections) {
    const peer = peers.get(connection.name ?? "");
    if (peer) peer.connection ??= connection;
  }
  /** Only the loss of this host's links is known.
   * @param {Peer | undefined} a @param {Peer | undefined} b @param {boolean} works @param {?string | undefined} tunnel */
  const join = (a, b, works, tunnel, isOnDemand = false) => {
    if (!a || !b) return;
    const kind = !works || a.state === "lost" || b.state === "lost" ? "down" : tunnel && KINDS.includes(tunnel) ? tunnel : "unknown";
    const loss = kind === "down" ? null : (a.isOwn ? b : b.isOwn ? a : null)?.connection?.tunnel?.loss;
    a.links.push({ peer: b, kind, isOnDemand, loss });
    b.links.push({ peer: a, kind, isOnDemand, loss });
  };
  for (const [one, other, works, tunnel] of links) join(peers.get(status.peers[one].name), peers.get(status.peers[other].name), works, tunnel);
  // On-demand connections are not in the topology, so only this host's are known.
  for (const peer of peers.values()) {
    const { on_demand, state, tunnel } = peer.connection ?? {};
    if (on_demand && state === "established") join(peers.get(status.name), peer, true, tunnel?.kind, true);
  }
  // A host that has lost power stays in the topology until its links time out.
  for (const peer of peers.values()) {
    if (!peer.isOwn && peer.state !== "away" && peer.links.every((link) => link.kind === "down")) peer.state = "lost";
  }
  const order = new Intl.Collator("en", { numeric: true });
  return [...peers.values()].sort((a, b) => order.compare(a.label, b.label) || order.compare(a.name, b.name));
}

/** Returns the DNS name, address and owner of each of a peer's DNS records, and its namespaces that have none. @param {Peer} peer */
function containersOf({ entries, namespaces }) {
  const names = new Map(namespaces.map((it) => [it.id, it.name]));
  // The id of a namespace begins with that of the boot, which all namespaces of a host share.
  const short = (/** @type {string} */ id) => id.replace(/^netns:[0-9a-f]{16}-/, "namespace ").replace(/^([0-9a-f]{12})[0-9a-f]{52}.*/, "$1");
  const addresses = (/** @type {Entry | Namespace} */ it) => [it.address, it.ipv6_address].filter(Boolean).join(" ");
  const named = new Set(entries.map((it) => it.container));
  return [
    ...entries.map((it) => [it.hostname.replace(/\.$/, ""), addresses(it), names.get(it.container) ?? short(it.container)]),
    ...namespaces.filter((it) => !named.has(it.id)).map((it) => ["", addresses(it), it.name]),
  ];
}

/** @param {string} address */
const numberOf = (address) => address.split(".").reduce((sum, part) => sum * 256 + Number(part), 0);

/** @param {string[]} texts @param {string} text */
const anyHas = (texts, text) => texts.some((it) => it.toLowerCase().includes(text));

/** Returns the peers with this text in a name or an address, or else the owner of that address.
 * @param {Peer[]} peers @param {string} text */
function matching(peers, text) {
  const named = peers.filter((peer) =>
    anyHas([peer.name, peer.nickname, peer.connection?.address ?? "", peer.version ?? ""], text) ||
    peer.entries.some((it) => anyHas([it.hostname, it.address, it.ipv6_address ?? "", it.container], text)) ||
    peer.namespaces.some((it) => anyHas([it.name, it.address ?? "", it.ipv6_address ?? ""], text)));
  if (named.length || !/^(\d+\.){3}\d+$/.test(text)) return named;
  /** @param {Share} share */
  const has = (share) => (numberOf(text) - numberOf(share.first)) >>> 0 < share.address_count;
  return peers.filter((peer) => peer.shares.some(has));
}

/** @param {string} state @param {string} title @param {string} what @param {string} remedy */
const item = (state, title, what, remedy) =>
  make("li", { class: state }, make("strong", {}, title), ` ${what}`, make("span", { class: "faint" }, remedy));

/** @param {Trouble} trouble */
const wordsOf = (trouble) => trouble.what.split(/[.:]?(?:[\s,;()]+|$)/);

/** Returns whether a condition only says that one of these peers is lost, which each other host reports in its own way.
 * @param {Trouble} trouble @param {Peer[]} lost */
function repeatsLoss(trouble, lost) {
  if (!["peer-lost", "tcp-blocked", "peer-not-listening"].includes(trouble.id)) return false;
  const words = wordsOf(trouble).flatMap((word) => [word, word.replace(/^\[?(.*?)\]?:\d+$/, "$1")]);
  return lost.some((peer) => words.includes(peer.name) || words.includes(peer.lostAt ?? peer.name));
}

/** Returns the lost peers, the health conditions, and the acknowledged ones. Only if there are none does it say that all is well.
 * @param {Peer[]} peers @param {Trouble[]} acknowledged */
function troubleItems(peers, acknowledged) {
  if (failure) return [item("critical", "The daemon does not respond.", failure, "The page shows its last state. Run 'weft doctor' on that host.")];
  const own = peers.find((peer) => peer.isOwn);
  if (!own) return [];
  // A lost peer that an acknowledged condition names raises no alarm here. The list and the map still show it as lost.
  const words = new Set(acknowledged.flatMap(wordsOf));
  const isAcknowledged = (/** @type {Peer} */ peer) => peer.lostSecs !== undefined && (words.has(peer.name) || words.has(peer.nickname || peer.name));
  const lost = peers.filter((peer) => peer.state === "lost" && !isAcknowledged(peer));
  const more = lost.length > LOST_NAMED_MAX ? ` and ${lost.length - LOST_NAMED_MAX} more` : "";
  const named = lost.slice(0, LOST_NAMED_MAX).map((peer) => peer.label).join(", ") + more;
  const reported = peers.flatMap((peer) => peer.troubles.map((it) => ({ ...it, host: peer.label })));
  const all = reported.filter((trouble) => !repeatsLoss(trouble, lost));
  const remedy = reported.find((trouble) => trouble.id === "peer-lost")?.remedy ?? "No working link leads there.";
  all.sort((a, b) => Number(b.severity === "critical") - Number(a.severity === "critical"));
  const items = lost.length ? [item("critical", `${counted(lost.length, "peer")} lost:`, named, remedy)] : [];
  for (const it of all.slice(0, ROWS_MAX)) {
    items.push(item(it.severity === "critical" ? "critical" : "warning", `${it.host}: ${it.id}`, it.what, it.remedy));
  }
  if (all.length > ROWS_MAX) items.push(make("li", { class: "warning" }, `and ${all.length - ROWS_MAX} more`));
  for (const it of acknowledged) items.push(item("acknowledged", `${own.label}: ${it.id} (acknowledged)`, it.what, ""));
  if (items.length) return items;
  const lossy = own.links.filter((link) => link.loss?.state === "lossy").length;
  if (lossy) return [item("warning", `${counted(lossy, "lossy link")}.`, "The list of peers shows the loss.", "")];
  // Asking a thousand peers takes a minute, and Weave Net never replies.
  const silent = peers.filter((peer) => peer.state === "silent").length;
  const caveat = silent ? ` No report yet from ${counted(silent, "peer")}.` : "";
  return [make("li", { class: silent ? "silent" : "healthy" }, `No peer reports a problem.${caveat}`)];
}

/** Returns the links of the map. One path for each style keeps a large map cheap.
 * @param {Map<Peer, string>} points @param {Peer} chosen */
function linkPaths(points, chosen) {
  /** @type {Map<string, string>} */
  const paths = new Map();
  for (const [peer, point] of points) {
    for (const { peer: other, kind, isOnDemand, loss } of peer.links) {
      const [isChosen, isLossy] = [peer === chosen || other === chosen, loss?.state === "lossy"];
      const isFault = isLossy || (kind === "down" && peer.state !== "lost" && other.state !== "lost");
      if (peer.name > other.name || (points.size > CROWD && !isChosen && !isFault)) continue;
      const style = isLossy ? "lossy" : isOnDemand ? `${kind} on-demand` : isChosen ? kind : `${kind} other`;
      paths.set(style, `${paths.get(style) ?? ""}M${point}L${points.get(other)}`);
    }
  }
  return [...paths].map(([style, d]) => make("path", { class: style, d }));
}

/** Draws in pixels, so that labels have the same size on every screen. @param {Peer[]} peers @param {Set<Peer>} found @param {Peer} chosen */
function drawMap(peers, found, chosen) {
  const map = byId("map");
  const [width, { fontSize, fontFamily }] = [Math.max(map.clientWidth, 200), getComputedStyle(map)];
  ruler.font = `${fontSize} ${fontFamily}`;
  const labels = peers.map((peer) => peer.label);
  const widest = Math.max(...labels.map((label) => ruler.measureText(label).width));
  const { height, radius, labelWidth, places } = layout(peers.length, width, Math.ceil(widest) + 1);
  const texts = labelWidth ? fitted(labels, (text) => ruler.measureText(text).width <= labelWidth) : [];
  const nodes = peers.map((peer, index) => {
    const { x, y, label } = places[index];
    const classes = [peer.state, peer === chosen ? "selected" : "", found.has(peer) ? "" : "dimmed"].join(" ");
    const dot = make("circle", { cx: x.toFixed(1), cy: y.toFixed(1), r: peer === chosen && !label ? 1.7 * radius : radius });
    const text = label ? [make("text", { x: label.x.toFixed(1), y: label.y.toFixed(1), "text-anchor": label.anchor }, texts[index])] : [];
    return make("g", { class: classes, "data-peer": peer.name }, make("title", {}, peer.nickname || peer.name), dot, ...text);
  });
  const points = new Map(peers.map((peer, index) => [peer, `${places[index].x.toFixed(1)},${places[index].y.toFixed(1)}`]));
  map.setAttribute("viewBox", `${-width / 2} ${-height / 2} ${width} ${height}`);
  map.classList.toggle("crowded", peers.length > CROWD);
  update(map, [make("g", {}, ...linkPaths(points, chosen)), ...nodes]);
  byId("map-note").textContent = peers.length > CROWD ? `The map shows the links of ${chosen.label}, and faulty links between reachable peers.` : "";
}

/** @param {Peer} peer */
const stateText = (peer) => (peer.lostSecs === undefined ? STATES[peer.state] : `lost for ${duration(peer.lostSecs)}`);

/** Lets a name wrap after a dot or an underscore. Only a word that no narrow screen could hold is cut. @param {string} name */
function wrappable(name) {
  const parts = name.split(/(?<=[a-z]\d*[._])/i).flatMap((part) => part.split(/(?<=[^\s-]{12})(?=[^\s-]{8})/u));
  return parts.flatMap((part, index) => (index ? [make("wbr", {}), part] : [part]));
}

/** Returns a peer's row in the list. @param {Peer} peer @param {boolean} isChosen @param {string} ownVersion */
function peerRow(peer, isChosen, ownVersion) {
  const { tunnel, relay } = (peer.state !== "lost" && peer.connection) || {};
  const path = peer.isOwn ? "this host" : relay ? "relayed" : (tunnel?.kind ?? "");
  const button = make("button", { "aria-pressed": `${isChosen}`, tabindex: isChosen ? 0 : -1, title: peer.nickname }, ...wrappable(peer.label));
  return make("tr", { class: `${peer.state}${isChosen ? " selected" : ""}`, "data-peer": peer.name },
    make("th", { scope: "row" }, button),
    make("td", { class: "state" }, stateText(peer)),
    make("td", { class: "wide" }, path),
    make("td", { class: "wide" }, milliseconds(tunnel?.rtt_us)),
    make("td", tunnel?.loss?.state === "lossy" ? { class: "notable" } : {}, lossText(tunnel?.loss)),
    make("td", { class: "wide" }, String(peer.attachments ?? "")),
    make("td", peer.version && peer.version !== ownVersion ? { class: "differs" } : {}, peer.version ?? ""));
}

/** @param {string} title @param {string[]} heads @param {string[][]} rows */
function table(title, heads, rows, rowsMax = Infinity) {
  /** @param {string} tag @param {string[]} cells */
  const row = (tag, cells) => make("tr", {}, ...cells.map((cell) => make(tag, {}, ...wrappable(cell))));
  const more = rows.length > rowsMax ? [make("p", { class: "faint" }, `and ${rows.length - rowsMax} more; use the search to find them`)] : [];
  const body = make("table", {}, row("th", heads), ...rows.slice(0, rowsMax).map((cells) => row("td", cells)));
  return rows.length ? [make("h3", {}, title), body, ...more] : [];
}

/** Returns the tables of the ways into the networks through this host. @param {Access} access @param {string} text */
function accessTables({ ports, networks, clients }, text) {
  /** @param {string} title @param {string[]} heads @param {string[][]} rows */
  const searched = (title, heads, rows) => {
    const found = rows.filter((cells) => anyHas(cells, text));
    return table(title, heads, found.length ? found : rows, ROWS_MAX);
  };
  return [
    ...searched("Published ports", ["Port", "Service", "Containers"], ports.map((it) => [it.port, it.service, it.containers.join(", ") || "none"])),
    ...searched("Exposed networks", ["Network"], networks.map((name) => [name])),
    ...searched("WireGuard clients", ["Client", "Networks", "Last handshake"], clients.map((it) =>
      [it.name, it.networks.join(", "), it.handshake_secs === null ? "none" : `${duration(it.handshake_secs)} ago`])),
  ];
}

/** @param {Peer} peer @param {Status} status @param {string} text */
function details(peer, status, text) {
  const { tunnel, relay, relay_reason, address, on_demand } = peer.connection ?? {};
  const loss = tunnel?.loss?.probes_sent ? tunnel.loss : null;
  /** @param {Share[]} shares */
  const sum = (shares) => shares.reduce((total, it) => total + it.address_count, 0);
  const [owned, all] = [sum(peer.shares), sum(status.ipam?.ring ?? [])];
  const flows = tunnel && traffic.get(peer.name);
  const why = relay_reason === "on-demand" ? "the first packet opens a direct connection" : (relay_reason ?? "no direct link");
  const facts = [
    ["State", peer.isOwn ? `${stateText(peer)}, this host` : stateText(peer)],
    ["Version", peer.version ?? "unknown"],
    ["Peer name", peer.name],
    ["Address", address],
    ["Relay", relay && `${relay.nickname || relay.name} (${why})`],
    ["Connection", on_demand && "on demand"],
    ["Tunnel", tunnel && `${tunnel.kind}${tunnel.encrypted ? ", encrypted" : ""}, MTU ${tunnel.mtu_bytes ?? "unknown"} (${tunnel.reason})`],
    ["Round trip", milliseconds(tunnel?.rtt_us)],
    ["Loss", loss && `${lossText(loss)}, ${loss.probes_lost} of ${counted(loss.probes_sent, "probe")} from this host`],
    ["Queue delay", loss?.state === "full" && `${milliseconds(loss.queue_delay_us) || "unknown"}; the link is saturated, not faulty`],
    ["Received", flows && `${size(flows.bytes[0])}, now ${size(flows.rates[0])}/s`],
    ["Sent", flows && `${size(flows.bytes[1])}, now ${size(flows.rates[1])}/s`],
    ["Share", all && `${counted(owned, "address")}, ${((100 * owned) / all).toFixed(1)}% of the range`],
    ["Attached", peer.attachments !== null && counted(peer.attachments, "container")],
  ].filter(([, value]) => value);
  const containers = containersOf(peer);
  const found = containers.filter((cells) => anyHas(cells, text));
  const hasLoss = peer.links.some((link) => link.loss);
  /** @param {Link} link */
  const isFault = (link) => Number(link.kind === "down" || link.loss?.state === "lossy");
  const links = [...peer.links].sort((a, b) => isFault(b) - isFault(a)).map(({ peer: other, kind, isOnDemand, loss }) =>
    [other.label, kind === "down" ? "not working" : kind + (isOnDemand ? ", on demand" : ""), ...(hasLoss ? [lossText(loss)] : [])]);
  return [
    make("h2", {}, peer.nickname || peer.name),
    make("table", {}, ...facts.map(([name, value]) => make("tr", {}, make("th", { scope: "row" }, String(name)), make("td", {}, String(value))))),
    ...table("Containers and namespaces", ["DNS name", "Address", "Owner"], found.length ? found : containers, ROWS_MAX),
    ...(peer.isOwn && status.access ? accessTables(status.access, text) : []),
    ...table("Links", ["Peer", "Tunnel", ...(hasLoss ? ["Loss"] : [])], links),
  ];
}

function render() {
  document.body.classList.toggle("stale", failure !== "");
  const peers = overview ? peersOf(overview) : [];
  update(byId("troubles"), troubleItems(peers, overview?.status.acknowledged ?? []));
  if (!overview) return;
  const { status, links } = overview;
  const text = search.value.trim().toLowerCase();
  const found = matching(peers, text);
  const chosen = found.find((peer) => peer.name === (selected || status.name)) ?? found[0] ?? peers[0];
  const encryption = status.encryption ? "encrypted" : "not encrypted";
  const own = peers.find((peer) => peer.isOwn)?.label ?? status.nickname;
  const versions = new Set(peers.flatMap((peer) => peer.version ?? [])).size;
  document.title = `Weft: ${own}`;
  byId("summary").textContent =
    `${counted(peers.length, "peer")}, ${counted(links.length, status.sparse ? "backbone link" : "link")}, ${encryption}` +
    `${versions > 1 ? `, ${versions} versions` : ""}; seen from ${own}, version ${status.version}`;
  const hadFocus = byId("peers").contains(document.activeElement);
  update(byId("peers"), found.map((peer) => peerRow(peer, peer === chosen, status.version)));
  if (hadFocus) chosenButton()?.focus({ preventScroll: true });
  byId("no-match").hidden = found.length > 0;
  drawMap(peers, new Set(found), chosen);
  update(byId("details"), found.length ? details(chosen, status, text) : []);
}

const chosenButton = () => /** @type {?HTMLElement} */ (byId("peers").querySelector('[aria-pressed="true"]'));

/** Selects the peer that an element belongs to, and returns whether there is one. @param {?Element | undefined} element */
function select(element) {
  const name = element?.closest("[data-peer]")?.getAttribute("data-peer");
  if (!name) return false;
  selected = name;
  render();
  return true;
}

/** @param {Status} status */
function measure(status) {
  const at = performance.now();
  for (const { name, tunnel } of status.connections) {
    if (!name || !tunnel) continue;
    const [last, bytes] = [traffic.get(name), [tunnel.traffic.bytes_in ?? 0, tunnel.traffic.bytes_out ?? 0]];
    const rates = bytes.map((now, index) => (last ? (1000 * Math.max(0, now - last.bytes[index])) / (at - last.at) : 0));
    traffic.set(name, { at, bytes, rates });
  }
}

async function poll() {
  if (!document.hidden) {
    try {
      const response = await fetch("/ui/status", { signal: AbortSignal.timeout(5 * PERIOD_MS) });
      if (!response.ok) throw new Error(await response.text());
      overview = /** @type {Overview} */ (await response.json());
      measure(overview.status);
      failure = "";
    } catch (error) {
      failure = error instanceof Error ? error.message : String(error);
    }
  }
  setTimeout(poll, PERIOD_MS * (overview?.period_secs ?? 1));
  render();
}

search.addEventListener("input", render);
addEventListener("resize", render);
document.addEventListener("click", (event) => {
  // On a narrow screen the details follow the list, which can be long.
  if (select(event.target instanceof Element ? event.target : null)) byId("details").scrollIntoView({ block: "nearest" });
});
document.addEventListener("keydown", (event) => {
  const focused = document.activeElement;
  if (event.key === "/" && focused !== search) {
    event.preventDefault();
    search.focus();
  } else if (event.key.startsWith("Arrow") && byId("peers").contains(focused)) {
    event.preventDefault();
    const row = focused?.closest("tr");
    select(["ArrowLeft", "ArrowUp"].includes(event.key) ? row?.previousElementSibling : row?.nextElementSibling);
    chosenButton()?.focus();
  }
});
poll();
