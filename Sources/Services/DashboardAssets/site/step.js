// The panel of one step: its placement, the cause of its cache miss, and its output.

import {written} from './answers.js';
import {shortage, took, words} from './graph.js';
import {closeLog, output} from './log.js';
import {partner, query, report, whyPath} from './model.js';
import {badge, buildLink, duration, h, size, title} from './format.js';

function whyHere(step, build) {
  const other = partner(step, build), node = step.node ?? build.home;
  if (step.state === 'shared' || step.state === 'following') {
    return h('p', other ? h('a', {href: buildLink(other.ref)}, title(other)) : 'Another build', ' requested the same step first. It runs once for both.');
  }
  const settled = {
    here: `The build's coordinator, ${node}, had the result.`, peer: `${node} had the result. Its layers are transferred only if a step reads them.`,
    cached: 'A later step was cached, so this one needed no node.', pending: 'It is scheduled once its inputs are ready.',
  }[step.state];
  if (settled) return h('p', settled);
  if (!step.queued) return h('p', `${node} is the build's coordinator, which has the client's session.`);
  if (!step.node) return h('p', 'It has no node yet.');
  if (!step.candidates) {
    const isBesideInput = build.steps.get(step.inputs?.[0])?.node === node;
    return h('p', isBesideInput ? `The step before it left its layers on ${node}, and a chain of steps stays with its layers.`
      : `No nodes were compared: it was rebalanced to a free slot of ${node}, or no other node could take it.`);
  }
  const ranked = [...step.candidates].sort((a, b) => a.score - b.score), own = ranked.find(candidate => candidate.node === node);
  const next = ranked.find(candidate => candidate !== own), lead = next && own ? next.score - own.score : 0;
  const sentence = !next ? `${node} was the only node that made an offer.`
    : lead >= 50 ? `${node} was expected to finish ${duration(lead)} before ${next.node}.`
    : `No node was expected to finish much sooner. In a tie, the holder of the input wins, then the build's coordinator.`;
  return [h('p', sentence, step.attempts > 1 && ` It was placed ${step.attempts} times, as nodes failed.`),
    h('table', h('tr', ['node', 'queue', 'to pull', 'done in'].map(name => h('th', name))), ranked.map(candidate => h('tr',
      h('td', candidate === own ? h('b', `✓ ${candidate.node}`) : candidate.node), h('td', duration(candidate.delay)),
      h('td', size(candidate.bytes)), h('td', duration(candidate.score)))))];
}

function whyNotCached(step, build) {
  if (!build.end) return h('p.hint', 'Available when the build has finished.');
  const result = query(whyPath(build.ref, step.digest)), [answer] = result?.answer?.steps ?? [];
  return answer?.reasons ? causes(answer, build) : h('p.hint', result ? result.error ?? 'The history has no reason.' : 'Loading the history…');
}

// The reasons of one step of `peerbuild why`.
export const causes = (answer, build) => [
  h('ul.reasons', answer.reasons?.map(reason => h('li', reason.text, reason.origin && h('small', `at ${reason.origin}`)))),
  answer.against && h('a', {href: `#c/${encodeURIComponent(answer.against)}/${encodeURIComponent(build.ref)}`}, 'Compare with that earlier build'),
];

// The bytes of a step or a build in `peerbuild explain`, whose JSON has them as strings.
export function transfers(bytes) {
  const served = Object.entries(bytes.bytesServed ?? {}).sort().map(([name, value]) => [value, `from ${name}`]);
  return [
    ...served, [bytes.registryBytes, 'from registries'], [bytes.bytesPrefetched, 'prefetched'], [bytes.bytesDeduplicated, 'saved by files of other layers'],
    [bytes.bytesResumed, 'saved by resuming'], [bytes.bytesLeftOut, 'left out because no step reads them'],
  ].filter(([value]) => value > 0).map(([value, words]) => `${size(Number(value))} ${words}`);
}

const reported = (step, build) => report(build)?.answer?.vertices?.find(other => other.digest?.startsWith(`sha256:${step.id}`));

// What a running step does, by which a slow one differs from one that hangs.
function activity(step, build) {
  const {running} = !step.end && reported(step, build) || {};
  return running && h('p.activity', [running.programs?.join(', '), `${(running.cpus ?? 0).toFixed(1)} CPUs`, `${size(Number(running.memoryBytes ?? 0))} of memory`,
    `no output for ${duration(1e3 * (running.silentSeconds ?? 0))}`].filter(Boolean).join(' · '));
}

// Each start of the step's process, with its cause and its cache mounts.
function starts(step, build) {
  const vertex = reported(step, build), all = vertex?.starts ?? [];
  const moved = vertex ? transfers(vertex) : [];
  return [
    (all.length > 1 || all[0]?.cacheMounts) && [h('h3', 'Starts'),
      h('ul.reasons', all.map(start => h('li', `on ${start.node}${start.cause ? ` (${start.cause})` : ''}`, start.cacheMounts?.map(mount => h('small', mount)))))],
    moved.length && [h('h3', 'Transfers'), h('p', moved.join(' · '))],
  ];
}

export function stepPanel(step, build) {
  if (!step) {
    closeLog('step');
    return h('p.empty', 'Choose a step to see its output, why it ran where it did, and why it was not cached.');
  }
  const [download, text] = output(build, step);
  const facts = [
    step.start && `${step.end ? 'took' : 'so far'} ${duration(took(step, build))}`, !step.end && step.expected && `usually ${duration(step.expected)}`,
    step.start - step.queued >= 100 && `waited ${duration(step.start - step.queued)}`, step.cpu && `${duration(step.cpu)} of CPU time`,
    step.memory && `${size(step.memory)} of memory`, written(reported(step, build)), shortage(step), step.wait,
  ];
  const hasRun = ['queued', 'running', 'ran', 'failed', 'shared', 'cancelled'].includes(step.state) && step.kind !== 'other';
  return [
    h('div.title', badge(step.state, words(step, build)), location.hash.endsWith(step.id) && h('a.close', {'href': buildLink(build.ref), 'aria-label': 'Close'}, '✕')),
    h('div.inside',
      h('code.name', step.name), h('p.hint', facts.filter(Boolean).join(' · ')), h('p.error', step.error), activity(step, build),
      h('div.title', h('h3', 'Output'), download), text,
      h('h3', 'Why here'), whyHere(step, build), starts(step, build),
      hasRun && [h('h3', 'Why not cached'), whyNotCached(step, build)]),
  ];
}
