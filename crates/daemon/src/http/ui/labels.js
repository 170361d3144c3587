// @ts-check
// The labels of peers, and their places on the map. Nothing here touches the document.

/**
 * @typedef {{x: number, y: number, label?: {x: number, y: number, anchor: string}}} Place
 * @typedef {{height: number, radius: number, labelWidth: number, places: Place[]}} Layout
 */

/** With more peers than this, the dots fill a disc and have no labels. */
const LABELLED_MAX = 80;
/** The space between a dot and its label, in pixels. */
const GAP = 6;

/** Returns a test of whether a text occurs several times in a list. @param {string[]} texts */
function repeatedIn(texts) {
  const counts = new Map();
  for (const text of texts) counts.set(text, (counts.get(text) ?? 0) + 1);
  return (/** @type {string} */ text) => counts.get(text) > 1;
}

/** Returns a different label for each peer: its nickname without as much of the domain as it can spare, and with its peer name if
 * another peer has the same nickname. @param {{name: string, nickname: string}[]} peers */
export function shortNames(peers) {
  const whole = peers.map((peer) => peer.nickname || peer.name);
  const isTwin = repeatedIn(whole);
  const isHostName = (/** @type {string} */ text) => /^[\w-]+(\.[\w-]+)*\.[a-z][\w-]*\.?$/i.test(text);
  const parts = whole.map((text) => (isHostName(text) ? text.split(".") : [text]));
  const labels = parts.map((it) => it[0]);
  for (let count = 2; parts.some((it) => it.length >= count); count++) {
    const isRepeated = repeatedIn(labels);
    parts.forEach((it, index) => {
      if (isRepeated(labels[index]) && !isTwin(whole[index])) labels[index] = it.slice(0, count).join(".");
    });
  }
  const isRepeated = repeatedIn(labels);
  return labels.map((label, index) => (isRepeated(label) ? `${label} (${peers[index].name})` : label));
}

/** Shortens different labels until they fit, and keeps them different.
 * @param {string[]} labels @param {(text: string) => boolean} fits */
export function fitted(labels, fits) {
  /** Returns the longest text of a form that fits. @param {string} label @param {(letters: string[], count: number) => string} form */
  const longest = (label, form) => {
    const letters = [...label];
    let count = letters.length;
    while (count > 1 && !fits(form(letters, count))) count--;
    return form(letters, count);
  };
  /** Generated names differ at their end, so that gets more room. @param {string[]} letters @param {number} count */
  const ends = (letters, count) => [...letters.slice(0, count >> 2), "…", ...letters.slice((count >> 2) - count)].join("");
  /** Shows the place where a label differs from the most similar one. @param {string} label */
  const difference = (label) => {
    const shared = (/** @type {string} */ other) => [...label, ""].findIndex((letter, index) => letter !== [...other][index]);
    const at = Math.max(...labels.filter((other) => other !== label).map(shared));
    return longest(label, (letters, count) => {
      const start = Math.max(0, Math.min(at - (count >> 1), letters.length - count));
      return `${start ? "…" : ""}${letters.slice(start, start + count).join("")}${start + count < letters.length ? "…" : ""}`;
    });
  };
  /** @param {string} label @param {number} index */
  const numbered = (label, index) => longest(label, (letters, count) => `${letters.slice(0, count).join("")}…${index + 1}`);
  let texts = labels.map((label) => (fits(label) ? label : longest(label, ends)));
  for (const shorten of [difference, numbered]) {
    const isRepeated = repeatedIn(texts);
    texts = texts.map((text, index) => (isRepeated(text) ? shorten(labels[index], index) : text));
  }
  return texts;
}

/** Places up to four peers in two rows, with their labels above and below. @param {number} count @param {number} width @returns {Layout} */
function corners(count, width) {
  const units = [[], [[0, 0]], [[-1, 0], [1, 0]], [[0, -1], [1, 1], [-1, 1]], [[-1, -1], [1, -1], [1, 1], [-1, 1]]][count];
  const [radius, across, down] = [14, Math.min(width / 4, 130), count > 2 ? 85 : 0];
  const places = units.map(([column, row]) => {
    const [x, y] = [column * across, row * down];
    return { x, y, label: { x, y: y + (row < 0 ? -1 : 1) * (radius + GAP + 10), anchor: "middle" } };
  });
  return { height: 2 * down + 96, radius, labelWidth: 2 * across - 2 * GAP, places };
}

/** Places peers clockwise on an ellipse. Each has a line of its own on its side, so no label meets a dot or another label.
 * @param {number} count @param {number} width @param {number} widest @returns {Layout} */
function ellipse(count, width, widest) {
  const rows = Math.ceil(count / 2);
  const pitch = Math.max(20, 300 / rows);
  const [radius, height] = [Math.min(11, pitch / 4), rows * pitch];
  const room = width / 2 - radius - GAP - 2;
  const across = Math.min(Math.max(room - widest, width / 8), 0.7 * height);
  const places = Array.from({ length: count }, (_, index) => {
    const [side, row, all] = index < rows ? [1, index, rows] : [-1, index - rows, count - rows];
    const along = (2 * row + 1) / all - 1;
    const [x, y] = [side * across * Math.sqrt(1 - along ** 2), (side * along * height) / 2];
    return { x, y, label: { x: x + side * (radius + GAP), y, anchor: side > 0 ? "start" : "end" } };
  });
  return { height: height + 8, radius, labelWidth: room - across, places };
}

/** Spreads peers evenly over a disc, on Fermat's spiral with the golden angle. @param {number} count @param {number} width @returns {Layout} */
function disc(count, width) {
  const height = Math.min(width, 520);
  const step = (height / 2 - 12) / Math.sqrt(count);
  const places = Array.from({ length: count }, (_, index) => {
    const [distance, angle] = [step * Math.sqrt(index + 0.5), index * Math.PI * (3 - Math.sqrt(5))];
    return { x: distance * Math.cos(angle), y: distance * Math.sin(angle) };
  });
  return { height, radius: Math.min(7, 0.5 * step), labelWidth: 0, places };
}

/** Lays out a map around the origin, in pixels. @param {number} count @param {number} width @param {number} widest The widest label. */
export function layout(count, width, widest) {
  return count <= 4 ? corners(count, width) : count <= LABELLED_MAX ? ellipse(count, width, widest) : disc(count, width);
}
