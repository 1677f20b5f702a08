// Live updates from the router: a full snapshot, then a patch every second.

// The router sends an event every second, so a longer silence means that the data is old.
const staleAfter = 4000;
const delayedAfter = 2500; // the age from which data is no longer live, although heartbeats arrive
const reconnectAfter = 30000; // leaves time for a large snapshot on a slow link

// follow calls changed(picture) after each update, delayed() while only heartbeats arrive, and stale() when those cease
// too. It disconnects while the tab is hidden, so that the router does no work.
export function follow(url, changed, delayed, stale) {
  let source;
  let picture;
  let updatedAt;
  let timers = [];

  function heard() {
    timers.forEach(clearTimeout);
    timers = [setTimeout(stale, staleAfter), setTimeout(failed, reconnectAfter)];
  }

  function open() {
    close();
    picture = undefined;
    source = new EventSource(url);
    heard();
    source.onmessage = (event) => {
      heard();
      const patch = JSON.parse(event.data);
      if (!patch) { // a heartbeat
        if (performance.now() - updatedAt > delayedAfter) delayed();
        return;
      }
      updatedAt = performance.now();
      picture = merge(picture, patch);
      changed(picture);
    };
    source.onerror = failed;
  }

  function failed() {
    close();
    stale();
    setTimeout(() => { if (!source && !document.hidden) open(); }, 2000);
  }

  function close() {
    timers.forEach(clearTimeout);
    source?.close();
    source = undefined;
  }

  document.addEventListener("visibilitychange", () => (document.hidden ? failed() : open()));
  if (!document.hidden) open();
}

// get returns the JSON at a URL, or undefined if the request fails or is aborted.
export async function get(url, abort) {
  const signal = AbortSignal.any([abort, AbortSignal.timeout(reconnectAfter)]);
  try {
    const response = await fetch(url, { signal, cache: "no-store" });
    return response.ok ? await response.json() : undefined;
  } catch {
    return undefined;
  }
}

// merge applies a JSON Merge Patch (RFC 7396).
export function merge(target, patch) {
  if (patch === null || typeof patch !== "object" || Array.isArray(patch)) return patch;
  const merged = target !== null && typeof target === "object" && !Array.isArray(target) ? target : Object.create(null);
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) delete merged[key];
    else merged[key] = merge(merged[key], value);
  }
  return merged;
}
