// The connection to the node. If no state arrives for some seconds, the page says that it is
// disconnected and connects again by itself.

const retryInterval = 1000; // ms
const timeout = 4000; // ms; a state is sent every second

/**
 * Connects to the node, and calls onState(state, me) for each state. me is the user who has logged in.
 *
 * When the connection is lost, it calls onLost(since, reason) at once with an empty reason, and again with the result
 * of findReason if no state has arrived by then. It keeps trying to reconnect.
 */
export function listen(onState, onLost) {
  let source = null;
  let watchdog = 0;
  let lostSince = null; // null while states arrive

  async function reconnect() {
    clearTimeout(watchdog);
    source?.close();
    source = null;

    lostSince ??= new Date();
    onLost(lostSince, "");
    setTimeout(connect, retryInterval);

    const reason = await findReason();
    if (lostSince !== null) onLost(lostSince, reason);
  }

  function resetWatchdog() {
    clearTimeout(watchdog);
    watchdog = setTimeout(reconnect, timeout);
  }

  function connect() {
    const stream = new EventSource("events");
    source = stream;

    // Fetch the user only once for each stream. It cannot become outdated, because the node closes the stream if the
    // user or the role changes.
    let userPromise = null;

    stream.onerror = reconnect;
    stream.onmessage = async (message) => {
      resetWatchdog();

      userPromise ??= whoami();
      const me = await userPromise;
      if (source !== stream) return; // the stream was closed in the meantime
      if (me === null) return reconnect();

      lostSince = null;
      onState(JSON.parse(message.data), me);
    };
    resetWatchdog();
  }

  connect();
}

/** Returns the name and role of the user, or null after an error. */
async function whoami() {
  try {
    const response = await fetch("whoami", { cache: "no-store" });
    return await response.json();
  } catch {
    return null;
  }
}

/**
 * Finds out why there are no events. It returns "login" if the user has to log in again, "full" if too many pages are
 * open, and otherwise "".
 */
async function findReason() {
  try {
    const response = await fetch("events", {
      method: "HEAD",
      cache: "no-store",
      headers: { Accept: "text/event-stream" },
    });
    if (response.status === 401 || response.status === 403) return "login";
    if (response.status === 503) return "full";
  } catch {
    // The node cannot be reached, which the page already shows.
  }
  return "";
}
