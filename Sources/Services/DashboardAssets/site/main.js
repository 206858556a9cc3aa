// Selects the view from the URL, and renders one part per frame to keep frames short.

import * as signIn from './account.js';
import * as answers from './answers.js';
import {comparison, head, missing, why} from './build.js';
import * as cluster from './cluster.js';
import {graph, ordered, timeline, trace} from './graph.js';
import * as lanes from './lanes.js';
import {closeLog} from './log.js';
import {find, follow, get, model, refreshTrends} from './model.js';
import {project} from './project.js';
import {statistics} from './statistics.js';
import {stepPanel} from './step.js';
import {usage} from './usage.js';
import {h, show, title} from './format.js';

// In milliseconds: the minimum and maximum interval between full renders, and the interval between frames of the lanes.
const roundMin = 250, roundMax = 1000, lanesInterval = 40;
const element = id => document.getElementById(id);
const part = (id, describe) => () => show(element(id), describe());
let route = [], parts = [], todo = [], isChanged = true, roundAt = 0, drawnAt = 0, timer, frame, stream;
// Lets the stream process its buffered text, in at most every second frame.
let resume, hasResumed = false;
model.turn = () => new Promise(resolve => { resume = resolve; });

function connectionBadge() {
  if (model.link === 'denied') return h('span.badge.pending', '○ no access');
  if (model.link === 'lost') return h('span.badge.failed', `✕ ${model.error || 'the node does not answer'}; trying again`);
  const own = model.members.find(member => member.self);
  return h(`span.badge.${own ? 'ran' : 'pending'}`, own ? `● live from ${own.name}` : '○ connecting');
}

const scopeBadge = () => model.scope !== '/' && model.link !== 'denied' && h('span.badge.here', `scope ${model.scope}`);

// Moves the token of a link from `peerbuild dashboard` out of the address bar, so that a copied URL does not have it.
function takeToken() {
  const token = /^#token=([\w%]+)$/.exec(location.hash)?.[1];
  if (!token) return false;
  history.replaceState(null, '', location.pathname);
  signIn.endSignIn();
  try { localStorage.token = decodeURIComponent(token); } catch { return false; }
  delete localStorage.person;
  return true;
}

const spans = () => [[0, 'auto'], [60e3, '1 min'], [600e3, '10 min']].map(([span, name]) =>
  h('button', {'data-action': 'span', 'data-value': span, 'aria-pressed': String(lanes.view.span === span)}, name));

function buildParts(ref, id) {
  const ofBuild = (name, describe) => part(name, () => {
    const build = find(ref);
    // Whoever opens a failed build wants its output.
    return build && describe(build, build.steps.get(id) ?? (build.error && ordered(build).findLast(step => step.state === 'failed')));
  });
  return [
    part('build-head', () => {
      const build = find(ref);
      element('build-body').hidden = !build;
      document.title = `${build ? title(build) : 'Build'} · PeerBuild`;
      return build ? head(build) : missing(ref, build);
    }),
    ofBuild('step', (build, step) => stepPanel(step, build)), ofBuild('graph', graph), ofBuild('timeline', timeline), ofBuild('why', why),
    ...['warnings', 'sizes', 'difference', 'waste', 'log', 'dockerfile'].map(name => ofBuild(name, answers[name])),
  ];
}

function navigate() {
  const before = route;
  try { route = location.hash.slice(1).split('/').map(decodeURIComponent); } catch { route = []; }
  const view = ['device', 'connect'].includes(route[0]) ? route[0] : model.link === 'denied' ? 'access'
    : route[0] === 'b' && route[1] ? 'build' : route[0] === 'c' && route[2] ? 'comparison' : route[0] === 'p' && route.length === 3 ? 'project'
    : ['cluster', 'usage'].includes(route[0]) ? route[0] : 'home';
  for (const link of element('pages').children) link.toggleAttribute('aria-current', link.hash === (view === 'home' ? '' : `#${view}`));
  element('pages').hidden = view === 'access';
  for (const main of document.querySelectorAll('main')) main.hidden = main.id !== view;
  element('step').classList.toggle('chosen', Boolean(route[2]));
  if (before[0] !== route[0] || before[1] !== route[1]) scrollTo(0, 0);
  document.title = 'PeerBuild';
  if (before[0] !== route[0] || before[1] !== route[1]) closeLog();
  refreshTrends();
  parts = [part('link', connectionBadge), part('scope', scopeBadge), part('account', signIn.accountBar), part('notice', signIn.errorBanner), ...{
    access: () => [part('access', signIn.access)],
    device: () => [part('device', signIn.device)],
    connect: () => [part('connect', signIn.connect)],
    build: () => buildParts(route[1], route[2]),
    comparison: () => [part('comparison', () => comparison(route[1], route[2]))],
    cluster: () => [
      () => { lanes.arrange(); show(element('spans'), spans()); }, lanes.draw,
      part('load', cluster.headline), part('queue', cluster.queue), part('health', cluster.health),
    ],
    home: () => [
      ...['headline', 'builds', 'projects', 'images'].map(name => part(name, cluster[name])),
      part('builds-note', cluster.buildsNote), part('statistics', statistics), part('misses', () => answers.repeats()),
    ],
    project: () => [part('project', () => project(route[1], route[2]))],
    usage: () => [part('usage', () => usage(route[1]))],
  }[view]()];
  todo = [];
  for (const draw of parts) draw();
}

function tick() {
  hasResumed = Boolean(resume) && !hasResumed;
  if (hasResumed) {
    frame = requestAnimationFrame(tick);
    resume();
    resume = undefined;
    return;
  }
  const time = performance.now(), moves = !element('cluster').hidden && model.link === 'live' && lanes.isMoving();
  if (!todo.length && time - roundAt >= (isChanged ? roundMin : roundMax)) [todo, isChanged, roundAt] = [[...parts], false, time];
  // Schedule the next tick first, so that an exception in one part does not stop the page.
  if (todo.length || resume) frame = requestAnimationFrame(tick);
  else timer = setTimeout(() => { frame = requestAnimationFrame(tick); }, moves ? lanesInterval / 2 : roundMin / 2);
  if (moves && time - drawnAt >= Math.max(lanes.pixelTime(), (todo.length ? 2 : 1) * lanesInterval)) {
    drawnAt = time;
    lanes.draw();
  } else todo.shift()?.();
}

// A hidden page closes its stream, so that it puts no load on the cluster.
function connectIfVisible() {
  stream?.abort();
  clearTimeout(timer);
  cancelAnimationFrame(frame);
  if (document.hidden || model.link === 'denied') return closeLog();
  stream = new AbortController();
  follow(stream.signal);
  tick();
}

const prefersDark = matchMedia('(prefers-color-scheme: dark)');
function applyTheme(theme = sessionStorage.theme ?? (prefersDark.matches ? 'dark' : 'light')) {
  document.documentElement.dataset.theme = theme;
  lanes.readColours();
  isChanged = true;
}

const {save} = signIn;
const actions = {
  ...signIn.actions,
  theme() { applyTheme(sessionStorage.theme = document.documentElement.dataset.theme === 'dark' ? 'light' : 'dark'); },
  span(value) { lanes.view.span = Number(value); },
  open(name) { if (!cluster.opened.delete(name)) cluster.opened.add(name); },
  trace() { save(new Blob([JSON.stringify(trace(find(route[1])))], {type: 'application/json'}), `${route[1]}.trace.json`); },
  async log(path) { await get(path, null).then(answer => answer.text()).then(text => save(new Blob([text.replaceAll('\0', '')]), `${[route[1], path.split('step=')[1]].filter(Boolean).join('.')}.log`), () => {}); },
};
addEventListener('click', ({target}) => {
  const data = target.closest?.('button')?.dataset;
  actions[data?.action]?.(data.value);
  isChanged = true;
});
addEventListener('change', ({target}) => {
  if (target.dataset.action !== 'compare') return;
  if (target.value) location.hash = `#c/${encodeURIComponent(target.value)}/${encodeURIComponent(route[1])}`;
  target.value = '';
});
addEventListener('keydown', ({target, key}) => { if (target.id === 'device-code' && key === 'Enter') actions.approve(); });
element('filters').addEventListener('input', () => {
  const text = element('search').value.trim();
  Object.assign(cluster.filter, {text, typedAt: Date.now(), words: text.toLowerCase().split(/\s+/).filter(Boolean), state: element('state').value});
  isChanged = true;
});
// Another token may have another scope, so the page starts from scratch.
addEventListener('hashchange', () => takeToken() ? location.reload() : navigate());
addEventListener('storage', ({key, newValue}) => { if (key === 'token' && newValue && !signIn.account.result) location.reload(); });
document.addEventListener('visibilitychange', connectIfVisible);
prefersDark.addEventListener('change', () => applyTheme());
model.onChange = () => { isChanged = true; };
model.onDenial = () => { connectIfVisible(); navigate(); };
takeToken();
applyTheme();
await signIn.finish();
signIn.account.onChange = navigate;
navigate();
connectIfVisible();
signIn.loadOffer();
