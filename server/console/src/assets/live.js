// Calls the API, and keeps every page current. A page is a function that returns its view, and asks `live` for its data.
// Whatever the last rendering asked for is loaded again every second, and each response renders the page again.

/** @typedef {Record<string, unknown>} Query */
/** @typedef {(previous: any, signal: AbortSignal) => Promise<any>} Load */
/** @typedef {{value: any, error: ApiError | null, load: Load, version: string, due: number, time: number, isUsed: boolean, request: AbortController | null}} Source */

const POLL_INTERVAL = 1000;
/** A member records denials in its audit log, so a denied request is repeated less often. */
const DENIED_INTERVAL = 5000;
/** Beyond this age in milliseconds, the page says that it is not current. */
const AGE_MAX = 2000;
const REQUEST_TIMEOUT = 20_000;

export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if the member did not respond.
   * @param {string} message
   * @param {string} [code] The name of the gRPC status code.
   */
  constructor(status, message, code) {
    super(message);
    this.status = status;
    /** Whether the request may have taken effect. */
    this.isUnknown = status === 0 || (status >= 500 && !["RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "INVALID_ARGUMENT"].includes(code ?? ""));
  }
}

/**
 * Returns whether the member rejected a request, as opposed to being unreachable or unavailable.
 * @param {unknown} error
 * @returns {error is ApiError}
 */
export const isRejection = (error) => error instanceof ApiError && error.status !== 0 && error.status < 502;

/** @type {(route: string, query?: Query) => string} */
export function address(route, query = {}) {
  const given = Object.entries(query).flatMap(([name, value]) => (value === null || value === undefined ? [] : [[name, String(value)]]));
  return given.length === 0 ? `/api/${route}` : `/api/${route}?${new URLSearchParams(given)}`;
}

/**
 * Sends a request, and returns the body of its response. Throws an ApiError unless the status is 2xx.
 * @type {(route: string, query: Query | undefined, options: RequestInit) => Promise<ArrayBuffer>}
 */
export async function request(route, query, options) {
  const signal = AbortSignal.any([AbortSignal.timeout(REQUEST_TIMEOUT), ...(options.signal ? [options.signal] : [])]);
  const [response, body] = await fetch(address(route, query), { ...options, signal })
    .then(async (response) => /** @type {const} */ ([response, await response.arrayBuffer()]))
    .catch(() => Promise.reject(new ApiError(0, "This member is unreachable.")));
  if (response.ok) return body;
  const { message, code } = response.headers.get("content-type") === "application/json" ? parse(body) : { message: new TextDecoder().decode(body), code: "" };
  throw new ApiError(response.status, message, code);
}

/** @param {ArrayBuffer} body */
const parse = (body) => JSON.parse(new TextDecoder().decode(body) || "null");

/** @type {(route: string, query?: Query, signal?: AbortSignal) => Promise<any>} */
export const get = async (route, query, signal) => parse(await request(route, query, { signal }));

/** @type {(method: string, route: string, query?: Query, body?: string | ArrayBuffer) => Promise<any>} */
export const change = async (method, route, query, body) => parse(await request(route, query, { method, headers: { "x-quorate-console": "1" }, body }));

/** @type {Map<string, Source>} */
const sources = new Map();
let draw = () => {};
let isScheduled = false;

/**
 * Returns the latest result of `load`. A rejection removes the value; another failure keeps it, and `staleness` reports that.
 * A new `version` loads it again at once.
 * @type {(key: string, load: Load, version?: string) => Source}
 */
export function live(key, load, version = "") {
  const source = sources.get(key) ?? { value: undefined, error: null, load, version, due: 0, time: performance.now(), isUsed: true, request: null };
  if (source.version !== version) restart(source);
  sources.set(key, Object.assign(source, { load, version, isUsed: true }));
  return source;
}

/** @type {(route: string, query?: Query) => Source} */
export const read = (route, query) => live(address(route, query), (_, signal) => get(route, query, signal));

/** Renders the page again, after a change of its state. */
export function update() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    for (const source of sources.values()) source.isUsed = false;
    draw();
    for (const [key, source] of sources) {
      if (!source.isUsed && sources.delete(key)) restart(source);
    }
    poll();
  });
}

/** Loads everything again at once, and ignores the responses in flight, which may precede a write. */
export function refresh() {
  sources.forEach(restart);
  update();
}

/** Drops all data except that of `kept`. */
export function forget(/** @type {Source} */ kept) {
  for (const [key, source] of sources) {
    if (source !== kept && sources.delete(key)) restart(source);
  }
}

/** @param {Source} source */
function restart(source) {
  source.request?.abort();
  Object.assign(source, { request: null, due: 0 });
}

function poll() {
  for (const source of sources.values()) {
    if (source.request === null && source.due <= performance.now() && (source.due === 0 || !document.hidden)) load(source);
  }
}

/** @param {Source} source */
async function load(source) {
  const { signal } = (source.request = new AbortController());
  source.due = performance.now() + POLL_INTERVAL;
  const result = await source.load(source.value, signal).then(
    (value) => ({ value, error: null, time: performance.now() }),
    (error) => (isRejection(error) ? { value: undefined, error } : { error }));
  if (signal.aborted) return;
  Object.assign(source, result, { request: null });
  if (source.error?.status === 403) source.due += DENIED_INTERVAL - POLL_INTERVAL;
  update();
}

/** Returns why the page is not current, or an empty text if it is. */
export function staleness() {
  const shown = [...sources.values()].filter(({ isUsed, error }) => isUsed && !isRejection(error));
  const age = performance.now() - Math.min(...shown.filter(({ value }) => value !== undefined).map(({ time }) => time));
  const failure = shown.find(({ error }) => error !== null)?.error?.message;
  if (age > AGE_MAX) return `${failure ?? "The member is slow to respond."} The data is ${Math.floor(age / 1000)} s old.`;
  return failure ?? "";
}

/** @param {() => void} render */
export function start(render) {
  draw = render;
  let reported = "";
  setInterval(() => {
    if (document.hidden) return;
    poll();
    if (reported !== (reported = staleness())) update();
  }, 100);
  update();
}
