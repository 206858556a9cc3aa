// The header and the cache misses of a build's view, and the comparison of two builds.

import {details} from './answers.js';
import {criticalPath, ordered, took, words} from './graph.js';
import {allBuilds, find, model, now, query, report, whyPath} from './model.js';
import {expired, facts} from './project.js';
import {causes, transfers} from './step.js';
import {badge, buildLink, buildState, count, duration, h, meter, moment, owner, parts, shortTag, size, sum, tile, title} from './format.js';

const lasted = build => (build.end ?? build.isLost ?? now()) - build.start;
const operations = build => ordered(build).filter(step => step.kind === 'run' || step.kind === 'files');
const isSaved = step => ['here', 'peer', 'cached', 'shared', 'following'].includes(step.state);
const cached = build => `${build.cached ?? 0} of ${build.total ?? 0}`;
const moved = build => sum(ordered(build).filter(step => !isSaved(step)), step => step.pulled);
const back = h('a.back', {href: '#'}, '← Builds');

export function missing(ref, build) {
  if (build === null && details(ref)?.expired) return [back, expired(details(ref))];
  if (build === undefined) return [back, h('h1', 'Looking for the build…')];
  return [back, h('h1', model.scope === '/' ? 'No live node knows this build' : 'Build not found'), h('p', h('code', ref), model.scope === '/' ? '' : ` may be outside your scope (${model.scope}). It`, ' may not have started yet, its coordinator may have failed before its client failed over, '
    + 'or its record may have expired. This page keeps looking.')];
}

export function head(build) {
  const steps = operations(build), ran = steps.filter(step => step.state === 'ran'), path = [...criticalPath(build)];
  const shared = steps.filter(step => step.state === 'shared' || step.state === 'following').length;
  const waited = sum(path, step => step.queued && (step.start ?? step.end ?? now()) - step.queued);
  const summary = build.end && details(build.ref)?.ref && details(build.ref);
  const others = allBuilds().filter(other => other.ref !== build.ref && other.end).sort((a, b) => (b.name === build.name) - (a.name === build.name));
  return [
    back,
    h('div.head', h('h1', title(build)), badge(...buildState(build)), h('span.actions',
      h('select', {'data-action': 'compare', 'aria-label': 'Compare with another build', 'disabled': !others.length}, h('option', {value: ''}, 'Compare with…'),
        others.slice(0, 50).map(other => h('option', {value: other.ref}, `${shortTag(other) || title(other)}, ${moment(other.start, now())}, ${duration(lasted(other))}`))),
      h('button', {'data-action': 'trace'}, '↓ Chrome trace'))),
    h('p', ['Started', owner(build), `at ${moment(build.start, now())}`, build.home && `on node ${build.home}`].filter(Boolean).join(' '),
      !summary && build.images && [' · ', h('code', build.images)], ' · ', h('code', build.ref)),
    summary && facts(summary),
    h('p.error', build.isLost && !build.end ? `Node ${build.home} is unreachable. If the client fails over to another node, this page follows it.` : build.error),
    h('div.tiles',
      tile(duration(lasted(build)), build.end ? `for ${duration(sum(ran, step => took(step, build)))} of work on ${count(new Set(ran.map(step => step.node)).size, 'node')}`
        : `${build.completed ?? 0} of ${count(build.total ?? 0, 'step')} done`),
      tile(duration(sum(path, step => took(step, build))), `on the critical path${waited >= 100 ? `, and ${duration(waited)} waiting` : ''}`),
      tile(cached(build), `steps cached${shared ? `, and ${shared} shared with other builds` : ''}`),
      tile(size(moved(build)), 'transferred between nodes')),
    h('p.hint', totals(report(build)?.answer)),
  ];
}

// The summary of `peerbuild explain`.
function totals(answer) {
  if (!answer) return '';
  const executed = answer.vertices?.filter(vertex => vertex.outcome === 'executed') ?? [];
  const attempts = executed.length && `${(sum(executed, vertex => vertex.attempts) / executed.length).toFixed(2)} attempts per executed step`;
  return [`${executed.length} executed`, `${answer.cached ?? 0} cached`, attempts, ...transfers(answer)].filter(Boolean).join(' · ');
}

// The output of `peerbuild why`.
export function why(build) {
  const answer = build.end && query(whyPath(build.ref))?.answer;
  return answer?.causes && [
    h('div.title', h('h2', 'Why steps ran')),
    answer.causes.map(cause => h('div.row', h('span.main', causes(cause, build), h('code', cause.steps?.[0])),
      h('span.side', h('b', duration(1e3 * (cause.seconds ?? 0))), h('small', `in ${count(cause.stepCount, 'step')}`)))),
  ];
}

// Steps match if they have the same stage and command, regardless of their numbers.
function byName(build) {
  const steps = new Map();
  for (const step of operations(build)) {
    const {stage, command} = parts(step);
    let name = `${stage.replace(/ ?\d+\/\d+$/, '')} ${command}`;
    while (steps.has(name)) name += '+';
    steps.set(name, step);
  }
  return steps;
}

export function comparison(...refs) {
  const builds = refs.map(ref => find(ref)), absent = builds.findIndex(build => !build);
  if (absent >= 0) return missing(refs[absent], builds[absent]);
  const [first, second] = builds.sort((a, b) => a.start - b.start), tables = builds.map(byName);
  const pairs = [...new Set([...tables[1].keys(), ...tables[0].keys()])].slice(0, 500).map(name => tables.map(table => table.get(name)));
  const time = (step, side) => step ? took(step, builds[side]) : 0, longest = Math.max(1, ...pairs.flatMap(pair => pair.map(time)));
  const gain = lasted(first) - lasted(second);
  const cell = (step, side) => !step ? h('span.cell.hint', 'not in this build') : h('a.cell', {href: buildLink(builds[side].ref, step.id)},
    h('span.line', badge(step.state, words(step, builds[side])), h('small', duration(time(step, side)))), meter(time(step, side) / longest));
  const change = pair => {
    const more = time(pair[1], 1) - time(pair[0], 0);
    return h('b', Math.abs(more) < 100 ? '=' : `${more > 0 ? '+' : '−'}${duration(Math.abs(more))}`);
  };
  return [
    back, h('h1', Math.abs(gain) < 100 ? 'Both builds took the same time' : `The later build was ${duration(Math.abs(gain))} ${gain > 0 ? 'faster' : 'slower'}`),
    h('div.tiles', builds.map((build, side) => tile(duration(lasted(build)),
      [`${side ? 'later' : 'earlier'}: `, h('a', {href: buildLink(build.ref)}, title(build)), `, ${moment(build.start, now())}, ${buildState(build)[1]} · `
        + `${cached(build)} steps cached · ${size(moved(build))} transferred`]))),
    h('section.card', h('div.pair.hint', ['step', 'earlier', 'later', 'change'].map(name => h('span', name))),
      pairs.map(pair => h('div.pair', h('code', (pair[1] ?? pair[0]).name), pair.map(cell), change(pair)))),
  ];
}
