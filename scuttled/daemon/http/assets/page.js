// Polls the status, members, services and runs of the daemon, and reads the changes of one model as a stream.
// A hidden page does neither, because a browser has few connections for all its tabs.

import * as cluster from "./cluster.js";
import { byId, htmlElement, setAttrs, setClass, setText, syncChildren, throttle } from "./dom.js";
import * as keys from "./keys.js";
import * as runs from "./runs.js";
import * as services from "./services.js";
import * as tail from "./tail.js";
import { age, count, escaped, plural, size } from "./words.js";

const POLL_MS = 500; // between two requests
const POLL_MS_PER_NODE = 5; // if that is longer: a large cluster is polled less often
const POLL_MS_PER_INSTANCE = 2; // the same for the list of services
const RUNS_PAUSE_FACTOR = 20; // the same for runs, as a multiple of the time of their request
const RUNS_PAUSE_MS_MAX = 30000;
const DRAW_MS = 200;
const QUERY_CHARS_MAX = 4000; // proxies limit the length of a URL
const FIND_MS = 500; // pause while the user types

// A proxy may serve the page below a path. Credentials before the host are left out, because fetch
// rejects URLs that contain them.
const baseUrl = location.origin + location.pathname.replace(/[^/]*$/, "");
const known = { status: null, members: null, services: null, runs: null };
let answered = Date.now();
let source = null;
let cursor = ""; // position in the stream of the chosen model
let isLive = false; // false while the stream sends the existing keys, which are not changes
let isReadingLeases = false;
let prefix = ""; // prefix of the requested keys, if the model has too many

// --- the daemon ---

async function poll(what, path = `daemon/${what}`) {
  for (;;) {
    const began = performance.now();
    if (!document.hidden) {
      try {
        const answer = await fetch(baseUrl + path, { signal: AbortSignal.timeout(5000) });
        if (answer.ok) {
          known[what] = await answer.json();
          answered = Date.now();
        }
      } catch {
        // the header shows that the daemon does not answer
      }
      if (what === "services") services.show(known.services?.instances ?? []);
      else if (what === "runs") runs.show(known.runs?.runs ?? []);
      else showDaemon();
    }
    const nodes = known.members?.members.length ?? 0;
    const instances = known[what]?.instances?.length ?? 0;
    const paced = what === "runs" ? Math.min(RUNS_PAUSE_FACTOR * (performance.now() - began), RUNS_PAUSE_MS_MAX) : 0;
    const pause = Math.max(POLL_MS, POLL_MS_PER_NODE * nodes, POLL_MS_PER_INSTANCE * instances, paced);
    await new Promise((wake) => setTimeout(wake, pause));
  }
}

function showDaemon() {
  const { status, members } = known;
  const away = Date.now() - answered;
  const isAway = away > 3 * POLL_MS && away > 2000;
  document.body.classList.toggle("stale", isAway);
  const problems = isAway
    ? [{ words: `the daemon has not answered for ${age(away)}; this is its last known state`, hint: "scuttled doctor" }]
    : (status?.diagnoses ?? []);
  const below = problems.filter((problem, index) => index || problem.hint);
  syncChildren(byId("problems"), below, () => problemLine(), (line, problem) => {
    setText(line.children[0], problem === problems[0] ? "" : escaped(problem.words)); // it is the headline
    setText(line.children[1], problem.hint ? " hint: " : "");
    setText(line.children[2], escaped(problem.hint));
  });
  if (!status && !isAway) return;
  const behind = !status?.caught_up;
  // A page that stays open may meet an older daemon, which has no headline.
  const headline = (!isAway && status.headline) || problems[0]?.words || status.summary;
  const isAlsoBehind = behind && !isAway && problems.length > 0 && problems[0].code !== "catch-up";
  setText(byId("health"), escaped(headline) + (isAlsoBehind ? "; not caught up" : ""));
  const unanswered = status?.unanswered?.length;
  setClass(byId("health"), problems.length || unanswered ? "bad" : behind ? "late" : "good");
  if (!status) return;
  setText(byId("name"), escaped(status.name));
  const verdict = problems.length ? (isAway ? "away" : plural(problems.length, "problem"))
    : unanswered ? "a service is down" : behind ? "not caught up" : "healthy";
  document.title = `${escaped(status.name)}: ${verdict}`;
  const facts = [
    status.cluster === "default" ? "" : `cluster ${escaped(status.cluster)}`,
    `up ${age(status.uptime_s * 1000)}`,
    `${plural(status.keys, "key")} in ${plural(status.models.length, "model")}`,
    size(status.bytes),
    `${count(Math.round(status.rate_in))}/s in, ${count(Math.round(status.rate_out))}/s out`,
    `scuttled ${status.version}`,
  ];
  setText(byId("about"), facts.filter(Boolean).join(" · "));
  const models = status.models.map((model) => model.name);
  offerModels(models);
  if (members) cluster.show(cluster.rowsOf(members.members, status.links), models);
}

function problemLine() {
  const line = htmlElement("li", "problem");
  line.append(htmlElement("span"), htmlElement("span", "hint"), htmlElement("code"));
  return line;
}

// --- the chosen model ---

function offerModels(models) {
  const choice = byId("model");
  const isFirst = !choice.childElementCount;
  syncChildren(choice, models, () => htmlElement("option"), (option, name) => {
    setAttrs(option, { value: name });
    setText(option, name);
  });
  if (isFirst && models.length) {
    choice.value = models.includes("default") ? "default" : models[0];
    follow();
  }
}

const draw = throttle(() => {
  keys.show();
  tail.show();
  readLeases();
}, DRAW_MS);

// The stream does not say when keys expire, so that is requested for those on the page.
async function readLeases() {
  if (isReadingLeases || document.hidden) return;
  const query = new URLSearchParams({ model: byId("model").value });
  const rows = [];
  for (const row of keys.withoutLease()) {
    const length = `${query}`.length + `${new URLSearchParams({ key: row.key })}`.length;
    if (rows.length && length > QUERY_CHARS_MAX) break;
    query.append("key", row.key);
    rows.push(row);
  }
  if (!rows.length) return;
  isReadingLeases = true;
  try {
    const answer = await fetch(`${baseUrl}daemon/leases?${query}`, { signal: AbortSignal.timeout(5000) });
    if (answer.status < 500) {
      const ends = answer.ok ? (await answer.json()).expires_ms : []; // a rejected request is not repeated
      rows.forEach((row, index) => keys.setLease(row, ends[index] ?? 0));
      draw();
    }
  } catch {
    // the next drawing tries again
  }
  isReadingLeases = false;
}

function follow() {
  source?.close();
  const model = byId("model").value;
  if (!model || document.hidden) return;
  const query = new URLSearchParams({ model, snapshot: !isLive });
  if (cursor) query.set("after", cursor);
  if (prefix) query.set("pattern", `${prefix.replace(/[*?\\]/g, "\\$&")}*`);
  source = new EventSource(`${baseUrl}v1/watch?${query}`);
  source.onmessage = (event) => {
    const change = JSON.parse(event.data);
    cursor = change.cursor;
    if (change.op === "live") {
      isLive = true;
    } else if (change.op === "reset") {
      keys.clear();
      tail.add({ ...change, time_ms: Date.now() });
      isLive = false;
    } else {
      const isKept = keys.add(change);
      if (isLive) tail.add(change);
      else if (!isKept) skipTheRest();
    }
    draw();
  };
}

// A million keys are too many for a browser: from now on, request changes only.
function skipTheRest() {
  cursor = "";
  isLive = true;
  follow();
}

function startOver() {
  cursor = "";
  isLive = false;
  keys.clear();
  follow();
  draw();
}

keys.init(draw);
tail.init(draw);
byId("model").addEventListener("change", () => {
  prefix = "";
  tail.clear();
  startOver();
});
const findAgain = throttle(() => {
  if (keys.hasAll() && !prefix) return;
  prefix = byId("find").value;
  startOver();
}, FIND_MS);
byId("find").addEventListener("input", findAgain);
document.addEventListener("visibilitychange", follow);
setInterval(draw, 1000); // ages
poll("status");
poll("members");
poll("services", "services");
poll("runs", "runs");
