// What the page knows right now, and the two events with which its parts tell each other about changes.

/** `state` is the latest status.View, and `me` the response of GET /whoami. Both are null until the first state. */
export const current = { state: null, me: null };

/** Draws the page again with the data that it has. */
export const redraw = () => document.dispatchEvent(new Event("redraw"));

/** Announces that the user has changed something through the admin API, so that loaded data may be outdated. */
export const announceChange = () => document.dispatchEvent(new Event("changed"));
