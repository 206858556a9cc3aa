// Sign-in and sign-out, the approval of a `peerbuild login`, and certificates for buildx.

import {model} from './model.js';
import {h, moment} from './format.js';

const page = new URL('.', location).href, base = page.slice(0, -1), offerRetryDelay = 10e3;
// `offer` is what the cluster says about logins, and `result` what the last visit to the provider has given.
export const account = {offer: undefined, result: undefined, error: '', onChange() {}};
const person = () => localStorage.token && localStorage.person && JSON.parse(localStorage.person);

async function call(step, headers) {
  const answer = await fetch(`api/v1/sign-in?step=${step}`, {headers, keepalive: true, signal: AbortSignal.timeout(30e3)}), text = await answer.text();
  if (!answer.ok) throw new RangeError(text.trim());
  return JSON.parse(text);
}

async function reporting(work) {
  account.error = '';
  try { await work(); } catch (error) { account.error = error instanceof RangeError ? error.message : `The request has failed: ${error.message}`; }
  account.onChange();
}

export async function loadOffer() {
  if (location.protocol !== 'https:') return;
  account.offer = await call('offer').catch(() => {});
  account.isUnanswered = !account.offer;
  if (account.isUnanswered) setTimeout(() => model.link === 'denied' && loadOffer(), offerRetryDelay);
  account.onChange();
}

// The attempt stays in this tab, so a code that arrives anywhere else is useless.
const start = (purpose, headers = {}) => reporting(async () => {
  const {url, attempt} = await call('start', {...headers, Page: page, Purpose: purpose});
  sessionStorage.attempt = JSON.stringify({attempt, purpose, headers, hash: location.hash});
  location.assign(url);
});

const base64 = buffer => btoa(String.fromCharCode(...new Uint8Array(buffer)));
const signOut = token => call('sign-out', {Authorization: `Bearer ${token}`});
// A later sign-out could not end a sign-in whose token is replaced.
export const endSignIn = async () => person() && signOut(localStorage.token).catch(() => {});

// Completes a sign-in if the provider has sent the browser here.
export const finish = () => reporting(async () => {
  const query = new URLSearchParams(location.search);
  if (!query.has('state')) return;
  const {attempt = '', purpose, headers = {}, hash = ''} = JSON.parse(sessionStorage.attempt ?? '{}');
  delete sessionStorage.attempt;
  history.replaceState(null, '', location.pathname + hash);
  if (attempt && query.has('error')) throw new RangeError(`The provider has refused the sign-in: ${query.get('error_description') ?? query.get('error')}`);
  // The private key never leaves the browser.
  const keys = purpose === 'certificate' && await crypto.subtle.generateKey({name: 'ECDSA', namedCurve: 'P-256'}, true, ['sign']);
  if (keys) headers['Public-Key'] = base64(await crypto.subtle.exportKey('spki', keys.publicKey));
  const session = await call('finish', {...headers, Page: page, Attempt: attempt, State: query.get('state'), Code: query.get('code') ?? ''});
  await endSignIn();
  Object.assign(localStorage, {person: JSON.stringify(session.person), token: session.token});
  account.result = {purpose, ...session.login};
  if (!keys) return;
  account.offer = await call('offer');
  const key = base64(await crypto.subtle.exportKey('pkcs8', keys.privateKey)).replace(/.{1,64}/g, '$&\n');
  // buildx finds the key, the certificate and the CA in one file. Its name is new, or the browser would change it.
  Object.assign(account.result, {
    file: `peerbuild-${Date.now()}.pem`, expires: Date.now() + session.login.seconds * 1e3,
    text: `${session.login.certificate}${account.offer.authority}-----BEGIN PRIVATE KEY-----\n${key}-----END PRIVATE KEY-----\n`,
  });
  actions.certificateFile();
});

export function save(blob, download) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement('a'), {href, download}).click();
  setTimeout(() => URL.revokeObjectURL(href), 60e3);
}

// sh and PowerShell both expand $HOME in double quotes.
function buildxCommand() {
  const path = `$HOME/Downloads/${account.result.file}`, name = `peerbuild-${location.hostname.replace(/[^\w.]/g, '-')}`;
  return `docker buildx create --use --name ${name} --node ${name} --driver remote --driver-opt "cacert=${path},cert=${path},key=${path}" `
    + `"${account.offer.addresses[0] ?? `tcp://${location.hostname}:1234`}"`;
}

export const actions = {
  signIn: () => start('dashboard'),
  signOut: () => reporting(async () => {
    const {token} = localStorage;
    localStorage.clear();
    await signOut(token).catch(error => { throw new RangeError(`This browser has forgotten the sign-in, but the cluster has not ended it: ${error.message}`); });
    location.reload();
  }),
  approve: () => start('device', {'Device-Code': document.getElementById('device-code').value.replace(/[^ -~]/g, '')}),
  certificate: () => start('certificate', person() ? {Scope: document.getElementById('certificate-scope').value} : {}),
  certificateFile: () => save(new Blob([account.result.text]), account.result.file),
  authorityFile: () => save(new Blob([account.offer.authority]), 'ca.pem'),
  copy: () => navigator.clipboard.writeText(buildxCommand()),
};

const button = (action, label, kind = '.primary') => h(`button${kind}`, {'data-action': action}, label);
// The provider returns only to the cluster's own address.
const isElsewhere = () => account.offer?.page && new URL(`${account.offer.page}/`).href !== page;
const signInButton = (action, label) => isElsewhere() ? h('a', {href: `${account.offer.page}/${location.hash}`}, `Continue at ${account.offer.page}`) : button(action, label);
const unavailable = () => h('p', 'This cluster has no provider to sign in with, or its nodes for logins do not answer.');

export const accountBar = () => person() && [
  h('a', {href: '#connect'}, 'Connect'), h('span.who', person().name), button('signOut', 'Sign out', ''),
];

export const errorBanner = () => account.error && h('p.error', account.error);

export function access() {
  const command = h('pre', `peerbuild dashboard --url ${base}`), error = model.error && h('p.error', model.error);
  if (!account.offer?.page) {
    return [h('h1', 'Open the dashboard with a link'), error,
      account.isUnanswered && h('p', 'If this cluster has a sign-in, its nodes for logins do not answer. This page keeps trying.'),
      h('p', 'Run this command with your client certificate, and open the link that it prints. This page then continues.'), command];
  }
  return [h('h1', 'Sign in to see your builds'), error, h('div.controls', signInButton('signIn', 'Sign in')),
    h('p', 'If you have a client certificate, you can also open the link that this command prints:'), command];
}

export function device() {
  if (account.result?.purpose === 'device') return [h('h1', 'The login is approved'), h('p', 'Return to your terminal, or ', h('a', {href: '#'}, 'see your builds'), '.')];
  return [h('h1', 'Log in from a terminal'), !account.offer?.page ? unavailable() : [
    h('p', 'Enter the code that your own ', h('code', 'peerbuild login'), ' shows. Never enter a code that somebody has sent you: they could then build as you.'),
    h('div.controls', h('input', {'id': 'device-code', 'placeholder': 'XXXX-XXXX-XXXX-XXXX', 'aria-label': 'Code', 'autocomplete': 'off', 'spellcheck': 'false'}),
      signInButton('approve', 'Sign in and approve'))]];
}

export function connect() {
  const {result} = account, back = h('a.back', {href: '#'}, '← Cluster');
  if (!account.offer?.page) return [back, h('h1', 'Build on this cluster'), unavailable()];
  // As for `peerbuild login`, the default is the first scope to build in.
  const grants = [...person()?.grants ?? []].sort((a, b) => (a.role === 'read') - (b.role === 'read'));
  return [
    back, h('h1', 'Build on this cluster'), h('h3', 'With Docker on macOS, Windows or Linux'),
    result?.file ? [
      h('p', `${result.file} is in your downloads. Keep it secret. It has the role ${result.role} in the scope ${result.scope} until ${moment(result.expires, Date.now())}. `
        + 'Run this in a terminal or in PowerShell, and then use ', h('code', 'docker buildx build'), ' as usual:'),
      h('pre.command', buildxCommand()), h('div.controls', button('copy', 'Copy the command'), button('certificateFile', 'Download again', '')),
    ] : h('p', 'Download a short-lived certificate. This page then shows the command that connects buildx.'),
    h('div.controls', person() && h('select', {'id': 'certificate-scope', 'aria-label': 'Scope'}, grants.map(({scope, role}) => h('option', {value: scope}, `${scope} (${role})`))),
      result?.file ? button('certificate', 'Get a new certificate', '') : signInButton('certificate', 'Download a certificate')),
    h('h3', 'With peerbuild on Linux'), h('p', 'These commands also renew the certificate, and let builds fail over:'),
    h('pre', `peerbuild login ${base}\npeerbuild connect`),
    h('p', 'If your system does not trust this site, add its CA to the first with ', h('code', '--tlscacert'), '. Without a load balancer that has its own certificate, that is the cluster\'s CA.'),
    h('div.controls', button('authorityFile', 'Download ca.pem', '')),
  ];
}
