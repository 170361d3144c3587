// @ts-check
// The status page. It polls /ui/status (api::v1::overview). Names reach the document only as text nodes.

/**
 * @typedef {{id: string, what: string, remedy: string, severity?: string}} Trouble
 * @typedef {{name: string, nickname: string}} Named
 * @typedef {{kind: string, reason: ?string, encrypted: boolean, mtu_bytes: ?number, rtt_us: ?number,
 *   traffic: Record<string, number>}} Tunnel
 * @typedef {{name: ?string, address: ?string, state: string, tunnel: ?Tunnel, relay: ?Named, relay_reason?: string,
 *   on_demand: boolean}} Connection
 * @typedef {{hostname: string, address: string, container: string, peer_name: string}} Entry
 * @typedef {{first: string, address_count: number, peer: Named, reachable: boolean}} Share
 * @typedef {Named & {version: string, encryption: boolean, sparse: boolean, attachments: number, troubles: Trouble[], peers: Named[],
 *   connections: Connection[], ipam: ?{ring: Share[]}, dns: ?{entries: Entry[]}}} Status
 * @typedef {{status: Status, links: [number, number, boolean, ?string][], hosts: Record<string, [number, Trouble[]]>,
 *   period_secs: number}} Overview
 * @typedef {{peer: Peer, kind: string, isOnDemand?: boolean}} Link
 * @typedef {Named & {label: string, state: string, attachments: ?number, troubles: Trouble[], connection?: Connection,
 *   entries: Entry[], shares: Share[], links: Link[]}} Peer
 */

const PERIOD_MS = 1000;
/** With more peers than this, the map shows only the selected peer's links and those that do not work. */
const CROWD = 24;
const ROWS_MAX = 50;
/** The most peers that have a button and a dot. The search finds the others. */
const SHOWN_MAX = 200;
const LOST_NAMED_MAX = 10;
const KINDS = ["fastdp", "wireguard", "sleeve", "tcp"];

/** @type {?Overview} */
let overview = null;
/** Why the last request failed. */
let failure = "";
let selected = "";
/** The nicknames of all peers seen since the page was loaded. @type {Map<string, string>} */
const seen = new Map();
/** Bytes per second from and to each neighbour. @type {Map<string, {at: number, bytes: number[], rates: number[]}>} */
const traffic = new Map();

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const search = /** @type {HTMLInputElement} */ (byId("search"));

/** @param {string} tag @param {Record<string, string | number>} attributes @param {(Node | string)[]} children */
function make(tag, attributes, ...children) {
  const isSvg = ["g", "path", "circle", "text", "title"].includes(tag);
  const node = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, String(value));
  node.append(...children);
  return node;
}

/** Replaces only the children that differ, so that the focus and selected text survive an update.
 * @param {Element} parent @param {Element[]} children */
function update(parent, children) {
  const old = [...parent.children];
  children.forEach((child, index) => {
    if (index >= old.length) parent.append(child);
    else if (!old[index].isEqualNode(child)) old[index].replaceWith(child);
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

/** Joins the parts of the overview by peer. @param {Overview} overview @returns {Peer[]} */
function peersOf({ status, links, hosts }) {
  const ring = status.ipam?.ring ?? [];
  for (const { name, nickname } of status.peers) seen.set(name, nickname);
  for (const { peer } of ring) if (!seen.has(peer.name)) seen.set(peer.name, peer.nickname);
  const present = new Set(status.peers.map((peer) => peer.name));
  /** @type {Map<string, Peer>} */
  const peers = new Map();
  for (const [name, nickname] of seen) {
    const [attachments, troubles] = name === status.name ? [status.attachments, status.troubles] : (hosts[name] ?? [null, []]);
    const worst = troubles.some((it) => it.severity === "critical") ? "critical" : troubles.length ? "warning" : "healthy";
    const state = present.has(name) ? worst : "lost";
    peers.set(name, { name, nickname, label: nickname || name, state, attachments, troubles, entries: [], shares: [], links: [] });
  }
  for (const share of ring) peers.get(share.peer.name)?.shares.push(share);
  for (const entry of status.dns?.entries ?? []) peers.get(entry.peer_name)?.entries.push(entry);
  for (const connection of status.connections) {
    const peer = peers.get(connection.name ?? "");
    if (peer) peer.connection ??= connection;
  }
  for (const [one, other, works, tunnel] of links) {
    const [a, b] = [one, other].map((index) => peers.get(status.peers[index].name));
    const kind = !works ? "down" : tunnel && KINDS.includes(tunnel) ? tunnel : "unknown";
    if (a && b) [a, b].forEach((end) => end.links.push({ peer: end === a ? b : a, kind }));
  }
  // On-demand connections are not in the topology, so only this host's are known.
  const own = peers.get(status.name);
  for (const peer of peers.values()) {
    const { on_demand, state, tunnel } = peer.connection ?? {};
    if (!own || !on_demand || state !== "established") continue;
    const kind = tunnel && KINDS.includes(tunnel.kind) ? tunnel.kind : "unknown";
    own.links.push({ peer, kind, isOnDemand: true });
    peer.links.push({ peer: own, kind, isOnDemand: true });
  }
  // A host that has lost power stays in the topology until its links time out.
  for (const peer of peers.values()) {
    if (peer.name !== status.name && peer.links.every((link) => link.kind === "down")) peer.state = "lost";
  }
  const order = new Intl.Collator("en", { numeric: true });
  return [...peers.values()].sort((a, b) => order.compare(a.label, b.label) || order.compare(a.name, b.name));
}

/** @param {string} address */
const numberOf = (address) => address.split(".").reduce((sum, part) => sum * 256 + Number(part), 0);

/** @param {Entry} entry @param {string} text */
const entryMatches = (entry, text) => [entry.hostname, entry.address, entry.container].some((it) => it.toLowerCase().includes(text));

/** Returns the peers with this text in a name or an address, or else the owner of that address.
 * @param {Peer[]} peers @param {string} text */
function matching(peers, text) {
  const named = peers.filter((peer) =>
    [peer.name, peer.nickname, peer.connection?.address ?? ""].some((it) => it.toLowerCase().includes(text)) ||
    peer.entries.some((entry) => entryMatches(entry, text)));
  if (named.length || !/^(\d+\.){3}\d+$/.test(text)) return named;
  /** @param {Share} share */
  const has = (share) => (numberOf(text) - numberOf(share.first)) >>> 0 < share.address_count;
  return peers.filter((peer) => peer.shares.some(has));
}

/** Limits the peers that are shown, and keeps their order. The chosen one, its backbone neighbours and unhealthy ones are preferred.
 * @param {Peer[]} peers @param {Peer} chosen */
function limited(peers, chosen) {
  const neighbours = new Set(chosen.links.filter((link) => !link.isOnDemand).slice(0, ROWS_MAX).map((link) => link.peer));
  /** @param {Peer} peer */
  const rank = (peer) => (peer === chosen ? 0 : neighbours.has(peer) ? 1 : peer.state !== "healthy" ? 2 : 3);
  const kept = new Set([...peers].sort((a, b) => rank(a) - rank(b)).slice(0, SHOWN_MAX));
  return peers.filter((peer) => kept.has(peer));
}

/** @param {Peer[]} peers */
function troubleItems(peers) {
  /** @param {string} state @param {string} title @param {string} what @param {string} remedy */
  const item = (state, title, what, remedy) =>
    make("li", { class: state }, make("strong", {}, title), ` ${what}`, make("span", { class: "faint" }, remedy));
  if (failure) return [item("critical", "The daemon does not respond.", failure, "The page shows its last state. Run 'weft doctor' on that host.")];
  const lost = peers.filter((peer) => peer.state === "lost").map((peer) => peer.label);
  const more = lost.length > LOST_NAMED_MAX ? ` and ${lost.length - LOST_NAMED_MAX} more` : "";
  const named = lost.slice(0, LOST_NAMED_MAX).join(", ") + more;
  const items = lost.length ? [item("critical", `${counted(lost.length, "peer")} lost:`, named, "No working link leads there.")] : [];
  const all = peers.flatMap((peer) => peer.troubles.map((it) => ({ ...it, host: peer.label })));
  all.sort((a, b) => Number(b.severity === "critical") - Number(a.severity === "critical"));
  for (const it of all.slice(0, ROWS_MAX)) {
    items.push(item(it.severity === "critical" ? "critical" : "warning", `${it.host}: ${it.id}`, it.what, it.remedy));
  }
  if (all.length > ROWS_MAX) items.push(make("li", { class: "warning" }, `and ${all.length - ROWS_MAX} more`));
  // Asking a thousand peers takes a minute, and Weave Net never replies.
  const silent = peers.filter((peer) => peer.attachments === null).length;
  const caveat = silent ? ` No report yet from ${counted(silent, "peer")}.` : "";
  return items.length ? items : [make("li", { class: "healthy" }, `No peer reports a problem.${caveat}`)];
}

/** @param {Peer[]} peers @param {Set<Peer>} found @param {Peer} chosen */
function drawMap(peers, found, chosen) {
  const isCrowded = peers.length > CROWD;
  const angles = new Map(peers.map((peer, index) => [peer, (2 * Math.PI * index) / peers.length - Math.PI / 2]));
  /** @param {Peer} peer @param {number} radius */
  const place = (peer, radius) => [Math.cos, Math.sin].map((f) => Math.round(10 * radius * f(angles.get(peer) ?? 0)) / 10);
  /** One path for each style keeps a large map cheap. @type {Map<string, string>} */
  const paths = new Map();
  for (const peer of peers) {
    for (const { peer: other, kind, isOnDemand } of peer.links) {
      const isChosen = peer === chosen || other === chosen;
      const isFault = kind === "down" && peer.state !== "lost" && other.state !== "lost";
      if (peer.name > other.name || (isCrowded && !isChosen && !isFault)) continue;
      const style = isOnDemand ? `${kind} on-demand` : isChosen ? kind : `${kind} other`;
      paths.set(style, `${paths.get(style) ?? ""}M${place(peer, 200)}L${place(other, 200)}`);
    }
  }
  // Where the dots would merge, a ring stands for the peers that need no attention.
  const isRing = peers.length > SHOWN_MAX;
  const neighbours = new Set(chosen.links.map((link) => link.peer));
  /** @param {Peer} peer */
  const standsOut = (peer) => peer === chosen || neighbours.has(peer) || peer.state !== "healthy" || (found.size <= SHOWN_MAX && found.has(peer));
  const ring = isRing ? [make("circle", { class: "ring", r: 200 })] : [];
  const nodes = (isRing ? limited(peers.filter(standsOut), chosen) : peers).map((peer) => {
    const [[cx, cy], [x, y]] = [place(peer, 200), place(peer, isCrowded ? 225 : 238)];
    const classes = [peer.state, peer === chosen ? "selected" : "", found.has(peer) ? "" : "dimmed"].join(" ");
    const r = peer === chosen ? 16 / (isCrowded ? 2 : 1) : isRing ? 4 : Math.min(16, 580 / peers.length);
    const label = peer.label.length > 13 ? `${peer.label.slice(0, 12)}…` : peer.label;
    const text = !isCrowded || peer === chosen ? [make("text", { x, y }, label)] : [];
    return make("g", { class: classes, "data-peer": peer.name }, make("title", {}, peer.label), make("circle", { cx, cy, r }), ...text);
  });
  byId("map").classList.toggle("crowded", isCrowded);
  update(byId("map"), [...ring, ...[...paths].map(([style, d]) => make("path", { class: style, d })), ...nodes]);
  byId("map-note").textContent = isCrowded ? "The map shows the links of the selected peer, and broken links between reachable peers." : "";
}

/** @param {string} title @param {string[]} heads @param {string[][]} rows */
function table(title, heads, rows) {
  /** @param {string} tag @param {string[]} cells */
  const row = (tag, cells) => make("tr", {}, ...cells.map((cell) => make(tag, {}, cell)));
  const more = rows.length > ROWS_MAX ? [make("p", { class: "faint" }, `and ${rows.length - ROWS_MAX} more`)] : [];
  const body = make("table", {}, row("th", heads), ...rows.slice(0, ROWS_MAX).map((cells) => row("td", cells)));
  return rows.length ? [make("h3", {}, title), body, ...more] : [];
}

/** @param {Peer} peer @param {Status} status @param {string} text */
function details(peer, status, text) {
  const { tunnel, relay, relay_reason, address, on_demand } = peer.connection ?? {};
  /** @param {Share[]} shares */
  const sum = (shares) => shares.reduce((total, it) => total + it.address_count, 0);
  const [owned, all] = [sum(peer.shares), sum(status.ipam?.ring ?? [])];
  const flows = tunnel && traffic.get(peer.name);
  const why = relay_reason === "on-demand" ? "the first packet opens a direct connection" : (relay_reason ?? "no direct link");
  const facts = [
    ["State", peer.name === status.name ? `${peer.state}, this host` : peer.state],
    ["Peer name", peer.name],
    ["Address", address],
    ["Relay", relay && `${relay.nickname || relay.name} (${why})`],
    ["Connection", on_demand && "on demand"],
    ["Tunnel", tunnel && `${tunnel.kind}${tunnel.encrypted ? ", encrypted" : ""}, MTU ${tunnel.mtu_bytes ?? "unknown"} (${tunnel.reason})`],
    ["Round trip", tunnel?.rtt_us && `${(tunnel.rtt_us / 1000).toFixed(2)} ms`],
    ["Received", flows && `${size(flows.bytes[0])}, now ${size(flows.rates[0])}/s`],
    ["Sent", flows && `${size(flows.bytes[1])}, now ${size(flows.rates[1])}/s`],
    ["Share", all && `${counted(owned, "address")}, ${((100 * owned) / all).toFixed(1)}% of the range`],
    ["Attached", peer.attachments !== null && counted(peer.attachments, "container")],
  ].filter(([, value]) => value);
  const found = peer.entries.filter((entry) => entryMatches(entry, text));
  const names = (found.length ? found : peer.entries).map((it) => [it.hostname.replace(/\.$/, ""), it.address, it.container.slice(0, 12)]);
  const links = peer.links.map((link) => [link.peer.label, link.kind === "down" ? "not working" : link.kind + (link.isOnDemand ? ", on demand" : "")]);
  return [
    make("h2", {}, peer.label),
    make("table", {}, ...facts.map(([name, value]) => make("tr", {}, make("th", { scope: "row" }, String(name)), make("td", {}, String(value))))),
    ...table("Containers with names", ["Name", "Address", "Container"], names),
    ...table("Links", ["Peer", "Tunnel"], links),
  ];
}

function render() {
  document.body.classList.toggle("stale", failure !== "");
  const peers = overview ? peersOf(overview) : [];
  update(byId("troubles"), troubleItems(peers));
  if (!overview) return;
  const { status, links } = overview;
  const text = search.value.trim().toLowerCase();
  const found = matching(peers, text);
  const chosen = found.find((peer) => peer.name === (selected || status.name)) ?? found[0] ?? peers[0];
  const encryption = status.encryption ? "encrypted" : "not encrypted";
  document.title = `Weft: ${status.nickname}`;
  byId("summary").textContent =
    `${counted(status.peers.length, "peer")}, ${counted(links.length, status.sparse ? "backbone link" : "link")}, ${encryption}; seen from ${status.nickname}, version ${status.version}`;
  const hadFocus = byId("peers").contains(document.activeElement);
  const shown = limited(found, chosen);
  byId("more-peers").hidden = shown.length === found.length;
  byId("more-peers").textContent = `and ${found.length - shown.length} more; use the search to find them`;
  update(byId("peers"), shown.map((peer) => {
    const attributes = { class: peer.state, "data-peer": peer.name, "aria-pressed": `${peer === chosen}`, tabindex: peer === chosen ? 0 : -1 };
    return make("button", attributes, peer.state === "healthy" ? peer.label : `${peer.label} (${peer.state})`);
  }));
  if (hadFocus && !byId("peers").contains(document.activeElement)) focusChosen();
  byId("no-match").hidden = found.length > 0;
  drawMap(peers, new Set(found), chosen);
  update(byId("details"), found.length ? details(chosen, status, text) : []);
}

function focusChosen() {
  /** @type {?HTMLElement} */ (byId("peers").querySelector('[aria-pressed="true"]'))?.focus();
}

/** @param {?Element | undefined} element */
function select(element) {
  const name = element?.closest("[data-peer]")?.getAttribute("data-peer");
  if (!name) return;
  selected = name;
  render();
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
document.addEventListener("click", (event) => select(event.target instanceof Element ? event.target : null));
document.addEventListener("keydown", (event) => {
  const focused = document.activeElement;
  if (event.key === "/" && focused !== search) {
    event.preventDefault();
    search.focus();
  } else if (event.key.startsWith("Arrow") && byId("peers").contains(focused)) {
    event.preventDefault();
    select(["ArrowLeft", "ArrowUp"].includes(event.key) ? focused?.previousElementSibling : focused?.nextElementSibling);
    focusChosen();
  }
});
poll();
