// Live updates from the router: a full snapshot, then a patch every second.

// follow calls changed(picture) after each event, and lost() when the router stops responding. It disconnects while
// the tab is hidden, so that the router does no work. It returns a function that unsubscribes.
export function follow(url, changed, lost) {
  const end = new AbortController();
  let source;
  let picture;
  let silence; // closes a connection that has gone silent

  function heard() {
    clearTimeout(silence);
    silence = setTimeout(() => source?.onerror(), 30000);
  }

  function open() {
    close();
    picture = undefined;
    source = new EventSource(url);
    heard();
    source.onmessage = (event) => {
      heard();
      picture = merge(picture, JSON.parse(event.data));
      changed(picture);
    };
    source.onerror = () => {
      close();
      lost();
      setTimeout(() => { if (!source && !document.hidden && !end.signal.aborted) open(); }, 2000);
    };
  }

  function close() {
    clearTimeout(silence);
    source?.close();
    source = undefined;
  }

  end.signal.onabort = close;
  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()), { signal: end.signal });
  if (!document.hidden) open();
  return () => end.abort();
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
