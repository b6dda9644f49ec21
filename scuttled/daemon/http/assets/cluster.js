// The cluster as this node sees it: a picture, and a table with more details.

import { byId, htmlElement, setAttrs, setClass, setText, svgElement, syncChildren } from "./dom.js";
import { age, count, escaped, plural } from "./words.js";

const MEMBERS_MAX = 100; // rows; members with problems come first
const DRAWN_MAX = 60;
const LABEL_PX = 19; // height of a name in the picture of a large cluster
const CHAR_PX = 7; // approximate width of its characters
const MODELS_MAX = 5; // columns; all other models share one
const BAD = new Set(["silent", "down", "refused", "never"]);
const OFF = new Set(["stopped", "away", "forgotten", "invited"]); // not running, and no problem
const FEW = 8; // nodes that fit a low picture, with their names below them

const byName = new Intl.Collator("en", { numeric: true }).compare; // n2 before n10

const labelOf = (row) => escaped(row.name || row.address || row.node.slice(0, 8));

function healthOf(row) {
  if (BAD.has(row.state)) return "bad";
  if (OFF.has(row.state)) return "off";
  return row.lag ? "late" : "good";
}

const ORDER = { bad: 0, late: 1, off: 2, good: 3 };

// Members, and configured peers that were never reached; each with the reason why it is not linked.
export function rowsOf(members, links) {
  // Peers that were not reached since the daemon started are known by address only.
  const known = new Map(links.flatMap((peer) => [[peer.address, peer], [peer.node, peer]]));
  const rows = members.map((member) => {
    const peer = known.get(member.node) ?? known.get(member.address);
    // `members` takes a second while a member does not answer; `status` knows the state of links at once.
    if (peer?.state === "up") return { ...member, state: "up", lag: peer.lag, reason: "", hint: "" };
    const isTroubled = BAD.has(member.state) && peer;
    return { ...member, reason: isTroubled ? peer.reason : "", hint: isTroubled ? peer.hint : "" };
  });
  const memberIds = new Set(members.flatMap((member) => [member.node, member.address]));
  for (const peer of links) {
    if (BAD.has(peer.state) && !memberIds.has(peer.node) && !memberIds.has(peer.address)) {
      rows.push({ ...peer, behind: {}, lag: null });
    }
  }
  const self = rows.findIndex((row) => row.state === "self");
  const [own] = self >= 0 ? rows.splice(self, 1) : [];
  rows.sort((a, b) => ORDER[healthOf(a)] - ORDER[healthOf(b)] || byName(labelOf(a), labelOf(b)));
  return own ? [own, ...rows] : rows;
}

export function show(rows, models) {
  const bad = rows.filter((row) => healthOf(row) === "bad").length;
  const late = rows.filter((row) => healthOf(row) === "late").length;
  const words = [plural(rows.length, "node")];
  if (bad) words.push(`${count(bad)} down`);
  if (late) words.push(`${count(late)} behind`);
  setText(byId("cluster-count"), words.join(", "));
  picture(rows);
  table(rows, models);
}

// --- the picture: this node in the middle, with a line to each linked node ---

function picture(rows) {
  const svg = byId("picture");
  const others = rows.filter((row) => row.state !== "self").slice(0, DRAWN_MAX);
  others.sort((a, b) => byName(labelOf(a), labelOf(b)) || byName(a.node, b.node)); // places stay as states change
  const isLarge = rows.length > FEW;
  svg.style.height = isLarge ? `${Math.max(200, (Math.ceil(others.length / 2) + 1) * LABEL_PX)}px` : "";
  const width = svg.clientWidth;
  const height = svg.clientHeight;
  if (!svg.childElementCount) svg.append(svgElement("g"), svgElement("g"), svgElement("g"));
  const [lines, dots, names] = svg.children;
  const place = isLarge ? onArcs : onRing;
  const spots = others.map((row, index) => ({ row, health: healthOf(row), ...place(index, others.length, width, height) }));
  const linked = spots.filter((spot) => spot.row.state === "up" || spot.row.reason); // or should be
  syncChildren(lines, linked, () => svgElement("line"), (line, spot) => {
    setAttrs(line, { x1: width / 2, y1: height / 2, x2: spot.x.toFixed(1), y2: spot.y.toFixed(1) });
    setClass(line, spot.health);
  });
  const own = rows.find((row) => row.state === "self");
  const all = own ? [...spots, { row: own, x: width / 2, y: height / 2, health: "self" }] : spots;
  syncChildren(dots, all, newDot, (dot, spot) => {
    setText(dot.firstElementChild, `${labelOf(spot.row)}: ${spot.row.state}`);
    setAttrs(dot, { cx: spot.x.toFixed(1), cy: spot.y.toFixed(1), r: spot.health === "self" ? 13 : isLarge ? 7 : 9 });
    setClass(dot, spot.health);
  });
  syncChildren(names, all, () => svgElement("text"), (text, { row, health, x, y, side = 0 }) => {
    const below = side ? 4 : health === "self" ? 29 : 24;
    setAttrs(text, { x: (x + 12 * side).toFixed(1), y: (y + below).toFixed(1) });
    setClass(text, `${health} ${["left", "below", "right"][side + 1]}`);
    const behind = row.lag ? ` −${count(row.lag)}` : "";
    const room = side ? Math.floor((Math.min(x, width - x) - 12) / CHAR_PX) - behind.length : 24;
    setText(text, `${shortened(labelOf(row), Math.max(room, 5))}${behind}`);
  });
}

function onRing(index, total, width, height) {
  const angle = (2 * Math.PI * (index + 0.5)) / total - Math.PI / 3;
  return { x: width / 2 + (width / 2 - 50) * Math.cos(angle), y: height / 2 + (height / 2 - 30) * Math.sin(angle) };
}

// Two arcs with a line of text for each node, so that names never overlap. `side` is -1 for the left one.
function onArcs(index, total, width, height) {
  const perArc = Math.ceil(total / 2);
  const side = index < perArc ? -1 : 1;
  const down = (2 * (index % perArc)) / (perArc - 1) - 1; // from -1 at the top to 1
  const x = width / 2 + side * 0.24 * width * Math.sqrt(1 - 0.85 * down ** 2);
  return { x, y: height / 2 + (height / 2 - LABEL_PX) * down, side };
}

// Leaves out the middle, since the names of a cluster often differ only at their ends.
function shortened(name, length) {
  const chars = [...name];
  if (chars.length <= length) return name;
  const head = Math.floor((length - 1) / 2);
  return [...chars.slice(0, head), "…", ...chars.slice(head + 1 - length)].join("");
}

function newDot() {
  const dot = svgElement("circle");
  dot.append(svgElement("title"));
  return dot;
}

// --- the table: how many updates of each model each node lacks ---

function table(rows, models) {
  const missing = new Map(models.map((model) => [model, 0]));
  for (const row of rows) {
    for (const [model, lag] of Object.entries(row.behind)) missing.set(model, (missing.get(model) || 0) + lag);
  }
  const byNeed = [...missing.keys()].sort((a, b) => missing.get(b) - missing.get(a) || (a < b ? -1 : 1));
  const columns = byNeed.slice(0, MODELS_MAX);
  const rest = byNeed.slice(MODELS_MAX);
  const heads = ["Node", "State", ...columns, ...(rest.length ? [`${rest.length} others`] : []), "Last seen", "Address"];
  const [head, body] = byId("members").children;
  if (!head.childElementCount) head.append(htmlElement("tr"));
  const isModel = (index) => index >= 2 && index < heads.length - 2;
  syncChildren(head.firstElementChild, heads, () => htmlElement("th"), (cell, text) => {
    setAttrs(cell, { scope: "col" });
    setText(cell, escaped(text));
  });
  [...head.firstElementChild.children].forEach((cell, index) => {
    setAttrs(cell, { title: isModel(index) ? "A model: how many of its updates the node lacks" : "" });
    setClass(cell, isModel(index) ? "number" : index === heads.length - 1 ? "wide" : "");
  });

  const now = Date.now();
  const lines = rows.slice(0, MEMBERS_MAX).flatMap((row) => (row.reason ? [{ row }, { row, why: true }] : [{ row }]));
  syncChildren(body, lines, () => htmlElement("tr"), (line, { row, why }) => {
    setClass(line, why ? "why" : "");
    if (why) {
      const text = row.hint ? `${row.reason} — ${row.hint}` : row.reason;
      syncChildren(line, [text], () => htmlElement("td"), (cell, words) => {
        setAttrs(cell, { colspan: heads.length });
        setClass(cell, "");
        setText(cell, escaped(words));
      });
      return;
    }
    const behind = (model) => (row.lag === null ? "?" : row.behind[model] || 0);
    const others = rest.reduce((sum, model) => sum + (row.behind[model] || 0), 0);
    const lags = [...columns.map(behind), ...(rest.length ? [row.lag === null ? "?" : others] : [])];
    const cells = [
      { text: labelOf(row) },
      { text: row.state, className: healthOf(row) },
      ...lags.map((lag) => ({ text: lag ? (lag === "?" ? "?" : `−${count(lag)}`) : "✓", className: `number ${lag ? "late" : healthOf(row) === "bad" ? "off" : "good"}` })),
      { text: row.state === "self" ? "" : row.seen_ms ? age(now - row.seen_ms) : row.state === "seen" ? "" : "never" },
      { text: escaped(row.address || ""), className: "wide" },
    ];
    syncChildren(line, cells, () => htmlElement("td"), (cell, { text, className = "" }) => {
      cell.removeAttribute("colspan");
      setClass(cell, className);
      setText(cell, text);
    });
  });
  setText(byId("members-more"), rows.length > MEMBERS_MAX ? `and ${plural(rows.length - MEMBERS_MAX, "other node")}` : "");
}
