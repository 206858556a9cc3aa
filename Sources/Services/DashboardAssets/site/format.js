// Formatting of numbers and states, and DOM rendering. Content enters the document only as elements and text, never as markup.

export function duration(ms) {
  const seconds = Math.max(0, ms) / 1000, whole = Math.round(seconds);
  if (!seconds) return '0 s';
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min ${whole % 60} s`;
  return `${Math.floor(whole / 3600)} h ${Math.floor(whole % 3600 / 60)} min`;
}

export function size(bytes) {
  const unit = Math.max(0, Math.min(5, Math.floor(Math.log10(bytes || 1) / 3))), value = (bytes || 0) / 1000 ** unit;
  return `${value.toFixed(unit && value < 10 ? 1 : 0)} ${['B', 'kB', 'MB', 'GB', 'TB', 'PB'][unit]}`;
}

export const count = (number, thing) => `${number} ${thing}${number === 1 ? '' : 's'}`;
export const sum = (things, value) => things.reduce((total, thing) => total + (value(thing) || 0), 0);
const clock = new Intl.DateTimeFormat([], {hour: '2-digit', minute: '2-digit'});
const day = new Intl.DateTimeFormat([], {month: 'short', day: 'numeric'});
export const moment = (time, now) => (Math.abs(now - time) > 20 * 3600e3 ? `${day.format(time)}, ` : '') + clock.format(time || 0);

export const title = build => build.name || `build ${build.ref.slice(0, 6)}`;
export const shortTag = build => build.images?.split(',')[0].split('/').pop();
export const owner = build => [build.client && `by ${build.client}`, build.scope && `in ${build.scope}`].filter(Boolean).join(' ');
export const buildLink = (ref, step) => `#b/${encodeURIComponent(ref)}${step ? '/' + encodeURIComponent(step) : ''}`;

export const projectLink = build => `#p/${encodeURIComponent(build.scope ?? '')}/${encodeURIComponent(build.name ?? '')}`;

// Splits a step's name into its stage and its command.
export function parts(step) {
  const [, stage, command] = /^(?:\[([^\]]*)\] *)?(.*)$/s.exec(step.name ?? '');
  return {stage: (stage ?? '').replace(/ +/g, ' ').trim(), command};
}

// Each state has a symbol and a label, so colour is never the only indicator.
export const signs = {
  pending: '○', queued: '◔', running: '▶', following: '⇄', ran: '✓', loaded: '↓', here: '◆', cached: '◇', peer: '↘',
  shared: '⇄', failed: '✕', cancelled: '⊘', lost: '?',
};

export function stateLabel(step, build, other) {
  const node = step.node ?? build.home, partner = other ? title(other) : 'another build';
  return {
    pending: build.end ? 'not needed' : 'waits for its inputs', queued: step.node ? `queued at ${node}` : 'queued',
    running: `runs on ${node}`, following: `runs for ${partner}`, ran: `ran on ${node}`, loaded: `read by ${node}`,
    here: 'cached here', cached: 'cached', peer: `cached, from ${node}`, shared: `shared with ${partner}`,
    failed: `failed on ${node}`, cancelled: 'cancelled',
  }[step.state] ?? step.state;
}

export function buildState(build) {
  if (!build.end) return build.isLost ? ['lost', 'coordinator lost'] : ['running', 'running'];
  if (!build.error) return ['ran', 'done'];
  return /context canceled|CancellationError|peerbuild cancel/.test(build.error) ? ['cancelled', 'cancelled'] : ['failed', 'failed'];
}

export const badge = (state, words) => h(`span.badge.${state in signs ? state : 'pending'}`, `${signs[state] ?? '○'} ${words}`);
export const tile = (value, label, ...more) => h('div.tile', h('b', value), h('span', label), more);
export const meter = share => h('span.meter', h('i', {'--share': Math.min(1, share || 0).toFixed(3)}));

// Describes an element, such as h('a.row', {href}, 'text'). An attribute that begins with -- is a property of its style.
export function h(name, ...children) {
  const first = children[0], hasAttributes = first?.constructor === Object && !(first instanceof Description);
  return new Description(name, hasAttributes ? children.shift() : {}, children);
}

class Description {
  constructor(name, attributes, children) {
    this.name = name;
    this.attributes = attributes;
    this.children = children;
  }
}

// Updates an element's children to match the description. Reuses existing nodes, so focus, selection and clicks survive.
export function show(parent, ...children) {
  let node = parent.firstChild;
  for (const child of children.flat(4)) {
    if (!child) continue;
    const isElement = child instanceof Description;
    if (!node || node.description?.name !== (isElement ? child.name : undefined)) {
      const fresh = isElement ? create(child.name, parent) : document.createTextNode('');
      if (node) node.replaceWith(fresh); else parent.append(fresh);
      node = fresh;
    }
    if (isElement) update(node, child); else if (node.data !== String(child)) node.data = child;
    node = node.nextSibling;
  }
  while (node) {
    const next = node.nextSibling;
    node.remove();
    node = next;
  }
}

function create(name, parent) {
  const [tag, ...classes] = name.split('.');
  const element = document.createElementNS(tag === 'svg' ? 'http://www.w3.org/2000/svg' : parent.namespaceURI, tag);
  element.classList.add(...classes);
  return element;
}

function update(element, description) {
  const old = element.description?.attributes ?? {}, wanted = description.attributes;
  for (const name in {...old, ...wanted}) {
    const value = wanted[name];
    if (old[name] === value) continue;
    if (name.startsWith('--')) element.style.setProperty(name, value ?? '');
    else if (value === undefined || value === false) element.removeAttribute(name);
    else element.setAttribute(name, value);
  }
  element.description = description;
  show(element, description.children);
}
