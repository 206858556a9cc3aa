// Selects the view from the URL, and renders one part per frame to keep frames short.

import {comparison, head, missing} from './build.js';
import * as cluster from './cluster.js';
import {graph, timeline, trace} from './graph.js';
import * as lanes from './lanes.js';
import {find, follow, model} from './model.js';
import {closeLog, stepPanel} from './step.js';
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
  if (model.link === 'lost') return h('span.badge.failed', `✕ ${model.error || 'the node does not answer'}; trying again`);
  const own = model.members.find(member => member.self);
  return h(`span.badge.${own ? 'ran' : 'pending'}`, own ? `● live from ${own.name}` : '○ connecting');
}

const spans = () => [[0, 'auto'], [60e3, '1 min'], [600e3, '10 min']].map(([span, name]) =>
  h('button', {'data-action': 'span', 'data-value': span, 'aria-pressed': String(lanes.view.span === span)}, name));

function buildParts(ref, id) {
  const ofBuild = (name, describe) => part(name, () => {
    const build = find(ref);
    return build && describe(build, build.steps.get(id));
  });
  return [
    part('build-head', () => {
      const build = find(ref);
      element('build-body').hidden = !build;
      document.title = `${build ? title(build) : 'Build'} · PeerBuild`;
      return build ? head(build) : missing(ref, build);
    }),
    ofBuild('step', (build, step) => stepPanel(step, build)), ofBuild('graph', graph), ofBuild('timeline', timeline),
  ];
}

function navigate() {
  const before = route;
  try { route = location.hash.slice(1).split('/').map(decodeURIComponent); } catch { route = []; }
  const view = route[0] === 'b' && route[1] ? 'build' : route[0] === 'c' && route[2] ? 'comparison' : 'cluster';
  for (const main of document.querySelectorAll('main')) main.hidden = main.id !== view;
  element('step').classList.toggle('chosen', Boolean(route[2]));
  if (before[0] !== route[0] || before[1] !== route[1]) scrollTo(0, 0);
  document.title = 'PeerBuild';
  closeLog();
  parts = [part('link', connectionBadge), ...{
    build: () => buildParts(route[1], route[2]),
    comparison: () => [part('comparison', () => comparison(route[1], route[2]))],
    cluster: () => [
      () => { lanes.arrange(); show(element('spans'), spans()); }, lanes.draw,
      ...['headline', 'saved', 'queue', 'builds', 'images', 'health'].map(name => part(name, cluster[name])),
    ],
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
  if (document.hidden) return closeLog();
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

const actions = {
  theme() { applyTheme(sessionStorage.theme = document.documentElement.dataset.theme === 'dark' ? 'light' : 'dark'); },
  span(value) { lanes.view.span = Number(value); },
  open(name) { if (!cluster.opened.delete(name)) cluster.opened.add(name); },
  trace() {
    const href = URL.createObjectURL(new Blob([JSON.stringify(trace(find(route[1])))], {type: 'application/json'}));
    Object.assign(document.createElement('a'), {href, download: `${route[1]}.trace.json`}).click();
    setTimeout(() => URL.revokeObjectURL(href), 60e3);
  },
};
addEventListener('click', ({target}) => {
  const data = target.closest?.('button')?.dataset;
  actions[data?.action]?.(data.value);
  isChanged = true;
});
addEventListener('change', ({target}) => {
  if (target.value) location.hash = `#c/${encodeURIComponent(target.value)}/${encodeURIComponent(route[1])}`;
  target.value = '';
});
addEventListener('hashchange', navigate);
document.addEventListener('visibilitychange', connectIfVisible);
prefersDark.addEventListener('change', () => applyTheme());
model.onChange = () => { isChanged = true; };
applyTheme();
navigate();
connectIfVisible();
