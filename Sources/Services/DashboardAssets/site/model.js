// The cluster's state from the node's event stream. It mirrors what the nodes keep, so it does not grow over time.

const idleTimeout = 10e3, retryDelay = 2e3;
// The time for which builds of a lost coordinator stay visible, and the number of cached history records.
const lostTTL = 600e3, recordsMax = 24;

export const model = {
  sources: new Map(), // by node id; '-' has the members
  members: [], builds: new Map(), lost: new Map(), records: new Map(), newest: [], hasList: false,
  scope: '/', offset: 0, link: 'connecting', error: '', since: 0, ends: 0, onChange() {}, onDenial() {},
  turn: async () => {}, // resolves in a frame that has no other work
};
// The node's time. It stops while the connection is lost, which freezes the view.
export const now = () => model.link === 'lost' ? model.lostAt : Date.now() + model.offset;

const newSource = () => ({builds: new Map(), pulls: new Map(), members: new Map()});

function take(source, line) {
  const tab = line.indexOf('\t');
  let value;
  try { value = tab + 1 < line.length ? JSON.parse(line.slice(tab + 1)) : undefined; } catch { return; }
  const key = line.slice(0, tab), rest = key.slice(2);
  const put = (map, id) => { if (value) map.set(value.id = id, value); else map.delete(id); };
  const steps = ref => source.builds.get(ref)?.steps ?? source.builds.set(ref, {ref, steps: new Map()}).get(ref).steps;
  if (key === 'n') source.node = value;
  else if (key[0] === 'm') put(source.members, rest);
  else if (key[0] === 't') put(source.pulls, rest);
  else if (key[0] === 'b') {
    if (!value || value.end) model.ends++;
    if (value) source.builds.set(rest, {...value, ref: rest, steps: steps(rest)}); else source.builds.delete(rest);
  } else if (key[0] === 's') {
    const slash = rest.indexOf('/'), ref = rest.slice(slash + 1);
    if (value || source.builds.has(ref)) put(steps(ref), rest.slice(0, slash));
  }
}

const hues = new Map();
let huesGiven = 0;
// Consecutive builds get hues that are far apart.
export const hue = build => hues.get(build.ref) ?? 250;

function rebuild() {
  model.members = [...model.sources.get('-')?.members.values() ?? []];
  for (const source of model.sources.values()) if (source !== model.sources.get('-')) model.members.push(...source.members.values());
  model.members.sort((a, b) => byName.compare(a.name, b.name));
  const all = [...model.sources.values()].flatMap(source => [...source.builds.values()]).filter(build => build.start);
  // An ended build must not hide a running one with its reference. Otherwise the latest wins, as after a failover.
  model.builds = new Map(all.sort((a, b) => !a.end - !b.end || a.start - b.start).map(build => [build.ref, build]));
  for (const [ref, build] of model.lost) if (model.builds.has(ref) || now() - build.isLost > lostTTL) model.lost.delete(ref);
  for (const ref of hues.keys()) if (!model.builds.has(ref)) hues.delete(ref);
  for (const ref of model.builds.keys()) if (!hues.has(ref)) hues.set(ref, Math.round(255 + 137.5 * huesGiven++) % 360);
  markFollowers();
  // A build that is cancelled ends before its steps report, and their times would grow forever.
  for (const build of all.filter(build => build.end)) {
    for (const step of build.steps.values()) {
      if (['queued', 'running', 'following'].includes(step.state)) Object.assign(step, {state: 'cancelled', end: build.end});
    }
  }
  model.onChange();
}

// A coordinator learns only after a second that its step is shared with another coordinator. Until then, assume it of the later step.
let followers = [];
function markFollowers() {
  for (const step of followers) step.state = 'running';
  const keys = new Set(), running = [];
  for (const build of model.builds.values()) {
    if (!build.end) for (const step of build.steps.values()) if (step.state === 'running' && step.key) running.push(step);
  }
  followers = running.sort((a, b) => a.start - b.start).filter(step => keys.size === keys.add(step.key).size && now() - step.start < 2e3);
  for (const step of followers) step.state = 'following';
}
const byName = new Intl.Collator([], {numeric: true});

// Fetches data with the token of the last sign-in or dashboard link. The storage is per origin, so links to builds use it too.
export async function get(path, signal = AbortSignal.timeout(30e3)) {
  const {token} = localStorage, answer = await fetch(path, {signal, headers: token ? {Authorization: `Bearer ${token}`} : {}});
  if (answer.status !== 403 || localStorage.token !== token) return answer;
  // Without the token, a reload can use a client certificate.
  delete localStorage.token;
  const error = (await answer.text()).trim();
  if (model.link !== 'denied') Object.assign(model, {link: 'denied', error: token ? error : ''}).onDenial();
  throw new RangeError(error);
}

// Streams a response as text. Aborts if no data arrives for `timeout` milliseconds.
export async function read(path, signal, timeout, takeText) {
  const late = new AbortController();
  let timer = setTimeout(() => late.abort(), timeout);
  try {
    const answer = await get(path, AbortSignal.any([signal, late.signal]));
    if (!answer.ok) throw new RangeError((await answer.text()).trim());
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let piece; !(piece = await reader.read()).done;) {
      clearTimeout(timer);
      timer = setTimeout(() => late.abort(), timeout);
      await takeText(piece.value);
    }
  } finally { clearTimeout(timer); late.abort(); }
}

// Reads the event stream until the signal aborts, and reconnects whenever it breaks.
export async function follow(signal) {
  while (!signal.aborted) {
    let rest = '', source = newSource(), isFirst = true, arrived = 0, reason = '';
    const sources = new Map();
    const takeLine = line => {
      if (line[0] === '!') throw new RangeError(line.slice(2));
      if (line[0] !== '@') return take(source, line);
      const [, name, word] = line.split(' ');
      if (word === 'scope') return model.scope = name.replaceAll(',', ', ');
      if (word === 'now') {
        // The sample with the lowest delay is the best estimate of the clock offset.
        const offset = name - arrived;
        if (isFirst || offset > model.offset || offset < model.offset - idleTimeout) model.offset = offset;
        Object.assign(model, {sources, link: 'live', error: ''});
        if (isFirst) model.since = now();
        isFirst = false;
        return rebuild();
      }
      if (word === 'gone') {
        for (const build of sources.get(name)?.builds.values() ?? []) {
          if (build.start && !build.end) model.lost.set(build.ref, {...build, isLost: now()});
        }
        model.ends++;
        return sources.delete(name);
      }
      if (word === 'whole' || !sources.has(name)) sources.set(name, newSource());
      source = sources.get(name);
    };
    try {
      await read('live/events', signal, idleTimeout, async text => {
        arrived = Date.now();
        await model.turn();
        if (signal.aborted) return;
        const lines = (rest + text).split('\n');
        rest = lines.pop();
        lines.forEach(takeLine);
      });
    } catch (error) { reason = error instanceof RangeError ? error.message : ''; }
    if (signal.aborted) return;
    Object.assign(model, {lostAt: now(), link: 'lost', error: reason});
    model.onChange();
    await new Promise(resolve => setTimeout(resolve, retryDelay));
  }
}

async function fetchBuilds(path) {
  const answer = await get(path), source = newSource();
  if (answer.ok) for (const line of (await answer.text()).split('\n')) if (line) take(source, line);
  return [...source.builds.values()];
}

// Returns a build from the stream or the history: undefined while it is being fetched, null if no node has it.
export function find(ref) {
  if (model.builds.has(ref)) return model.builds.get(ref);
  let record = model.records.get(ref);
  if (!record) {
    model.records.set(ref, record = {fetchAt: 0});
    if (model.records.size > recordsMax) model.records.delete(model.records.keys().next().value);
  }
  if (!record.build && Date.now() > record.fetchAt) {
    record.fetchAt = Infinity;
    fetchBuilds(`live/build?build=${encodeURIComponent(ref)}`).catch(() => []).then(([build]) => {
      Object.assign(record, {build: build ?? null, fetchAt: Date.now() + 3e3});
      model.onChange();
    });
  }
  return record.build ?? model.lost.get(ref) ?? record.build;
}

// The numbers of builds in a short and in a long list of the history, and the age at which the long one is fetched again.
const shortList = 50, longList = 500, longListTTL = 600e3;
const list = {ends: -Infinity, fetchAt: 0, longAt: 0};

// Returns the builds of the stream and the history: running builds first, then the newest.
export function allBuilds() {
  if (list.ends !== model.ends && Date.now() > list.fetchAt) {
    const {ends} = model, isLong = ends - list.ends > shortList / 2 || Date.now() > list.longAt;
    list.fetchAt = Infinity;
    fetchBuilds(isLong ? 'live/builds?search' : 'live/builds').then(builds => {
      const all = new Map([...isLong ? [] : model.newest, ...builds].map(build => [build.ref, build]));
      model.newest = [...all.values()].sort((a, b) => a.start - b.start).slice(-longList);
      model.hasList = true;
      Object.assign(list, {ends}, isLong && {longAt: Date.now() + longListTTL});
    }, () => {}).then(() => { list.fetchAt = Date.now() + 30e3; model.onChange(); });
  }
  const builds = new Map([...model.lost.values(), ...model.newest, ...model.builds.values()].map(build => [build.ref, build]));
  return [...builds.values()].sort((a, b) => !b.end - !a.end || (a.end ? b.end - a.end : a.start - b.start));
}

const queries = new Map(), queriesMax = 64;
// A page that is opened again shows its last answer only until the next one has arrived.
export function refreshTrends() {
  for (const [path, entry] of queries) if (/^live\/(project|usage)\?/.test(path) && entry.fetchAt < Infinity) entry.fetchAt = 0;
}
export const whyPath = (ref, digest = '') => `live/why?build=${encodeURIComponent(ref)}&step=${encodeURIComponent(digest)}`;
// Returns {answer} or {error} for a path with JSON, or undefined until it has arrived. An error is retried, because a record is
// written shortly after its build ends. The answer about a build that `isRunning` is fetched again too, and any other after `ttl`.
export function query(path, {isRunning = false, retries = true, ttl = Infinity} = {}) {
  const entry = queries.get(path) ?? {fetchAt: 0};
  queries.delete(path);
  if (queries.set(path, entry).size > queriesMax) queries.delete(queries.keys().next().value);
  if (Date.now() > entry.fetchAt) {
    entry.fetchAt = Infinity;
    get(path).then(async answer => answer.ok ? {answer: await answer.json()} : {error: (await answer.text()).trim()})
      .catch(() => ({error: 'The node does not respond.'})).then(result => {
        Object.assign(entry, {result, fetchAt: isRunning || (result.error && retries) ? Date.now() + 3e3 : Date.now() + ttl});
        model.onChange();
      });
  }
  return entry.result;
}

// The output of `peerbuild explain`. A build that has ended has another path, so that no earlier answer stays.
export const report = build => query(`live/explain?build=${encodeURIComponent(build.ref)}&end=${build.end ?? ''}`, {isRunning: !build.end});

const saved = {fetchAt: 0, images: {}};
// Returns the count, the size and the newest of the saved images, and refreshes them every five seconds.
export function savedImages() {
  if (Date.now() > saved.fetchAt) {
    saved.fetchAt = Infinity;
    get('live/images').then(answer => answer.json()).then(images => { saved.images = images; }, () => {})
      .then(() => { saved.fetchAt = Date.now() + 5e3; model.onChange(); });
  }
  return saved.images;
}

// Returns the build that executed a shared step: the one that the coordinator reports, or a concurrent one with the same cache key.
export function partner(step, build) {
  if (step.state !== 'shared' && step.state !== 'following') return undefined;
  if (step.with) return model.builds.get(step.with) ?? model.newest.find(other => other.ref === step.with) ?? {ref: step.with};
  const ranIt = other => other && other.ref !== build.ref && [...other.steps.values()].some(
    twin => twin.key === step.key && (twin.state === 'ran' || twin.state === 'running'));
  const sameTime = model.newest.filter(other => other.start <= (step.end ?? now()) && other.end >= build.start);
  return step.partner ??= [...model.builds.values()].find(ranIt) ?? sameTime.slice(0, recordsMax / 2).map(other => find(other.ref)).find(ranIt);
}
