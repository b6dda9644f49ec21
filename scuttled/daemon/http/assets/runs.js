// The last run of each name. The section is hidden while there is none.

import { byId, htmlElement, setAttrs, setClass, setText, syncChildren } from "./dom.js";
import { age, escaped, plural } from "./words.js";

const RUNS_MAX = 100; // those with problems come first
const MACHINES_MAX = 10; // below one run
const HEALTH = { failed: "bad", incomplete: "late", ok: "good" };
const ORDER = Object.keys(HEALTH);

function describe({ machine, state, code, output }) {
  const lastLine = output.trim().split(/[\r\n]/).at(-1);
  return `${machine}: ${state}${code ? ` (${code})` : ""}${lastLine && `: ${lastLine}`}`;
}

// Returns the row of a run, followed by a row of one cell for each machine that needs attention.
function rowsOf(run) {
  const notes = run.attention.slice(0, MACHINES_MAX).map(describe);
  const more = run.attention.length - notes.length;
  if (more) notes.push(`and ${plural(more, "other machine")}: scuttled run ${run.name} --show`);
  const cells = [[run.name], [run.tally, HEALTH[run.state]], [age(Date.now() - run.began_ms)], [run.by, "wide"], [run.payload]];
  return [cells, ...notes.map((note) => [[note]])];
}

export function show(runs) {
  byId("runs").hidden = !runs.length;
  const shown = [...runs].sort((a, b) => ORDER.indexOf(a.state) - ORDER.indexOf(b.state)).slice(0, RUNS_MAX);
  syncChildren(byId("results").tBodies[0], shown.flatMap(rowsOf), () => htmlElement("tr"), (line, cells) => {
    const isNote = cells.length === 1;
    setClass(line, isNote ? "why" : "");
    syncChildren(line, cells, () => htmlElement("td"), (cell, [text, className = ""]) => {
      setAttrs(cell, { colspan: isNote ? 5 : 1 });
      setClass(cell, className);
      setText(cell, escaped(text));
    });
  });
  const more = runs.length - shown.length;
  setText(byId("runs-more"), more ? `and ${plural(more, "other run")}` : "");
}
