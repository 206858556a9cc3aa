// The panel of one step: its placement, the cause of its cache miss, and its output.

import {shortage, took, words} from './graph.js';
import {get, model, partner, read} from './model.js';
import {badge, buildLink, duration, h, size, title} from './format.js';

// The number of log characters that the page keeps. The download beside the log has all of it.
const logMax = 60e3;
let log = {}, reasons = {};

export function closeLog() {
  log.stop?.abort();
  log = {};
}

function openLog(path, id) {
  if (log.id === id && !(Date.now() > log.retryAt)) return;
  closeLog();
  const own = log = {id, text: '', stop: new AbortController()};
  read(path, own.stop.signal, 30e3, text => {
    own.text += text;
    if (own.text.length > logMax) Object.assign(own, {text: own.text.slice(-logMax), isCut: true});
    own.shown = undefined;
    model.onChange();
  }).catch(() => { own.retryAt = Date.now() + 3e3; }).then(() => { own.isOver = true; model.onChange(); });
}

// Removes terminal control sequences. Of a line that was overwritten, keeps the last text.
const plain = text => text.replace(/\x1b\[[0-?]*[ -/]*[@-~]|[\0-\x08\x0b\x0c\x0e-\x1f\x7f]/g, '').split('\n')
  .map(line => line.split('\r').findLast(Boolean) ?? '').join('\n');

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
  const path = `live/why?build=${encodeURIComponent(build.ref)}&step=${encodeURIComponent(step.digest)}`;
  // The history record is written shortly after the build finishes.
  if (reasons.path !== path || Date.now() > reasons.retryAt) {
    const own = reasons = {path, answer: reasons.path === path ? reasons.answer : undefined};
    get(path).then(answer => answer.json()).catch(() => ({error: 'The node does not respond.'})).then(answer => {
      Object.assign(own, {answer, retryAt: answer.error ? Date.now() + 3e3 : undefined});
      model.onChange();
    });
  }
  const {answer} = reasons;
  if (!answer?.reasons) return h('p.hint', answer ? answer.error ?? 'The history has no reason.' : 'Loading the history…');
  return [
    h('ul.reasons', answer.reasons.map(reason => h('li', reason.text, reason.origin && h('small', `at ${reason.origin}`)))),
    answer.against && h('a', {href: `#c/${encodeURIComponent(answer.against)}/${encodeURIComponent(build.ref)}`}, 'Compare with that earlier build'),
  ];
}

export function stepPanel(step, build) {
  if (!step) {
    closeLog();
    return h('p.empty', 'Choose a step to see its output, why it ran where it did, and why it was not cached.');
  }
  const path = `live/log?build=${encodeURIComponent(build.ref)}&step=${encodeURIComponent(step.id)}`;
  openLog(path, `${path} ${build.start}`);
  const facts = [
    step.start && `${step.end ? 'took' : 'so far'} ${duration(took(step, build))}`, !step.end && step.expected && `usually ${duration(step.expected)}`,
    step.start - step.queued >= 100 && `waited ${duration(step.start - step.queued)}`, step.pulled && `${size(step.pulled)} from other nodes`,
    step.registry && `${size(step.registry)} from a registry`, step.cpu && `${duration(step.cpu)} of CPU time`,
    step.memory && `${size(step.memory)} of memory`, shortage(step), step.wait,
  ];
  const hasRun = ['queued', 'running', 'ran', 'failed'].includes(step.state) && (step.kind === 'run' || step.kind === 'files');
  log.shown ??= plain(log.text);
  return [
    h('div.title', badge(step.state, words(step, build)), h('a.close', {'href': buildLink(build.ref), 'aria-label': 'Close'}, '✕')),
    h('div.inside',
      h('code.name', step.name), h('p.hint', facts.filter(Boolean).join(' · ')), h('p.error', step.error),
      h('div.title', h('h3', 'Output'), h('button.hint', {'data-action': 'log', 'data-value': path, 'disabled': !build.end}, `${log.isCut ? 'truncated; ' : ''}download${build.end ? '' : ' when the build has ended'}`)),
      h('div.log', {tabindex: 0}, h('pre', log.shown || (log.retryAt ? 'The output is currently unavailable.' : step.end && (log.isOver || !build.end) ? 'No output.' : '…'))),
      h('h3', 'Why here'), whyHere(step, build),
      hasRun && [h('h3', 'Why not cached'), whyNotCached(step, build)]),
  ];
}
