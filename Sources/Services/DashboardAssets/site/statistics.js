// What the history has measured: hit rate, build time, queue time and failures, and the cache misses that cost most.

import {allBuilds, model, now, query, whyPath} from './model.js';
import {buildLink, buildState, count, duration, h, moment, parts, sum, tile, title} from './format.js';

// The number of bars of a tile, of listed steps, and of each step's newest misses whose causes are looked up.
const barCount = 24, stepsMax = 5, causesMax = 3;

const quantile = (values, share) => values.sort((a, b) => a - b)[Math.ceil(values.length * share) - 1];
const median = values => (quantile(values, 0.5) - quantile(values.map(value => -value), 0.5)) / 2;
const percent = share => `${Math.round(100 * share)} %`;
// Version 0.2.0 has recorded no measurements.
const measured = builds => builds.map(build => build.measured).filter(Boolean);
const hits = builds => sum(measured(builds), build => build.hits);

// Each has a label, a value that is NaN or undefined without data, and a format.
const measures = [
  ['of the steps were cache hits', builds => hits(builds) / (hits(builds) + sum(measured(builds), build => build.misses)), percent],
  ['median build time', builds => median(builds.filter(build => !build.error).map(build => build.end - build.start)), duration],
  ['longest wait for a slot, in 9 of 10 builds', builds => quantile(measured(builds).map(build => build.queued), 0.9), duration],
  ['of the builds failed', builds => builds.filter(build => buildState(build)[1] === 'failed').length / builds.length, percent],
];

function tiles(builds, since) {
  const width = Math.max(60e3, now() - since) / barCount, periods = Array.from({length: barCount}, () => []);
  for (const build of builds) periods[Math.max(0, Math.min(barCount - 1, Math.floor((build.end - since) / width)))].push(build);
  return measures.map(([label, measure, format]) => {
    const values = periods.map(measure), most = format === percent ? 1 : Math.max(1, ...values.filter(Number.isFinite));
    const text = value => Number.isFinite(value) ? format(value) : '–';
    return tile(text(measure(builds)), label, h('span.bars', values.map((value, index) =>
      h('i', {'--share': ((value || 0) / most).toFixed(2), 'title': `${moment(since + index * width, now())}: ${text(value)}`}))));
  });
}

// Steps are the same if their builds have one name, and they have the same stage and command.
function costliest(builds) {
  const steps = new Map();
  for (const build of builds) {
    for (const miss of build.measured?.longest ?? []) {
      const {stage, command} = parts(miss), key = `${build.name} ${stage.replace(/ ?\d+\/\d+$/, '')} ${command}`;
      const step = steps.get(key) ?? steps.set(key, {command, time: 0, misses: []}).get(key);
      step.time += miss.time;
      step.misses.push({build, digest: miss.digest});
    }
  }
  return [...steps.values()].sort((a, b) => b.time - a.time).slice(0, stepsMax);
}

let known = {};
function current() {
  allBuilds();
  if (known.list === model.newest) return known;
  const builds = model.newest.filter(build => build.end).sort((a, b) => b.end - a.end), since = builds.at(-1)?.end;
  return known = {list: model.newest, builds, since, tiles: builds.length && tiles(builds, since), steps: costliest(builds)};
}

export const statistics = () => current().builds.length && [
  h('div.tiles', known.tiles), h('p.hint', `The last ${count(known.builds.length, 'finished build')}, since ${moment(known.since, now())}. The bars show the course over that time.`),
];

const commonest = (things, key) => things.map(thing => things.filter(other => key(other) === key(thing))).sort((a, b) => b.length - a.length)[0];

// A query reads several records, so the page makes one at a time.
function usualCause(step, turn) {
  const reasons = [];
  for (const {build, digest} of step.misses.slice(0, causesMax)) {
    const result = turn.isTaken ? undefined : query(whyPath(build.ref, digest), {retries: false});
    turn.isTaken ||= !result;
    if (result?.answer?.steps?.[0]?.reasons) reasons.push(result.answer.steps[0].reasons[0]);
  }
  if (!reasons.length) return turn.isTaken ? 'looking for the cause…' : 'the history has no cause';
  const ofKind = commonest(reasons, reason => reason.kind), [reason] = commonest(ofKind, other => other.subject);
  return reason.text + (reason.origin ? `, at ${reason.origin}` : '') + (reasons.length > 1 ? ` (such a cause in ${ofKind.length} of its last ${reasons.length} misses)` : '');
}

export function misses() {
  const turn = {};
  const row = step => h('a.row', {href: buildLink(step.misses[0].build.ref, step.misses[0].digest.slice('sha256:'.length).slice(0, 12))},
    h('span.main', h('code', step.command), h('small', `${title(step.misses[0].build)}: ${usualCause(step, turn)}`)),
    h('span.side', h('b', duration(step.time)), h('small', `in ${count(step.misses.length, 'run')}`)));
  return current().steps.length && [h('div.title', h('h2', 'Cache misses that cost most')), h('div.rows', known.steps.map(row))];
}
