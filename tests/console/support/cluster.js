// A cluster of `flowstone dev`, with its command line and its API as the administrator.

import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';

import { until } from './until.js';

const PROGRAM = process.env.FLOWSTONE;

export class Cluster {
  /** What `flowstone dev -o json` has printed. */
  ready;
  #home = mkdtempSync(join(tmpdir(), 'flowstone-console-'));
  #log = openSync(join(this.#home, 'log'), 'a');
  #env = { PATH: process.env.PATH, HOME: this.#home, XDG_CONFIG_HOME: this.#home };
  #children = [];
  #passwords = new Map();

  /** Starts a cluster with these flags of `flowstone dev`. */
  static async start(...flags) {
    const cluster = new Cluster();
    process.once('exit', () => cluster.stop());
    const dev = cluster.#spawn(['dev', '--port', '0', '-o', 'json', '--data-dir', join(cluster.#home, 'data'), ...flags], 'pipe');
    let printed = '';
    dev.stdout.on('data', (chunk) => (printed += chunk));
    await until(() => dev.exitCode !== null || JSON.parse(printed), '`flowstone dev` to get ready', 120_000);
    if (dev.exitCode !== null) throw new Error(`\`flowstone dev\` ended: ${cluster.log()}`);
    const { security, server } = (cluster.ready = JSON.parse(printed));
    Object.assign(cluster.#env, security ? { FLOWSTONE_PROFILE: security.profile } : { FLOWSTONE_SERVER: server });
    if (security) cluster.#passwords.set('admin', readFileSync(security.password_file, 'utf8').trim());
    return cluster;
  }

  /** The folder of this cluster, which is removed at the end. */
  get home() {
    return this.#home;
  }

  /** Returns `http://HOST:PORT` of a broker, counted from 1. */
  url(broker = 1) {
    return `http://${this.ready.brokers[broker - 1].http}`;
  }

  password(user) {
    return this.#passwords.get(user);
  }

  /** Runs a `flowstone` command, and returns what it prints. A last argument `{ input }` is its standard input. */
  async cli(...words) {
    const { input = '' } = typeof words.at(-1) === 'object' ? words.pop() : {};
    const running = promisify(execFile)(PROGRAM, words.map(String), { env: this.#env, maxBuffer: 1 << 26 });
    running.child.stdin.on('error', () => {}).end(input);
    return (await running).stdout;
  }

  /** Runs a command that the console shows, as bash would after a paste. */
  async paste(command) {
    const script = `flowstone() { "$PROGRAM" "$@"; }\n${command}`;
    const running = promisify(execFile)('bash', ['-c', script], { env: { ...this.#env, PROGRAM }, cwd: this.#home });
    running.child.stdin.end();
    return (await running).stdout;
  }

  /** Starts a `flowstone` command, and returns its process. It is killed when the cluster stops. */
  begin(...words) {
    return this.#spawn(words.map(String), 'ignore');
  }

  /** Like `begin`, with pipes as the command's standard input and output. */
  piped(...words) {
    const child = this.#spawn(words.map(String), 'pipe');
    child.stdin.on('error', () => {});
    return child;
  }

  /** Calls the API, as in `api('POST', 'topics', { name })`. Returns the answer's JSON, or throws. */
  async api(method, path, body, broker = 1) {
    const login = this.password('admin') && { authorization: `Basic ${btoa(`admin:${this.password('admin')}`)}` };
    const response = await fetch(`${this.url(broker)}/api/v1/${path}`, {
      method,
      headers: { 'content-type': 'application/json', ...login },
      body: typeof body === 'string' || body instanceof Uint8Array ? body : JSON.stringify(body),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${method} ${path}: ${response.status} ${text}`);
    return text ? JSON.parse(text) : undefined;
  }

  /** Creates a user that `open` can log in as. Each grant is the words of `flowstone acl allow` after the name. */
  async user(name, ...grants) {
    this.#passwords.set(name, JSON.parse(await this.cli('user', 'create', '-o', 'json', '--', name)).password);
    for (const grant of grants) await this.cli('acl', 'allow', name, ...grant);
    return name;
  }

  /** Kills a broker, and waits until its port is closed. */
  async kill(broker) {
    process.kill(this.ready.brokers[broker - 1].process, 'SIGKILL');
    await until(() => fetch(this.url(broker), { redirect: 'manual' }).then(() => false, () => true), 'the broker to end');
  }

  /** Starts a killed broker with these further environment variables, and waits until it is ready. */
  async restart(broker, env = {}) {
    const config = join(this.ready.data_dir, `broker-${broker}.toml`);
    const words = ['broker', '--config', config, '--end-with-parent', String(process.pid)];
    this.ready.brokers[broker - 1].process = this.#spawn(words, 'ignore', { PATH: process.env.PATH, ...env }).pid;
    await until(() => this.api('GET', 'topics?limit=1', undefined, broker), `broker ${broker} to be ready`);
  }

  /** Returns what the brokers have logged. */
  log() {
    return readFileSync(join(this.#home, 'log'), 'utf8');
  }

  /** Ends the cluster and its commands, and removes its data. The brokers end with `flowstone dev`. */
  stop() {
    const running = this.#children.splice(0).filter((child) => child.kill('SIGKILL'));
    const remove = () => rmSync(this.#home, { recursive: true, force: true, maxRetries: 20 });
    remove();
    return Promise.all(running.map((child) => once(child, 'exit'))).then(remove);
  }

  #spawn(words, io, env = this.#env) {
    const child = spawn(PROGRAM, words, { env, stdio: [io, io, this.#log] });
    this.#children.push(child);
    return child;
  }
}
