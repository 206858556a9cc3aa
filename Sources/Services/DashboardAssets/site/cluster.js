// The text panels of the start page and the cluster's page: summary, queue, builds, projects, saved images and node health.

import {heading, missing} from './chart.js';
import {allBuilds, hue, model, now, query, savedImages} from './model.js';
import {summaryRow} from './project.js';
import {badge, buildLink, buildState, count, duration, h, meter, moment, owner, parts, projectLink, shortTag, size, sum, title} from './format.js';

// The lists that the user has expanded.
export const opened = new Set();
// What the user searches the builds for: all of the words, and a state.
export const filter = {words: [], state: '', text: '', typedAt: 0};

function firstOf(name, things, limit, row) {
  const isOpen = opened.has(name);
  return [
    h('div.rows', things.slice(0, isOpen ? 500 : limit).map(row)),
    things.length > limit && h('button.more', {'data-action': 'open', 'data-value': name}, isOpen ? 'Show fewer' : `Show ${Math.min(500, things.length) - limit} more`),
  ];
}

const chip = build => h('span.chip', {'--hue': hue(build)}, title(build));

function work() {
  const all = {running: [], queued: [], pending: 0, following: 0};
  for (const build of model.builds.values()) {
    if (build.end) continue;
    for (const step of build.steps.values()) {
      if (step.kind !== 'run' || !(step.state in all)) continue;
      if (step.state === 'running' || step.state === 'queued') all[step.state].push({step, build}); else all[step.state]++;
    }
  }
  return all;
}

export function headline() {
  if (!model.members.length) return h('h1', model.link === 'lost' ? 'The node does not answer' : 'Looking for the cluster…');
  const nodes = model.members.filter(member => member.state === 'alive'), {running, queued, following} = work();
  const builds = [...model.builds.values()].filter(build => !build.end).length;
  const slots = `${count(nodes.length, 'node')} with ${count(sum(nodes, node => node.slots), 'slot')}`;
  if (builds) {
    const more = [queued.length && `${queued.length} in the queue`, following && `${following} shared between builds`];
    return [h('h1', `${count(builds, 'build')} running`), h('p', [`${count(running.length, 'step')} running on ${slots}`, ...more].filter(Boolean).join(' · '))];
  }
  return [
    h('h1', model.scope === '/' ? 'No build is running' : `No build is running in ${model.scope}`),
    h('p', `${slots}. Start with `, h('code', 'peerbuild build .'),
      model.members.length === 1 && model.scope === '/' && [' or add a node with ', h('code', 'peerbuild node --join')]),
  ];
}

// Simulates each node's queue with the steps' estimated durations, or else with the mean of the node's recent steps.
function forecast(running, queued) {
  const time = now(), past = new Map(), free = new Map();
  for (const build of model.builds.values()) {
    for (const step of build.steps.values()) {
      if (step.kind !== 'run' || step.state !== 'ran') continue;
      const known = past.get(step.node) ?? past.set(step.node, {time: 0, steps: 0}).get(step.node);
      known.time += step.end - step.start;
      known.steps++;
    }
  }
  const expected = step => step.expected ?? (past.has(step.node) ? past.get(step.node).time / past.get(step.node).steps : Infinity);
  for (const member of model.members) free.set(member.name, {slots: member.slots ?? 1, ends: []});
  // An overdue step is assumed to need another half of its overrun.
  for (const {step} of running) free.get(step.node)?.ends.push(Math.max(expected(step) - (time - step.start), (time - step.start - expected(step)) / 2));
  for (const entry of queued) {
    const node = free.get(entry.step.node);
    if (!node) continue;
    entry.left = node.ends.length < node.slots ? 0 : node.ends.sort((a, b) => a - b || 0).shift();
    node.ends.push(entry.left + expected(entry.step));
  }
}

export function queue() {
  const {running, queued, pending} = work();
  forecast(running, queued.sort((a, b) => a.step.queued - b.step.queued));
  const row = ({step, build, left}) => {
    const reason = step.wait?.replace(/^waiting for /, 'for ') ?? (step.node ? `for a slot of ${step.node}` : 'for a node');
    const isForSlot = step.node && (!step.wait || / slots /.test(step.wait));
    return h('a.row', {href: buildLink(build.ref, step.id)},
      h('span.main', h('span.line', chip(build), h('code', parts(step).command)), h('small', reason)),
      h('span.side', h('b', !isForSlot || !isFinite(left) ? 'no estimate' : left < 1e3 ? 'next' : `about ${duration(Math.round(left / 1e3) * 1e3).replace('.0', '')} more`),
        h('small', `waits ${duration(now() - step.queued)}`)));
  };
  return [
    heading('Queue', pending ? `${count(pending, 'later step')} not ready yet` : ''),
    queued.length ? firstOf('queue', queued, 6, row) : h('p.empty', 'No step waits for a node.'),
  ];
}

const isFiltered = () => filter.words.length || filter.state;
function matches(build) {
  const text = [title(build), build.images, build.client, build.scope, build.ref].join(' ').toLowerCase();
  return (!filter.state || buildState(build)[1] === filter.state) && filter.words.every(word => text.includes(word));
}

export const buildsNote = () => isFiltered() && `${allBuilds().filter(matches).length} of the newest ${allBuilds().length}`;

export function builds() {
  const all = allBuilds().filter(matches);
  const row = build => h('a.row', {href: buildLink(build.ref)},
    h('span.main', h('span.line', chip(build), badge(...buildState(build))),
      h('small', [moment(build.start, now()), shortTag(build), owner(build), build.home && `on ${build.home}`, `${build.completed ?? 0} of ${count(build.total ?? 0, 'step')}`,
        build.cached && `${build.cached} cached`].filter(Boolean).map((fact, index) => [index && ' · ', h('span.fact', fact)]))),
    h('span.side', {'--hue': hue(build)}, h('b', duration((build.end ?? build.isLost ?? now()) - build.start)), !build.end && meter(build.completed / build.total)));
  const searched = summaries(), found = (searched?.builds ?? []).filter(build =>
    (!filter.state || build.status === filter.state) && !all.some(other => other.ref === build.ref));
  if (!all.length && !found.length) {
    return [h('p.empty', !searched || !model.hasList ? 'Looking for builds…' : isFiltered() ? 'No build matches.' : 'There are no builds yet.'), missing(searched)];
  }
  return [firstOf('builds', all, 12, row), firstOf('found', found, 12, summaryRow), missing(searched)];
}

// Finds a tag, a digest or a commit in the last 90 days, once the user has stopped typing; undefined until then.
function summaries() {
  if (filter.text.length < 4) return {};
  const result = Date.now() - filter.typedAt < 400 ? undefined : query(`live/search?text=${encodeURIComponent(filter.text)}`, {ttl: 30e3});
  return result && (result.answer ?? {});
}

export function projects() {
  const all = query('live/usage?days=90', {ttl: 300e3})?.answer?.projects;
  const row = project => h('a.row', {href: projectLink(project)}, h('span.main', h('span.line', project.name || 'unnamed'), h('small', project.scope)),
    h('span.side', h('b', count(project.builds, 'build')), h('small', `${duration(project.cpu)} of CPU time`)));
  return all && [heading('Projects', 'in 90 days'), firstOf('projects', all, 6, row)];
}

export function images() {
  const all = savedImages();
  const row = image => h('a.row', {href: buildLink(image.build ?? '')},
    h('span.main', h('span.line', h('code', image.name)),
      h('small', [image.digest.slice(0, 12), image.scope, image.holders ? `on ${image.holders.join(', ')}` : 'no holder is alive'].filter(Boolean).join(' · '))),
    h('span.side', h('b', size(image.bytes)), h('small', `expires ${moment(image.expires, now())}`)));
  return all.count && [heading('Saved images', `${count(all.count, 'image')}, ${size(all.bytes)}`), firstOf('images', all.newest, 6, row)];
}

const conditions = {
  'stalled': 'responds slowly', 'udp-blocked': 'gets no UDP packets', 'address-doubtful': 'may have a wrong --advertise address',
  'disk-low': 'is low on disk space', 'unable': 'cannot run steps', 'key-set-differs': 'has different cluster keys',
  'near-limit': 'has a table that is nearly full', 'config-changed': 'needs a restart to apply its changed configuration',
  'settings-differ': 'has other settings than most nodes',
};

// Returns a severity (0 healthy, 1 warning, 2 error) and a sentence about a node.
function condition(member, node, running) {
  const {name, state} = member, flags = member.conditions ?? [];
  if (state === 'left') return [0, `${name} has left the cluster`];
  if (state === 'dead') return [2, `${name} is dead: it has stopped responding`];
  if (state !== 'alive') return [2, `${name} is not responding and may be dead`];
  if (node?.drain) return [1, node.drain.replace(/^node /, '')];
  const problems = flags.filter(flag => flag in conditions).map(flag => conditions[flag]);
  if (problems.length) return [2, `${name} ${problems.join(', and ')}`];
  if (flags.includes('draining')) return [1, `${name} is cordoned: it gets no new steps${running ? `, and has ${count(running, 'step')} left` : ''}`];
  if (!node) return now() - model.since < 3e3 ? [0, `${name} is connecting…`] : [1, `${name} sends no dashboard data; it has version ${member.version}`];
  // It may run steps of other scopes.
  const idle = model.scope === '/' ? ' and is idle' : '';
  return [node.warnings ? 1 : 0, `${name} is ${node.warnings ? 'up' : 'healthy'}${running ? ` and runs ${count(running, 'step')}` : idle}`];
}

export function health() {
  const running = new Map();
  for (const {step} of work().running) running.set(step.node, (running.get(step.node) ?? 0) + 1);
  const nodes = model.members.map(member => {
    const node = model.sources.get(member.id)?.node, [level, words] = condition(member, node, running.get(member.name) ?? 0);
    return {member, node, level, words};
  }).sort((a, b) => b.level - a.level);
  const row = ({member, node, level, words}) => h('div.row',
    h(`span.sign.${['ran', 'queued', 'failed'][level]}`, member.state === 'left' ? '–' : ['✓', '!', '✕'][level]),
    h('span.main', h('span', words), node && h('small', `${size(node.cache)} of cache${node.disk ? ` · ${size(node.free)} of ${size(node.disk)} free` : ''}`),
      node?.bucket && h('small', node.bucket), node?.warnings?.map(warning => h('small', warning))),
    node?.disk && h('span.side', h('small', `disk ${Math.round(100 - 100 * node.free / node.disk)} % full`), meter(1 - node.free / node.disk)));
  const unhealthy = nodes.filter(node => node.level).length;
  return [heading('Disks and health', unhealthy ? `${unhealthy} of ${nodes.length} need attention` : 'all healthy'), firstOf('health', nodes, 6, row)];
}
