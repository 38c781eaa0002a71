// The page of a running cluster. It asks its peer again and again, and draws what that says.
const EVERY_MS = 500, HIDDEN_MS = 5000, PATIENCE_MS = 4000;
const MOST_EVENTS = 4096, MOST_MARKS = 1000, MOST_LINES = 300, TEN_MINUTES = 600000;
Object.assign(STATES, { up: "up", silent: "silent: no heartbeats, not yet marked down",
  down: "down: no heartbeats", draining: "draining: moving its actors", left: "left gracefully" });

const clock = (at, options) => new Date(at).toLocaleTimeString("en-GB", options);
const day = (at) => new Date(at).toLocaleDateString("en-GB", { day: "numeric", month: "short" });
const wall = () => performance.timeOrigin + performance.now();
const many = (number, one, more) => `${count(number)} ${number === 1 ? one : more}`;
moment = (ms) => {
  const at = past.origin + ms;
  return day(at) === day(wall()) ? clock(at) : `${day(at)} ${clock(at)}`;
};

/** What is known of the time before now: one row for each machine and for some actors, and what was told. */
class Past {
  constructor() {
    Object.assign(this, { origin: null, last: 0, rows: new Map(), actors: new Map(), events: [] });
  }

  /** These actors are so now. Each is drawn from when it was first seen, and one that has ended until it is not. */
  seeActors(named, now) {
    const at = now - this.origin, found = new Map();
    for (const actor of named) {
      const name = actor.id.join("/"), is = actor.state === "running" ? `runs on ${actor.host}` : actor.state;
      const row = this.actors.get(name) || { name, bands: [] }, last = row.bands.at(-1);
      if (!last || last.is !== is) {
        if (last) last.to_ms = at;
        row.bands.push({ from_ms: at, to_ms: Infinity, is, state: actor.state, host: actor.host });
        row.bands.splice(0, row.bands.length - MOST_MARKS);
      }
      found.set(name, row);
    }
    this.actors = found;
  }

  take(report, events, now) {
    const oldest = now - Math.max(0, ...events.map((event) => event.age_ms));
    if (this.origin === null) this.origin = Math.min(oldest, now - 60000);
    for (const event of events) {
      const at = Math.max(0, now - event.age_ms - this.origin);
      this.see(at, event, report.node);
      this.events.push({ at, ...event });
      this.last = event.number;
    }
    this.events.splice(0, this.events.length - MOST_EVENTS);
    const end = now - this.origin;
    for (const [node, member] of Object.entries(report.members)) {
      const row = this.rows.get(node) || this.row(node, 0);
      if (row.bands.length === 0 || row.bands.at(-1).state !== member.state) this.be(row, member.state, end);
    }
    for (const node of this.rows.keys()) if (!(node in report.members)) this.rows.delete(node);
    this.lead(report.leader, end);
    for (const row of this.rows.values()) {
      for (const all of [row.bands, row.leads, row.marks]) all.splice(0, all.length - MOST_MARKS);
    }
  }

  row(name, from) {
    const row = { name, bands: [], leads: [], marks: [], from };
    this.rows.set(name, row);
    return row;
  }

  /** A machine is in this state from then on. */
  be(row, state, at) {
    const last = row.bands.at(-1);
    const from = last ? Math.max(at, last.from_ms) : row.from;
    if (last) last.to_ms = from;
    row.bands.push({ from_ms: from, to_ms: Infinity, state });
  }

  /** This one leads from then on, as far as the peer knows. */
  lead(name, at, term) {
    for (const row of this.rows.values()) {
      const last = row.leads.at(-1), leads = last && last.to_ms === Infinity;
      if (leads && (row.name !== name || (term && last.term && last.term !== term))) last.to_ms = at;
      else if (leads && term) last.term = term;
      if (row.name === name && (!leads || last.to_ms !== Infinity)) {
        row.leads.push({ from_ms: row.leads.length || term ? at : row.from, to_ms: Infinity, term });
      }
    }
  }

  see(at, event, here) {
    const row = (name, from) => this.rows.get(name) || this.row(name, from);
    // Of who was not told of before, all that is known is what must have been.
    const was = (state) => {
      const one = row(event.node, 0);
      if (one.bands.length === 0) this.be(one, state, 0);
      return one;
    };
    switch (event.event) {
      case "peer_up": {
        const one = row(event.node, at);
        if (one.bands.length === 0) one.from = at;
        return this.be(one, "up", at);
      }
      case "peer_left": return this.be(was("up"), "left", at);
      case "peer_down": {
        const one = was("up");
        this.be(one, "silent", at - event.silent_ms);
        return this.be(one, "down", at);
      }
      case "peer_replaced": {
        const one = was("up");
        if (one.bands.at(-1).state !== "down") this.be(one, "silent", at - event.silent_ms);
        return this.be(one, "up", at);
      }
      case "peer_forgotten": return this.rows.delete(event.node);
      case "leader_changed":
        if (event.leader) row(event.leader, 0);
        return this.lead(event.leader, at, event.term);
      default: row(event.node || event.to || here, 0).marks.push({ at, event });
    }
  }
}
const BAD = ["actor_failed", "actor_lost", "dead_letter", "undelivered", "checkpoints_fail", "failed", "retired",
  "disk_hangs", "stalled"];

/** An axis that goes on with the present, unless it shows a part of the past. */
class Present extends Axis {
  constructor(redraw) {
    super(1, redraw);
    this.follows = TEN_MINUTES;
  }
  show(from, to) {
    this.follows = to >= this.end ? to - from : null;
    super.show(from, to);
  }
  whole() {
    this.recent(Infinity);
  }
  recent(span) {
    this.follows = span;
    this.go(this.end);
    this.redraw();
  }
  zoom(factor, about) {
    super.zoom(factor, about === undefined && this.follows !== null ? this.end : about);
  }
  go(end) {
    this.end = end;
    if (this.follows !== null) Object.assign(this, { from: Math.max(0, end - this.follows), to: end });
  }

  /** Round times of the day, about so many, and how they are written. */
  times(about) {
    const seconds = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200, 86400];
    const least = (this.to - this.from) / Math.max(1, about) / 1000;
    const step = (seconds.find((step) => step >= least) || 86400 * Math.ceil(least / 86400)) * 1000;
    const local = past.origin - new Date(past.origin).getTimezoneOffset() * 60000;
    const all = [];
    for (let at = Math.ceil((this.from + local) / step) * step - local; at <= this.to; at += step) all.push(at);
    const name = (at) => (step >= 43200000 ? day(past.origin + at)
      : clock(past.origin + at, step < 60000 ? {} : { hour: "2-digit", minute: "2-digit" }));
    return all.map((at) => [at, name(at)]);
  }
}

/** Events that would lie upon each other are one mark. */
function marks(figure, axis, row, y) {
  const groups = [];
  for (const mark of row.marks.filter((mark) => axis.shows(mark.at, mark.at))) {
    const x = axis.x(mark.at), last = groups.at(-1);
    if (last && x - last.x < 9) last.all.push(mark.event);
    else groups.push({ x, at: mark.at, all: [mark.event] });
  }
  for (const { x, at, all } of groups) {
    const tip = [moment(at), ...all.slice(0, 6).map((event) => event.text)];
    if (all.length > 6) tip.push(`and ${count(all.length - 6)} more`);
    const bad = all.some((event) => BAD.includes(event.event));
    figure.append(svg("circle", { class: bad ? "mark bad" : "mark", cx: x, cy: y + BAND + 5, r: 3.5, tip }));
  }
}

const ACTOR_STEP = 17;
const ACTOR_FILLS = { running: "actor", waiting: "silent", failed: "failed", lost: "failed" };

/** Where an actor ran, and when it did not. */
function actor(figure, axis, row, y) {
  for (const band of row.bands.filter((band) => axis.shows(band.from_ms, Math.min(band.to_ms, axis.end)))) {
    const to = Math.min(band.to_ms, axis.end), left = Math.max(axis.x(band.from_ms), axis.left);
    const tip = [row.name, band.is, `${moment(band.from_ms)} to ${moment(to)} (${span(to - band.from_ms)})`];
    figure.append(block(axis, band.from_ms, to, y + 4, 5, { fill: `var(--${ACTOR_FILLS[band.state]})`, tip }));
    const said = band.host || band.state, room = Math.min(axis.x(to), axis.left + axis.width) - left;
    if (row.bands.length > 1 && room > 12 + said.length * 6) {
      figure.append(svg("text", { class: "inside", x: left + 2, y: y + 3 }, said));
    }
  }
}

const shortened = (name, most) => (name.length > most ? `${name.slice(0, most - 1)}…` : name);

function plot(width) {
  const rows = [...past.rows.values()].sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  const actors = [...past.actors.values()], top = 8, step = BAND + 16, below = top + rows.length * step + 6;
  const bottom = below + actors.length * ACTOR_STEP, high = bottom + 24;
  const longest = Math.max(6, ...[...rows, ...actors].map((row) => row.name.length));
  const letters = Math.min(longest, Math.floor(width / 22), 26);
  axis.left = letters * 6.8 + 12;
  axis.width = Math.max(50, width - axis.left - 8);
  const figure = svg("svg", { class: "plot", viewBox: `0 0 ${width} ${high}`, height: high, tabindex: 0, role: "img",
    "aria-label": "Timeline of machine states and actor locations. The events below describe it as text.",
    onkeydown: (event) => axis.key(event) });
  for (const [at, name] of axis.times(axis.width / 80)) {
    figure.append(svg("line", { class: "grid", x1: axis.x(at), x2: axis.x(at), y1: top, y2: bottom }),
      svg("text", { x: axis.x(at), y: bottom + 17, "text-anchor": "middle" }, name));
  }
  rows.forEach((row, at) => {
    const y = top + at * step, until = (all) => all.map((one) => ({ ...one, to_ms: Math.min(one.to_ms, axis.end) }));
    figure.append(svg("text", { class: "name", x: axis.left - 8, y: y + 10, "text-anchor": "end", tip: [row.name] },
      shortened(row.name, letters)));
    bands(figure, axis, row.name, until(row.bands), y, BAND, false);
    leads(figure, axis, { name: row.name, leads: until(row.leads) }, y);
    marks(figure, axis, row, y);
  });
  actors.forEach((row, at) => {
    const y = below + at * ACTOR_STEP;
    figure.append(svg("text", { class: "name", x: axis.left - 8, y: y + 10, "text-anchor": "end", tip: [row.name] },
      shortened(row.name, letters)));
    actor(figure, axis, row, y);
  });
  const pointAt = cursor(figure, axis, top, bottom);
  if (pointed !== null && pointed >= axis.left) pointAt(axis.at(pointed));
  axis.steer(figure);
  return figure;
}

let past = new Past(), pointed = null, isHeld = false, samples = [];
const figureBox = el("div", { onpointerleave: () => { pointed = null; }, onpointerdown: () => { isHeld = true; },
  onpointermove: (event) => { pointed = event.clientX - figureBox.getBoundingClientRect().left; } });
addEventListener("pointerup", () => { isHeld = false; });
addEventListener("pointercancel", () => { isHeld = false; });
const axis = new Present(() => redraw());

function redraw() {
  const width = Math.floor(figureBox.clientWidth);
  if (width < 1 || past.origin === null || isHeld) return;
  const focused = document.activeElement && document.activeElement.closest(".plot");
  figureBox.replaceChildren(plot(width));
  if (focused) figureBox.firstChild.focus({ preventScroll: true });
}

const page = document.getElementById("page");
const place = (tag, attributes) => el(tag, attributes || {});
const title = place("h1"), seenBy = place("p", { class: "soft" });
const live = place("div", { class: "verdict soft", role: "status" });
const headline = place("p", { class: "headline", role: "status" }), figures = place("div", { class: "figures" });
const members = place("div", { class: "scroll" }), kinds = place("div", { class: "scroll" }), kindsTitle = place("h2");
const stages = place("div", { class: "scroll" }), taskNotes = place("div", { class: "notes" });
const tasks = el("section", { hidden: "" }, el("h2", {}, "Tasks"), stages, taskNotes);
const savepoints = place("div", { class: "scroll" });
const savepointSection = el("section", { hidden: "" }, el("h2", {}, "Savepoints"), savepoints);
const lines = place("div", { class: "trace", tabindex: 0, role: "log", "aria-live": "off", "aria-label": "events" });
const found = place("span", { class: "soft" });
const wanted = el("input", { type: "search", placeholder: "search the events", "aria-label": "search the events",
  oninput: () => tell() });
const shownActors = el("input", { type: "search", value: "*", placeholder: "actors, such as counter/*",
  "aria-label": "actors to show, such as counter/*" });
const button = (name, does) => el("button", { type: "button", onclick: does }, name);

function costs(cost, unsaved) {
  const all = [];
  if (cost.majority) all.push("no majority is left");
  if (cost.lost) all.push(many(cost.lost, "actor is lost", "actors are lost"));
  if (cost.waiting) all.push(many(cost.waiting, "actor waits for it", "actors wait for it"));
  if (cost.moving) all.push(many(cost.moving, "actor fails over", "actors fail over"));
  if (unsaved) all.push(unsaved);
  return all.join(", ") || "nothing is lost or waits";
}

/** The task time that a machine's death would cost, if there is any. */
function unsavedWork(report, node) {
  if (report.job_is_stale) return "unsaved task time is unknown";
  const unsaved = report.job ? report.job.unsaved_ms : {};
  return Object.hasOwn(unsaved, node) ? `${span(unsaved[node])} of task time is repeated` : null;
}

const isUp = (member) => member.state === "up" || member.state === "draining";
const isNeeded = (member) => isUp(member) && (member.if_it_dies.majority || member.if_it_dies.lost > 0);

function table(heads, rows) {
  const cell = (tag) => (value, at) => el(tag, { class: heads[at][1] || null }, value);
  return el("table", {}, el("thead", {}, el("tr", {}, heads.map(([name], at) => cell("th")(name, at)))),
    el("tbody", {}, rows.map((row) => el("tr", {}, row.map(cell("td"))))));
}

function memberRow(report, [node, member]) {
  const part = node === report.leader ? ", leader" : member.votes ? ", voter" : "";
  const silent = member.silent_ms ? ` for ${span(member.silent_ms)}` : "";
  if (isUp(member) && !report.holds_lease) return [node, el("span", { class: "bad" }, "unknown"), "?", ""];
  const state = el("span", { class: isUp(member) && !member.problem ? null : member.state === "left" ? "soft" : "bad" },
    member.state + (isUp(member) ? part : silent) + (member.problem ? ", impaired" : ""));
  const ifItDies = isUp(member) ? costs(member.if_it_dies, unsavedWork(report, node))
    : member.if_it_dies.lost ? `${costs(member.if_it_dies)} if it does not come back` : "";
  return [node, state, count(member.actors), el("span", { class: isNeeded(member) ? "bad" : "soft" }, ifItDies)];
}

function stageRow(stage) {
  const { oldest, tasks_per_second: rate } = stage;
  const left = stage.is_finished ? "finished" : stage.blocked ? el("span", { class: "bad" }, "blocked")
    : stage.remaining_ms === null ? "unknown" : span(stage.remaining_ms);
  const value = stage.done + (stage.partly_done ?? 0);
  return [stage.name, el("progress", { max: stage.total || 1, value, "aria-label": "tasks done" }),
    `${count(stage.done)} of ${count(stage.total)}`, count(stage.running), count(stage.waiting),
    el("span", { class: stage.failed ? "bad" : null }, count(stage.failed)),
    rate === null ? "" : fixed(rate, rate < 0.1 ? 4 : 1), left,
    oldest ? `${oldest.index} on ${oldest.node} for ${span(oldest.age_ms)}` : ""];
}

/** Lines below the table of stages, each with its class. */
function notesOn(report, job) {
  const notes = [], age = report.job ? ` These figures are ${span(report.job_age_ms)} old.` : "";
  if (report.job_is_stale) notes.push(["bad", `The job's progress is unknown.${age}`]);
  for (const [node, ms] of Object.entries(job.paused_ms)) {
    notes.push(["careful", `${node} gets no tasks for another ${span(ms)}, because tasks keep failing there.`]);
  }
  for (const stage of job.stages) {
    if (stage.blocked) notes.push(["bad", `${stage.name} is blocked: ${stage.blocked}.`]);
    for (const { index, node, error } of stage.errors) {
      notes.push(["soft", `${stage.name}: an attempt of task ${index} failed on ${node}: ${error}`]);
    }
  }
  if (job.earlier_stages) {
    const earlier = many(job.earlier_stages, "earlier stage", "earlier stages");
    notes.push(["soft", `Not listed: ${earlier} with ${many(job.earlier_tasks, "task", "tasks")}.`]);
  }
  return notes;
}

function showTasks(report) {
  const job = report.job || { stages: [], paused_ms: {} }, notes = notesOn(report, job);
  tasks.hidden = job.stages.length + notes.length === 0;
  refresh(stages, JSON.stringify(job.stages), () => (job.stages.length ? table([["stage", "name"], [""],
    ["done", "num"], ["running", "num"], ["waiting", "num"], ["failed", "num"], ["tasks/s", "num"], ["time left"],
    ["oldest task"]], job.stages.map(stageRow)) : []));
  refresh(taskNotes, JSON.stringify(notes), () => notes.map(([tone, text]) => el("p", { class: tone }, text)));
}

function byteSize(bytes) {
  const units = ["B", "kB", "MB", "GB", "TB"], power = Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  return `${fixed(bytes / 1000 ** power, power ? 1 : 0)} ${units[power]}`;
}

function showSavepoints({ savepoints: saved }) {
  savepointSection.hidden = !saved;
  if (!saved) return;
  const age = (ms) => (ms < 120000 ? `${count(Math.floor(ms / 1000))} s` : span(ms));
  const row = [saved.newest ?? "none yet", saved.age_ms === null ? "" : age(saved.age_ms),
    saved.bytes === null ? "" : byteSize(saved.bytes), saved.generation === null ? "" : count(saved.generation),
    saved.recover_after_ms === null ? "by an operator" : `automatic, after ${span(saved.recover_after_ms)}`,
    saved.location];
  refresh(savepoints, JSON.stringify(row), () => table([["newest", "name"], ["age", "num"], ["size", "num"],
    ["generation", "num"], ["recovery"], ["location"]], [row]));
}

/** How many messages came for each kind per second, over the last few seconds. */
function rates(kinds, now) {
  samples = [...samples.filter((sample) => now - sample.now < 5000), { now, kinds }];
  const [first] = samples, seconds = (now - first.now) / 1000;
  return (kind) => {
    const before = first.kinds[kind] ? first.kinds[kind].messages : 0;
    return seconds < 1 ? "" : fixed(Math.max(0, kinds[kind].messages - before) / seconds, 0);
  };
}

function show(report, now) {
  const all = Object.values(report.members), actors = report.actors, up = all.filter(isUp).length;
  const isBad = report.spare_machines === null || !report.holds_lease || report.savepoints?.problem
    || all.some((member) => member.problem || member.cannot_reach?.length)
    || report.blockers?.length || actors.lost + actors.waiting + actors.failed > 0;
  const tone = isBad ? "bad" : all.some(isNeeded) ? "careful" : "good";
  document.title = `${tone === "bad" ? "! " : ""}${report.cluster}`;
  refresh(title, report.cluster, () => report.cluster);
  refresh(seenBy, report.node + report.release, () => `as seen by ${report.node}, release ${report.release}`);
  refresh(headline, report.headline, () => report.headline);
  headline.className = `headline ${tone}`;
  const known = (value) => (report.holds_lease ? value : "?");
  const values = [["machines up", `${known(up)} of ${all.filter((member) => member.state !== "left").length}`],
    ["failures tolerated", report.spare_machines === null ? "none" : count(report.spare_machines)],
    ["actors", count(actors.all)], ["running", known(count(actors.running))], ["waiting", count(actors.waiting)],
    ["failed", count(actors.failed)], ["lost", count(actors.lost)],
    ["under-replicated", count(actors.short_of_copies)]];
  refresh(figures, JSON.stringify(values), () => values.map(([name, value]) => el("div", {}, el("span", {}, name),
    el("b", { class: value !== "0" && ["waiting", "failed", "lost"].includes(name) ? "bad" : null }, value))));
  const order = ([a], [b]) => a.localeCompare(b, "en", { numeric: true });
  showTasks(report);
  showSavepoints(report);
  const unsaved = Object.keys(report.members).map((node) => unsavedWork(report, node));
  refresh(members, JSON.stringify([report.members, report.leader, report.holds_lease, unsaved]), () => table(
    [["machine", "name"], ["state"], ["actors", "num"], ["if it dies now"]],
    Object.entries(report.members).sort(order).map((one) => memberRow(report, one))));
  const process = report.process.kinds, rate = rates(process, now);
  refresh(kindsTitle, report.node, () => `Actors that ${report.node} runs`);
  const rows = Object.entries(process).sort(order).map(([kind, one]) => [kind, count(one.actors), rate(kind),
    count(one.panics), one.mailbox_room ? `${count(one.fullest_mailbox)} of ${count(one.mailbox_room)}` : ""]);
  refresh(kinds, JSON.stringify(rows), () => (rows.length ? table([["kind", "name"], ["actors", "num"],
    ["messages/s", "num"], ["panics", "num"], ["fullest mailbox", "num"]], rows) : el("p", { class: "soft" }, "none")));
}

/** The newest events first. */
function tell() {
  const text = wanted.value.toLowerCase();
  const all = past.events.filter((event) => event.text.toLowerCase().includes(text)).reverse();
  const shown = all.slice(0, MOST_LINES);
  found.textContent = all.length > shown.length ? `the newest ${count(shown.length)} of ${count(all.length)} events`
    : many(all.length, "event", "events");
  refresh(lines, `${past.last} ${text}`, () => shown.map((event) =>
    el("div", { class: BAD.includes(event.event) ? "bad" : null }, `${moment(event.at)}  ${event.text}`)));
}

function legend(name, written) {
  const shape = name === "event" ? svg("circle", { class: "mark", cx: 7, cy: 4.5, r: 4 })
    : name === "down" ? svg("line", { class: "down", x1: 0, x2: 14, y1: 5, y2: 5 })
      : svg("rect", { width: 14, height: name === "lead" ? 3 : 9, fill: `var(--${name})` });
  return el("span", {}, svg("svg", { class: "key", viewBox: "0 0 14 9", "aria-hidden": "true" }, shape),
    written || name);
}

page.append(el("header", {}, el("div", {}, title, seenBy), live), headline, figures, tasks,
  section("Machines", null, members), savepointSection,
  section("Timeline", "Drag to zoom; arrows, +, − and 0 work too.", el("div", { class: "tools" },
    button("10 minutes", () => axis.recent(TEN_MINUTES)), button("everything", () => axis.whole()),
    button("zoom in", () => axis.zoom(0.5)), button("zoom out", () => axis.zoom(2)),
    el("span", { class: "soft" }, "actors"), shownActors,
    el("div", { class: "legend" }, legend("up"), legend("silent"), legend("draining"), legend("down"),
      legend("lead", "leader"), legend("actor", "actor running"), legend("event"))), figureBox),
  section("Events", null, el("div", { class: "tools" }, wanted, found), lines),
  el("section", {}, kindsTitle, kinds));
resized(figureBox, redraw);

let answered = wall();
/** What the peer says, or nothing if it does not answer. */
async function asked() {
  try {
    const signal = AbortSignal.timeout(PATIENCE_MS);
    const query = `after=${past.last}&actors=${encodeURIComponent(shownActors.value.trim())}`;
    const answer = await fetch(`status.json?${query}`, { signal, cache: "no-store" });
    return answer.ok ? await answer.json() : null;
  } catch {
    return null;
  }
}

async function ask() {
  const answer = await asked(), now = wall();
  setTimeout(ask, document.hidden ? HIDDEN_MS : EVERY_MS);
  if (answer) {
    const { events, named, ...report } = answer;
    // Another process has taken the place of the one that was asked before.
    if (events.length && events[0].number <= past.last) [past, samples] = [new Past(), []];
    past.take(report, events, now);
    past.seeActors(named, now);
    show(report, now);
    tell();
    answered = now;
  }
  const said = answer ? "live" : `no answer since ${clock(answered)}`;
  refresh(live, said, () => said);
  live.className = `verdict ${answer ? "good" : "bad"}`;
  if (past.origin !== null) axis.go(now - past.origin);
  redraw();
}
document.addEventListener("visibilitychange", redraw);
ask();
