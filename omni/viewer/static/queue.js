// The queue in which the page loads tracks and changes the run, one task after another.
//
// A task gets a copy of the state as the user saw it when asking for the task: its frame, selection,
// mode and source. It reads tracks and edits from the state itself, as the earlier tasks left them.

import { reportErrors, withStatus } from "./dom.js";
import { showWarnings } from "./messages.js";
import { state } from "./state.js";

let lastTask = Promise.resolve();
let numActions = 0;

/** Count the actions that are running or waiting. */
export const countActions = () => numActions;

function append(status, task) {
  const seen = { ...state };
  const previous = lastTask;
  const run = async () => {
    await previous;
    return task(seen);
  };
  lastTask = status ? withStatus(status, run) : reportErrors(run);
  return lastTask;
}

/** Queue a task that only loads. It is dropped if its run is closed first. */
export const enqueue = (status, task) => append(status, (seen) => seen.info === state.info && task(seen));

/** Queue a change or an export. The user is told if it is dropped, in words that start with refusal. */
export function enqueueAction(status, task, refusal = "Not saved") {
  const { run } = state;
  numActions++;
  const refuse = () => {
    const reason = run === state.run ? "the run’s frames have changed" : "another run was opened";
    const message = `${refusal}: ${reason}. Check the frame, and try again`;
    showWarnings([message]); // the next key would clear the status line
    throw new Error(message);
  };
  return append(status, async (seen) => {
    try {
      return await (seen.info === state.info ? task(seen) : refuse());
    } catch (error) {
      if (error.isOutdated) refuse();
      throw error;
    } finally {
      numActions--;
    }
  });
}

/** Call a function at once, or else after the pending actions, which need what it takes away. */
export function afterActions(task) {
  if (!numActions) task();
  else append("", () => { task(); });
}
