// The connection to the node. If no state arrives for some seconds, the page says that it is
// disconnected and connects again by itself.

const retryInterval = 1000; // ms
const timeout = 4000; // ms; a state is sent every second

/**
 * Calls onState(state, me) for each state, and onLost(since, why) when the connection is lost. me is who has logged in.
 */
export function listen(onState, onLost) {
  let source = null;
  let watchdog = 0;
  let lost = null;

  const fail = async () => {
    clearTimeout(watchdog);
    source?.close();
    source = null;
    lost ??= new Date();
    onLost(lost, "");
    setTimeout(open, retryInterval);
    const why = await reason();
    if (lost !== null) onLost(lost, why);
  };
  const wait = () => {
    clearTimeout(watchdog);
    watchdog = setTimeout(fail, timeout);
  };
  const open = () => {
    source = new EventSource("events");
    source.onerror = fail;
    const opened = source;
    let me = null; // the node ends the stream if that changes
    source.onmessage = async (message) => {
      wait();
      const person = await (me ??= whoami());
      if (source !== opened) return;
      if (person === null) return fail();
      lost = null;
      onState(JSON.parse(message.data), person);
    };
    wait();
  };
  open();
}

/** Returns the name and role of the user, or null after an error. */
async function whoami() {
  try {
    return await (await fetch("whoami", { cache: "no-store" })).json();
  } catch {
    return null;
  }
}

/** Finds out why there are no events. After an expired session, the user has to log in again. */
async function reason() {
  try {
    const response = await fetch("events", { method: "HEAD", cache: "no-store", headers: { Accept: "text/event-stream" } });
    if (response.status === 401 || response.status === 403) return "login";
    if (response.status === 503) return "full";
  } catch {
    // The node cannot be reached, which the page already shows.
  }
  return "";
}
