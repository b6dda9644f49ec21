// The cluster as this node sees it: a picture, and a table with more details.

import { byId, htmlElement, setAttrs, setClass, setText, svgElement, syncChildren } from "./dom.js";
import { age, count, escaped, plural } from "./words.js";

const MEMBERS_MAX = 100; // rows; members with problems come first
const DRAWN_MAX = 60;
const NAMED_MAX = 16; // labels in the picture, as more would overlap; all nodes have a tooltip
const MODELS_MAX = 5; // columns; all other models share one
const BAD = new Set(["silent", "down", "refused", "never"]);
const FEW = 8; // nodes that fit a low picture

const labelOf = (row) => escaped(row.name || row.address || row.node.slice(0, 8));

function healthOf(row) {
  if (BAD.has(row.state)) return "bad";
  return row.lag ? "late" : "good";
}

const ORDER = { bad: 0, late: 1, good: 2 };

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
  rows.sort((a, b) => ORDER[healthOf(a)] - ORDER[healthOf(b)] || (labelOf(a) < labelOf(b) ? -1 : 1));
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
  setClass(svg, rows.length > FEW ? "high" : "");
  const width = svg.clientWidth;
  const height = svg.clientHeight;
  if (!svg.childElementCount) svg.append(svgElement("g"), svgElement("g"), svgElement("g"));
  const [lines, dots, names] = svg.children;
  const others = rows.filter((row) => row.state !== "self").slice(0, DRAWN_MAX);
  others.sort((a, b) => (a.node || a.address) < (b.node || b.address) ? -1 : 1); // places stay as states change
  const spots = others.map((row, index) => {
    const angle = (2 * Math.PI * (index + 0.5)) / others.length - Math.PI / 3;
    const x = width / 2 + (width / 2 - 50) * Math.cos(angle);
    return { row, x, y: height / 2 + (height / 2 - 30) * Math.sin(angle), health: healthOf(row) };
  });
  const linked = spots.filter((spot) => spot.row.state === "up" || spot.row.reason); // or should be
  syncChildren(lines, linked, () => svgElement("line"), (line, spot) => {
    setAttrs(line, { x1: width / 2, y1: height / 2, x2: spot.x.toFixed(1), y2: spot.y.toFixed(1) });
    setClass(line, spot.health);
  });
  const own = rows.find((row) => row.state === "self");
  const all = own ? [...spots, { row: own, x: width / 2, y: height / 2, health: "self" }] : spots;
  syncChildren(dots, all, newDot, (dot, spot) => {
    setText(dot.firstElementChild, `${labelOf(spot.row)}: ${spot.row.state}`);
    setAttrs(dot, { cx: spot.x.toFixed(1), cy: spot.y.toFixed(1), r: spot.health === "self" ? 13 : 9 });
    setClass(dot, ["seen", "away", "stopped"].includes(spot.row.state) && spot.health === "good" ? "seen" : spot.health);
  });
  const troubled = all.filter((spot) => spot.health !== "good");
  const named = [all, troubled].find((some) => some.length <= NAMED_MAX) ?? all.slice(-1);
  syncChildren(names, named, () => svgElement("text"), (text, spot) => {
    setAttrs(text, { x: spot.x.toFixed(1), y: (spot.y + (spot.health === "self" ? 29 : 24)).toFixed(1) });
    setClass(text, spot.health);
    const behind = spot.row.lag ? ` −${count(spot.row.lag)}` : "";
    setText(text, `${labelOf(spot.row).slice(0, 24)}${behind}`);
  });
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
      ...lags.map((lag) => ({ text: lag ? (lag === "?" ? "?" : `−${count(lag)}`) : "✓", className: `number ${lag ? "late" : "good"}` })),
      { text: row.state === "self" ? "" : row.seen_ms ? age(now - row.seen_ms) : "never" },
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
